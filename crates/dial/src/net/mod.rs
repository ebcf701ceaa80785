//! Outgoing TCP connections, for every component: DNS, Happy Eyeballs and HTTP proxies.
//!
//! Every step can be cancelled, so the caller's deadline covers all of them.

pub(crate) mod dns;
mod happy_eyeballs;
pub(crate) mod keep_alive;
mod no_proxy;
pub(crate) mod proxy;

use std::io;
use std::net::IpAddr;
use std::sync::OnceLock;

use tokio::net::TcpStream;

pub use self::dns::{names_of, resolve};
pub use self::proxy::ProxyUse;

static NOTICE_HANDLER: OnceLock<fn(&str)> = OnceLock::new();

/// Sets where fallbacks (a bypassed proxy, a last known address) are reported. The default is stderr.
pub fn set_notice_handler(handler: fn(&str)) {
    NOTICE_HANDLER.get_or_init(|| handler);
}

fn notice(text: &str) {
    use std::io::Write;
    match NOTICE_HANDLER.get() {
        Some(handler) => handler(text),
        None => drop(writeln!(io::stderr(), "Warning: {text}")),
    }
}

/// Connects to a host, from the `local` address if one is given.
///
/// # Errors
/// The name lookup or the connection fails.
pub async fn connect(host: &str, port: u16, local: Option<IpAddr>, proxy: ProxyUse) -> io::Result<TcpStream> {
    let direct = connect_directly(host, port, local);
    match proxy.select(host, port) {
        Some(route) => route.or_direct(route.tunnel(local), direct, proxy::TUNNEL_HEAD_START).await,
        None => direct.await,
    }
}

async fn connect_directly(host: &str, port: u16, local: Option<IpAddr>) -> io::Result<TcpStream> {
    happy_eyeballs::connect(resolve(host, port).await?, local).await
}
