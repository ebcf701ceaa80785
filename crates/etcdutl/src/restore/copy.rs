//! Copies the database out of a snapshot, and hashes the copy meanwhile.

use std::io;
use std::sync::mpsc;
use std::thread;

use aws_lc_rs::digest::{Context, SHA256};
use world::DiskFile;

use crate::Failure;
use crate::progress::Progress;

/// Writeback starts after each chunk, because a single sync at the end would take as long as the rest of the restore.
const COPY_CHUNK_BYTES: u64 = 8 << 20;
const HASH_CHUNK_BYTES: usize = 256 << 10;

/// Copies the first `len` bytes, and returns the SHA-256 of the copy. Hashing has its own thread, because it takes as
/// long as copying. The caller must sync the copy.
pub(crate) fn copy(from: &dyn DiskFile, to: &dyn DiskFile, len: u64) -> Result<[u8; 32], Failure> {
    let (copied, to_hash) = mpsc::channel();
    let failed = |action, file: &dyn DiskFile, error: io::Error| {
        Failure::new(compat::errno::at_path(action, file.path(), &error))
    };
    thread::scope(|scope| {
        let hashing = scope.spawn(move || hash(to, to_hash.iter()).map_err(|error| failed("read", to, error)));
        let mut progress = Progress::default();
        let mut at = 0;
        while at < len {
            let chunk_len = COPY_CHUNK_BYTES.min(len - at);
            to.copy_from(from, at, chunk_len).map_err(|error| failed("write", to, error))?;
            to.begin_sync(at, chunk_len);
            at += chunk_len;
            // The send fails only if the hashing thread has failed, which the join below reports.
            let _ = copied.send(at);
            progress.show_percent("restoring", at, len);
        }
        drop(copied);
        hashing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Hashes a file from its start, up to each offset of `ends` in turn, so that it can follow a writer.
pub(crate) fn hash(file: &dyn DiskFile, ends: impl Iterator<Item = u64>) -> io::Result<[u8; 32]> {
    let (mut hash, mut chunk, mut at) = (Context::new(&SHA256), vec![0; HASH_CHUNK_BYTES], 0);
    for end in ends {
        while at < end {
            let chunk = &mut chunk[..(end - at).min(HASH_CHUNK_BYTES as u64) as usize];
            file.read_exact_at(chunk, at)?;
            hash.update(chunk);
            at += chunk.len() as u64;
        }
    }
    Ok(hash.finish().as_ref().try_into().expect("a SHA-256 digest has 32 bytes"))
}
