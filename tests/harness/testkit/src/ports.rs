//! Free ports for servers that are measured or tested.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// Returns an unused port. A process gets the same port again only after it has tried all 22,000.
///
/// The ports are below the kernel's ephemeral range. Otherwise an outgoing connection could take one before the server
/// starts, or while it restarts.
pub fn free_port() -> u16 {
    static NEXT_OFFSET: AtomicU32 = AtomicU32::new(0);
    // Each process starts at a different offset, because others search concurrently.
    let first = std::process::id().wrapping_mul(97);
    loop {
        let port = 10_000 + (first.wrapping_add(NEXT_OFFSET.fetch_add(1, Relaxed)) % 22_000) as u16;
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}
