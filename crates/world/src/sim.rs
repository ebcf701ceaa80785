//! An in-memory disk that gives only the guarantees of [`Disk`]: directory entries are durable after `sync_dir`, and
//! data after `sync_data`. A power loss may keep, lose or tear any other change.
//!
//! Every unsynced change is recorded. [`SimDisk::crash`] returns a possible state after a power loss: any subset of
//! those changes, with writes torn at 512-byte sectors. The original is unchanged, so one moment can be crashed in many
//! ways. [`SimDisk::fault_at`] makes the Nth mutating call fail, or cuts the power during it. The result depends only
//! on the seed and the sequence of calls.
//!
//! The model is stricter than most real file systems, so code that is correct here is also correct on ext4 and XFS.
//! Only tests and the simulator enable the `sim` feature.

mod crash;
mod dirs;
mod file;
mod file_op;
mod page_cache;
mod region;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

pub use crash::{Change, Fate, Unsynced};

use crate::{DirEntry, Disk, DiskFile, DynDisk, OpenMode};
use dirs::{Dir, Node};
use file::{FileNode, SimFile};

/// The unit in which a write is torn.
pub(crate) const SECTOR: u64 = 512;

/// A fault to inject at a chosen call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The call fails with this `errno`. A failed write has written its first half, in whole sectors. A failed sync has
    /// made nothing durable.
    ///
    /// As on Linux after a writeback error, later syncs of that file succeed but make nothing durable, and reads still
    /// return all written data. A power loss or [`DiskFile::settle`] reveals the durable state. Later syncs of a
    /// directory keep failing, because a journaling file system accepts no changes after such an error until it is
    /// remounted.
    Errno(i32),
    /// A power loss. The call's change is left unsynced, a sync has no effect, and every later call fails.
    PowerCut,
    /// The process is killed. The call's change is applied, a sync has no effect, and every later call through this
    /// handle fails. [`SimDisk::kill`] returns the handle for the next process.
    Kill,
}

/// Input/output error.
pub const EIO: i32 = 5;
/// No space left on device.
pub const ENOSPC: i32 = 28;

/// A handle on a simulated disk. Clones share the disk.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    /// The process incarnation that owns this handle; see [`SimDisk::kill`].
    incarnation: u64,
}

struct State {
    root: Dir,
    page_size: usize,
    incarnation: u64,
    next_id: u64,
    calls: u64,
    reads: u64,
    /// The writes since the last sync or write-back, and the most that there have been.
    queued: usize,
    most_queued: usize,
    faults: BTreeMap<u64, Fault>,
    read_faults: BTreeMap<u64, i32>,
    off: bool,
    used: u64,
    capacity: Option<u64>,
}

impl State {
    fn id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }
}

/// The outcome that fault injection assigns to a mutating call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Proceed,
    /// Fails with this `errno`. A write is applied in part.
    Fail(i32),
    /// The change is applied, but the power or the process is lost before the call returns.
    Crash,
}

impl Outcome {
    /// The result that the call returns.
    fn into_result(self) -> io::Result<()> {
        match self {
            Outcome::Proceed => Ok(()),
            Outcome::Fail(errno) => Err(io::Error::from_raw_os_error(errno)),
            Outcome::Crash => Err(io::Error::other("simulated disk: crashed during this call")),
        }
    }
}

impl Default for SimDisk {
    fn default() -> Self {
        SimDisk::new()
    }
}

impl SimDisk {
    /// An empty disk with pages of 4096 bytes.
    pub fn new() -> SimDisk {
        SimDisk::with_page_size(4096)
    }

    /// An empty disk that reports this page size.
    pub fn with_page_size(page_size: usize) -> SimDisk {
        SimDisk {
            state: Arc::new(Mutex::new(State {
                root: Dir::new(0),
                page_size,
                incarnation: 0,
                next_id: 0,
                calls: 0,
                reads: 0,
                queued: 0,
                most_queued: 0,
                faults: BTreeMap::new(),
                read_faults: BTreeMap::new(),
                off: false,
                used: 0,
                capacity: None,
            })),
            incarnation: 0,
        }
    }

    /// The handle that the core crates take.
    pub fn dyn_disk(&self) -> DynDisk {
        Arc::new(self.clone())
    }

    /// The number of mutating calls so far: creating opens, `create_dir`, `rename`, `remove_*`, `sync_*`, `settle`,
    /// `write_at`, `write_back` and `set_len`.
    pub fn calls(&self) -> u64 {
        self.state.lock().calls
    }

    /// The number of `read_at` calls so far.
    pub fn reads(&self) -> u64 {
        self.state.lock().reads
    }

    /// The most writes so far that one sync or write-back has given the device.
    pub fn most_queued(&self) -> usize {
        self.state.lock().most_queued
    }

    /// Schedules a fault for the mutating call with this number. [`SimDisk::calls`] counts them from 1.
    pub fn fault_at(&self, call: u64, fault: Fault) {
        self.state.lock().faults.insert(call, fault);
    }

