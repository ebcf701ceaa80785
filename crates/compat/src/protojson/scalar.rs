//! Numbers and base64, by the rules of `protojson`.

use base64::Engine as _;
use base64::alphabet::{self, Alphabet};
use base64::engine::general_purpose::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

use super::table::Kind;
use super::wire::Item;

/// Formats a wire value in decimal.
pub(super) fn number(kind: Kind, item: Item<'_>) -> String {
    match (kind, item) {
        (Kind::Int32, Item::Varint(v)) => (v as i32).to_string(),
        (Kind::Uint32, Item::Varint(v)) => (v as u32).to_string(),
        (Kind::Sint32, Item::Varint(v)) => (unzigzag(v) as i32).to_string(),
        (Kind::Fixed32, Item::Fixed32(v)) => v.to_string(),
        (Kind::Sfixed32, Item::Fixed32(v)) => (v as i32).to_string(),
        (Kind::Int64, Item::Varint(v)) => (v as i64).to_string(),
        (Kind::Uint64, Item::Varint(v)) | (Kind::Fixed64, Item::Fixed64(v)) => v.to_string(),
        (Kind::Sint64, Item::Varint(v)) => unzigzag(v).to_string(),
        (Kind::Sfixed64, Item::Fixed64(v)) => (v as i64).to_string(),
        (kind, item) => unreachable!("{} is not encoded as {item:?}", kind.name()),
    }
}

fn unzigzag(v: u64) -> i64 {
    (v >> 1) as i64 ^ -((v & 1) as i64)
}

/// Normalizes a JSON number such as `5`, `5.0`, `50e-1` or `0.5e1` to a decimal integer. `None` if it has a fractional
/// part, or if its exponent takes it beyond 20 digits.
fn normalize_integer(number: &[u8]) -> Option<String> {
    let (negative, rest) = match number.strip_prefix(b"-") {
        Some(rest) => (true, rest),
        None => (false, number),
    };
    let digits = |bytes: &[u8]| bytes.iter().take_while(|b| b.is_ascii_digit()).count();
    let (integer, rest) = match rest.strip_prefix(b"0") {
        // A leading zero is the entire integer part, and is dropped.
        Some(rest) => (&rest[..0], rest),
        None => rest.split_at(digits(rest)),
    };
    let (fraction, rest) = match rest.strip_prefix(b".") {
        Some(rest) => rest.split_at(digits(rest)),
        None => (&rest[..0], rest),
    };
    let fraction = &fraction[..fraction.iter().rposition(|b| *b != b'0').map_or(0, |i| i + 1)];
    if integer.is_empty() && fraction.is_empty() {
        return Some("0".to_owned());
    }
    let exponent: i32 = match rest.split_first() {
        Some((b'e' | b'E', [])) | None => 0,
        Some((_, text)) => std::str::from_utf8(text).ok()?.parse().ok()?,
    };
    let mut out = String::from(if negative { "-" } else { "" });
    let push = |bytes: &[u8], out: &mut String| out.extend(bytes.iter().map(|b| char::from(*b)));
    if let Ok(places) = usize::try_from(exponent) {
        if fraction.len() > places || integer.len().saturating_add(places) > 20 && exponent > 0 {
            return None;
        }
        push(integer, &mut out);
        push(fraction, &mut out);
        out.extend(std::iter::repeat_n('0', places - fraction.len()));
    } else {
        let cut = usize::try_from(exponent.unsigned_abs()).ok()?;
        let keep = integer.len().checked_sub(cut)?;
        if !fraction.is_empty() || integer[keep..].iter().any(|b| *b != b'0') {
            return None;
        }
        push(&integer[..keep], &mut out);
    }
    Some(out)
}

pub(super) fn signed(number: &[u8], bits: u32) -> Option<i64> {
    let value: i64 = normalize_integer(number)?.parse().ok()?;
    (bits == 64 || i32::try_from(value).is_ok()).then_some(value)
}

pub(super) fn unsigned(number: &[u8], bits: u32) -> Option<u64> {
    let value: u64 = normalize_integer(number)?.parse().ok()?;
    (bits == 64 || u32::try_from(value).is_ok()).then_some(value)
}

/// The JSON number at the start of a quoted string. Text after a delimiter is ignored: etcd 3.7.1's protojson (1.36.11)
/// reads `"5 apples"` as 5.
pub(super) fn leading_number(text: &str) -> Option<&[u8]> {
    if text.trim().len() != text.len() {
        return None;
    }
    let bytes = text.as_bytes();
    let digit = |at: usize| bytes.get(at).is_some_and(u8::is_ascii_digit);
    let mut at = usize::from(bytes.first() == Some(&b'-'));
    if bytes.get(at) == Some(&b'0') {
        at += 1;
    } else if digit(at) {
        while digit(at) {
            at += 1;
        }
    } else {
        return None;
    }
    if bytes.get(at) == Some(&b'.') && digit(at + 1) {
        at += 1;
        while digit(at) {
            at += 1;
        }
    }
    // As in Go, the `e` must be followed by a byte, which need not be a digit.
    if matches!(bytes.get(at), Some(b'e' | b'E')) && at + 1 < bytes.len() {
        at += 1;
        if matches!(bytes[at], b'+' | b'-') {
            at += 1;
            if at == bytes.len() {
                return None;
            }
        }
        while digit(at) {
            at += 1;
        }
    }
    let continues_token = |b: &u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'+' | b'.' | b'_');
    (!bytes.get(at).is_some_and(continues_token)).then(|| &bytes[..at])
}

/// Like Go, the decoder ignores the unused bits of the last symbol.
const fn base64_decoder(alphabet: &Alphabet, padding: DecodePaddingMode) -> GeneralPurpose {
    let config = GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true);
    GeneralPurpose::new(alphabet, config.with_decode_padding_mode(padding))
}

/// Decodes base64 as Go's `protojson` does: in the standard or URL alphabet, and unpadded if the length is not a
/// multiple of 4. Line breaks count for that length, and are then ignored.
pub fn base64_decode(text: &str) -> Option<Vec<u8>> {
    use DecodePaddingMode::{RequireCanonical, RequireNone};
    let is_url = text.contains('-') || text.contains('_');
    let is_padded = text.len().is_multiple_of(4);
    let decoder = match (is_url, is_padded) {
        (false, true) => &const { base64_decoder(&alphabet::STANDARD, RequireCanonical) },
        (false, false) => &const { base64_decoder(&alphabet::STANDARD, RequireNone) },
        (true, true) => &const { base64_decoder(&alphabet::URL_SAFE, RequireCanonical) },
        (true, false) => &const { base64_decoder(&alphabet::URL_SAFE, RequireNone) },
    };
    if text.contains('\r') || text.contains('\n') {
        decoder.decode(text.replace(['\r', '\n'], "")).ok()
    } else {
        decoder.decode(text).ok()
    }
}

pub(super) fn base64_encode(bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    STANDARD
        .encode_slice(bytes, &mut out[start..])
        .expect("four symbols for every three bytes");
}
