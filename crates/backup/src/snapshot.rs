//! A snapshot file as `etcdctl snapshot save` writes it: the image of the database, and its SHA-256.

use std::io::{self, Read, Write};

use sha2::{Digest, Sha256};

use crate::piece::Damage;
use crate::target::Upload;

/// The length of the trailing hash.
pub const HASH_BYTES: usize = 32;
/// A database's size is a multiple of this, so the remainder is the hash.
const SECTOR: u64 = 512;
/// The size of one read.
const CHUNK: usize = 256 << 10;

/// A failure to read a snapshot.
#[derive(Debug)]
pub enum Fault {
    /// The snapshot is truncated or corrupt.
    Damage(Damage),
    /// Reading the object failed, or the consumer of the image did.
    Io(io::Error),
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Fault {
        Fault::Io(error)
    }
}

/// Streams a snapshot's database image to `consume`, and returns the image's length. The hash is verified only at the
/// end, after `consume` has seen the data.
///
/// # Errors
/// The snapshot is corrupt, or reading or `consume` failed.
pub fn read(from: &mut dyn Read, take: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> Result<u64, Fault> {
    let mut buffer = vec![0; CHUNK + HASH_BYTES];
    let (mut hash, mut image, mut held) = (Sha256::new(), 0, 0);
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
        take(&buffer[..ready])?;
        buffer.copy_within(ready..held, 0);
        held -= ready;
        image += ready as u64;
    }
    let damage = |text: &str| Err(Fault::Damage(Damage(text.to_owned())));
    if held < HASH_BYTES || image == 0 || !image.is_multiple_of(SECTOR) {
        return damage("is cut off");
    }
    if hash.finalize()[..] != buffer[..HASH_BYTES] {
        return damage("has changed since it was written: the hash is wrong");
    }
    Ok(image)
}

/// Writes a snapshot: the image, followed by its hash.
pub struct Writer {
    to: Box<dyn Upload>,
    hash: Sha256,
}

impl Writer {
    pub fn new(to: Box<dyn Upload>) -> Writer {
        Writer { to, hash: Sha256::new() }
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
        self.to.write_all(&self.hash.finalize())?;
        self.to.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Target;

    #[test]
    fn damage_is_found_at_the_end() {
        let temp = tempfile::tempdir().unwrap();
        let target = Target::open(&format!("file://{}", temp.path().display())).unwrap();
        let image: Vec<u8> = (0..CHUNK * 2 + 512).map(|at| (at % 251) as u8).collect();
        let mut writer = Writer::new(target.write("a/snapshot", 0).unwrap());
        image.chunks(100_000).for_each(|chunk| writer.write(chunk).unwrap());
        writer.finish().unwrap();
        let mut whole = Vec::new();
        target.read("a/snapshot").unwrap().read_to_end(&mut whole).unwrap();

        let read_back = |bytes: &[u8]| {
            let mut taken = Vec::new();
            let read = read(&mut &bytes[..], &mut |piece| {
                taken.extend_from_slice(piece);
                Ok(())
            });
            read.map(|len| (len, taken))
        };
        assert_eq!(read_back(&whole).unwrap(), (image.len() as u64, image));
        for cut in [0, 31, 32, 600, whole.len() - 512, whole.len() - 1] {
            assert!(matches!(read_back(&whole[..cut]), Err(Fault::Damage(_))), "cut at {cut}");
        }
        for at in [0, CHUNK, whole.len() - 1] {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            assert!(matches!(read_back(&changed), Err(Fault::Damage(_))), "changed at {at}");
        }
    }
}
