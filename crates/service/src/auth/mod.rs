//! Authentication: identifies callers by a simple token, a JWT or a client certificate.
//!
//! Authorization is in `member::auth`.

mod caller;
pub(crate) mod jwt;

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use config::{Config, Refusal};
use telemetry::log::{self, field};

pub(crate) use caller::Caller;
pub(crate) use caller::cancellation_status;
use jwt::Jwt;

/// The number of random letters in a simple token.
const SIMPLE_TOKEN_LENGTH: usize = 16;

/// `--auth-token`.
pub(crate) enum TokenProvider {
    /// Random letters, which reach every member through the Raft log.
    Simple,
    Jwt(Box<Jwt>),
    /// No token is issued or accepted.
    None,
}

/// The authentication settings, with their keys loaded.
#[derive(Clone)]
pub(crate) struct AuthConfig {
    pub(crate) tokens: Arc<TokenProvider>,
    /// `--client-cert-auth`: the common name of a client certificate is the user name.
    pub(crate) client_cert_auth: bool,
    /// `--bcrypt-cost`.
    pub(crate) bcrypt_cost: u32,
}

impl AuthConfig {
    /// Reads the keys of `--auth-token`.
    ///
    /// # Errors
    /// `--auth-token` is malformed, or its keys cannot be used.
    pub(crate) fn new(config: &Config) -> Result<AuthConfig, Refusal> {
        let (kind, options) = parse_token_flag(&config.auth_token)?;
        let tokens = match kind {
            "simple" => {
                log::warn("simple token is not cryptographically signed", &[]);
                TokenProvider::Simple
            }
            "jwt" => {
                TokenProvider::Jwt(Box::new(Jwt::new(&options).map_err(|error| Refusal::Start(error.to_string()))?))
            }
            "" => TokenProvider::None,
            _ => return Err(Refusal::Start(jwt::INVALID_OPTIONS.to_owned())),
        };
        Ok(AuthConfig {
            tokens: Arc::new(tokens),
            client_cert_auth: config.client_cert_auth,
            bcrypt_cost: valid_bcrypt_cost(config.bcrypt_cost),
        })
    }
}

/// The `name=value` pairs that follow the token type.
type Options<'t> = Vec<(&'t str, &'t str)>;

/// Parses `--auth-token`: `simple`, or `jwt,name=value,...`. A repeated name is an error.
fn parse_token_flag(text: &str) -> Result<(&str, Options<'_>), Refusal> {
    let mut parts = text.split(',');
    let kind = parts.next().unwrap_or_default();
    let mut options = Options::new();
    for part in parts {
        let pair = part.split_once('=').filter(|(_, value)| !value.contains('='));
        match pair {
            Some((name, value)) if options.iter().all(|(other, _)| *other != name) => options.push((name, value)),
            _ => return Err(Refusal::Start(jwt::INVALID_OPTIONS.to_owned())),
        }
    }
    Ok((kind, options))
}

/// Falls back to the default outside bcrypt's range of 4 to 31.
fn valid_bcrypt_cost(given: u64) -> u32 {
    match u32::try_from(given) {
        Ok(cost @ 4..=31) => cost,
        _ => {
            let fields = [
                field("min-cost", 4),
                field("max-cost", 31),
                field("default-cost", member::DEFAULT_BCRYPT_COST),
                field("given-cost", given),
            ];
            log::warn("use default bcrypt cost instead of the invalid given cost", &fields);
            member::DEFAULT_BCRYPT_COST
        }
    }
}

pub(crate) fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// The random part of a simple token, from a cryptographically secure RNG.
pub(crate) fn random_token_prefix() -> String {
    const ALPHABET: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    let mut prefix = String::with_capacity(SIMPLE_TOKEN_LENGTH);
    while prefix.len() < SIMPLE_TOKEN_LENGTH {
        let mut bytes = [0; 32];
        fill_random(&mut bytes);
        // Rejects bytes from 208 (4 × 52) on, to avoid modulo bias.
        let unbiased = bytes.iter().filter(|byte| **byte < 208).map(|byte| ALPHABET[*byte as usize % 52]);
        prefix.extend(unbiased.map(char::from).take(SIMPLE_TOKEN_LENGTH - prefix.len()));
    }
    prefix
}

pub(crate) fn fill_random(bytes: &mut [u8]) {
    aws_lc_rs::rand::fill(bytes).expect("the secure RNG is available");
}
