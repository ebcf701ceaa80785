//! HTTP proxies from the environment, with a direct connection as the fallback.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::{connect_directly, no_proxy, notice};

/// How long an unresponsive proxy delays the direct attempt: well within the dial timeouts of etcdctl and of peers.
pub(super) const TUNNEL_HEAD_START: Duration = Duration::from_millis(500);
/// How long an address that the proxy could not reach is tried directly first.
const BYPASS_FOR: Duration = Duration::from_secs(60);
const MAX_RESPONSE_BYTES: usize = 16 << 10;

/// When each address last fell back to a direct connection.
static BYPASSED: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

/// Which variable names the proxy for a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyUse {
    Never,
    /// `HTTP_PROXY`: `http://` URLs.
    Http,
    /// `HTTPS_PROXY`: `https://` URLs, and gRPC with or without TLS.
    Https,
    /// `HTTPS_PROXY`, but only if there is no direct route.
    HttpsAsFallback,
}

impl ProxyUse {
    pub(crate) fn select(self, host: &str, port: u16) -> Option<Route> {
        let variable = match self {
            ProxyUse::Never => return None,
            // Under CGI, a request header can set this variable.
            ProxyUse::Http if std::env::var_os("REQUEST_METHOD").is_some() => return None,
            ProxyUse::Http => "HTTP_PROXY",
            ProxyUse::Https | ProxyUse::HttpsAsFallback => "HTTPS_PROXY",
        };
        let url = read_variable(variable)?;
        let is_excluded = no_proxy::excludes(&read_variable("NO_PROXY").unwrap_or_default(), host, port);
        let target = if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        };
        (!is_excluded).then_some(Route {
            variable,
            url,
            target,
            is_fallback: self == ProxyUse::HttpsAsFallback,
        })
    }
}

fn read_variable(name: &str) -> Option<String> {
    let read = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    read(name).or_else(|| read(&name.to_ascii_lowercase()))
}

/// A proxy and the address to reach through it. The URL may hold a password, so messages name only the variable.
pub(crate) struct Route {
    variable: &'static str,
    url: String,
    target: String,
    is_fallback: bool,
}

impl Route {
    /// The user information, if any, and the proxy's address.
    fn parts(&self) -> (Option<&str>, &str) {
        let rest = self.url.split_once("://").map_or(&*self.url, |(_, rest)| rest);
        let (user, address) = rest.rsplit_once('@').map_or((None, rest), |(user, address)| (Some(user), address));
        (user, address.split('/').next().unwrap_or(address).trim())
    }

    /// The value of `Proxy-Authorization`.
    pub(crate) fn authorization(&self) -> Option<String> {
        let user = self.parts().0?;
        let decoded: Vec<u8> = percent_decode_str(user).chain((!user.contains(':')).then_some(b':')).collect();
        Some(format!("Basic {}", BASE64_STANDARD.encode(decoded)))
    }

    /// Connects to the proxy itself.
    pub(crate) async fn connect(&self, local: Option<IpAddr>) -> io::Result<TcpStream> {
        if self
            .url
            .split_once("://")
            .is_some_and(|(scheme, _)| !scheme.trim().eq_ignore_ascii_case("http"))
        {
            return Err(io::Error::other("only http:// proxies are supported"));
        }
        let address: http::uri::Authority = self.parts().1.parse().map_err(io::Error::other)?;
        let port = address.port_u16().or((address.as_str() == address.host()).then_some(80));
        let port = port.ok_or_else(|| io::Error::other("the proxy's port is invalid"))?;
        let connected = connect_directly(address.host().trim_matches(['[', ']']), port, local).await;
        connected.map_err(|error| io::Error::other(format!("no connection to the proxy: {error}")))
    }

    pub(super) async fn tunnel(&self, local: Option<IpAddr>) -> io::Result<TcpStream> {
        let target: http::uri::Authority = self.target.parse().map_err(io::Error::other)?;
        let mut socket = self.connect(local).await?;
        let credentials = self.authorization().map(|value| format!("Proxy-Authorization: {value}\r\n"));
        let request = format!(
            "CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{}\r\n",
            credentials.unwrap_or_default()
        );
        socket.write_all(request.as_bytes()).await?;
        // Byte by byte: an HTTP/2 server speaks first, and hyper-util's tunnel would consume those bytes.
        let mut response = Vec::new();
        while !response.ends_with(b"\n\r\n") && !response.ends_with(b"\n\n") {
            if response.len() == MAX_RESPONSE_BYTES {
                return Err(io::Error::other("the response to CONNECT is too long"));
            }
            response.push(socket.read_u8().await?);
        }
        match String::from_utf8_lossy(&response).split_whitespace().nth(1).map(str::parse::<u16>) {
            Some(Ok(200..300)) => Ok(socket),
            Some(Ok(status)) => Err(io::Error::other(format!("status {status}"))),
            _ => Err(io::Error::other("the response to CONNECT is not HTTP")),
        }
    }

