//! Password hashing with bcrypt. The caller supplies the random salt.

use api::{Code, Status};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bcrypt::Version;
use bytes::Bytes;

/// The default of `--bcrypt-cost`.
pub const DEFAULT_BCRYPT_COST: u32 = 10;

/// Hashes a password for storage. Slow by design: about 50 ms at the default cost.
///
/// # Errors
/// The password is too long for bcrypt, which uses only 72 bytes. The message is Go's.
pub fn hash_password(password: &str, cost: u32, salt: [u8; 16]) -> Result<String, Status> {
    // The crate's own check counts the terminating zero byte, so it would reject 72 bytes, which Go accepts.
    if password.len() > 72 {
        return Err(Status::new(Code::Unknown, "bcrypt: password length exceeds 72 bytes"));
    }
    match bcrypt::hash_with_salt(password, cost, salt) {
        // Go writes the prefix `$2a$`, and its old versions read no newer one.
        Ok(parts) => Ok(parts.format_for_version(Version::TwoA)),
        Err(error) => Err(Status::new(Code::Unknown, error.to_string())),
    }
}

/// Whether a password matches a stored hash. As slow as [`hash_password`]. An invalid hash matches no password.
pub fn password_matches(password: &str, stored: &[u8]) -> bool {
    std::str::from_utf8(stored).is_ok_and(|stored| bcrypt::verify(password, stored).unwrap_or(false))
}

/// Encodes a hash for a request's `hashed_password` field.
pub fn encode_password_hash(stored: &str) -> String {
    STANDARD.encode(stored)
}

/// The hash to store for an entry. `None` if `hashed` is not base64, or `plain` cannot be hashed.
///
/// Before etcd 3.5, entries carried the plaintext password, and each member chose its own salt. Here the salt is the
/// entry's index, so all members that replay such an entry store the same bytes.
pub(super) fn from_request(plain: &str, hashed: &str, index: u64) -> Option<Bytes> {
    if !plain.is_empty() && hashed.is_empty() {
        let mut salt = [0; 16];
        salt[8..].copy_from_slice(&index.to_be_bytes());
        return hash_password(plain, DEFAULT_BCRYPT_COST, salt).ok().map(Bytes::from);
    }
    let text: String = hashed.chars().filter(|c| !matches!(c, '\r' | '\n')).collect();
    STANDARD.decode(text).ok().map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_use_etcds_format() {
        let stored = hash_password("secret", 4, [7; 16]).unwrap();
        assert!(stored.starts_with("$2a$04$") && stored.len() == 60, "{stored}");
        assert!(password_matches("secret", stored.as_bytes()) && !password_matches("Secret", stored.as_bytes()));
        assert!(!password_matches("", b"") && !password_matches("x", b"\xff"));
        assert_eq!(
            hash_password(&"x".repeat(73), 4, [0; 16]).unwrap_err().message,
            "bcrypt: password length exceeds 72 bytes"
        );
        let longest = hash_password(&"x".repeat(72), 4, [0; 16]).unwrap();
        assert!(
            password_matches(&"x".repeat(72), longest.as_bytes())
                && !password_matches(&"x".repeat(71), longest.as_bytes())
        );
        assert_eq!(from_request("", &encode_password_hash(&stored), 9).unwrap(), stored);
        assert_eq!(from_request("", "", 9).unwrap(), "");
        assert_eq!(from_request("", "?", 9), None);
    }

    #[test]
    fn a_plaintext_entry_of_3_4_hashes_deterministically() {
        let stored = from_request("old", "", 9).unwrap();
        assert_eq!(Some(&stored), from_request("old", "", 9).as_ref());
        assert!(password_matches("old", &stored));
    }
}
