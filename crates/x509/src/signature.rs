//! Public keys and certificate signatures: the algorithms that Go recognizes, and their verification.

use aws_lc_rs::signature as aws;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_DSA, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_NIST_EC_P521,
    OID_NIST_HASH_SHA256, OID_NIST_HASH_SHA384, OID_NIST_HASH_SHA512, OID_PKCS1_MD5WITHRSAENC, OID_PKCS1_RSAENCRYPTION,
    OID_PKCS1_RSASSAPSS, OID_PKCS1_SHA1WITHRSA, OID_PKCS1_SHA256WITHRSA, OID_PKCS1_SHA384WITHRSA,
    OID_PKCS1_SHA512WITHRSA, OID_SHA1_WITH_RSA, OID_SIG_ECDSA_WITH_SHA256, OID_SIG_ECDSA_WITH_SHA384,
    OID_SIG_ECDSA_WITH_SHA512, OID_SIG_ED25519, Oid,
};
use x509_parser::public_key::PublicKey;
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

use crate::Refusal;

/// A certificate's public key.
#[derive(Clone, Debug)]
pub(crate) struct Key {
    pub kind: KeyKind,
    /// The DER-encoded `SubjectPublicKeyInfo`. `bits` is only its `subjectPublicKey`.
    pub info: Vec<u8>,
    pub bits: Vec<u8>,
}

/// The algorithm of a public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// With the modulus size in bits.
    Rsa(usize),
    Ecdsa(Curve),
    Ed25519,
    /// DSA or X25519: Go parses these keys, but cannot verify certificate signatures with them.
    Useless,
    Unknown,
}

/// The curves that Go supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Curve {
    P224,
    P256,
    P384,
    P521,
}

