//! X.509 v3 extensions.

use x509_parser::extensions::{ParsedExtension, PolicyMapping, X509Extension};
use x509_parser::oid_registry::{
    OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER, OID_X509_EXT_BASIC_CONSTRAINTS, OID_X509_EXT_CERTIFICATE_POLICIES,
    OID_X509_EXT_EXTENDED_KEY_USAGE, OID_X509_EXT_INHIBIT_ANY_POLICY, OID_X509_EXT_KEY_USAGE,
    OID_X509_EXT_NAME_CONSTRAINTS, OID_X509_EXT_POLICY_CONSTRAINTS, OID_X509_EXT_POLICY_MAPPINGS,
    OID_X509_EXT_SUBJECT_ALT_NAME, OID_X509_EXT_SUBJECT_KEY_IDENTIFIER, Oid,
};

use crate::Refusal;
use crate::constraints::Constraints;
use crate::names::Names;
use crate::policies::Policies;

/// The extensions that Go's verifier uses.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extensions {
    /// An unsupported extension is marked critical.
    pub has_unknown_critical: bool,
    pub basic_constraints: Option<BasicConstraints>,
    /// The `keyCertSign` key usage; `None` if no key usage is specified.
    pub may_sign: Option<bool>,
    /// `None` permits every purpose.
    pub purposes: Option<Purposes>,
    pub names: Names,
    /// The raw SAN extension, if present.
    pub encoded_names: Option<Vec<u8>>,
    pub constraints: Option<Constraints>,
    /// The subject and authority key identifiers; empty if absent.
    pub key_id: Vec<u8>,
    pub issuer_key_id: Vec<u8>,
    pub policies: Policies,
}

/// `path_length` limits the number of intermediates below a CA.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BasicConstraints {
    pub is_ca: bool,
    pub path_length: Option<u32>,
}

/// The extended key usages that matter for TLS.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Purposes {
    pub any: bool,
    pub server: bool,
    pub client: bool,
}

/// Verification depends on these extensions, so a parse error in one rejects the certificate.
const MUST_PARSE: [Oid<'static>; 11] = [
    OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER,
    OID_X509_EXT_BASIC_CONSTRAINTS,
    OID_X509_EXT_CERTIFICATE_POLICIES,
    OID_X509_EXT_EXTENDED_KEY_USAGE,
    OID_X509_EXT_INHIBIT_ANY_POLICY,
    OID_X509_EXT_KEY_USAGE,
    OID_X509_EXT_NAME_CONSTRAINTS,
    OID_X509_EXT_POLICY_CONSTRAINTS,
    OID_X509_EXT_POLICY_MAPPINGS,
    OID_X509_EXT_SUBJECT_ALT_NAME,
    OID_X509_EXT_SUBJECT_KEY_IDENTIFIER,
];

impl Extensions {
    pub(crate) fn read(extensions: &[X509Extension<'_>]) -> Result<Extensions, Refusal> {
        let mut read = Extensions::default();
        for (index, extension) in extensions.iter().enumerate() {
            if extensions[..index].iter().any(|other| other.oid == extension.oid) {
                let text = format!("certificate contains duplicate extension with OID \"{}\"", extension.oid);
                return Err(Refusal::other(text));
            }
            let is_known = read.add(extension)?;
            read.has_unknown_critical |= extension.critical && !is_known;
        }
        Ok(read)
    }

    /// Records an extension, and returns whether it is fully handled.
    fn add(&mut self, extension: &X509Extension<'_>) -> Result<bool, Refusal> {
        let never_critical = |name: &str| match extension.critical {
            true => Err(Refusal::other(format!("{name} incorrectly marked critical"))),
            false => Ok(true),
        };
        match extension.parsed_extension() {
            ParsedExtension::BasicConstraints(basic) => {
                self.basic_constraints = Some(BasicConstraints {
                    is_ca: basic.ca,
                    path_length: basic.path_len_constraint,
                });
            }
            ParsedExtension::KeyUsage(usage) => self.may_sign = (usage.flags != 0).then(|| usage.key_cert_sign()),
            ParsedExtension::ExtendedKeyUsage(usage) => {
                let has_usage = usage.any
                    || usage.server_auth
                    || usage.client_auth
                    || usage.code_signing
                    || usage.email_protection
                    || usage.time_stamping
                    || usage.ocsp_signing
                    || !usage.other.is_empty();
                self.purposes = has_usage.then_some(Purposes {
                    any: usage.any,
                    server: usage.server_auth,
                    client: usage.client_auth,
                });
            }
            ParsedExtension::SubjectAlternativeName(names) => {
                self.names = Names::read(&names.general_names)?;
                self.encoded_names = Some(extension.value.to_vec());
                return Ok(!self.names.is_empty());
            }
            ParsedExtension::NameConstraints(constraints) => {
                let (constraints, is_complete) = Constraints::read(constraints)?;
                self.constraints = Some(constraints);
                return Ok(is_complete);
            }
            ParsedExtension::SubjectKeyIdentifier(id) => {
                self.key_id = id.0.to_vec();
                return never_critical("subject key identifier");
            }
            ParsedExtension::AuthorityKeyIdentifier(id) => {
                self.issuer_key_id = id.key_identifier.as_ref().map(|id| id.0.to_vec()).unwrap_or_default();
                return never_critical("authority key identifier");
            }
            ParsedExtension::AuthorityInfoAccess(_) => return never_critical("authority info access"),
            ParsedExtension::CertificatePolicies(policies) => {
                let ids: Vec<Vec<u8>> = policies.iter().map(|policy| bytes(&policy.policy_id)).collect();
                if ids.iter().enumerate().any(|(index, id)| ids[..index].contains(id)) {
                    return Err(Refusal::other("invalid certificate policies"));
                }
                self.policies.ids = ids;
            }
            ParsedExtension::PolicyMappings(mappings) => {
                let pair = |mapping: &PolicyMapping<'_>| {
                    (bytes(&mapping.issuer_domain_policy), bytes(&mapping.subject_domain_policy))
                };
                self.policies.mappings = mappings.mappings.iter().map(pair).collect();
            }
            ParsedExtension::PolicyConstraints(limits) => {
                self.policies.require_explicit_policy = limits.require_explicit_policy;
                self.policies.inhibit_policy_mapping = limits.inhibit_policy_mapping;
            }
            ParsedExtension::InhibitAnyPolicy(limit) => self.policies.inhibit_any_policy = Some(limit.skip_certs),
            ParsedExtension::CRLDistributionPoints(_) => {}
            ParsedExtension::ParseError { .. } if MUST_PARSE.contains(&extension.oid) => {
                return Err(Refusal::other(format!("invalid extension {}", extension.oid)));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

fn bytes(oid: &Oid<'_>) -> Vec<u8> {
    oid.as_bytes().to_vec()
}
