//! gRPC over HTTP/2: message framing, status trailers and timeouts. Error messages match grpc-go's.

use std::io::{ErrorKind, Read as _};
use std::time::Duration;

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};

use crate::{Code, Status};

/// Bytes before each message: a compression flag and the length.
const PREFIX_LEN: usize = 5;
/// Caps the buffer that is reserved from a message's length prefix, before its bytes arrive. Untouched pages use no
/// physical memory.
const MAX_PREALLOCATION: usize = 1024 * 1024;

/// Reassembles gRPC messages from DATA payloads.
#[derive(Default)]
pub(crate) struct Assembler {
    prefix: [u8; PREFIX_LEN],
    prefix_len: u8,
    /// The received part of a message that spans several frames.
    partial: Vec<u8>,
    /// The stream's `grpc-encoding` is gzip, so messages may be compressed.
    gzip: bool,
}

impl Assembler {
    pub(crate) fn new(gzip: bool) -> Assembler {
        Assembler {
            gzip,
            ..Assembler::default()
        }
    }

    /// Consumes the next message from `data`. Returns `None`, with all of `data` consumed, if more bytes are needed.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED` for a message above `limit`. `INTERNAL` if its compression does not match `grpc-encoding`.
    pub(crate) fn next(&mut self, data: &mut &[u8], limit: usize) -> Result<Option<Bytes>, Status> {
        let Some(message) = self.next_raw(data, limit)? else {
            return Ok(None);
        };
        match self.prefix[0] {
            0 => Ok(Some(message)),
            1 if self.gzip => inflate(&message, limit).map(Some),
            1 => Err(Status::new(
                Code::INTERNAL,
                "grpc: compressed flag set with identity or empty encoding",
            )),
            other => Err(Status::new(
                Code::INTERNAL,
                format!("grpc: received unexpected payload format {other}"),
            )),
        }
    }

    fn next_raw(&mut self, data: &mut &[u8], limit: usize) -> Result<Option<Bytes>, Status> {
        if usize::from(self.prefix_len) < PREFIX_LEN {
            let at = usize::from(self.prefix_len);
            let part = data.len().min(PREFIX_LEN - at);
            self.prefix[at..at + part].copy_from_slice(&data[..part]);
            self.prefix_len += part as u8;
            *data = &data[part..];
            if usize::from(self.prefix_len) < PREFIX_LEN {
                return Ok(None);
            }
            let len = self.message_len();
            if len > limit {
                return Err(Status::new(
                    Code::RESOURCE_EXHAUSTED,
                    format!("grpc: received message larger than max ({len} vs. {limit})"),
                ));
            }
        }
        let len = self.message_len();
        let missing = len - self.partial.len();
        if missing > data.len() {
            if self.partial.capacity() == 0 {
                self.partial.reserve_exact(len.min(MAX_PREALLOCATION.max(data.len())));
            }
            self.partial.extend_from_slice(data);
            *data = &[];
            return Ok(None);
        }
        let (last, rest) = data.split_at(missing);
        *data = rest;
        self.prefix_len = 0;
        if self.partial.is_empty() {
            return Ok(Some(Bytes::copy_from_slice(last)));
        }
        let mut message = std::mem::take(&mut self.partial);
        message.reserve_exact(missing);
        message.extend_from_slice(last);
        Ok(Some(Bytes::from(message)))
    }

    /// Whether the stream may end here without truncating a message. As in grpc-go, a partial length prefix does not
    /// count as a message.
    pub(crate) fn is_between_messages(&self) -> bool {
        usize::from(self.prefix_len) < PREFIX_LEN
    }

    fn message_len(&self) -> usize {
        u32::from_be_bytes([self.prefix[1], self.prefix[2], self.prefix[3], self.prefix[4]]) as usize
    }
}