    /// Makes the `read_at` call of this number fail with this `errno`.
    pub fn fault_read_at(&self, read: u64, errno: i32) {
        self.state.lock().read_faults.insert(read, errno);
    }

    /// Cancels all scheduled faults.
    pub fn clear_faults(&self) {
        let mut state = self.state.lock();
        state.faults.clear();
        state.read_faults.clear();
    }

    /// Whether the power was cut, by a scheduled fault or [`SimDisk::power_off`].
    pub fn is_off(&self) -> bool {
        self.state.lock().off
    }

    /// Cuts the power, so that every later call fails. [`SimDisk::crash`] then returns the disk after the restart.
    pub fn power_off(&self) {
        self.state.lock().off = true;
    }

    /// Lets files grow by this many bytes in total. Calls then fail with `ENOSPC`, possibly after a partial write.
    /// `None` removes the limit.
    pub fn set_free_bytes(&self, free: Option<u64>) {
        let mut state = self.state.lock();
        state.capacity = free.map(|free| state.used + free);
    }

    /// Simulates a process crash, and returns the next process's handle. No data is lost, locks are released, and old
    /// handles fail. Maps stay readable.
    #[must_use]
    pub fn kill(&self) -> SimDisk {
        let mut state = self.state.lock();
        state.incarnation += 1;
        dirs::each_file(&state.root, &mut |file| file.release_all_locks());
        SimDisk {
            state: self.state.clone(),
            incarnation: state.incarnation,
        }
    }

    /// Flips the `mask` bits of a stored byte, as a failing medium does. No sync repairs it.
    ///
    /// # Panics
    /// If the file does not exist, or `offset` is beyond its end.
    pub fn flip_bits(&self, path: &Path, offset: u64, mask: u8) {
        let state = self.state.lock();
        dirs::file(&state.root, path)
            .expect("the file to corrupt exists")
            .flip_bits(offset, mask);
    }

    /// Makes the page at `offset` unreadable until it is overwritten. A read fails with `EIO`, and a map shows zeros, as
    /// [`DiskFile::unreadable_offset`] describes. A file has at most one such page.
    ///
    /// # Panics
    /// If the file does not exist, or `offset` is beyond its end.
    pub fn fail_page(&self, path: &Path, offset: u64) {
        let state = self.state.lock();
        dirs::file(&state.root, path).expect("the file to damage exists").fail_page(offset);
    }

    /// The entire content of a file, including unsynced writes.
    pub fn read_file(&self, path: &Path) -> io::Result<Vec<u8>> {
        let state = self.state.lock();
        let file = dirs::file(&state.root, path)?;
        Ok(file.content(file.len()))
    }

    /// Like [`SimDisk::read_file`], without the trailing pages that have only ever held zeros.
    pub fn read_used(&self, path: &Path) -> io::Result<Vec<u8>> {
        let state = self.state.lock();
        let file = dirs::file(&state.root, path)?;
        Ok(file.content(file.used()))
    }

    /// For test setup: creates a file and its parent directories, all durable at once. It does not count as a call.
    pub fn install_file(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        let mut state = self.state.lock();
        let mut dir = state.root.clone();
        let (parents, name) = dirs::split(path)?;
        for part in parents {
            let id = state.id();
            dir = dir.install_dir(part, id)?;
        }
        let id = state.id();
        let node = Arc::new(FileNode::new(id, path.to_owned(), 0o600)?);
        node.install(content)?;
        dir.install(name, Node::File(node));
        state.used += content.len() as u64;
        Ok(())
    }

