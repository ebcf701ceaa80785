//! For Quorate's other crates only. No release promises these items.

pub use crate::channel::is_stale_token;
pub use crate::connection::Failover;
pub use crate::lease::LeaseKeeper;
pub use crate::net::dns::NoSuchHost;
pub use crate::net::keep_alive::enable_keep_alive;
pub use crate::observation::Observation;
#[cfg(feature = "tls")]
pub use crate::tls::reloading::{FileStamp, ReloadingPair};
pub use crate::watch::{NO_WATCH, ReadAhead, Ticket, Update, WatchKey, WatchSet};
