//! Blocking access to a bucket through `object_store`.

use std::io::{self, ErrorKind, Read, Write};
use std::sync::{Arc, OnceLock};

use bytes::{Buf, Bytes};
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt};
use tokio::runtime::{Builder, Runtime};

use super::{Item, Store, Upload};

/// Larger objects are uploaded in parts. S3 requires parts of at least 5 MiB, and at most 10,000 of them.
const PART_BYTES: u64 = 8 << 20;
const MAX_PARTS: u64 = 9_000;
/// This many parts of one large object are downloaded at once.
const PARALLEL_PARTS: usize = 4;
const PARALLEL_REQUESTS: usize = 32;

pub(crate) struct Cloud(Arc<Bucket>);

struct Bucket {
    store: Box<dyn ObjectStore>,
    prefix: Path,
    /// Earlier releases stored `zürich` as `z%C3%BCrich`. An existing backup stays there.
    encoded_prefix: Option<Path>,
    chosen_prefix: OnceLock<Path>,
    /// Created for the first request.
    runtime: OnceLock<Runtime>,
}

impl Cloud {
    pub(crate) fn new(store: Box<dyn ObjectStore>, prefix: Path, encoded_prefix: Option<Path>) -> Cloud {
        Cloud(Arc::new(Bucket {
            store,
            prefix,
            encoded_prefix,
            chosen_prefix: OnceLock::new(),
            runtime: OnceLock::new(),
        }))
    }
}

fn to_io(error: object_store::Error) -> io::Error {
    let kind = match error {
        object_store::Error::NotFound { .. } => ErrorKind::NotFound,
        _ => ErrorKind::Other,
    };
    io::Error::new(kind, error.to_string())
}

impl Bucket {
    fn runtime(&self) -> io::Result<&Runtime> {
        if let Some(runtime) = self.runtime.get() {
            return Ok(runtime);
        }
        let created = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("backup-http")
            .enable_all()
            .build()?;
        Ok(self.runtime.get_or_init(|| created))
    }

    fn wait<T>(&self, request: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
        self.runtime()?.block_on(request).map_err(to_io)
    }

    fn prefix(&self) -> io::Result<&Path> {
        let Some(encoded) = &self.encoded_prefix else {
            return Ok(&self.prefix);
        };
        if let Some(chosen) = self.chosen_prefix.get() {
            return Ok(chosen);
        }
        let is_used = !self.wait(self.store.list_with_delimiter(Some(encoded)))?.common_prefixes.is_empty();
        Ok(self
            .chosen_prefix
            .get_or_init(|| if is_used { encoded } else { &self.prefix }.clone()))
    }

    fn path(&self, relative: &str) -> io::Result<Path> {
        Path::parse(format!("{}/{relative}", self.prefix()?)).map_err(io::Error::other)
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        // The caller may be a task of another runtime, which must not block.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Store for Cloud {
    fn folders(&self) -> io::Result<Vec<String>> {
        let listing = self.0.wait(self.0.store.list_with_delimiter(Some(self.0.prefix()?)))?;
        Ok(listing
            .common_prefixes
            .iter()
            .filter_map(Path::filename)
            .map(str::to_owned)
            .collect())
    }

    fn list(&self, dir: &str, after: &str) -> io::Result<Vec<Item>> {
        let mut items = Vec::new();
        self.list_each(dir, after, &mut |item| items.push(item))?;
        Ok(items)
    }

    fn list_each(&self, dir: &str, after: &str, visit: &mut dyn FnMut(Item)) -> io::Result<()> {
        let (bucket, directory) = (&self.0, self.0.path(dir)?);
        let objects = match after {
            "" => bucket.store.list(Some(&directory)),
            _ => bucket
                .store
                .list_with_offset(Some(&directory), &bucket.path(&format!("{dir}/{after}"))?),
        };
        let prefix = format!("{directory}/");
        // A console's empty "folder" object has no name after the prefix.
        bucket.wait(objects.try_for_each(|object| {
            if let Some(name) = object.location.as_ref().strip_prefix(&prefix).map(str::to_owned) {
                visit(Item { name, size: object.size });
            }
            std::future::ready(Ok(()))
        }))
    }

    fn read(&self, path: &str) -> io::Result<Box<dyn Read + Send>> {
        let (bucket, path) = (self.0.clone(), self.0.path(path)?);
        let object = bucket.wait(bucket.store.get(&path))?;
        let size = object.meta.size;
        let chunks = if size <= PART_BYTES * PARALLEL_PARTS as u64 {
            object.into_stream()
        } else {
            let bucket = bucket.clone();
            // Tasks keep downloading while the reader is busy with an earlier part.
            let parts = stream::iter((0..size).step_by(PART_BYTES as usize)).map(move |start| {
                let (bucket, path) = (bucket.clone(), path.clone());
                let range = start..size.min(start + PART_BYTES);
                tokio::spawn(async move { bucket.store.get_range(&path, range).await })
            });
            parts.buffered(PARALLEL_PARTS).map(|part| part?).boxed()
        };
        let chunk = Bytes::new();
        Ok(Box::new(Download { bucket, chunks, chunk }))
    }

    fn write(&self, path: &str, size: u64) -> io::Result<Box<dyn Upload>> {
        Ok(Box::new(PendingUpload {
            bucket: self.0.clone(),
            path: self.0.path(path)?,
            part_bytes: PART_BYTES.max(size / MAX_PARTS) as usize,
            buffer: Vec::new(),
            multipart: None,
        }))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.remove_all(&[path.to_owned()])
    }

    fn remove_all(&self, paths: &[String]) -> io::Result<()> {
        let paths = paths.iter().map(|path| self.0.path(path)).collect::<io::Result<Vec<Path>>>()?;
        let results = self.0.store.delete_stream(stream::iter(paths).map(Ok).boxed());
        let results = results.map(|result| match result {
            Ok(_) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error),
        });
        self.0.wait(results.try_collect())
    }