    /// Locks the state, or fails if the power is off or this handle's process was killed.
    fn lock_state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.state.lock();
        if state.off {
            return Err(io::Error::other("simulated disk: the power is off"));
        }
        if state.incarnation != self.incarnation {
            return Err(io::Error::other("simulated disk: the process was killed"));
        }
        Ok(state)
    }

    /// Locks the state for a mutating call, counts the call, and triggers any fault that is scheduled for it.
    fn begin_mutation(&self) -> io::Result<(MutexGuard<'_, State>, Outcome)> {
        let mut state = self.lock_state()?;
        state.calls += 1;
        let call = state.calls;
        let outcome = match state.faults.remove(&call) {
            None => Outcome::Proceed,
            Some(Fault::Errno(errno)) => Outcome::Fail(errno),
            Some(Fault::PowerCut) => {
                state.off = true;
                Outcome::Crash
            }
            Some(Fault::Kill) => {
                state.incarnation += 1;
                Outcome::Crash
            }
        };
        Ok((state, outcome))
    }

    fn open_file(&self, node: Arc<FileNode>, path: &Path, writable: bool, id: u64) -> Box<dyn DiskFile> {
        Box::new(SimFile {
            disk: self.clone(),
            node,
            path: path.to_owned(),
            writable,
            id,
        })
    }

    fn create_file(&self, path: &Path, bits: u32, exclusive: bool) -> io::Result<Box<dyn DiskFile>> {
        let (mut state, outcome) = self.begin_mutation()?;
        let handle = state.id();
        let (dir, name) = dirs::parent(&state.root, path)?;
        if let Some(node) = dir.get(name) {
            outcome.into_result()?;
            return match node {
                Node::File(_) if exclusive => Err(io::ErrorKind::AlreadyExists.into()),
                Node::File(file) => Ok(self.open_file(file, path, true, handle)),
                Node::Dir(_) => Err(io::ErrorKind::IsADirectory.into()),
            };
        }
        if let Outcome::Fail(_) = outcome {
            outcome.into_result()?;
        }
        let id = state.id();
        let node = Arc::new(FileNode::new(id, path.to_owned(), bits)?);
        let op = state.id();
        dir.link(op, name, Node::File(node.clone()));
        outcome.into_result()?;
        Ok(self.open_file(node, path, true, handle))
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let writable = match mode {
            OpenMode::Read => false,
            OpenMode::ReadWrite => true,
            OpenMode::CreateIfMissing(bits) => return self.create_file(path, bits, false),
            OpenMode::CreateNew(bits) => return self.create_file(path, bits, true),
        };
        let mut state = self.lock_state()?;
        let node = dirs::file(&state.root, path)?;
        let id = state.id();
        Ok(self.open_file(node, path, writable, id))
    }

    fn create_dir(&self, path: &Path, _mode: u32) -> io::Result<()> {
        let (mut state, outcome) = self.begin_mutation()?;
        let (dir, name) = dirs::parent(&state.root, path)?;
        if dir.get(name).is_some() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if outcome != Outcome::Crash {
            outcome.into_result()?;
        }
        let id = state.id();
        let op = state.id();
        dir.link(op, name, Node::Dir(Dir::new(id)));
        outcome.into_result()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (mut state, outcome) = self.begin_mutation()?;
        let (from_dir, from_name) = dirs::parent(&state.root, from)?;
        let (to_dir, to_name) = dirs::parent(&state.root, to)?;
        let node = from_dir.get(from_name).ok_or(io::ErrorKind::NotFound)?;
        match (&node, to_dir.get(to_name)) {
            (_, None) => {}
            (Node::File(_), Some(Node::File(old))) => {
                if outcome == Outcome::Proceed {
                    state.used = state.used.saturating_sub(old.len());
                }
            }
            (Node::Dir(_), Some(Node::Dir(old))) if old.names().is_empty() => {}
            (Node::Dir(_), Some(Node::Dir(_))) => return Err(io::ErrorKind::DirectoryNotEmpty.into()),
            (_, Some(Node::Dir(_))) => return Err(io::ErrorKind::IsADirectory.into()),
            (_, Some(Node::File(_))) => return Err(io::ErrorKind::NotADirectory.into()),
        }
        if outcome != Outcome::Crash {
            outcome.into_result()?;
        }
        let op = state.id();
        dirs::rename(op, &from_dir, from_name, &to_dir, to_name, node);
        outcome.into_result()
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let (state, outcome) = self.begin_mutation()?;
        let dir = dirs::dir(&state.root, path)?;
        match outcome {
            Outcome::Proceed => dir.sync()?,
            Outcome::Fail(errno) => dir.fail_sync(errno),
            Outcome::Crash => {}
        }
        outcome.into_result()
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let state = self.lock_state()?;
        Ok(dirs::dir(&state.root, path)?.names())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let (mut state, outcome) = self.begin_mutation()?;
        let (dir, name) = dirs::parent(&state.root, path)?;
        let file = match dir.get(name) {
            Some(Node::File(file)) => file,
            Some(Node::Dir(_)) => return Err(io::ErrorKind::IsADirectory.into()),
            None => return Err(io::ErrorKind::NotFound.into()),
        };
        if outcome != Outcome::Crash {
            outcome.into_result()?;
        }
        state.used = state.used.saturating_sub(file.len());
        let op = state.id();
        dir.unlink(op, name);
        outcome.into_result()
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let (mut state, outcome) = self.begin_mutation()?;
        let (parent, name) = dirs::parent(&state.root, path)?;
        let dir = match parent.get(name) {
            Some(Node::Dir(dir)) => dir,
            Some(Node::File(_)) => return Err(io::ErrorKind::NotADirectory.into()),
            None => return Err(io::ErrorKind::NotFound.into()),
        };
        if outcome != Outcome::Crash {
            outcome.into_result()?;
        }
        let mut freed = 0;
        dirs::each_file(&dir, &mut |file| freed += file.len());
        state.used = state.used.saturating_sub(freed);
        dir.unlink_all(&mut || state.id());
        let op = state.id();
        parent.unlink(op, name);
        outcome.into_result()
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.lock_state()?;
        match dirs::lookup(&state.root, path) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        let state = self.lock_state()?;
        Ok(state.capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(state.used)))
    }

    fn is_created_after(&self, path: &Path, other: &Path) -> bool {
        let state = self.state.lock();
        match (dirs::file(&state.root, path), dirs::file(&state.root, other)) {
            (Ok(file), Ok(other)) => file.id > other.modified_at(),
            _ => false,
        }
    }

    fn page_size(&self) -> usize {
        self.state.lock().page_size
    }
}
