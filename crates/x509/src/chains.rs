//! Chain building and validation, from a leaf certificate to a trusted root.

use crate::authorities::sort_by_key_id;
use crate::extensions::BasicConstraints;
use crate::{Authorities, Certificate, Hint, KeyKind, Refusal, constraints, policies};

/// The extended key usage that a chain must permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Server,
    Client,
}

/// Maximum signature checks per verification, which bounds the CPU time that a crafted chain can take.
const MAX_SIGNATURE_CHECKS: u32 = 100;

/// Verifies that the leaf, `sent[0]`, chains to one of `authorities`. The rest of `sent` are candidate intermediates.
///
/// # Errors
/// No valid chain exists, or the leaf does not match `host`.
pub fn verify(
    sent: &[Certificate],
    authorities: &Authorities,
    purpose: Purpose,
    host: Option<&str>,
    unix_seconds: i64,
) -> Result<(), Refusal> {
    let (leaf, intermediates) = sent.split_first().ok_or_else(|| Refusal::other("no certificate"))?;
    leaf.check_validity(unix_seconds)?;
    if let Some(host) = host {
        leaf.check_host(host)?;
    }
    let mut builder = ChainBuilder {
        authorities,
        intermediates,
        now: unix_seconds,
        signature_checks: 0,
        chains: Vec::new(),
    };
    if authorities.contains(leaf) {
        builder.chains.push(vec![leaf]);
    } else {
        builder.extend(&[leaf])?;
    }
    let mut verdict = Err(Refusal::other("no valid chains built"));
    for chain in &builder.chains {
        verdict = check_chain(chain, purpose);
        if verdict.is_ok() {
            break;
        }
    }
    verdict
}

/// Checks the properties of a complete chain: policies, extended key usage and name constraints.
fn check_chain(chain: &[&Certificate], purpose: Purpose) -> Result<(), Refusal> {
    if !policies::are_valid(chain) {
        return Err(Refusal::other("no valid chains built: 1 candidate chains with invalid policies"));
    }
    // A CA's extended key usage also restricts the certificates below it.
    let permits_purpose = |certificate: &&Certificate| {
        certificate.extensions.purposes.is_none_or(|purposes| {
            purposes.any
                || match purpose {
                    Purpose::Server => purposes.server,
                    Purpose::Client => purposes.client,
                }
        })
    };
    if !chain.iter().all(permits_purpose) {
        return Err(Refusal::other("certificate specifies an incompatible key usage"));
    }
    constraints::check(chain).map_err(|reason| {
        Refusal::Other(format!(
            "a root or intermediate certificate is not authorized to sign for this name: {reason}"
        ))
    })
}

struct ChainBuilder<'a> {
    authorities: &'a Authorities,
    intermediates: &'a [Certificate],
    now: i64,
    signature_checks: u32,
    /// The complete chains, each from the leaf to a trusted certificate.
    chains: Vec<Vec<&'a Certificate>>,
}

impl<'a> ChainBuilder<'a> {
    /// Finds every path from the last certificate of `chain` to a trusted one.
    ///
    /// # Errors
    /// There is no such path.
    fn extend(&mut self, chain: &[&'a Certificate]) -> Result<(), Refusal> {
        let (found, last) = (self.chains.len(), chain[chain.len() - 1]);
        let trusted = self.authorities.issuers(last).into_iter().map(|issuer| (issuer, true));
        let intermediates = self.intermediates.iter().filter(|issuer| issuer.subject == last.issuer).collect();
        let intermediates = sort_by_key_id(intermediates, last).into_iter().map(|issuer| (issuer, false));
        let (mut failure, mut hint) = (None, None);
        for (issuer, is_trusted) in trusted.chain(intermediates) {
            self.signature_checks += 1;
            if self.signature_checks > MAX_SIGNATURE_CHECKS {
                let text = "signature check attempts limit reached while verifying certificate chain";
                failure = Some(Refusal::other(text));
                break;
            }
            if issuer.key.kind == KeyKind::Unknown || chain.iter().any(|below| below.is_same_entity(issuer)) {
                continue;
            }
            let longer = [chain, &[issuer]].concat();
            let signature_result = issuer.check_issued(last);
            let issuer_result = signature_result.and_then(|()| {
                let verdict = issuer.check_as_ca(is_trusted, chain.len() - 1, self.now);
                failure = verdict.clone().err();
                verdict
            });
            if let Err(reason) = issuer_result {
                hint.get_or_insert_with(|| Hint {
                    why: reason.to_string(),
                    name: issuer.label.clone(),
                });
            } else if is_trusted {
                self.chains.push(longer);
            } else {
                failure = self.extend(&longer).err();
            }
        }
        match self.chains.len() > found {
            true => Ok(()),
            false => Err(failure.unwrap_or(Refusal::Unknown(hint))),
        }
    }
}

impl Certificate {
    /// The checks for every certificate in a chain: critical extensions and the validity period.
    fn check_validity(&self, now: i64) -> Result<(), Refusal> {
        if self.extensions.has_unknown_critical {
            return Err(Refusal::other("unhandled critical extension"));
        }
        let limits = [(now < self.not_before, self.not_before), (now > self.not_after, self.not_after)];
        match limits.into_iter().find(|(is_violated, _)| *is_violated) {
            Some((_, limit)) => Err(Refusal::Expired { now, limit }),
            None => Ok(()),
        }
    }

    /// Checks a CA that has `intermediates_below` certificates between it and the leaf. Only an intermediate needs the
    /// CA flag here.
    fn check_as_ca(&self, is_trusted: bool, intermediates_below: usize, now: i64) -> Result<(), Refusal> {
        self.check_validity(now)?;
        let basic = self.extensions.basic_constraints;
        if !is_trusted && !basic.is_some_and(|basic| basic.is_ca) {
            return Err(Refusal::other("certificate is not authorized to sign other certificates"));
        }
        match basic.and_then(|basic| basic.path_length) {
            Some(max) if intermediates_below > max as usize => {
                Err(Refusal::other("too many intermediates for path length constraint"))
            }
            _ => Ok(()),
        }
    }

    /// Checks that this certificate may sign certificates, and that its key signed `other`.
    fn check_issued(&self, other: &Certificate) -> Result<(), Refusal> {
        let is_ca = match self.extensions.basic_constraints {
            Some(BasicConstraints { is_ca, .. }) => is_ca,
            // Basic constraints exist only since version 3.
            None => !self.is_version_3,
        };
        if !is_ca || self.extensions.may_sign == Some(false) {
            return Err(Refusal::other(
                "invalid signature: parent certificate cannot sign this kind of certificate",
            ));
        }
        self.key.verify(other.scheme, &other.tbs, &other.signature)
    }

    /// Whether both have the same subject, key and SANs, regardless of their issuers. This detects loops through
    /// cross-signed certificates.
    fn is_same_entity(&self, other: &Certificate) -> bool {
        self.subject == other.subject
            && self.key.info == other.key.info
            && self.extensions.encoded_names == other.extensions.encoded_names
    }
}