    fn parallelism(&self) -> usize {
        PARALLEL_REQUESTS
    }
}

struct Download {
    bucket: Arc<Bucket>,
    chunks: BoxStream<'static, object_store::Result<Bytes>>,
    chunk: Bytes,
}

impl Read for Download {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let Some(chunk) = self.bucket.wait(self.chunks.try_next())? else {
                // A finished stream must not be polled again.
                self.chunks = stream::empty().boxed();
                return Ok(0);
            };
            self.chunk = chunk;
        }
        let len = out.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut out[..len]);
        Ok(len)
    }
}

/// One request if the object is small, otherwise a multipart upload.
struct PendingUpload {
    bucket: Arc<Bucket>,
    path: Path,
    part_bytes: usize,
    buffer: Vec<u8>,
    multipart: Option<Box<dyn MultipartUpload>>,
}

impl PendingUpload {
    fn upload_part(&mut self) -> io::Result<()> {
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            none => none.insert(self.bucket.wait(self.bucket.store.put_multipart(&self.path))?),
        };
        self.bucket.wait(multipart.put_part(std::mem::take(&mut self.buffer).into()))
    }
}

impl Write for PendingUpload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == self.part_bytes {
            self.upload_part()?;
        }
        let len = bytes.len().min(self.part_bytes - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for PendingUpload {
    fn finish(mut self: Box<Self>) -> io::Result<()> {
        if self.multipart.is_none() {
            let body = std::mem::take(&mut self.buffer).into();
            return self.bucket.wait(self.bucket.store.put(&self.path, body)).map(drop);
        }
        self.upload_part()?;
        if let Some(multipart) = &mut self.multipart {
            self.bucket.wait(multipart.complete())?;
        }
        self.multipart = None;
        Ok(())
    }
}

impl Drop for PendingUpload {
    fn drop(&mut self) {
        // In the background, because the target may hang. A lifecycle rule removes what this leaves.
        if let (Some(mut multipart), Some(runtime)) = (self.multipart.take(), self.bucket.runtime.get()) {
            runtime.spawn(async move { multipart.abort().await });
        }
    }
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;

    #[test]
    fn only_the_named_objects_are_removed_and_a_missing_one_is_no_error() {
        let cloud = Cloud::new(Box::new(InMemory::new()), "backups".into(), None);
        let names = ["h/a", "h/ab", "h/b", "h/c"];
        for name in names {
            let path = cloud.0.path(name).unwrap();
            cloud.0.wait(cloud.0.store.put(&path, "data".into())).unwrap();
        }
        cloud.remove("h/a").unwrap();
        cloud.remove_all(&["h/a", "h/b"].map(String::from)).unwrap();
        assert_eq!(names.map(|name| cloud.read(name).is_ok()), [false, true, false, true]);
    }
}
