//! Certificate policy validation (RFC 9618). A valid policy is needed only if a certificate requires an explicit one.

use std::collections::BTreeMap;

use crate::Certificate;

/// A certificate's policy extensions. Each number is a `SkipCerts` value: how many further certificates may follow
/// before the restriction applies.
#[derive(Clone, Debug, Default)]
pub(crate) struct Policies {
    pub ids: Vec<Vec<u8>>,
    /// Pairs of issuer domain policy and subject domain policy.
    pub mappings: Vec<(Vec<u8>, Vec<u8>)>,
    pub explicit_after: Option<u32>,
    pub no_mapping_after: Option<u32>,
    pub no_any_after: Option<u32>,
}

/// `anyPolicy`: `2.5.29.32.0`.
const ANY: &[u8] = &[0x55, 0x1d, 0x20, 0];

/// The valid policies at one depth, each with its expected policy set for the next certificate.
type Valid = BTreeMap<Vec<u8>, Vec<Vec<u8>>>;

/// RFC 5280's counters `explicit_policy`, `policy_mapping` and `inhibit_anyPolicy`. Each restriction applies at 0.
struct Limits {
    explicit: u32,
    mapping: u32,
    any: u32,
}

/// Whether some policy is valid from the root to the leaf (`chain[0]`), or none is required. The initial policy set is
/// `anyPolicy`.
pub(crate) fn hold(chain: &[&Certificate]) -> bool {
    let count = chain.len() - 1;
    if count == 0 {
        return true;
    }
    let begin = u32::try_from(count).unwrap_or(u32::MAX) + 1;
    let mut limits = Limits {
        explicit: begin,
        mapping: begin,
        any: begin,
    };
    let mut valid: Option<Valid> = Some(BTreeMap::from([(ANY.to_vec(), vec![ANY.to_vec()])]));
    for (below, certificate) in chain[..count].iter().enumerate().rev() {
        let policies = &certificate.extensions.policies;
        let is_self_issued = certificate.issuer == certificate.subject;
        valid = valid.filter(|_| !policies.ids.is_empty());
        if limits.explicit == 0 && valid.is_none() {
            return false;
        }
        if let Some(above) = &mut valid {
            let takes_any = limits.any > 0 || below > 0 && is_self_issued;
            *above = next(above, policies, takes_any);
            if below > 0 && !map(above, policies, limits.mapping > 0) {
                return false;
            }
        }
        if below > 0 {
            limits.descend(policies, is_self_issued);
        }
    }
    let must_hold = limits.explicit <= 1 || chain[0].extensions.policies.explicit_after == Some(0);
    !must_hold || valid.is_some_and(|valid| !valid.is_empty())
}

/// The valid policies of a certificate, given those of its issuer.
fn next(above: &Valid, policies: &Policies, takes_any: bool) -> Valid {
    let goes_on = |id: &Vec<u8>| above.contains_key(ANY) || above.values().any(|names| names.contains(id));
    let named = policies.ids.iter().filter(|id| id.as_slice() != ANY && goes_on(id));
    let mut valid: Valid = named.map(|id| (id.clone(), vec![id.clone()])).collect();
    if takes_any && policies.ids.iter().any(|id| id == ANY) {
        for name in above.values().flatten() {
            valid.entry(name.clone()).or_insert_with(|| vec![name.clone()]);
        }
    }
    valid
}

/// Applies a certificate's policy mappings. Returns false if one maps from or to `anyPolicy` while mapping is allowed.
fn map(valid: &mut Valid, policies: &Policies, may_map: bool) -> bool {
    if !may_map {
        valid.retain(|id, _| policies.mappings.iter().all(|(from, _)| from != id));
        return true;
    }
    let mut names: Valid = BTreeMap::new();
    for (from, to) in &policies.mappings {
        if from == ANY || to == ANY {
            return false;
        }
        names.entry(from.clone()).or_default().push(to.clone());
    }
    for (from, to) in names {
        if valid.contains_key(&from) || valid.contains_key(ANY) {
            valid.insert(from, to);
        }
    }
    true
}

impl Limits {
    fn descend(&mut self, policies: &Policies, is_self_issued: bool) {
        let limits = [
            (&mut self.explicit, policies.explicit_after),
            (&mut self.mapping, policies.no_mapping_after),
            (&mut self.any, policies.no_any_after),
        ];
        for (limit, own) in limits {
            *limit = limit.saturating_sub(u32::from(!is_self_issued)).min(own.unwrap_or(u32::MAX));
        }
    }
}
