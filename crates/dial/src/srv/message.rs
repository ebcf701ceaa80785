//! The subset of the DNS wire format that SRV and PTR queries need (RFC 1035, 2782, 6891).

use super::Record;

const SRV: u16 = 33;
const PTR: u16 = 12;
const CLASS_IN: u16 = 1;
const OPT: u16 = 41;
/// The UDP payload size that queries advertise through EDNS.
pub(super) const DATAGRAM_BYTES: u16 = 1232;
/// Maximum length of a name, in bytes on the wire.
const MAX_NAME: usize = 255;

/// An unusable DNS response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    #[error("cannot unmarshal DNS message")]
    Message,
    /// It belongs to another query. The matching response may still arrive.
    #[error("the DNS response does not match the query")]
    Foreign,
    #[error("DNS response contained records which contain invalid names")]
    Name,
}

/// A parsed DNS response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The TC flag: the response did not fit a datagram, and the query must be repeated over TCP.
    pub truncated: bool,
    /// The RCODE: 0 for success, 3 for NXDOMAIN. Other values are server failures.
    pub code: u8,
    pub records: Vec<Record>,
}

/// PTR for names in the reverse zones, SRV for all others.
fn record_type(name: &str) -> u16 {
    if name.ends_with(".in-addr.arpa") || name.ends_with(".ip6.arpa") {
        PTR
    } else {
        SRV
    }
}

/// Encodes a query for `name`. Returns `None` if it is not a valid DNS name.
pub fn encode_query(id: u16, name: &str) -> Option<Vec<u8>> {
    let mut message = Vec::with_capacity(64);
    message.extend_from_slice(&id.to_be_bytes());
    // Recursion desired; one question, and one additional record.
    message.extend_from_slice(&[1, 0, 0, 1, 0, 0, 0, 0, 0, 1]);
    let name_from = message.len();
    for label in name.trim_end_matches('.').split('.') {
        let length = u8::try_from(label.len()).ok().filter(|length| (1..64).contains(length))?;
        message.push(length);
        message.extend_from_slice(label.as_bytes());
    }
    message.push(0);
    if message.len() - name_from > MAX_NAME {
        return None;
    }
    for number in [record_type(name), CLASS_IN] {
        message.extend_from_slice(&number.to_be_bytes());
    }
    // The EDNS OPT record advertises the maximum response size.
    message.push(0);
    for number in [OPT, DATAGRAM_BYTES, 0, 0, 0] {
        message.extend_from_slice(&number.to_be_bytes());
    }
    Some(message)
}

/// Parses the response to a query from [`encode_query`].
///
/// # Errors
/// The response is malformed, or belongs to another query. Every length in it is bounds-checked.
pub fn parse_response(message: &[u8], id: u16, name: &str) -> Result<Response, Malformed> {
    let mut reader = Reader { message, at: 0 };
    let response_id = reader.read_u16()?;
    let flags = reader.read_u16()?;
    let (questions, answers) = (reader.read_u16()?, reader.read_u16()?);
    reader.skip(4)?;
    if response_id != id || flags & 0x8000 == 0 || questions != 1 {
        return Err(Malformed::Foreign);
    }
    let query_name = reader.name()?;
    let same = query_name.eq_ignore_ascii_case(name.trim_end_matches('.').as_bytes());
    if !same || reader.read_u16()? != record_type(name) || reader.read_u16()? != CLASS_IN {
        return Err(Malformed::Foreign);
    }
    let mut response = Response {
        truncated: flags & 0x0200 != 0,
        code: (flags & 0xf) as u8,
        records: Vec::new(),
    };
    if response.truncated {
        return Ok(response);
    }
    for _ in 0..answers {
        reader.name()?;
        let kind = (reader.read_u16()?, reader.read_u16()?);
        reader.skip(4)?;
        let length = usize::from(reader.read_u16()?);
        let end = reader.at + length;
        // Skip other types, such as the CNAME records that precede their targets.
        if kind == (record_type(name), CLASS_IN) {
            let (priority, weight, port) = match kind.0 {
                SRV => (reader.read_u16()?, reader.read_u16()?, reader.read_u16()?),
                _ => (0, 0, 0),
            };
            let target = host(reader.name()?)?;
            // A target of "." means that the service is not available.
            if !target.is_empty() {
                response.records.push(Record {
                    priority,
                    weight,
                    port,
                    target,
                });
            }
            if reader.at != end {
                return Err(Malformed::Message);
            }
        } else {
            reader.skip(length)?;
        }
    }
    Ok(response)
}

/// Validates a host name. It ends up in URLs and lists, so it must not contain their delimiters.
fn host(name: Vec<u8>) -> Result<String, Malformed> {
    let is_valid = name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(byte));
    String::from_utf8(name).ok().filter(|_| is_valid).ok_or(Malformed::Name)
}

