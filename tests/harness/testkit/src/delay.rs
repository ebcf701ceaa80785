//! A TCP proxy that adds a round-trip time. It uses threads, because tokio's timers round up to a millisecond.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, mpsc};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

/// Accepts connections until it is dropped.
pub struct Proxy(Arc<SocketAddr>);

impl Proxy {
    /// # Errors
    /// The address cannot be bound.
    pub fn start(listen: SocketAddr, target: SocketAddr, round_trip: Duration) -> io::Result<Proxy> {
        let listener = TcpListener::bind(listen)?;
        let proxy = Proxy(Arc::new(listener.local_addr()?));
        let alive = Arc::downgrade(&proxy.0);
        spawn(move || {
            for downstream in listener.incoming().flatten().take_while(|_| alive.strong_count() > 0) {
                let Ok(upstream) = TcpStream::connect(target) else { continue };
                let (downstream, upstream) = (Arc::new(downstream), Arc::new(upstream));
                forward(downstream.clone(), upstream.clone(), round_trip / 2);
                forward(upstream, downstream, round_trip / 2);
            }
        });
        Ok(proxy)
    }

    pub fn address(&self) -> SocketAddr {
        *self.0
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // Invalidates the accepting thread's reference, then wakes it.
        self.0 = Arc::new(self.address());
        let _ = TcpStream::connect(self.address());
    }
}

fn forward(from: Arc<TcpStream>, to: Arc<TcpStream>, delay: Duration) {
    let (sender, in_transit) = mpsc::sync_channel(256);
    spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(len @ 1..) = (&*from).read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..len].to_vec())).is_ok()
        {}
    });
    spawn(move || {
        to.set_nodelay(true)?;
        let written = in_transit.iter().try_for_each(|(due, bytes)| {
            sleep(due.saturating_duration_since(Instant::now()));
            (&*to).write_all(&bytes)
        });
        written.and(to.shutdown(Shutdown::Both))
    });
}