    /// Tries the proxy, and the direct route once the proxy has failed or used up its head start.
    pub(crate) async fn or_direct<T>(
        &self,
        proxied: impl Future<Output = io::Result<T>>,
        direct: impl Future<Output = io::Result<T>>,
        head_start: Duration,
    ) -> io::Result<T> {
        let Route { variable, target, .. } = self;
        let mut reason = "no response".to_owned();
        let proxied = async { proxied.await.map(|done| (done, false)).map_err(|error| reason = error.to_string()) };
        let mut direct_reason = String::new();
        let direct = async {
            direct
                .await
                .map(|done| (done, true))
                .map_err(|error| direct_reason = error.to_string())
        };
        let is_bypassed =
            self.is_fallback || BYPASSED.lock().get(target).is_some_and(|since| since.elapsed() < BYPASS_FOR);
        let outcome = match is_bypassed {
            true => first_success(direct, proxied, head_start).await,
            false => first_success(proxied, direct, head_start).await,
        };
        let failure = format!("cannot reach {target} through {variable} ({reason})");
        let Ok((done, is_direct)) = outcome else {
            let text = format!("{failure}, and the direct connection failed ({direct_reason})");
            return Err(io::Error::new(io::ErrorKind::HostUnreachable, text));
        };
        if is_direct && !is_bypassed && BYPASSED.lock().insert(target.clone(), Instant::now()).is_none() {
            notice(&format!(
                "{failure}; connecting directly (add the host to NO_PROXY to skip the proxy)"
            ));
        }
        Ok(done)
    }
}

async fn first_success<T>(
    first: impl Future<Output = Result<T, ()>>,
    second: impl Future<Output = Result<T, ()>>,
    head_start: Duration,
) -> Result<T, ()> {
    let mut first = std::pin::pin!(first);
    match timeout(head_start, &mut first).await {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(())) => second.await,
        Err(_) => tokio::select! {
            Ok(done) = first => Ok(done),
            Ok(done) = second => Ok(done),
            else => Err(()),
        },
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    fn route(url: String, target: &str) -> Route {
        Route {
            variable: "HTTPS_PROXY",
            url,
            target: target.to_owned(),
            is_fallback: false,
        }
    }

    #[tokio::test]
    async fn a_tunnel_authenticates_and_keeps_the_first_bytes_of_the_server() {
        let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let route = route(format!("me:p%40ss@{}/", proxy.local_addr().unwrap()), "m1.example:2379");
        let serve = async {
            let (mut socket, _) = proxy.accept().await.unwrap();
            socket.write_all(b"HTTP/1.1 200 OK\r\n\r\nx").await.unwrap();
            let mut request = String::new();
            socket.read_to_string(&mut request).await.unwrap();
            request
        };
        let (request, first) = tokio::join!(serve, async { route.tunnel(None).await.unwrap().read_u8().await });
        assert_eq!(first.unwrap(), b'x');
        assert!(request.starts_with("CONNECT m1.example:2379 ") && request.contains("Basic bWU6cEBzcw==\r\n"));
    }

    #[tokio::test]
    async fn a_failing_or_silent_proxy_is_bypassed() {
        let fail = |reason| ready(Err::<u8, _>(io::Error::other(reason)));
        let (route, wait) = (route("me:secret@proxy".to_owned(), "m2.example:2379"), Duration::from_millis(1));
        assert_eq!(route.or_direct(ready(Ok(1)), ready(Ok(2)), wait).await.unwrap(), 1);
        let error = route
            .or_direct(fail("status 403"), fail("refused"), wait)
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains("403") && error.contains("refused") && !error.contains("secret"));
        assert_eq!(route.or_direct(pending(), ready(Ok(2)), wait).await.unwrap(), 2);
        assert_eq!(route.or_direct(ready(Ok(1)), fail("refused"), wait).await.unwrap(), 1);
    }
}
