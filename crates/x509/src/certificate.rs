//! Certificate parsing.
//!
//! It is as strict as Go's parser, so that etcd and Quorate reject the same encodings.

use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::extensions::ParsedExtension;
use x509_parser::oid_registry::{OID_X509_COMMON_NAME, OID_X509_ORGANIZATION_NAME};
use x509_parser::prelude::{FromDer, X509Certificate, X509Name, X509Version};

use crate::extensions::Extensions;
use crate::names::Names;
use crate::signature::{Key, Scheme};
use crate::{KeyKind, Refusal};

/// A parsed certificate.
#[derive(Clone, Debug)]
pub struct Certificate {
    pub(crate) der: Vec<u8>,
    /// The DER-encoded TBSCertificate, which `signature` covers.
    pub(crate) tbs: Vec<u8>,
    pub(crate) scheme: Scheme,
    pub(crate) signature: Vec<u8>,
    pub(crate) is_version_3: bool,
    pub(crate) serial: Vec<u8>,
    /// The issuer and the subject stay DER-encoded, because they are compared bytewise.
    pub(crate) issuer: Vec<u8>,
    pub(crate) subject: Vec<u8>,
    common_name: String,
    /// The name in error messages: the common name, else the organization, else the serial number.
    pub(crate) label: String,
    /// Unix time in seconds.
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
    pub(crate) key: Key,
    pub(crate) extensions: Extensions,
}

impl Certificate {
    /// Parses exactly one DER-encoded certificate.
    ///
    /// # Errors
    /// The certificate is malformed by Go's rules, or is followed by other data.
    pub fn read(der: &[u8]) -> Result<Certificate, Refusal> {
        let (rest, parsed) = X509Certificate::from_der(der).map_err(|_| Refusal::other("malformed certificate"))?;
        if !rest.is_empty() {
            return Err(Refusal::other("trailing data"));
        }
        if parsed.version.0 > X509Version::V3.0 {
            return Err(Refusal::other("invalid version"));
        }
        if parsed.raw_serial().first().is_some_and(|byte| byte & 0x80 != 0) {
            return Err(Refusal::other("negative serial number"));
        }
        if parsed.signature != parsed.signature_algorithm {
            return Err(Refusal::other("inner and outer signature algorithm identifiers don't match"));
        }
        let (subject, _) = (attributes(&parsed.subject)?, attributes(&parsed.issuer)?);
        let named = |oid| subject.iter().filter(move |(kind, _)| **kind == oid).map(|(_, text)| text.clone());
        // Go uses the last of several common names.
        let common_name = named(OID_X509_COMMON_NAME).next_back().unwrap_or_default();
        let is_version_3 = parsed.version == X509Version::V3;
        Ok(Certificate {
            tbs: parsed.tbs_certificate.as_ref().to_vec(),
            scheme: Scheme::of(&parsed.signature_algorithm),
            signature: parsed.signature_value.data.to_vec(),
            is_version_3,
            serial: parsed.serial.to_bytes_be(),
            issuer: parsed.issuer.as_raw().to_vec(),
            subject: parsed.subject.as_raw().to_vec(),
            label: match (common_name.as_str(), named(OID_X509_ORGANIZATION_NAME).next()) {
                ("", Some(organisation)) => organisation,
                ("", None) => format!("serial:{}", parsed.serial),
                (name, _) => name.to_owned(),
            },
            common_name,
            not_before: parsed.validity.not_before.timestamp(),
            not_after: parsed.validity.not_after.timestamp(),
            key: Key::read(&parsed.subject_pki)?,
            extensions: match is_version_3 {
                true => Extensions::read(parsed.extensions())?,
                false => Extensions::default(),
            },
            der: der.to_vec(),
        })
    }

    /// The start of its validity, in Unix time.
    pub fn valid_from(&self) -> i64 {
        self.not_before
    }

    /// The end of its validity, in Unix time.
    pub fn expiry(&self) -> i64 {
        self.not_after
    }

    /// The subject's common name; empty when there is none.
    pub fn common_name(&self) -> &str {
        &self.common_name
    }

    /// The subject alternative names (SANs).
    pub fn names(&self) -> &Names {
        &self.extensions.names
    }

    /// The DER-encoded subject.
    pub fn subject(&self) -> &[u8] {
        &self.subject
    }

    /// The issuer's common name, or else its whole name, and bytes that tell it from another CA of that name.
    pub fn describe_issuer(&self) -> (String, Vec<u8>) {
        let (_, parsed) = X509Certificate::from_der(&self.der).expect("it was parsed before");
        let common_name = parsed.issuer.iter_common_name().last().and_then(|name| name.as_str().ok());
        let key_id = parsed.iter_extensions().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(id) => Some(id.key_identifier.as_ref()?.0),
            _ => None,
        });
        (
            common_name.map_or_else(|| parsed.issuer.to_string(), str::to_owned),
            [&self.issuer, key_id.unwrap_or_default()].concat(),
        )
    }

    /// The serial number's bytes, without leading zeros.
    pub fn serial(&self) -> &[u8] {
        &self.serial
    }

    /// The algorithm of the public key.
    pub fn key_kind(&self) -> KeyKind {
        self.key.kind
    }

    /// The DER-encoded `SubjectPublicKeyInfo`.
    pub fn key_info(&self) -> &[u8] {
        &self.key.info
    }

    /// The `subjectPublicKey` bytes, without the algorithm identifier.
    pub fn key_bits(&self) -> &[u8] {
        &self.key.bits
    }
}

/// The attributes of a distinguished name, as OID and decoded value.
fn attributes<'a>(name: &'a X509Name<'_>) -> Result<Vec<(&'a x509_parser::asn1_rs::Oid<'a>, String)>, Refusal> {
    name.iter_attributes()
        .map(|part| Ok((part.attr_type(), decode_string(part.attr_value())?)))
        .collect()
}

/// Decodes an attribute value from one of the ASN.1 string types.
fn decode_string(value: &Any<'_>) -> Result<String, Refusal> {
    let bytes = value.data;
    let invalid = |kind: &str| Refusal::other(format!("invalid RDNSequence: invalid attribute value: {kind}"));
    let ascii = |kind: &str, is_allowed: fn(&u8) -> bool| match bytes.iter().all(is_allowed) {
        true => Ok(String::from_utf8_lossy(bytes).into_owned()),
        false => Err(invalid(&format!("invalid {kind}"))),
    };
    match value.tag() {
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).map_err(|_| invalid("invalid UTF-8 string")),
        Tag::PrintableString => ascii("PrintableString", |byte| {
            byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte)
        }),
        Tag::Ia5String => ascii("IA5String", u8::is_ascii),
        Tag::NumericString => ascii("NumericString", |byte| byte.is_ascii_digit() || *byte == b' '),
        // By common practice, T.61 is decoded as Latin-1.
        Tag::T61String => Ok(bytes.iter().map(|byte| char::from(*byte)).collect()),
        Tag::BmpString => decode_bmp_string(bytes).ok_or_else(|| invalid("invalid BMPString")),
        other => Err(invalid(&format!("unsupported string type: {}", other.0))),
    }
}

/// Decodes UCS-2, rejecting surrogates and noncharacters.
fn decode_bmp_string(bytes: &[u8]) -> Option<String> {
    let bytes = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes);
    let (pairs, []) = bytes.as_chunks::<2>() else {
        return None;
    };
    let point = |pair: &[u8; 2]| match u16::from_be_bytes(*pair) {
        0xfffe | 0xffff | 0xfdd0..=0xfdef => None,
        point => char::from_u32(point.into()),
    };
    pairs.iter().map(point).collect()
}