/// Decompresses gzip. Stops after `limit` bytes, because a few input bytes can expand to gigabytes.
fn inflate(message: &[u8], limit: usize) -> Result<Bytes, Status> {
    let mut decompressed = Vec::new();
    let mut decoder = MultiGzDecoder::new(message).take(limit as u64 + 1);
    let (code, text) = match decoder.read_to_end(&mut decompressed) {
        Err(error) => {
            let action = match decoder.get_ref().header() {
                None => "decompress the message",
                Some(_) => "read decompressed data",
            };
            let reason = match error.kind() {
                ErrorKind::UnexpectedEof => String::from("unexpected EOF"),
                _ => error.to_string(),
            };
            (Code::INTERNAL, format!("grpc: failed to {action}: {reason}"))
        }
        Ok(len) if len > limit => (
            Code::RESOURCE_EXHAUSTED,
            format!("grpc: received message after decompression larger than max {limit}"),
        ),
        Ok(_) => return Ok(Bytes::from(decompressed)),
    };
    Err(Status::new(code, text))
}

/// Rejects an outgoing message above `limit`. grpc-go prefixes the error with "grpc: " only for unary responses.
pub(crate) fn check_send_size(len: usize, limit: usize, error_prefix: &str) -> Result<(), Status> {
    if len <= limit {
        return Ok(());
    }
    Err(Status::new(
        Code::RESOURCE_EXHAUSTED,
        format!("{error_prefix}trying to send message larger than max ({len} vs. {limit})"),
    ))
}

pub(crate) const CONTENT_TYPE: &[u8] = b"application/grpc";

/// Whether a content type is one of gRPC's.
pub(crate) fn is_grpc(content_type: &[u8]) -> bool {
    content_type
        .strip_prefix(CONTENT_TYPE)
        .is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

/// Parses `grpc-timeout`: up to eight digits and a unit.
///
/// # Errors
/// grpc-go's error message for the malformed value.
pub(crate) fn parse_timeout(text: &[u8]) -> Result<Duration, String> {
    let malformed =
        |reason: &str| Err(format!("malformed grpc-timeout: transport: timeout {reason}: {}", quoted(text)));
    let (unit, digits) = match text {
        [] | [_] => return malformed("string is too short"),
        [digits @ .., unit] if digits.len() <= 8 => (unit, digits),
        _ => return malformed("string is too long"),
    };
    let from: fn(u64) -> Duration = match unit {
        b'H' => |hours| Duration::from_secs(hours * 3600),
        b'M' => |minutes| Duration::from_secs(minutes * 60),
        b'S' => Duration::from_secs,
        b'm' => Duration::from_millis,
        b'u' => Duration::from_micros,
        b'n' => Duration::from_nanos,
        _ => return malformed("unit is not recognized"),
    };
    if !digits.iter().all(u8::is_ascii_digit) {
        let digits = quoted(digits);
        return Err(format!(
            "malformed grpc-timeout: strconv.ParseUint: parsing {digits}: invalid syntax"
        ));
    }
    Ok(from(digits.iter().fold(0, |number, digit| number * 10 + u64::from(digit - b'0'))))
}

/// Quotes a header name or value for an error message.
pub(crate) fn quoted(text: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(text))
}

/// Validates the base64 of a `-bin` metadata value. Padding is optional, and commas may separate several values.
///
/// # Errors
/// grpc-go's error message, with the offset of the invalid byte.
pub(crate) fn check_binary(name: &[u8], value: &[u8]) -> Result<(), String> {
    let mut start = 0;
    for part in value.split(|&byte| byte == b',') {
        let blanks = part.len() - part.trim_ascii_start().len();
        if let Some(at) = invalid_base64_offset(part.trim_ascii()) {
            let (name, value, at) = (quoted(name), quoted(value), start + blanks + at);
            return Err(format!(
                "malformed binary metadata {value} in header {name}: illegal base64 data at input byte {at}"
            ));
        }
        start += part.len() + 1;
    }
    Ok(())
}

