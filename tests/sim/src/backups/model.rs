//! A cluster's committed Raft log, database and wall clock: the reference that restores are compared with.

use std::path::Path;

use api::pb::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestHeader};
use api::pb::raftpb::Entry;
use backup::Position;
use lifecycle::OfflineApplier;
use member::{Body, wrap_request};
use prost::Message;
use world::sim::SimDisk;

use super::Millis;
use crate::cluster::SimRng;

const START_UNIX_MS: i64 = 1_700_000_000_000;

#[derive(Clone)]
pub(crate) struct Committed {
    pub entry: Entry,
    pub acknowledged: Millis,
    pub revision: i64,
}

pub(crate) struct Model {
    pub id: u64,
    /// Equal for a cluster and its copies.
    pub family: usize,
    /// The clusters that wrote the history that this one was restored from, and earlier restores of those clusters.
    pub ancestors: Vec<usize>,
    /// The position before the first entry.
    pub base: Position,
    pub log: Vec<Committed>,
    /// The wall clock's offsets in milliseconds, each with the time from which it applies.
    pub offsets: Vec<(Millis, i64)>,
    term: u64,
    database: OfflineApplier,
}

impl Model {
    /// Creates a cluster from a database image, or with an empty database.
    pub(crate) fn new(id: u64, family: usize, image: Option<&[u8]>) -> Model {
        let (disk, path) = (SimDisk::new(), Path::new("/db"));
        image.inspect(|image| disk.install_file(path, image).expect("a healthy disk"));
        let database = OfflineApplier::open(&disk.dyn_disk(), path).expect("an intact database");
        Model {
            id,
            family,
            ancestors: Vec::new(),
            base: Position {
                index: database.applied().0.0,
                revision: database.revision(),
            },
            log: Vec::new(),
            offsets: vec![(0, 0)],
            term: 2,
            database,
        }
    }

    /// The same cluster, started from copies of its disks.
    pub(crate) fn copy(&mut self) -> Model {
        Model {
            ancestors: self.ancestors.clone(),
            base: self.base,
            log: self.log.clone(),
            offsets: self.offsets.clone(),
            term: self.term,
            ..Model::new(self.id, self.family, Some(&self.image()))
        }
    }

    pub(crate) fn head(&self) -> u64 {
        self.base.index + self.log.len() as u64
    }

    pub(crate) fn get(&self, index: u64) -> Option<&Committed> {
        self.log.get(index.checked_sub(self.base.index + 1)? as usize)
    }

    pub(crate) fn position(&self, index: u64) -> Position {
        let revision = self.get(index).map_or(self.base.revision, |committed| committed.revision);
        Position { index, revision }
    }

    /// The last index that was acknowledged before `time`.
    pub(crate) fn index_before(&self, time: Millis) -> u64 {
        self.base.index + self.log.partition_point(|committed| committed.acknowledged < time) as u64
    }

    pub(crate) fn hash(&self, revision: i64) -> u32 {
        self.database.store().hash_kv(revision).expect("a revision of this cluster").hash
    }

    pub(crate) fn wall(&self, now: Millis) -> u64 {
        let (_, offset) = self
            .offsets
            .iter()
            .rfind(|(from, _)| *from <= now)
            .expect("an offset from the start");
        (START_UNIX_MS + now as i64 + offset) as u64
    }

    /// Each time at which the wall clock showed `wall`.
    pub(crate) fn times_of(&self, wall: u64) -> impl Iterator<Item = Millis> {
        let times = self
            .offsets
            .iter()
            .filter_map(move |(_, offset)| u64::try_from(wall as i64 - START_UNIX_MS - offset).ok());
        times.filter(move |time| self.wall(*time) == wall)
    }

    /// Commits a random put or delete with a unique request ID. A delete of a missing key creates no revision.
    pub(crate) fn write(&mut self, now: Millis, rng: &mut SimRng) {
        let header = RequestHeader {
            id: rng.next_u64(),
            ..RequestHeader::default()
        };
        let key = format!("key{}", rng.below(8)).into();
        let data = if rng.one_in(4) {
            wrap_request(
                &header,
                Body::DeleteRange,
                &DeleteRangeRequest { key, ..Default::default() }.encode_to_vec(),
            )
        } else {
            let value = header.id.to_string().into();
            wrap_request(
                &header,
                Body::Put,
                &PutRequest {
                    key,
                    value,
                    ..Default::default()
                }
                .encode_to_vec(),
            )
        };
        self.commit(now, Some(data));
    }

    /// Commits a new leader's empty entry, which is the same in every cluster.
    pub(crate) fn elect(&mut self, now: Millis) {
        self.term += 1;
        self.commit(now, None);
    }

    fn commit(&mut self, now: Millis, data: Option<bytes::Bytes>) {
        let entry = Entry {
            r#type: Some(0),
            term: Some(self.term),
            index: Some(self.head() + 1),
            data,
        };
        self.database.apply(&entry).expect("a valid entry");
        self.log.push(Committed {
            entry,
            acknowledged: now,
            revision: self.database.revision(),
        });
    }

    /// The database file after the last committed entry.
    pub(crate) fn image(&mut self) -> Vec<u8> {
        self.database.commit().expect("a healthy disk");
        let view = self.database.store().backend().view().committed();
        let mut image = vec![0; view.image_size() as usize];
        view.read_image(0, &mut image).expect("a healthy disk");
        image
    }
}
