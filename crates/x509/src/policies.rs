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
    pub require_explicit_policy: Option<u32>,
    pub inhibit_policy_mapping: Option<u32>,
    pub inhibit_any_policy: Option<u32>,
}

/// `anyPolicy`: `2.5.29.32.0`.
const ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x20, 0];

/// The valid policies at one depth, each with its expected policy set for the next certificate.
type ValidPolicies = BTreeMap<Vec<u8>, Vec<Vec<u8>>>;

/// RFC 5280's counters `explicit_policy`, `policy_mapping` and `inhibit_anyPolicy`. Each restriction applies at 0.
struct Limits {
    explicit: u32,
    mapping: u32,
    any: u32,
}

/// Whether some policy is valid from the root to the leaf (`chain[0]`), or none is required. The initial policy set is
/// `anyPolicy`.
pub(crate) fn are_valid(chain: &[&Certificate]) -> bool {
    let count = chain.len() - 1;
    if count == 0 {
        return true;
    }
    let initial = u32::try_from(count).unwrap_or(u32::MAX) + 1;
    let mut limits = Limits {
        explicit: initial,
        mapping: initial,
        any: initial,
    };
    let mut valid: Option<ValidPolicies> = Some(BTreeMap::from([(ANY_POLICY.to_vec(), vec![ANY_POLICY.to_vec()])]));
    for (below, certificate) in chain[..count].iter().enumerate().rev() {
        let policies = &certificate.extensions.policies;
        let is_self_issued = certificate.issuer == certificate.subject;
        valid = valid.filter(|_| !policies.ids.is_empty());
        if limits.explicit == 0 && valid.is_none() {
            return false;
        }
        if let Some(above) = &mut valid {
            let allows_any = limits.any > 0 || below > 0 && is_self_issued;
            *above = next(above, policies, allows_any);
            if below > 0 && !apply_mappings(above, policies, limits.mapping > 0) {
                return false;
            }
        }
        if below > 0 {
            limits.descend(policies, is_self_issued);
        }
    }
    let is_required = limits.explicit <= 1 || chain[0].extensions.policies.require_explicit_policy == Some(0);
    !is_required || valid.is_some_and(|valid| !valid.is_empty())
}

/// The valid policies of a certificate, given those of its issuer.
fn next(above: &ValidPolicies, policies: &Policies, allows_any: bool) -> ValidPolicies {
    let is_expected = |id: &Vec<u8>| above.contains_key(ANY_POLICY) || above.values().any(|names| names.contains(id));
    let named = policies.ids.iter().filter(|id| id.as_slice() != ANY_POLICY && is_expected(id));
    let mut valid: ValidPolicies = named.map(|id| (id.clone(), vec![id.clone()])).collect();
    if allows_any && policies.ids.iter().any(|id| id == ANY_POLICY) {
        for name in above.values().flatten() {
            valid.entry(name.clone()).or_insert_with(|| vec![name.clone()]);
        }
    }
    valid
}

/// Applies a certificate's policy mappings. Returns false if one maps from or to `anyPolicy` while mapping is allowed.
fn apply_mappings(valid: &mut ValidPolicies, policies: &Policies, may_map: bool) -> bool {
    if !may_map {
        valid.retain(|id, _| policies.mappings.iter().all(|(from, _)| from != id));
        return true;
    }
    let mut names: ValidPolicies = BTreeMap::new();
    for (from, to) in &policies.mappings {
        if from == ANY_POLICY || to == ANY_POLICY {
            return false;
        }
        names.entry(from.clone()).or_default().push(to.clone());
    }
    for (from, to) in names {
        if valid.contains_key(&from) || valid.contains_key(ANY_POLICY) {
            valid.insert(from, to);
        }
    }
    true
}

impl Limits {
    fn descend(&mut self, policies: &Policies, is_self_issued: bool) {
        let limits = [
            (&mut self.explicit, policies.require_explicit_policy),
            (&mut self.mapping, policies.inhibit_policy_mapping),
            (&mut self.any, policies.inhibit_any_policy),
        ];
        for (limit, own) in limits {
            *limit = limit.saturating_sub(u32::from(!is_self_issued)).min(own.unwrap_or(u32::MAX));
        }
    }
}
