//! Chain building and validation, from a leaf certificate to a trusted root.

use crate::authorities::by_key;
use crate::extensions::Basic;
use crate::{Authorities, Certificate, Hint, KeyKind, Refusal, constraints, policies};

/// The extended key usage that a chain must permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Server,
    Client,
}

/// Maximum signature checks per verification, which bounds the CPU time that a crafted chain can take.
const MOST_SIGNATURES: u32 = 100;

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
    let (end, between) = sent.split_first().ok_or_else(|| Refusal::other("no certificate"))?;
    end.check_use(unix_seconds)?;
    if let Some(host) = host {
        end.check_host(host)?;
    }
    let mut search = Search {
        authorities,
        between,
        now: unix_seconds,
        signatures: 0,
        chains: Vec::new(),
    };
    if authorities.contain(end) {
        search.chains.push(vec![end]);
    } else {
        search.extend(&[end])?;
    }
    let mut verdict = Err(Refusal::other("no valid chains built"));
    for chain in &search.chains {
        verdict = judge(chain, purpose);
        if verdict.is_ok() {
            break;
        }
    }
    verdict
}

/// Checks the properties of a complete chain: policies, extended key usage and name constraints.
fn judge(chain: &[&Certificate], purpose: Purpose) -> Result<(), Refusal> {
    if !policies::hold(chain) {
        return Err(Refusal::other("no valid chains built: 1 candidate chains with invalid policies"));
    }
    // A CA's extended key usage also restricts the certificates below it.
    let serves = |certificate: &&Certificate| {
        certificate.extensions.purposes.is_none_or(|purposes| {
            purposes.any
                || match purpose {
                    Purpose::Server => purposes.server,
                    Purpose::Client => purposes.client,
                }
        })
    };
    if !chain.iter().all(serves) {
        return Err(Refusal::other("certificate specifies an incompatible key usage"));
    }
    constraints::check(chain).map_err(|why| {
        Refusal::Other(format!(
            "a root or intermediate certificate is not authorized to sign for this name: {why}"
        ))
    })
}

struct Search<'a> {
    authorities: &'a Authorities,
    between: &'a [Certificate],
    now: i64,
    signatures: u32,
    /// The complete chains, each from the leaf to a trusted certificate.
    chains: Vec<Vec<&'a Certificate>>,
}

impl<'a> Search<'a> {
    /// Finds every path from the last certificate of `chain` to a trusted one.
    ///
    /// # Errors
    /// There is no such path.
    fn extend(&mut self, chain: &[&'a Certificate]) -> Result<(), Refusal> {
        let (found, last) = (self.chains.len(), chain[chain.len() - 1]);
        let trusted = self.authorities.issuers(last).into_iter().map(|issuer| (issuer, true));
        let between = self.between.iter().filter(|issuer| issuer.subject == last.issuer).collect();
        let between = by_key(between, last).into_iter().map(|issuer| (issuer, false));
        let (mut failure, mut hint) = (None, None);
        for (issuer, is_trusted) in trusted.chain(between) {
            self.signatures += 1;
            if self.signatures > MOST_SIGNATURES {
                let text = "signature check attempts limit reached while verifying certificate chain";
                failure = Some(Refusal::other(text));
                break;
            }
            if issuer.key.kind == KeyKind::Unknown || chain.iter().any(|below| below.is_the_same_as(issuer)) {
                continue;
            }
            let longer = [chain, &[issuer]].concat();
            let vouches = issuer.has_signed(last);
            let may_stand = vouches.and_then(|()| {
                let verdict = issuer.check_as_authority(is_trusted, chain.len() - 1, self.now);
                failure = verdict.clone().err();
                verdict
            });
            if let Err(why) = may_stand {
                hint.get_or_insert_with(|| Hint {
                    why: why.to_string(),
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
    fn check_use(&self, now: i64) -> Result<(), Refusal> {
        if self.extensions.has_unknown_critical {
            return Err(Refusal::other("unhandled critical extension"));
        }
        let limits = [(now < self.not_before, self.not_before), (now > self.not_after, self.not_after)];
        match limits.into_iter().find(|(is_over, _)| *is_over) {
            Some((_, limit)) => Err(Refusal::Expired { now, limit }),
            None => Ok(()),
        }
    }

    /// Checks a CA that has `intermediates_below` certificates between it and the leaf. Only an intermediate needs the
    /// CA flag here.
    fn check_as_authority(&self, is_trusted: bool, between: usize, now: i64) -> Result<(), Refusal> {
        self.check_use(now)?;
        let basic = self.extensions.basic;
        if !is_trusted && !basic.is_some_and(|basic| basic.is_authority) {
            return Err(Refusal::other("certificate is not authorized to sign other certificates"));
        }
        match basic.and_then(|basic| basic.path_length) {
            Some(most) if between > most as usize => {
                Err(Refusal::other("too many intermediates for path length constraint"))
            }
            _ => Ok(()),
        }
    }

    /// Checks that this certificate may sign certificates, and that its key signed `other`.
    fn has_signed(&self, other: &Certificate) -> Result<(), Refusal> {
        let is_authority = match self.extensions.basic {
            Some(Basic { is_authority, .. }) => is_authority,
            // Basic constraints exist only since version 3.
            None => !self.is_version_3,
        };
        if !is_authority || self.extensions.may_sign == Some(false) {
            return Err(Refusal::other(
                "invalid signature: parent certificate cannot sign this kind of certificate",
            ));
        }
        self.key.has_signed(other.scheme, &other.signed, &other.signature)
    }

    /// Whether both have the same subject, key and SANs, regardless of their issuers. This detects loops through
    /// cross-signed certificates.
    fn is_the_same_as(&self, other: &Certificate) -> bool {
        self.subject == other.subject
            && self.key.info == other.key.info
            && self.extensions.encoded_names == other.extensions.encoded_names
    }
}
