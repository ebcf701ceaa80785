//! The database image in a snapshot: the file as of one commit (bbolt's `Tx.WriteTo`).

use std::io;

use crate::meta::Meta;
use crate::version::Version;

const CHUNK_BYTES: usize = 256 << 10;

/// Fills `out` with the image from offset `at`. The image has two copies of the version's meta page, the second with a
/// lower txid, followed by the file's pages.
///
/// It reads the file, not the map, because the image includes free pages, which the writer may be modifying. Their
/// content is irrelevant. Trailing free pages may have been truncated since, and read as zeros.
pub(crate) fn read(version: &Version, mut at: u64, mut out: &mut [u8]) -> io::Result<()> {
    let handle = &version.handle;
    let page_size = handle.page_size;
    if at < 2 * page_size as u64 {
        let metas = metas(version);
        let rest = &metas[at as usize..];
        let part = rest.len().min(out.len());
        out[..part].copy_from_slice(&rest[..part]);
        out = &mut out[part..];
        at += part as u64;
    }
    let mut filled = 0;
    while filled < out.len() {
        match handle.file.read_at(&mut out[filled..], at + filled as u64)? {
            0 => {
                out[filled..].fill(0);
                break;
            }
            read => filled += read,
        }
    }
    Ok(())
}

fn metas(version: &Version) -> Vec<u8> {
    let page_size = version.handle.page_size;
    let mut metas = vec![0; 2 * page_size];
    version.meta.encode(0, &mut metas[..page_size]);
    let older = Meta {
        txid: version.meta.txid.saturating_sub(1),
        ..version.meta
    };
    older.encode(1, &mut metas[page_size..]);
    metas
}

/// Passes the entire image to `chunk`, in order.
pub(crate) fn write(version: &Version, chunk: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    let end = version.meta.mark * version.handle.page_size as u64;
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut at = 0;
    while at < end {
        let len = buffer.len().min(usize::try_from(end - at).unwrap_or(usize::MAX));
        read(version, at, &mut buffer[..len])?;
        chunk(&buffer[..len])?;
        at += len as u64;
    }
    Ok(())
}
