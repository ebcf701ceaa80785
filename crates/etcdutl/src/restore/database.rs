//! Converts the copied database for a new cluster: replaces its members, resets its consistent index and term, and
//! bumps its revision if requested.

use std::path::Path;

use api::{MemberId, Revision};
use backend::{Bucket, RevisionKey, schema};
use bolt::{Db, Options, PageError, ReadTx, TxError, Verify, WriteTx};
use lifecycle::RestoredCluster;
use world::DynDisk;

use super::Restore;
use crate::{Failure, files};

/// A restored database, on which a member can start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ready {
    /// The latest revision, including any bump.
    pub revision: i64,
    /// The members in the snapshot.
    pub old_members: Vec<MemberId>,
}

/// Changes a database that this process has written and synced, in place and durably.
///
/// All pages are checked first: a snapshot's checksum proves only that these are
/// the bytes that a member sent, and its disk may have corrupted them before.
pub(crate) fn prepare(
    disk: &DynDisk,
    path: &Path,
    cluster: &RestoredCluster,
    restore: &Restore,
) -> Result<Ready, Failure> {
    let options = Options {
        verify: Verify::Always,
        settled: true,
        ..Options::default()
    };
    let db = Db::open(disk, path, options).map_err(|error| {
        let failure = files::open_failure(&error, path);
        failure.advise(format!(
            "{} is corrupt, is not a snapshot, or was copied while a member wrote to it: restore another copy",
            backup::redact(&restore.snapshot.to_string_lossy())
        ))
    })?;
    let corrupt = |error: PageError| Failure::new(error.to_string());
    // A store without keys is at revision 1. etcd's tool counts a snapshot file of one as revision 0.
    let base = i64::from(restore.snapshot.to_str().is_some_and(backup::Target::is_url));
    let old = OldCluster::read(&db.begin_read(), base).map_err(corrupt)?;
    let Some(old) = old else {
        let text = format!("{} is a bbolt database, but not an etcd database", restore.snapshot.display());
        return Err(Failure::new(text));
    };
    let revision = match i64::try_from(restore.bump_revision)
        .ok()
        .and_then(|bump| old.revision.checked_add(bump))
    {
        // The limit leaves room for future revisions.
        Some(revision) if revision < i64::MAX / 2 => revision,
        _ => {
            return Err(Failure::arguments(format!(
                "--bump-revision={} is too large",
                restore.bump_revision
            )));
        }
    };
    let mut tx = db.begin_write();
    let bumped = restore.mark_compacted.then(|| Revision::new(revision, 0));
    write_new_cluster(&mut tx, cluster, bumped).map_err(|error| Failure::new(error.to_string()))?;
    tx.commit()
        .and_then(|_| db.confirm())
        .map_err(|error| Failure::new(error.to_string()))?;
    Ok(Ready {
        revision,
        old_members: old.members,
    })
}

/// The latest revision and the members in the snapshot.
struct OldCluster {
    revision: i64,
    members: Vec<MemberId>,
}

impl OldCluster {
    /// `None` if it is not an etcd database. `base` is the revision of an empty store.
    fn read(tx: &ReadTx, base: i64) -> Result<Option<OldCluster>, PageError> {
        let (Some(keys), Some(meta)) = (tx.bucket(Bucket::Key.name())?, tx.bucket(Bucket::Meta.name())?) else {
            return Ok(None);
        };
        let newest = keys.cursor().last()?.and_then(|(key, _)| RevisionKey::parse(key));
        // If the latest revision was a deletion that has been compacted, only the compaction record still has it.
        let compacted = meta.get(schema::SCHEDULED_COMPACT)?.and_then(RevisionKey::parse);
        let revision = newest.max(compacted).map_or(base, |at| at.revision.main);
        let mut members = Vec::new();
        if let Some(bucket) = tx.bucket(Bucket::Members.name())? {
            let mut cursor = bucket.cursor();
            while let Some((key, _)) = cursor.next()? {
                members.extend(schema::decode_member_id(Bucket::Members, key).ok());
            }
        }
        Ok(Some(OldCluster { revision, members }))
    }
}

fn write_new_cluster(tx: &mut WriteTx<'_>, cluster: &RestoredCluster, bumped: Option<Revision>) -> Result<(), TxError> {
    for name in [Bucket::Members.name(), Bucket::MembersRemoved.name()] {
        if tx.bucket(&[name])?.is_some() {
            tx.delete_bucket(&[name])?;
        }
        tx.create_bucket(&[name])?;
    }
    let members = tx.create_bucket_if_missing(&[Bucket::Members.name()])?;
    for member in &cluster.members {
        tx.put(members, &schema::member_key(member.id()), &member.to_json())?;
    }
    let meta = tx.create_bucket_if_missing(&[Bucket::Meta.name()])?;
    let (index, term) = cluster.applied();
    tx.put(meta, schema::CONSISTENT_INDEX, &schema::encode_u64(index.0))?;
    tx.put(meta, schema::TERM, &schema::encode_u64(term.0))?;
    if let Some(bumped) = bumped {
        // An empty key-value pair sets the store's revision. The member compacts up to it at its first startup.
        let key = bumped.to_key();
        let keys = tx.create_bucket_if_missing(&[Bucket::Key.name()])?;
        tx.put(keys, &key, b"")?;
        tx.put(meta, schema::SCHEDULED_COMPACT, &key)?;
    }
    Ok(())
}