/// The offset at which Go's decoder reports invalid base64. Padding is allowed only if the length is a multiple of 4.
fn invalid_base64_offset(text: &[u8]) -> Option<usize> {
    let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/');
    let digits = text.iter().take_while(|byte| is_digit(byte)).count();
    let end = match (&text[digits..], digits % 4) {
        // A single digit encodes less than a byte.
        ([], 1) => return Some(digits - 1),
        ([], _) => return None,
        ([b'=', b'=', ..], 2) if text.len().is_multiple_of(4) => digits + 2,
        ([b'=', ..], 3) if text.len().is_multiple_of(4) => digits + 1,
        _ => return Some(digits),
    };
    Some(end).filter(|&end| end < text.len())
}

/// Formats `grpc-timeout` in the finest unit that fits eight digits, rounding up.
pub(crate) fn format_timeout(timeout: Duration) -> String {
    const UNITS: [(u128, char); 6] = [
        (1, 'n'),
        (1_000, 'u'),
        (1_000_000, 'm'),
        (1_000_000_000, 'S'),
        (60_000_000_000, 'M'),
        (3_600_000_000_000, 'H'),
    ];
    let nanos = timeout.as_nanos();
    for (size, unit) in UNITS {
        let count = nanos.div_ceil(size);
        if count < 100_000_000 {
            return format!("{count}{unit}");
        }
    }
    String::from("99999999H")
}

/// Percent-encodes `grpc-message`. Printable ASCII other than `%` is unchanged.
pub(crate) fn encode_message(message: &str) -> Vec<u8> {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    utf8_percent_encode(message, ESCAPED).to_string().into_bytes()
}

