//! Compresses the body of a segment into one gzip stream (RFC 1952), on several threads if it is large.

use std::io::Write;
use std::thread;

use flate2::write::DeflateEncoder;
use flate2::{Compression, Crc};

/// Deflate, without flags or a time, from an unknown operating system.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 255];

const SAMPLE_BYTES: usize = 16 << 10;

/// Only heavy writes yield a body of this size. A thread gets at least this much.
pub(crate) const HEAVY_BYTES: usize = 4 << 20;

/// `None` if compression saves nothing, as with values that Kubernetes has encrypted.
pub(crate) fn compress(body: &[u8], threads: usize) -> Option<Vec<u8>> {
    // Such a body is the slowest to compress, and would limit the backup's rate.
    if body.len() > 16 * SAMPLE_BYTES {
        let samples = body.chunks(body.len().div_ceil(4)).map(|part| &part[..SAMPLE_BYTES]);
        let compressed = samples.filter_map(|sample| compress(sample, 1));
        if compressed.map(|small| SAMPLE_BYTES - small.len()).sum::<usize>() < SAMPLE_BYTES / 8 {
            return None;
        }
    }
    // Level 1 gives up some size for speed, which matters only under heavy writes.
    let level = if body.len() >= HEAVY_BYTES { 1 } else { 2 };
    let stream = encode(body, Compression::new(level), threads.min(body.len() / HEAVY_BYTES));
    (stream.len() < body.len()).then_some(stream)
}

/// The pieces become consecutive blocks of one stream, because readers stop at the end of the first stream.
fn encode(body: &[u8], level: Compression, pieces: usize) -> Vec<u8> {
    let piece_bytes = body.len() / pieces.max(1);
    let (leading, last) = body.split_at(piece_bytes * pieces.saturating_sub(1));
    let deflated: Vec<(Vec<u8>, Crc)> = thread::scope(|scope| {
        let start = |piece| {
            let job = move || deflate(piece, level, false);
            thread::Builder::new().spawn_scoped(scope, job).map_err(|_| job)
        };
        let started: Vec<_> = leading.chunks(piece_bytes.max(1)).map(start).collect();
        let last = deflate(last, level, true);
        let finished = started.into_iter().map(|started| match started {
            Ok(thread) => thread.join().expect("compression does not panic"),
            // At the limit on threads, the backup is slower but still complete.
            Err(job) => job(),
        });
        finished.chain([last]).collect()
    });
    let (mut parts, mut crc) = (vec![&HEADER[..]], Crc::new());
    for (blocks, piece_crc) in &deflated {
        parts.push(blocks);
        crc.combine(piece_crc);
    }
    let trailer = [crc.sum().to_le_bytes(), crc.amount().to_le_bytes()];
    parts.push(trailer.as_flattened());
    parts.concat()
}

fn deflate(piece: &[u8], level: Compression, is_last: bool) -> (Vec<u8>, Crc) {
    let mut encoder = DeflateEncoder::new(Vec::new(), level);
    // A flush ends the block at a byte boundary, and does not mark it as the final one.
    let end = if is_last {
        DeflateEncoder::finish
    } else {
        DeflateEncoder::flush_finish
    };
    let blocks = encoder.write_all(piece).and_then(|()| end(encoder));
    let mut crc = Crc::new();
    crc.update(piece);
    (blocks.expect("writing to a Vec cannot fail"), crc)
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use flate2::bufread::GzDecoder;
    use sha2::{Digest, Sha256};

    use super::*;

    fn noise(bytes: usize) -> Vec<u8> {
        (0u64..).flat_map(|n| Sha256::digest(n.to_le_bytes())).take(bytes).collect()
    }

    /// The decoder checks the CRC and the length.
    fn decode(mut stream: &[u8]) -> Vec<u8> {
        let mut body = Vec::new();
        GzDecoder::new(&mut stream).read_to_end(&mut body).unwrap();
        assert!(stream.is_empty(), "{} bytes follow the first stream", stream.len());
        body
    }

    #[test]
    fn any_number_of_pieces_forms_one_stream() {
        let mixed = [noise(150_001), b"pod ".repeat(50_000), noise(1000).repeat(99)].concat();
        for bytes in [0, 1, 5, 32 << 10, 100_003, mixed.len()] {
            for (pieces, level) in (0..=4).flat_map(|pieces| [(pieces, 1), (pieces, 2)]) {
                let stream = encode(&mixed[..bytes], Compression::new(level), pieces);
                assert!(
                    decode(&stream) == mixed[..bytes],
                    "{bytes} bytes in {pieces} pieces at level {level}"
                );
            }
        }
    }

    #[test]
    fn only_a_compressible_body_is_compressed() {
        let body = noise(1000).repeat(9000);
        let stream = compress(&body, 4).unwrap();
        assert!(stream.len() < body.len() / 10 && decode(&stream) == body);
        assert!(stream == encode(&body, Compression::new(1), 2), "9 MB are enough for two threads");
        assert_eq!([compress(&noise(100), 4), compress(&noise(1 << 20), 4)], [None, None]);
    }
}
