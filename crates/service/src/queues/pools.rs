//! A member's thread pools. A read that meets a cold page passes to threads that only wait for the disk, so it may run
//! twice.

use api::Status;
use world::cold::if_cached;

use super::{Client, Pool};

/// Enough requests to keep a network volume busy, and few enough that a sync of the WAL does not queue long after them.
const SHORT_READ_THREADS: usize = 12;
/// Each of these has a whole group of requests in flight.
const LONG_READ_THREADS: usize = 4;

/// A get or a watch must never queue after a list.
pub(crate) struct ColdPools {
    short: Pool,
    pub long: Pool,
    /// For history, and for the previous values of a large deletion, for which each watcher holds a thread.
    watches: Pool,
}

impl ColdPools {
    pub(crate) fn start() -> ColdPools {
        ColdPools {
            short: Pool::start("disk", SHORT_READ_THREADS, false),
            long: Pool::start("disk-long", LONG_READ_THREADS, true),
            watches: Pool::start("disk-watch", LONG_READ_THREADS, false),
        }
    }
}

/// The same request would succeed with a warm cache, so a full queue delays it instead of rejecting it.
async fn run_with_room<T: Send + 'static>(
    pool: &Pool,
    client: Client,
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    pool.room_for(client).await;
    pool.run(client, read).await
}

impl Pools {
    /// For a short read that has already met a cold page, or cannot run twice.
    pub(crate) async fn read_cold<T: Send + 'static>(
        &self,
        client: Client,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        run_with_room(&self.cold.short, client, read).await
    }

    /// Like [`Pools::read_long`], for a watch. It waits for room in the pools, because an error ends its
    /// stream.
    pub(crate) async fn read_history<T: Send + 'static>(
        &self,
        client: Client,
        read: impl Fn() -> T + Send + 'static,
    ) -> Result<T, Status> {
        match run_with_room(&self.reads, client, move || if_cached(&read).ok_or(read)).await? {
            Ok(result) => Ok(result),
            Err(read) => run_with_room(&self.cold.watches, client, read).await,
        }
    }

    /// Runs a short read on this thread, unless it needs the disk.
    pub(crate) async fn read_short<T: Send + 'static>(
        &self,
        client: Client,
        read: impl Fn() -> T + Send + 'static,
    ) -> Result<T, Status> {
        match if_cached(&read) {
            Some(result) => Ok(result),
            None => self.read_cold(client, read).await,
        }
    }

    /// Runs a long read on the read pool, unless it needs the disk.
    pub(crate) async fn read_long<T: Send + 'static>(
        &self,
        client: Client,
        read: impl Fn() -> T + Send + 'static,
    ) -> Result<T, Status> {
        match self.reads.run(client, move || if_cached(&read).ok_or(read)).await? {
            Ok(result) => Ok(result),
            Err(read) => self.cold.long.run(client, read).await,
        }
    }
}

/// The pools for work that would block all connections of a connection thread.
pub(crate) struct Pools {
    /// Reads that visit many keys or return many bytes, one chunk per task.
    pub reads: Pool,
    /// Reads that visit more keys than Kubernetes' largest page.
    pub exports: Pool,
    /// Scans of all data, such as hashes.
    pub scans: Pool,
    /// bcrypt, which is slow by design.
    pub passwords: Pool,
    /// For reads that wait for the disk.
    pub cold: ColdPools,
}

impl Pools {
    pub(crate) fn start() -> Pools {
        let cores = host::workers();
        Pools {
            cold: ColdPools::start(),
            reads: Pool::start("read", cores.max(2), true),
            exports: Pool::start("export", cores.div_ceil(2).max(2), true),
            scans: Pool::start("scan", 1, true),
            // Normal priority: using at most half of the cores protects other work enough.
            passwords: Pool::start("password", cores.div_ceil(2), false),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, OnceLock};

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_burst_of_short_reads_waits_for_a_slow_disk() {
        let (pools, disk) = (ColdPools::start(), Arc::new(OnceLock::new()));
        let client = Client::Connection(1);
        let read = |disk: Arc<OnceLock<()>>| Box::pin(run_with_room(&pools.short, client, move || *disk.wait()));
        let mut reads: Vec<_> = std::iter::repeat_n(disk.clone(), 8000).map(read).collect();
        assert!(reads.iter_mut().all(|read| read.now_or_never().is_none()));
        disk.set(()).unwrap();
        assert!(futures_util::future::try_join_all(reads).await.is_ok());
    }
}
