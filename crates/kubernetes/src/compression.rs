//! The values that Kubernetes 1.38 compresses: a prefix, the algorithm, a CRC32C of all other bytes, and the payload.

use std::io::Read as _;

use bytes::Bytes;

const PREFIX: &[u8] = b"\0k8s";
const STORED: u8 = 0;
/// The payload is the expanded length as a varint, and then a raw DEFLATE stream.
const DEFLATE: u8 = 1;
const HEADER_BYTES: usize = 9;
/// Kubernetes' own limit.
const MAX_BYTES: usize = 1_507_328;

/// Any other value is returned as it is. `None` for a valid frame that cannot be expanded.
pub fn expand(value: Bytes) -> Option<Bytes> {
    let Some((header, mut payload)) = value.split_at_checked(HEADER_BYTES) else {
        return Some(value);
    };
    let (checked, checksum) = header.split_at(PREFIX.len() + 1);
    if !checked.starts_with(PREFIX) || checksum != crc32c::crc32c_append(crc32c::crc32c(checked), payload).to_le_bytes()
    {
        return Some(value);
    }
    match checked[PREFIX.len()] {
        STORED => Some(value.slice(HEADER_BYTES..)),
        DEFLATE => {
            let length = prost::decode_length_delimiter(&mut payload)
                .ok()
                .filter(|length| *length <= MAX_BYTES)?;
            let mut expanded = Vec::with_capacity(length);
            flate2::read::DeflateDecoder::new(payload)
                .take(length as u64 + 1)
                .read_to_end(&mut expanded)
                .ok()?;
            (expanded.len() == length).then(|| expanded.into())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(algorithm: u8, payload: &[u8]) -> Bytes {
        let checksum = crc32c::crc32c(&[PREFIX, &[algorithm], payload].concat());
        [PREFIX, &[algorithm], &checksum.to_le_bytes(), payload].concat().into()
    }

    #[test]
    fn only_valid_frames_are_expanded() {
        assert_eq!(expand(frame(STORED, b"abc")).unwrap(), "abc");
        assert_eq!(expand(frame(DEFLATE, b"\x03\x4b\x4c\x4a\x06\x00")).unwrap(), "abc");
        assert_eq!(expand(frame(DEFLATE, b"\x02\x4b\x4c\x4a\x06\x00")), None);
        assert_eq!(expand(frame(2, b"abc")), None);
        let object = crate::Object::read(&frame(STORED, br#"{"kind": "Pod", "apiVersion": "v1"}"#));
        assert_eq!(object.unwrap().text("/kind"), "Pod");
        for other in ["", "k8s\0protobuf", "\0k8s without a checksum"] {
            assert_eq!(expand(other.into()).unwrap(), other);
        }
    }
}
