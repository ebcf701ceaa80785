//! Simulated directories: the current entries, the durable entries, and the unsynced changes between them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path};
use std::sync::Arc;

use parking_lot::Mutex;

use super::file::FileNode;
use crate::DirEntry;

#[derive(Clone)]
pub(super) enum Node {
    File(Arc<FileNode>),
    Dir(Dir),
}

/// An unsynced change of one directory.
#[derive(Clone)]
pub(super) struct DirOp {
    /// Shared by the two halves of a rename between directories, so that both survive or neither does.
    pub(super) id: u64,
    pub(super) change: DirChange,
}

#[derive(Clone)]
pub(super) enum DirChange {
    Link(String, Node),
    Unlink(String),
    /// An atomic rename within one directory.
    Rename(String, String, Node),
    /// The two halves of a rename between directories. Each refers to the other directory, which is synced with it.
    RenameOut(String, Dir),
    RenameIn(String, Node, Dir),
}

impl DirChange {
    pub(super) fn apply(&self, names: &mut BTreeMap<String, Node>) {
        match self {
            DirChange::Link(name, node) | DirChange::RenameIn(name, node, _) => {
                names.insert(name.clone(), node.clone());
            }
            DirChange::Unlink(name) | DirChange::RenameOut(name, _) => {
                names.remove(name);
            }
            DirChange::Rename(from, to, node) => {
                names.remove(from);
                names.insert(to.clone(), node.clone());
            }
        }
    }
}

#[derive(Clone)]
pub(super) struct Dir {
    pub(super) id: u64,
    inner: Arc<Mutex<DirInner>>,
}

#[derive(Default)]
struct DirInner {
    live: BTreeMap<String, Node>,
    durable: BTreeMap<String, Node>,
    pending: Vec<DirOp>,
    /// The `errno` of a failed sync. Later syncs fail with it too.
    sync_error: Option<i32>,
}

impl Dir {
    pub(super) fn new(id: u64) -> Dir {
        Dir { id, inner: Arc::default() }
    }

    pub(super) fn get(&self, name: &str) -> Option<Node> {
        self.inner.lock().live.get(name).cloned()
    }

    pub(super) fn names(&self) -> Vec<DirEntry> {
        let inner = self.inner.lock();
        let entry = |(name, node): (&String, &Node)| DirEntry {
            name: name.clone(),
            is_dir: matches!(node, Node::Dir(_)),
        };
        inner.live.iter().map(entry).collect()
    }

    fn record(&self, id: u64, change: DirChange) {
        let mut inner = self.inner.lock();
        change.apply(&mut inner.live);
        inner.pending.push(DirOp { id, change });
    }

    pub(super) fn link(&self, op: u64, name: &str, node: Node) {
        self.record(op, DirChange::Link(name.to_owned(), node));
    }

    pub(super) fn unlink(&self, op: u64, name: &str) {
        self.record(op, DirChange::Unlink(name.to_owned()));
    }

    /// Unlinks all descendants as separate changes, because a power loss can interrupt a recursive removal.
    pub(super) fn unlink_all(&self, next_id: &mut dyn FnMut() -> u64) {
        let live = self.inner.lock().live.clone();
        for (name, node) in live {
            if let Node::Dir(dir) = node {
                dir.unlink_all(next_id);
            }
            self.unlink(next_id(), &name);
        }
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        if let Some(errno) = self.inner.lock().sync_error {
            return Err(io::Error::from_raw_os_error(errno));
        }
        self.sync_to(u64::MAX);
        Ok(())
    }

    pub(super) fn fail_sync(&self, errno: i32) {
        self.inner.lock().sync_error = Some(errno);
    }

    /// Makes the changes up to `id` durable, including the other halves of renames among them.
    fn sync_to(&self, id: u64) {
        let mut others = Vec::new();
        {
            let mut inner = self.inner.lock();
            let count = inner.pending.iter().take_while(|op| op.id <= id).count();
            let done: Vec<DirOp> = inner.pending.drain(..count).collect();
            for op in done {
                op.change.apply(&mut inner.durable);
                if let DirChange::RenameOut(_, other) | DirChange::RenameIn(_, _, other) = op.change {
                    others.push((op.id, other));
                }
            }
        }
        for (id, other) in others {
            other.sync_to(id);
        }
    }

