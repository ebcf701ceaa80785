//! SRV and PTR queries, and their responses.

use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Label, Name, Packet, PacketFlag, Question, SimpleDnsError, TYPE, header_buffer};

use super::Record;

/// The UDP payload size that queries advertise through EDNS.
pub(super) const DATAGRAM_BYTES: u16 = 1232;
/// Maximum length of a name, without the trailing dot.
const MAX_NAME: usize = 253;
const HEADER_BYTES: usize = 12;
/// The offsets of two record counts in the header. The count of additional records follows them.
const ANSWER_COUNT: usize = 6;
const AUTHORITY_COUNT: usize = 8;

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

impl From<SimpleDnsError> for Malformed {
    fn from(_: SimpleDnsError) -> Malformed {
        Malformed::Message
    }
}

/// A parsed DNS response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The TC flag: the response did not fit a datagram, and the query must be repeated over TCP.
    pub truncated: bool,
    /// The RCODE: 0 for success, 3 for NXDOMAIN. Other values are server failures.
    pub code: u16,
    pub records: Vec<Record>,
}

/// PTR for names in the reverse zones, SRV for all others.
fn record_type(name: &str) -> TYPE {
    if name.ends_with(".in-addr.arpa") || name.ends_with(".ip6.arpa") {
        TYPE::PTR
    } else {
        TYPE::SRV
    }
}

/// Encodes a query for `name`. Returns `None` if it is not a valid DNS name.
pub fn encode_query(id: u16, name: &str) -> Option<Vec<u8>> {
    let relative = name.trim_end_matches('.');
    if relative.len() > MAX_NAME {
        return None;
    }
    let labels: Result<Vec<Label>, _> = relative.split('.').map(|label| Label::new(label.as_bytes())).collect();
    let query_name = Name::new_with_labels(&labels.ok()?);
    let mut query = Packet::new_query(id);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    query.questions = vec![Question::new(query_name, record_type(name).into(), CLASS::IN.into(), false)];
    *query.opt_mut() = Some(OPT {
        udp_packet_size: DATAGRAM_BYTES,
        opt_codes: Vec::new(),
        version: 0,
        flags: 0,
    });
    query.build_bytes_vec().ok()
}

/// Parses the response to a query from [`encode_query`].
///
/// # Errors
/// The response is malformed, or belongs to another query.
pub fn parse_response(message: &[u8], id: u16, name: &str) -> Result<Response, Malformed> {
    let is_response = header_buffer::has_flags(message, PacketFlag::RESPONSE)?;
    if !is_response || header_buffer::id(message)? != id || header_buffer::questions(message)? != 1 {
        return Err(Malformed::Foreign);
    }
    // The parser reads every section that the header announces. A truncated response may end within any record, and
    // only the answers are of use, so hide the other sections.
    let truncated = header_buffer::has_flags(message, PacketFlag::TRUNCATION)?;
    let first_unused = if truncated { ANSWER_COUNT } else { AUTHORITY_COUNT };
    let mut message = message.to_vec();
    message[first_unused..HEADER_BYTES].fill(0);
    hide_other_answers(&mut message, record_type(name)).ok_or(Malformed::Message)?;
    let packet = Packet::parse(&message)?;

    if !packet.questions.iter().any(|question| asks_for(question, name)) {
        return Err(Malformed::Foreign);
    }
    let mut records = Vec::new();
    for answer in &packet.answers {
        // Skip other types, such as the CNAME records that precede their targets.
        if answer.class != CLASS::IN || answer.rdata.type_code() != record_type(name) {
            continue;
        }
        let record = match &answer.rdata {
            RData::SRV(srv) => Record {
                priority: srv.priority,
                weight: srv.weight,
                port: srv.port,
                target: host(&srv.target)?,
            },
            RData::PTR(ptr) => Record {
                target: host(&ptr.0)?,
                ..Record::default()
            },
            _ => return Err(Malformed::Message),
        };
        // A target of "." means that the service is not available.
        if !record.target.is_empty() {
            records.push(record);
        }
    }
    let code = packet.rcode().into();
    Ok(Response { truncated, code, records })
}

/// The parser fails on any record whose data it cannot read, whereas Go skips those that it has not asked for. So they
/// get a type without a format.
fn hide_other_answers(message: &mut [u8], wanted: TYPE) -> Option<()> {
    let number = |message: &[u8], at: usize| Some(u16::from_be_bytes(*message.get(at..)?.first_chunk()?));
    // The question's name is followed by its type and class.
    let mut at = end_of_name(message, HEADER_BYTES)? + 4;
    for _ in 0..number(message, ANSWER_COUNT)? {
        // A record's name is followed by its type, class, TTL, length and data.
        at = end_of_name(message, at)?;
        if number(message, at)? != u16::from(wanted) {
            message[at..at + 2].copy_from_slice(&u16::from(TYPE::NULL).to_be_bytes());
        }
        at += 10 + usize::from(number(message, at + 8)?);
    }
    Some(())
}

/// A name ends with an empty label, or with a pointer to the rest.
fn end_of_name(message: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *message.get(at)? {
            0 => return Some(at + 1),
            0xc0.. => return Some(at + 2),
            length => at += 1 + usize::from(length),
        }
    }
}

fn asks_for(question: &Question, name: &str) -> bool {
    dotted(&question.qname).eq_ignore_ascii_case(name.trim_end_matches('.').as_bytes())
        && question.qtype == record_type(name).into()
        && question.qclass == CLASS::IN.into()
}

/// Validates a host name. It ends up in URLs and lists, so it must not contain their delimiters.
fn host(name: &Name) -> Result<String, Malformed> {
    let name = dotted(name);
    if !name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(byte)) {
        return Err(Malformed::Name);
    }
    Ok(name.into_iter().map(char::from).collect())
}

/// The labels as they are on the wire, with dots between them.
fn dotted(name: &Name) -> Vec<u8> {
    name.as_bytes().collect::<Vec<_>>().join(&b'.')
}

#[cfg(test)]
mod tests {
    use super::*;

    const SRV: u16 = 33;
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
    fn skips_a_malformed_record_of_another_type() {
        let (short_address, target) = ((1, &b"\x7f\0"[..]), (SRV, &b"\0\0\0\0\0\x01\x01a\0"[..]));
        let response = parse_response(&message(&[short_address, (5, b""), target]), 7, NAME).unwrap();
        assert_eq!(response.records.iter().map(|record| &record.target).collect::<Vec<_>>(), ["a"]);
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
    fn accepts_a_truncated_response_that_ends_within_a_record() {
        let mut cut = message(&[(SRV, b"\0\0\0\0\0\x01\x01a\0")]);
        cut[2] |= 2;
        cut.pop();
        assert!(parse_response(&cut, 7, NAME).unwrap().truncated);
        assert_eq!(parse_response(&cut, 7, "other"), Err(Malformed::Foreign));
    }

    #[test]
    fn query_asks_for_recursion_and_advertises_its_size() {
        let query = b"\0\x07\x01\0\0\x01\0\0\0\0\0\x01\x02_a\x02b-\0\0\x21\0\x01\0\0\x29\x04\xd0\0\0\0\0\0\0";
        assert_eq!(encode_query(7, "_a.b-.").unwrap(), query);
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