struct Reader<'m> {
    message: &'m [u8],
    at: usize,
}

impl Reader<'_> {
    fn skip(&mut self, count: usize) -> Result<(), Malformed> {
        self.at += count;
        if self.at > self.message.len() {
            return Err(Malformed::Message);
        }
        Ok(())
    }

    fn read_u16(&mut self) -> Result<u16, Malformed> {
        let bytes = self.message.get(self.at..self.at + 2).ok_or(Malformed::Message)?;
        self.at += 2;
        Ok(u16::from_be_bytes([bytes[0], bytes[1]]))
    }

    /// Reads a name, with dots between its labels. Each compression pointer must lead further back than the previous
    /// one, which rules out loops.
    fn name(&mut self) -> Result<Vec<u8>, Malformed> {
        let mut name = Vec::new();
        let (mut at, mut segment_start) = (self.at, self.at);
        let mut after = None;
        loop {
            let length = usize::from(*self.message.get(at).ok_or(Malformed::Message)?);
            match length >> 6 {
                0 if length == 0 => break,
                0 => {
                    let label = self.message.get(at + 1..at + 1 + length).ok_or(Malformed::Message)?;
                    if !name.is_empty() {
                        name.push(b'.');
                    }
                    name.extend_from_slice(label);
                    at += 1 + length;
                }
                3 => {
                    let low = *self.message.get(at + 1).ok_or(Malformed::Message)?;
                    after.get_or_insert(at + 2);
                    at = (length & 0x3f) << 8 | usize::from(low);
                    if at >= segment_start {
                        return Err(Malformed::Message);
                    }
                    segment_start = at;
                }
                _ => return Err(Malformed::Message),
            }
            if name.len() > MAX_NAME {
                return Err(Malformed::Message);
            }
        }
        self.at = after.unwrap_or(at + 1);
        Ok(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "_etcd-server._tcp.Example.com";

    /// A response with these records. Each record's name is a pointer to the question.
    fn message(records: &[(u16, &[u8])]) -> Vec<u8> {
        let mut message = encode_query(7, NAME).unwrap();
        message.truncate(message.len() - 11);
        message[2..12].copy_from_slice(&[0x81, 0x80, 0, 1, 0, records.len() as u8, 0, 0, 0, 0]);
        for (kind, data) in records {
            message.extend_from_slice(&[0xc0, 12]);
            message.extend_from_slice(&kind.to_be_bytes());
            message.extend_from_slice(&[0, 1, 0, 0, 0, 9]);
            message.extend_from_slice(&(data.len() as u16).to_be_bytes());
            message.extend_from_slice(data);
        }
        message
    }

    #[test]
    fn reads_records() {
        // "Example.com" starts at offset 12 + 13 + 5.
        let m0 = b"\x00\x01\x00\x02\x09\x4c\x02m0\xc0\x1e";
        let response = parse_response(
            &message(&[(5, b"\xc0\x0c"), (SRV, m0), (SRV, b"\0\0\0\0\0\0\0")]),
            7,
            "_ETCD-server._tcp.example.com.",
        )
        .unwrap();
        let record = Record {
            priority: 1,
            weight: 2,
            port: 2380,
            target: "m0.Example.com".to_owned(),
        };
        assert_eq!((response.code, response.truncated, response.records), (0, false, vec![record]));
    }

    #[test]
    fn rejects_malformed_and_mismatched_responses() {
        let good = message(&[(SRV, b"\0\0\0\0\0\x01\x01a\0")]);
        assert!(parse_response(&good, 7, NAME).is_ok());
        assert_eq!(parse_response(&good, 8, NAME), Err(Malformed::Foreign));
        assert_eq!(parse_response(&good, 7, "other"), Err(Malformed::Foreign));
        for end in 0..good.len() {
            assert!(parse_response(&good[..end], 7, NAME).is_err(), "{end} bytes");
        }
        for (data, error) in [
            // A pointer loop, a forward pointer, a record length that does not match the name, and a name with a comma.
            (&b"\0\0\0\0\0\x01\x01a\xc0\x3a"[..], Malformed::Message),
            (b"\0\0\0\0\0\x01\xff\xff", Malformed::Message),
            (b"\0\0\0\0\0\x01\x01a\0\0", Malformed::Message),
            (b"\0\0\0\0\0\x01\x03a,b\0", Malformed::Name),
        ] {
            assert_eq!(parse_response(&message(&[(SRV, data)]), 7, NAME), Err(error), "{data:?}");
        }
    }

    #[test]
    fn rejects_invalid_query_names() {
        let long = "a".repeat(64);
        let many = ["a"; 128].join(".");
        for name in ["", "a..b", &long, &many] {
            assert_eq!(encode_query(1, name), None, "{name}");
        }
    }
}
