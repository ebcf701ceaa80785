//! The keys of a snapshot file, for `etcdctl snapshot import` and `etcdutl snapshot usage`.

use std::path::Path;

use api::pb::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, request_op, response_op};
use api::pb::mvccpb::KeyValue;
use api::pb::quorate::SpaceResponse;
use backend::{Backend, Options};
use mvcc::{Store, StoreOptions};
use world::{DynDisk, OpenMode};

use crate::{Failure, files, restore};

pub struct Keys {
    store: Store,
    /// A copy of a data directory's database has no hash to check.
    pub has_hash: bool,
    _open: (mvcc::Writer, backend::Committer),
}

impl Keys {
    /// # Errors
    /// The file is not an intact snapshot or database.
    pub fn open(path: &Path) -> Result<Keys, Failure> {
        let disk: DynDisk = std::sync::Arc::new(world::OsDisk::default());
        let size = files::stat(&disk, path)?;
        let has_hash = size % restore::SECTOR == restore::HASH_BYTES;
        if has_hash {
            check_hash(&disk, path, size)?;
        }
        crate::status::check_pages(&files::open_to_read(&disk, path)?.begin_read())?;
        let options = Options {
            read_only: true,
            initial_map: usize::try_from(size).unwrap_or(0),
            ..Options::default()
        };
        let (backend, committer) =
            Backend::open(&disk, path, options).map_err(|error| files::backend_open_failure(&error, path))?;
        let (store, writer) = Store::open(backend, StoreOptions::default(), &mut |_, _| {}).map_err(failed)?;
        let _open = (writer, committer);
        Ok(Keys { store, has_hash, _open })
    }

    /// The size of the data with this prefix, in the rows of `etcdctl top`.
    pub(crate) fn space(&self, prefix: &[u8]) -> SpaceResponse {
        self.store.space(prefix, compat::strconv::escape)
    }

    /// # Errors
    /// The database is corrupt.
    pub fn range(&self, request: RangeRequest) -> Result<Vec<KeyValue>, Failure> {
        let request = Some(request_op::Request::RequestRange(request));
        let read = TxnRequest {
            success: vec![RequestOp { request }],
            ..TxnRequest::default()
        };
        match self.store.txn(&read).map_err(failed)?.responses.pop().and_then(|op| op.response) {
            Some(response_op::Response::ResponseRange(range)) => Ok(range.kvs),
            _ => unreachable!("a range request has a range response"),
        }
    }
}

fn failed(error: mvcc::MvccError) -> Failure {
    Failure::new(error.to_string())
}

fn check_hash(disk: &DynDisk, path: &Path, size: u64) -> Result<(), Failure> {
    let is_intact = || {
        let (file, image, mut stored) = (disk.open(path, OpenMode::Read)?, size - restore::HASH_BYTES, [0; 32]);
        file.read_exact_at(&mut stored, image)?;
        Ok(restore::hash(&*file, [image].into_iter())? == stored)
    };
    match is_intact().map_err(|error| Failure::new(compat::errno::at_path("read", path, &error)))? {
        true => Ok(()),
        false => Err(Failure::new(format!("{} is corrupt: its SHA-256 is wrong", path.display()))),
    }
}