    pub(super) fn install(&self, name: &str, node: Node) {
        let mut inner = self.inner.lock();
        inner.live.insert(name.to_owned(), node.clone());
        inner.durable.insert(name.to_owned(), node);
    }

    pub(super) fn install_dir(&self, name: &str, id: u64) -> io::Result<Dir> {
        match self.get(name) {
            Some(Node::Dir(dir)) => {
                self.install(name, Node::Dir(dir.clone()));
                Ok(dir)
            }
            Some(Node::File(_)) => Err(io::ErrorKind::NotADirectory.into()),
            None => {
                let dir = Dir::new(id);
                self.install(name, Node::Dir(dir.clone()));
                Ok(dir)
            }
        }
    }

    /// The durable entries, and the unsynced changes, oldest first.
    pub(super) fn history(&self) -> (BTreeMap<String, Node>, Vec<DirOp>) {
        let inner = self.inner.lock();
        (inner.durable.clone(), inner.pending.clone())
    }

    fn live_nodes(&self) -> Vec<Node> {
        self.inner.lock().live.values().cloned().collect()
    }
}

/// Renames atomically, even between directories.
pub(super) fn rename(op: u64, from_dir: &Dir, from: &str, to_dir: &Dir, to: &str, node: Node) {
    if from_dir.id == to_dir.id {
        from_dir.record(op, DirChange::Rename(from.to_owned(), to.to_owned(), node));
    } else {
        from_dir.record(op, DirChange::RenameOut(from.to_owned(), to_dir.clone()));
        to_dir.record(op, DirChange::RenameIn(to.to_owned(), node, from_dir.clone()));
    }
}

/// Calls `visit` for every file currently under `dir`.
pub(super) fn each_file(dir: &Dir, visit: &mut dyn FnMut(&FileNode)) {
    for node in dir.live_nodes() {
        match node {
            Node::File(file) => visit(&file),
            Node::Dir(dir) => each_file(&dir, visit),
        }
    }
}

fn parts(path: &Path) -> io::Result<Vec<&str>> {
    let mut parts = Vec::new();
    for component in path.components() {
        match component {
            Component::RootDir | Component::CurDir => {}
            Component::Normal(part) => parts.push(part.to_str().ok_or(io::ErrorKind::InvalidInput)?),
            Component::ParentDir | Component::Prefix(_) => return Err(io::ErrorKind::InvalidInput.into()),
        }
    }
    Ok(parts)
}

/// Splits a path into its parent components and its last component.
pub(super) fn split(path: &Path) -> io::Result<(Vec<&str>, &str)> {
    let mut parts = parts(path)?;
    let name = parts.pop().ok_or(io::ErrorKind::InvalidInput)?;
    Ok((parts, name))
}

fn walk(root: &Dir, parts: &[&str]) -> io::Result<Node> {
    let mut node = Node::Dir(root.clone());
    for part in parts {
        let Node::Dir(dir) = node else {
            return Err(io::ErrorKind::NotADirectory.into());
        };
        node = dir.get(part).ok_or(io::ErrorKind::NotFound)?;
    }
    Ok(node)
}

pub(super) fn lookup(root: &Dir, path: &Path) -> io::Result<Node> {
    walk(root, &parts(path)?)
}

pub(super) fn dir(root: &Dir, path: &Path) -> io::Result<Dir> {
    match lookup(root, path)? {
        Node::Dir(dir) => Ok(dir),
        Node::File(_) => Err(io::ErrorKind::NotADirectory.into()),
    }
}

pub(super) fn file(root: &Dir, path: &Path) -> io::Result<Arc<FileNode>> {
    match lookup(root, path)? {
        Node::File(file) => Ok(file),
        Node::Dir(_) => Err(io::ErrorKind::IsADirectory.into()),
    }
}

/// Returns the parent directory of `path`, and its last component.
pub(super) fn parent<'p>(root: &Dir, path: &'p Path) -> io::Result<(Dir, &'p str)> {
    let (parents, name) = split(path)?;
    match walk(root, &parents)? {
        Node::Dir(dir) => Ok((dir, name)),
        Node::File(_) => Err(io::ErrorKind::NotADirectory.into()),
    }
}
