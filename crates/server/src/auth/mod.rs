//! Who calls, and what proves it: tokens of two kinds and the names in client certificates.
//!
//! What somebody may do is the member's business (`member::auth`); here only names are found.

mod caller;
pub mod jwt;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use api::pb::etcdserverpb::InternalAuthenticateRequest;
use api::{Error, Status};
use config::Config;
use config::startup::Refusal;
use member::apply::Response;
use member::auth::{Asker, Auth, AuthAnswer, ROOT, password};
use member::propose::Body;
use telemetry::log::{self, field};

use crate::node::{Node, encode};
pub use caller::Caller;
use jwt::Jwt;

/// Between two looks at whether the entry that made a token is applied here, too.
const LOOK_INTERVAL: Duration = Duration::from_millis(2);

/// How often an answer is prepared while users or permissions change beside it.
const ANSWER_TRIES: usize = 3;

/// Letters of a simple token.
const SIMPLE_LETTERS: usize = 16;

/// `--auth-token`.
enum Tokens {
    /// Random letters, which every member learns from the log.
    Simple,
    Jwt(Box<Jwt>),
    /// None are given out, and none accepted.
    None,
}

/// What the flags say about authentication.
#[derive(Clone)]
pub struct Proofs {
    tokens: Arc<Tokens>,
    /// `--client-cert-auth`: a certificate's name is its user's.
    certificates: bool,
    /// `--bcrypt-cost`.
    cost: u32,
}

impl Proofs {
    /// Reads the keys of `--auth-token`.
    ///
    /// # Errors
    /// `Refusal` for options that can't be used.
    pub fn new(config: &Config) -> Result<Proofs, Refusal> {
        let (kind, options) = options(&config.auth_token)?;
        let tokens = match kind {
            "simple" => {
                log::warn("simple token is not cryptographically signed", &[]);
                Tokens::Simple
            }
            "jwt" => Tokens::Jwt(Box::new(Jwt::new(&options).map_err(|error| Refusal::Start(error.to_string()))?)),
            "" => Tokens::None,
            _ => return Err(Refusal::Start(jwt::INVALID_OPTIONS.to_owned())),
        };
        Ok(Proofs {
            tokens: Arc::new(tokens),
            certificates: config.client_cert_auth,
            cost: cost(config.bcrypt_cost),
        })
    }
}

/// Names and values behind the kind of token.
type Options<'t> = Vec<(&'t str, &'t str)>;