/// A certificate's signature algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scheme {
    Pkcs1(Hash),
    Pss(Hash),
    Ecdsa(Hash),
    Ed25519,
    /// A recognized algorithm that is rejected, with its name.
    Insecure(&'static str),
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

const OID_ECDSA_SHA1: Oid<'static> = x509_parser::der_parser::oid!(1.2.840.10045.4.1);
const OID_P224: Oid<'static> = x509_parser::der_parser::oid!(1.3.132.0.33);
const OID_X25519: Oid<'static> = x509_parser::der_parser::oid!(1.3.101.110);

impl Key {
    /// Parses a public key.
    ///
    /// # Errors
    /// The key is invalid, so that Go would reject the certificate.
    pub(crate) fn read(info: &SubjectPublicKeyInfo<'_>) -> Result<Key, Refusal> {
        let (oid, bits) = (&info.algorithm.algorithm, &info.subject_public_key.data);
        let parameters = info.algorithm.parameters();
        let kind = if *oid == OID_PKCS1_RSAENCRYPTION {
            if parameters.is_none_or(|any| any.as_null().is_err()) {
                return Err(Refusal::other("RSA key missing NULL parameters"));
            }
            match info.parsed() {
                Ok(PublicKey::RSA(key)) => KeyKind::Rsa(key.key_size()),
                _ => return Err(Refusal::other("invalid RSA public key")),
            }
        } else if *oid == OID_KEY_TYPE_EC_PUBLIC_KEY {
            let curve = parameters.and_then(|any| any.as_oid().ok());
            let known = [
                (OID_P224, Curve::P224, 57),
                (OID_EC_P256, Curve::P256, 65),
                (OID_NIST_EC_P384, Curve::P384, 97),
                (OID_NIST_EC_P521, Curve::P521, 133),
            ];
            let found = known.iter().find(|(oid, ..)| curve.as_ref() == Some(oid));
            let Some((_, curve, length)) = found else {
                return Err(Refusal::other("unsupported elliptic curve"));
            };
            if bits.len() != *length || bits[0] != 4 {
                return Err(Refusal::other("invalid ECDSA public key"));
            }
            KeyKind::Ecdsa(*curve)
        } else if *oid == OID_SIG_ED25519 || *oid == OID_X25519 {
            if parameters.is_some() || bits.len() != 32 {
                return Err(Refusal::other("invalid Ed25519 or X25519 public key"));
            }
            if *oid == OID_SIG_ED25519 {
                KeyKind::Ed25519
            } else {
                KeyKind::Useless
            }
        } else if *oid == OID_KEY_TYPE_DSA {
            KeyKind::Useless
        } else {
            KeyKind::Unknown
        };
        Ok(Key {
            kind,
            info: info.raw.to_vec(),
            bits: bits.to_vec(),
        })
    }

    /// Verifies this key's signature of `message`.
    ///
    /// # Errors
    /// The signature is invalid, or its algorithm is insecure or unsupported.
    pub(crate) fn verify(&self, scheme: Scheme, message: &[u8], signature: &[u8]) -> Result<(), Refusal> {
        match scheme {
            Scheme::Insecure(name) => {
                return Err(Refusal::other(format!("cannot verify signature: insecure algorithm {name}")));
            }
            Scheme::Unknown => return Err(Refusal::other("cannot verify signature: algorithm unimplemented")),
            _ => {}
        }
        let algorithm = match (scheme, self.kind) {
            (Scheme::Pkcs1(_) | Scheme::Pss(_), KeyKind::Rsa(bits)) => rsa(scheme, bits),
            (Scheme::Ecdsa(hash), KeyKind::Ecdsa(curve)) => ecdsa(curve, hash),
            (Scheme::Ed25519, KeyKind::Ed25519) => Some(&aws::ED25519 as _),
            _ => return Err(Refusal::other("signature algorithm does not match the public key")),
        };
        let Some(algorithm) = algorithm else {
            return Err(Refusal::other(format!(
                "cannot verify signature: no support for {:?} keys with it",
                self.kind
            )));
        };
        aws::UnparsedPublicKey::new(algorithm, &self.bits)
            .verify(message, signature)
            .map_err(|_| Refusal::other("signature verification failure"))
    }
}

type Algorithm = &'static dyn aws::VerificationAlgorithm;

fn rsa(scheme: Scheme, bits: usize) -> Option<Algorithm> {
    Some(match scheme {
        // Go accepts the 1024-bit keys of old CAs. aws-lc-rs supports them only with these two hashes.
        Scheme::Pkcs1(Hash::Sha256) if bits < 2048 => &aws::RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY,
        Scheme::Pkcs1(Hash::Sha512) if bits < 2048 => &aws::RSA_PKCS1_1024_8192_SHA512_FOR_LEGACY_USE_ONLY,
        _ if !(2048..=8192).contains(&bits) => return None,
        Scheme::Pkcs1(Hash::Sha256) => &aws::RSA_PKCS1_2048_8192_SHA256,
        Scheme::Pkcs1(Hash::Sha384) => &aws::RSA_PKCS1_2048_8192_SHA384,
        Scheme::Pkcs1(Hash::Sha512) => &aws::RSA_PKCS1_2048_8192_SHA512,
        Scheme::Pss(Hash::Sha256) => &aws::RSA_PSS_2048_8192_SHA256,
        Scheme::Pss(Hash::Sha384) => &aws::RSA_PSS_2048_8192_SHA384,
        Scheme::Pss(Hash::Sha512) => &aws::RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}

fn ecdsa(curve: Curve, hash: Hash) -> Option<Algorithm> {
    Some(match (curve, hash) {
        (Curve::P224, _) => return None,
        (Curve::P256, Hash::Sha256) => &aws::ECDSA_P256_SHA256_ASN1,
        (Curve::P256, Hash::Sha384) => &aws::ECDSA_P256_SHA384_ASN1,
        (Curve::P256, Hash::Sha512) => &aws::ECDSA_P256_SHA512_ASN1,
        (Curve::P384, Hash::Sha256) => &aws::ECDSA_P384_SHA256_ASN1,
        (Curve::P384, Hash::Sha384) => &aws::ECDSA_P384_SHA384_ASN1,
        (Curve::P384, Hash::Sha512) => &aws::ECDSA_P384_SHA512_ASN1,
        (Curve::P521, Hash::Sha256) => &aws::ECDSA_P521_SHA256_ASN1,
        (Curve::P521, Hash::Sha384) => &aws::ECDSA_P521_SHA384_ASN1,
        (Curve::P521, Hash::Sha512) => &aws::ECDSA_P521_SHA512_ASN1,
    })
}

impl Scheme {
    pub(crate) fn of(algorithm: &AlgorithmIdentifier<'_>) -> Scheme {
        let known = [
            (OID_PKCS1_SHA256WITHRSA, Scheme::Pkcs1(Hash::Sha256)),
            (OID_PKCS1_SHA384WITHRSA, Scheme::Pkcs1(Hash::Sha384)),
            (OID_PKCS1_SHA512WITHRSA, Scheme::Pkcs1(Hash::Sha512)),
            (OID_SIG_ECDSA_WITH_SHA256, Scheme::Ecdsa(Hash::Sha256)),
            (OID_SIG_ECDSA_WITH_SHA384, Scheme::Ecdsa(Hash::Sha384)),
            (OID_SIG_ECDSA_WITH_SHA512, Scheme::Ecdsa(Hash::Sha512)),
            (OID_PKCS1_MD5WITHRSAENC, Scheme::Insecure("MD5-RSA")),
            (OID_PKCS1_SHA1WITHRSA, Scheme::Insecure("SHA1-RSA")),
            (OID_SHA1_WITH_RSA, Scheme::Insecure("SHA1-RSA")),
            (OID_ECDSA_SHA1, Scheme::Insecure("ECDSA-SHA1")),
        ];
        if algorithm.algorithm == OID_SIG_ED25519 && algorithm.parameters.is_none() {
            return Scheme::Ed25519;
        }
        let found = known.iter().find(|(oid, _)| *oid == algorithm.algorithm);
        found.map_or_else(|| Scheme::pss(algorithm), |(_, scheme)| *scheme)
    }

    /// Only three RSA-PSS parameter sets are accepted: SHA-256, SHA-384 or SHA-512, with matching MGF1 hash and salt
    /// size.
    fn pss(algorithm: &AlgorithmIdentifier<'_>) -> Scheme {
        let parameters = algorithm.parameters.as_ref().filter(|_| algorithm.algorithm == OID_PKCS1_RSASSAPSS);
        let Some(Ok(parameters)) = parameters.map(RsaSsaPssParams::try_from) else {
            return Scheme::Unknown;
        };
        let hash = parameters.hash_algorithm_oid();
        let is_same_mask_hash = parameters.mask_gen_algorithm().is_ok_and(|mask| mask.hash == *hash);
        let sizes = [
            (OID_NIST_HASH_SHA256, 32, Hash::Sha256),
            (OID_NIST_HASH_SHA384, 48, Hash::Sha384),
            (OID_NIST_HASH_SHA512, 64, Hash::Sha512),
        ];
        sizes
            .iter()
            .find(|(oid, salt, _)| oid == hash && *salt == parameters.salt_length())
            .filter(|_| is_same_mask_hash && parameters.trailer_field() == 1)
            .map_or(Scheme::Unknown, |(.., hash)| Scheme::Pss(*hash))
    }
}
