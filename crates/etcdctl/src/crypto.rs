//! The cryptography of etcdctl's TLS connections.
//!
//! aws-lc seeds its random number generator from CPU jitter, which takes about 50 ms per process. Only a variable in the
//! build's environment turns that off, and `cargo install --git` does not take one from the repository. So everything
//! that needs randomness comes from ring, which asks the kernel. aws-lc remains for what ring lacks.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, KeyProvider, aws_lc_rs, ring};
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::SigningKey;

pub(crate) fn provider() -> CryptoProvider {
    #[expect(deprecated, reason = "it lacks post-quantum groups, and those come from aws-lc")]
    let (mut provider, seeded_by_kernel) = (aws_lc_rs::default_provider(), ring::default_provider());
    // The first group gets a key share at once. The post-quantum one is used only if a server insists.
    let of_ring = [ring::kx_group::X25519, ring::kx_group::SECP256R1, ring::kx_group::SECP384R1];
    provider
        .kx_groups
        .retain(|group| of_ring.iter().all(|other| other.name() != group.name()));
    provider.kx_groups.splice(..0, of_ring);
    CryptoProvider {
        secure_random: seeded_by_kernel.secure_random,
        key_provider: &KeyLoader,
        ..provider
    }
}

#[derive(Debug)]
struct KeyLoader;

impl KeyProvider for KeyLoader {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, rustls::Error> {
        // ring has neither P-521 nor RSA beyond 4096 bits.
        ring::sign::any_supported_type(&key).or_else(|_| aws_lc_rs::sign::any_supported_type(&key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_key_share_uses_ring_and_all_groups_remain() {
        let (ours, default) = (provider(), aws_lc_rs::default_provider());
        assert_eq!(ours.kx_groups.len(), default.kx_groups.len());
        for group in default.kx_groups {
            assert!(ours.kx_groups.iter().any(|it| it.name() == group.name()), "{group:?}");
        }
        assert!(std::ptr::addr_eq(ours.kx_groups[0], ring::kx_group::X25519));
    }
}