/// `simple`, or `jwt,name=value,...`
fn options(text: &str) -> Result<(&str, Options<'_>), Refusal> {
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

/// bcrypt knows costs from 4 to 31.
fn cost(given: u64) -> u32 {
    match u32::try_from(given) {
        Ok(cost @ 4..=31) => cost,
        _ => {
            let fields = [
                field("min-cost", 4),
                field("max-cost", 31),
                field("default-cost", password::DEFAULT_COST),
                field("given-cost", given),
            ];
            log::warn("use default bcrypt cost instead of the invalid given cost", &fields);
            password::DEFAULT_COST
        }
    }
}

fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// Letters for a simple token, from the system's own chance.
fn letters() -> String {
    const ALPHABET: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    let mut letters = String::with_capacity(SIMPLE_LETTERS);
    while letters.len() < SIMPLE_LETTERS {
        let mut bytes = [0; 32];
        fill(&mut bytes);
        // Those above a multiple of 52 would make the first letters likelier.
        let fair = bytes.iter().filter(|byte| **byte < 208).map(|byte| ALPHABET[*byte as usize % 52]);
        letters.extend(fair.map(char::from).take(SIMPLE_LETTERS - letters.len()));
    }
    letters
}

fn fill(bytes: &mut [u8]) {
    aws_lc_rs::rand::fill(bytes).expect("the system has random numbers");
}

impl Node {
    /// Whose call it is, by its token, else by its certificate, as of now. Nobody's while authentication is off: then
    /// this is one relaxed load.
    ///
    /// # Errors
    /// `InvalidAuthToken`.
    pub async fn identify(&self, caller: &Caller) -> Result<Asker, Status> {
        if !self.auth.is_enabled() {
            return Ok(Asker::default());
        }
        let Some(token) = caller.token() else {
            let name = caller.common_name().filter(|_| self.proofs.certificates);
            return Ok(name.map_or_else(Asker::default, |name| self.auth.asker(name.to_owned())));
        };
        let asker = match (&*self.proofs.tokens, std::str::from_utf8(token)) {
            (Tokens::Simple, Ok(token)) => self.simple_token(token).await,
            (Tokens::Jwt(jwt), Ok(token)) => jwt.verify(token, unix_seconds()),
            _ => None,
        };
        asker.ok_or_else(|| {
            // Not the token itself: the log is read by more people than it was given to.
            log::warn("invalid auth token", &[]);
            Error::InvalidAuthToken.into()
        })
    }

    /// A token names the entry behind which it is known. This member may not have come to it yet.
    async fn simple_token(&self, token: &str) -> Option<Asker> {
        let (letters, index) = token.split_once('.')?;
        let index: u64 = index.parse().ok().filter(|_| !letters.is_empty())?;
        let deadline = Instant::now() + self.limits.request_timeout;
        while self.progress.applied().0 <= index {
            if Instant::now() >= deadline {
                return None;
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
        self.auth.user_of_token(token, self.now()).map(|user| self.auth.asker(user))
    }

    /// Only for those whose call names somebody, whoever it is.
    ///
    /// # Errors
    /// `UserEmpty`, `InvalidAuthToken`.
    pub async fn require_user(&self, caller: &Caller) -> Result<Asker, Status> {
        let asker = self.identify(caller).await?;
        if asker.revision == 0 && self.auth.is_enabled() {
            return Err(Error::UserEmpty.into());
        }
        Ok(asker)
    }

    /// Only for root.
    ///
    /// # Errors
    /// As `require_user`, `PermissionDenied`, `UserNotFound`.
    pub async fn require_root(&self, caller: &Caller) -> Result<(), Status> {
        let asker = self.identify(caller).await?;
        Ok(self.auth.check_root(&asker)?)
    }

    /// What proves to another member that this one asks for root: the token of a caller who was found to be root. A
    /// certificate can't be passed on; then it is a token for the user root, unless that has no password: nobody gets
    /// one for such a user.
    pub async fn token_to_pass_on(&self, caller: &Caller) -> Option<Vec<u8>> {
        if let Some(token) = caller.token() {
            return Some(token.to_vec());
        }
        caller.common_name().filter(|_| self.auth.is_enabled())?;
        let entry = InternalAuthenticateRequest {
            name: ROOT.to_owned(),
            password: String::new(),
            simple_token: self.token_letters(),
        };
        match self.propose(Body::Authenticate, &encode(&entry)).await {
            Ok(Response::Auth(_, AuthAnswer::Authenticated { asker, simple_token })) => {
                self.token_for(&asker, simple_token).ok().map(String::into_bytes)
            }
            _ => None,
        }
    }

    /// Gives an answer from what is here to those who may have it: `check` before, `answer` behind, both under the same
    /// users and permissions. Else a key written after its reader lost the right to it would get out.
    ///
    /// # Errors
    /// Those of the check, of the answer, and `AuthOldRevision` for a token from the future of this member, or while
    /// users change again and again.
    pub async fn answer_to<A, F: Future<Output = Result<A, Status>>>(
        &self,
        caller: &Caller,
        check: impl Fn(&Auth, &Asker) -> Result<(), Error>,
        answer: impl Fn() -> F,
    ) -> Result<A, Status> {
        for _ in 0..ANSWER_TRIES {
            // Not the token's own revision: an old token stays old, however often it is looked at.
            let before = self.auth.revision();
            let asker = self.identify(caller).await?;
            check(&self.auth, &asker)?;
            let given = answer().await?;
            if asker.revision == 0 || (asker.revision <= before && self.auth.revision() == before) {
                return Ok(given);
            }
        }
        Err(Error::AuthOldRevision.into())
    }

    /// A password as it is proposed and kept. Hashing takes long: not on a network thread.
    ///
    /// # Errors
    /// For passwords that are too long.
    pub async fn hash_password(&self, caller: &Caller, given: String) -> Result<String, Status> {
        let cost = self.proofs.cost;
        let mut salt = [0; 16];
        fill(&mut salt);
        let hash = move || password::hash(&given, cost, salt);
        let kept = self.pools.passwords.run(caller.client(), hash).await??;
        Ok(password::to_request(&kept))
    }

    /// Letters for the token of an `Authenticate`; none where tokens are of another kind.
    pub fn token_letters(&self) -> String {
        match &*self.proofs.tokens {
            Tokens::Simple => letters(),
            Tokens::Jwt(_) | Tokens::None => String::new(),
        }
    }

    /// The token for one who is authenticated.
    ///
    /// # Errors
    /// When this member gives none out.
    pub fn token_for(&self, asker: &Asker, simple_token: String) -> Result<String, Status> {
        match &*self.proofs.tokens {
            Tokens::Simple => Ok(simple_token),
            Tokens::Jwt(jwt) => jwt.sign(asker, unix_seconds()),
            Tokens::None => Err(Error::AuthFailed.into()),
        }
    }
}