/// The inverse of `encode_message`. Invalid escapes are kept literally.
pub(crate) fn decode_message(message: &[u8]) -> String {
    percent_decode(message).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn recognizes_grpc_content_types() {
        for yes in ["application/grpc", "application/grpc+proto", "application/grpc;charset=x"] {
            assert!(is_grpc(yes.as_bytes()), "{yes}");
        }
        for no in ["application/grpcx", "application/json", "", "application/grp"] {
            assert!(!is_grpc(no.as_bytes()), "{no}");
        }
    }

    #[test]
    fn parses_and_formats_timeouts() {
        assert_eq!(parse_timeout(b"5S"), Ok(Duration::from_secs(5)));
        assert_eq!(parse_timeout(b"4999999u"), Ok(Duration::from_micros(4_999_999)));
        assert_eq!(parse_timeout(b"99999999H"), Ok(Duration::from_secs(99_999_999 * 3600)));
        for (bad, reason) in [
            ("", "transport: timeout string is too short: \"\""),
            ("S", "transport: timeout string is too short: \"S\""),
            ("55", "transport: timeout unit is not recognized: \"55\""),
            ("5x", "transport: timeout unit is not recognized: \"5x\""),
            ("123456789S", "transport: timeout string is too long: \"123456789S\""),
            ("-1S", "strconv.ParseUint: parsing \"-1\": invalid syntax"),
            ("1 S", "strconv.ParseUint: parsing \"1 \": invalid syntax"),
        ] {
            assert_eq!(parse_timeout(bad.as_bytes()), Err(format!("malformed grpc-timeout: {reason}")));
        }
        assert_eq!(format_timeout(Duration::from_secs(5)), "5000000u");
        assert_eq!(format_timeout(Duration::from_nanos(10)), "10n");
    }

    /// The expected results are those of Go's `encoding/base64`, as grpc-go calls it.
    #[test]
    fn validates_binary_metadata_like_go() {
        for good in ["", "YQ", "YQ==", "YR==", "YWI", "YWI=", "YWJj", "YWJjZA", "+/+/"] {
            assert_eq!(check_binary(b"x-bin", good.as_bytes()), Ok(()), "{good}");
        }
        for (bad, at) in [
            ("Y", 0),
            ("YWJjZ", 4),
            ("YQ=", 2),
            ("Y===", 1),
            ("====", 0),
            ("YQ=x", 2),
            ("YQ==YQ==", 4),
            ("YWI=YWJj", 4),
            ("a!b?", 1),
            ("-_-_", 0),
            ("YW Jj", 2),
            ("%%", 0),
        ] {
            let reason = format!(
                "malformed binary metadata {bad:?} in header \"x-bin\": illegal base64 data at input byte {at}"
            );
            assert_eq!(check_binary(b"x-bin", bad.as_bytes()), Err(reason));
        }
    }

    /// A proxy may join values. The gRPC specification allows this, although grpc-go rejects it.
    #[test]
    fn accepts_comma_joined_binary_metadata() {
        for good in ["YQ,Yg", "YQ==,Yg==", "YQ==, YWI=", "YQ,"] {
            assert_eq!(check_binary(b"x-bin", good.as_bytes()), Ok(()), "{good}");
        }
        let error = check_binary(b"x-bin", b"YQ, Y!").unwrap_err();
        assert!(error.ends_with("at input byte 5"), "{error}");
    }

    #[test]
    fn rejects_oversized_and_unexpectedly_compressed_messages() {
        let mut data: &[u8] = &[0, 0, 0, 0, 11, 1];
        let error = Assembler::default().next(&mut data, 10).unwrap_err();
        assert_eq!(
            (error.code.0, &*error.message),
            (8, "grpc: received message larger than max (11 vs. 10)")
        );
        let mut data: &[u8] = &[1, 0, 0, 0, 1, 1];
        assert_eq!(Assembler::default().next(&mut data, 10).unwrap_err().code.0, 13);
    }

    #[test]
    fn decompresses_gzip_up_to_the_limit() {
        let compressed = |bytes: usize| {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(&vec![7; bytes]).unwrap();
            let message = encoder.finish().unwrap();
            [&[1][..], &(message.len() as u32).to_be_bytes(), &message].concat()
        };
        // A stream may mix compressed and uncompressed messages.
        let all = [compressed(1000), vec![0, 0, 0, 0, 1, 9], compressed(1001)].concat();
        let (mut data, mut assembler) = (&all[..], Assembler::new(true));
        assert_eq!(assembler.next(&mut data, 1000).unwrap().unwrap(), vec![7; 1000]);
        assert_eq!(assembler.next(&mut data, 1000).unwrap().unwrap(), vec![9]);
        let error = assembler.next(&mut data, 1000).unwrap_err();
        assert_eq!(
            (error.code.0, &*error.message),
            (8, "grpc: received message after decompression larger than max 1000")
        );
        let mut corrupt: &[u8] = &[1, 0, 0, 0, 2, 1, 2];
        assert_eq!(Assembler::new(true).next(&mut corrupt, 1000).unwrap_err().code.0, 13);
    }

    proptest! {
        #[test]
        fn status_messages_round_trip(text in ".*") {
            let encoded = encode_message(&text);
            prop_assert!(encoded.iter().all(|byte| (0x20..=0x7e).contains(byte)));
            prop_assert_eq!(decode_message(&encoded), text);
        }

        #[test]
        fn timeouts_round_trip(nanos in 0u64..u64::MAX) {
            let timeout = Duration::from_nanos(nanos);
            let parsed = parse_timeout(format_timeout(timeout).as_bytes()).unwrap();
            // A step to the next unit can leave only five digits.
            prop_assert!(parsed >= timeout && parsed - timeout <= timeout / 99_999);
        }

        #[test]
        fn reassembles_messages_from_any_chunk_size(messages in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..300),
            0..8), chunk_len in 1usize..50) {
            let mut stream = Vec::new();
            for message in &messages {
                stream.push(0);
                stream.extend_from_slice(&(message.len() as u32).to_be_bytes());
                stream.extend_from_slice(message);
            }
            let mut assembler = Assembler::default();
            let mut got = Vec::new();
            for mut data in stream.chunks(chunk_len) {
                while let Some(message) = assembler.next(&mut data, 1000).unwrap() {
                    got.push(message.to_vec());
                }
            }
            prop_assert_eq!(got, messages);
            prop_assert!(assembler.is_between_messages());
        }
    }
}
