//! An in-memory object store.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read, Write};
use std::sync::{Arc, Mutex, MutexGuard};

use backup::{Item, Store, Upload};
use bytes::Bytes;

#[derive(Clone, Default)]
pub(crate) struct Bucket(Arc<Mutex<BTreeMap<String, Bytes>>>);

impl Bucket {
    pub(crate) fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        self.0.lock().expect("only one thread uses the bucket")
    }
}

impl Store for Bucket {
    fn folders(&self) -> io::Result<Vec<String>> {
        let objects = self.objects();
        let mut dirs: Vec<&str> = objects.keys().filter_map(|path| Some(path.split_once('/')?.0)).collect();
        dirs.dedup();
        Ok(dirs.into_iter().map(str::to_owned).collect())
    }

    fn list(&self, dir: &str, after: &str) -> io::Result<Vec<Item>> {
        let (objects, prefix) = (self.objects(), format!("{dir}/"));
        let items = objects.range(format!("{prefix}{after}\0")..).map_while(|(path, bytes)| {
            let (name, size) = (path.strip_prefix(&prefix)?.to_owned(), bytes.len() as u64);
            Some(Item { name, size })
        });
        Ok(items.collect())
    }

    fn read(&self, path: &str) -> io::Result<Box<dyn Read + Send>> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("{path} does not exist"));
        Ok(Box::new(Cursor::new(self.objects().get(path).cloned().ok_or_else(missing)?)))
    }

    fn write(&self, path: &str, _: u64) -> io::Result<Box<dyn Upload>> {
        Ok(Box::new(PendingUpload(self.clone(), path.to_owned(), Vec::new())))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.objects().remove(path);
        Ok(())
    }

    fn parallelism(&self) -> usize {
        1
    }
}

/// The bucket, path and buffered content of an object that becomes visible when the upload finishes.
struct PendingUpload(Bucket, String, Vec<u8>);

impl Write for PendingUpload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.2.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for PendingUpload {
    fn finish(self: Box<Self>) -> io::Result<()> {
        let PendingUpload(bucket, path, bytes) = *self;
        bucket.objects().insert(path, bytes.into());
        Ok(())
    }
}
