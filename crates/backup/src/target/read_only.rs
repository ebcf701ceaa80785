//! A store that refuses every change.

use std::io::{self, Read};
use std::sync::Arc;

use super::{Item, Store, Upload};

pub(super) struct ReadOnly(pub Arc<dyn Store>);

fn refuse<T>(path: &str) -> io::Result<T> {
    Err(io::Error::new(
        io::ErrorKind::PermissionDenied,
        format!("{path}: the target was opened for reading"),
    ))
}

impl Store for ReadOnly {
    fn folders(&self) -> io::Result<Vec<String>> {
        self.0.folders()
    }

    fn list(&self, folder: &str, after: &str) -> io::Result<Vec<Item>> {
        self.0.list(folder, after)
    }

    fn list_each(&self, folder: &str, after: &str, visit: &mut dyn FnMut(Item)) -> io::Result<()> {
        self.0.list_each(folder, after, visit)
    }

    fn read(&self, path: &str) -> io::Result<Box<dyn Read + Send>> {
        self.0.read(path)
    }

    fn parallelism(&self) -> usize {
        self.0.parallelism()
    }

    fn write(&self, path: &str, _: u64) -> io::Result<Box<dyn Upload>> {
        refuse(path)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        refuse(path)
    }

    fn create_folder(&self, folder: &str) -> io::Result<()> {
        refuse(folder)
    }
}

#[cfg(test)]
mod tests {
    use crate::Target;

    #[test]
    fn it_reads_but_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("a")).unwrap();
        std::fs::write(dir.path().join("a/b"), "content").unwrap();
        let target = Target::open(&format!("file://{}", dir.path().display())).unwrap().read_only();
        let store = target.store();
        assert!(store.write("a/c", 1).is_err() && store.create_folder("d").is_err());
        assert!(store.remove_all(&["a/b".to_owned()]).is_err());
        assert_eq!(store.folders().unwrap(), ["a"]);
        assert_eq!(std::io::read_to_string(store.read("a/b").unwrap()).unwrap(), "content");
    }
}
