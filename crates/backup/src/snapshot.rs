//! A snapshot file as `etcdctl snapshot save` writes it: the image of the database, and its SHA-256.

use std::io::{self, Read, Write};

use aws_lc_rs::digest::{Context, SHA256};

use crate::segment_v1::Damage;
use crate::target::Upload;

/// The length of the trailing hash.
pub(crate) const HASH_BYTES: usize = 32;
/// A database's size is a multiple of this, so the remainder is the hash.
const SECTOR: u64 = 512;
/// The size of one read.
const CHUNK: usize = 256 << 10;

/// A failure to read a snapshot.
#[derive(Debug)]
pub enum SnapshotError {
    /// The snapshot is truncated or corrupt.
    Damage(Damage),
    /// Reading the object failed, or the consumer of the image did.
    Io(io::Error),
}

impl From<io::Error> for SnapshotError {
    fn from(error: io::Error) -> SnapshotError {
        SnapshotError::Io(error)
    }
}

/// Streams a snapshot's database image to `consume`, and returns the image's length. The hash is verified only at the
/// end, after `consume` has seen the data.
///
/// # Errors
/// The snapshot is corrupt, or reading or `consume` failed.
pub fn read_snapshot(
    from: &mut dyn Read,
    consume: &mut dyn FnMut(&[u8]) -> io::Result<()>,
) -> Result<u64, SnapshotError> {
    let mut buffer = vec![0; CHUNK + HASH_BYTES];
    let (mut hash, mut image, mut held) = (Context::new(&SHA256), 0, 0);
    loop {
        let read = match from.read(&mut buffer[held..]) {
            Ok(0) => break,
            Ok(read) => read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(error.into()),
        };
        held += read;
        // The last bytes may be the hash.
        let ready = held.saturating_sub(HASH_BYTES);
        hash.update(&buffer[..ready]);
        consume(&buffer[..ready])?;
        buffer.copy_within(ready..held, 0);
        held -= ready;
        image += ready as u64;
    }
    let damage = |text: &str| Err(SnapshotError::Damage(Damage(text.to_owned())));
    if held < HASH_BYTES || image == 0 || !image.is_multiple_of(SECTOR) {
        return damage("is truncated");
    }
    if *hash.finish().as_ref() != buffer[..HASH_BYTES] {
        return damage("is corrupt: the hash is wrong");
    }
    Ok(image)
}

/// Writes a snapshot: the image, followed by its hash.
pub struct SnapshotWriter {
    to: Box<dyn Upload>,
    hash: Context,
}

impl SnapshotWriter {
    pub fn new(to: Box<dyn Upload>) -> SnapshotWriter {
        SnapshotWriter {
            to,
            hash: Context::new(&SHA256),
        }
    }

    /// Appends the next chunk of the image.
    ///
    /// # Errors
    /// The upload failed.
    pub fn write(&mut self, image: &[u8]) -> io::Result<()> {
        self.hash.update(image);
        self.to.write_all(image)
    }

    /// # Errors
    /// The upload failed.
    pub fn finish(mut self) -> io::Result<()> {
        self.to.write_all(self.hash.finish().as_ref())?;
        self.to.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Target;

    #[test]
    fn detects_truncation_and_corruption() {
        let temp = tempfile::tempdir().unwrap();
        let target = Target::open(&format!("file://{}", temp.path().display())).unwrap();
        let image: Vec<u8> = (0..CHUNK * 2 + 512).map(|at| (at % 251) as u8).collect();
        let mut writer = SnapshotWriter::new(target.write("a/snapshot", 0).unwrap());
        image.chunks(100_000).for_each(|chunk| writer.write(chunk).unwrap());
        writer.finish().unwrap();
        let mut intact = Vec::new();
        target.read("a/snapshot").unwrap().read_to_end(&mut intact).unwrap();

        let read_back = |bytes: &[u8]| {
            let mut taken = Vec::new();
            let read = read_snapshot(&mut &bytes[..], &mut |data| {
                taken.extend_from_slice(data);
                Ok(())
            });
            read.map(|len| (len, taken))
        };
        assert_eq!(read_back(&intact).unwrap(), (image.len() as u64, image));
        for cut in [0, 31, 32, 600, intact.len() - 512, intact.len() - 1] {
            assert!(
                matches!(read_back(&intact[..cut]), Err(SnapshotError::Damage(_))),
                "truncated at {cut}"
            );
        }
        for at in [0, CHUNK, intact.len() - 1] {
            let mut changed = intact.clone();
            changed[at] ^= 1;
            assert!(matches!(read_back(&changed), Err(SnapshotError::Damage(_))), "changed at {at}");
        }
    }
}
