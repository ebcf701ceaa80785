//! Authenticates callers, and issues their tokens.

use std::time::{Duration, Instant};

use api::pb::etcdserverpb::InternalAuthenticateRequest;
use api::{Error, Status};
use member::apply::Response;
use member::auth::{Asker, Auth, AuthAnswer, ROOT, password};
use member::propose::Body;
use telemetry::log;

use super::{Node, encode};
use crate::auth::{Caller, Tokens, fill, letters, unix_seconds};

/// The interval at which a caller checks whether this member has applied the entry that issued its simple token.
const LOOK_INTERVAL: Duration = Duration::from_millis(2);

/// The maximum number of attempts of a read while users or permissions change concurrently.
const ANSWER_TRIES: usize = 3;

impl Node {
    /// Authenticates the caller by its token, or else by its client certificate. Returns the default, anonymous
    /// identity if the caller has neither, or if authentication is disabled, which costs one atomic load.
    ///
    /// # Errors
    /// `InvalidAuthToken`; `AuthOldRevision` for a JWT from before its user's password change or deletion.
    pub async fn identify(&self, caller: &Caller) -> Result<Asker, Status> {
        if !self.auth().is_enabled() {
            return Ok(Asker::default());
        }
        let Some(token) = caller.token() else {
            let name = caller.common_name().filter(|_| self.proofs.certificates);
            return Ok(name.map_or_else(Asker::default, |name| self.auth().asker(name.to_owned())));
        };
        let asker = match (&*self.proofs.tokens, std::str::from_utf8(token)) {
            (Tokens::Simple, Ok(token)) => self.simple_token(token).await,
            (Tokens::Jwt(jwt), Ok(token)) => jwt.verify(token, unix_seconds()),
            _ => None,
        };
        let Some(asker) = asker else {
            // The token is a credential, so it is not logged.
            log::warn("invalid auth token", &[]);
            return Err(Error::InvalidAuthToken.into());
        };
        if self.has_jwt(caller) {
            self.auth().check_token(&asker)?;
        }
        Ok(asker)
    }

    fn has_jwt(&self, caller: &Caller) -> bool {
        matches!(*self.proofs.tokens, Tokens::Jwt(_)) && self.auth().is_enabled() && caller.token().is_some()
    }

    /// Precedes the check of a JWT that is to change the cluster, because a lagging member may not know that it is
    /// outdated. Writes of keys need none: apply compares their token's revision.
    pub(crate) async fn catch_up_for_jwt(&self, caller: &Caller) -> Result<(), Status> {
        if self.has_jwt(caller) {
            Box::pin(self.read_index()).await?;
        }
        Ok(())
    }

    /// As [`Node::catch_up_for_jwt`], for a call that must also work without a quorum.
    pub(crate) async fn try_catch_up_for_jwt(&self, caller: &Caller) {
        if self.progress().leader() != 0 {
            let _ = tokio::time::timeout(self.limits.election, self.catch_up_for_jwt(caller)).await;
        }
    }

    /// A name for accounting, not for authorization: the token's user, else the certificate's common name, else empty.
    pub(crate) fn user_name(&self, caller: &Caller) -> String {
        self.user_of_token(caller)
            .unwrap_or_else(|| caller.common_name().unwrap_or_default().to_owned())
    }

    /// The user that [`Node::identify`] would find without waiting; empty if there is none.
    pub(super) fn current_user(&self, caller: &Caller) -> String {
        match caller.token() {
            _ if !self.auth().is_enabled() => None,
            Some(_) => self.user_of_token(caller),
            None => caller.common_name().filter(|_| self.proofs.certificates).map(str::to_owned),
        }
        .unwrap_or_default()
    }

    fn user_of_token(&self, caller: &Caller) -> Option<String> {
        let token = std::str::from_utf8(caller.token()?).ok()?;
        match &*self.proofs.tokens {
            Tokens::Simple => self.auth().user_of_token(token, self.now()),
            Tokens::Jwt(jwt) => jwt.verify(token, unix_seconds()).map(|asker| asker.username),
            Tokens::None => None,
        }
    }

    /// A simple token is `PREFIX.INDEX`, and is issued by the entry after that Raft index. This member may lag, so it
    /// waits up to the request timeout for that entry.
    async fn simple_token(&self, token: &str) -> Option<Asker> {
        let (letters, index) = token.split_once('.')?;
        let index: u64 = index.parse().ok().filter(|_| !letters.is_empty())?;
        let deadline = Instant::now() + self.limits.request_timeout;
        while self.progress().applied().0 <= index {
            if Instant::now() >= deadline {
                return None;
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
        self.auth().user_of_token(token, self.now()).map(|user| self.auth().asker(user))
    }

    /// Requires any authenticated user, if authentication is enabled.
    ///
    /// # Errors
    /// `UserEmpty`, `InvalidAuthToken`.
    pub async fn require_user(&self, caller: &Caller) -> Result<Asker, Status> {
        let asker = self.identify(caller).await?;
        if asker.revision == 0 && self.auth().is_enabled() {
            return Err(Error::UserEmpty.into());
        }
        Ok(asker)
    }

    /// Requires a user with the root role, if authentication is enabled.
    ///
    /// # Errors
    /// As `require_user`, `PermissionDenied`, `UserNotFound`.
    pub async fn require_root(&self, caller: &Caller) -> Result<(), Status> {
        let asker = self.identify(caller).await?;
        Ok(self.auth().check_root(&asker)?)
    }

    /// A token with which to forward a request to another member. The caller must already have passed
    /// [`Node::require_root`].
    ///
    /// It is the caller's own token if it has one. A certificate cannot be forwarded, so this member then issues a
    /// token for the user `root`. That yields `None` if `root` has no password.
    pub async fn token_to_pass_on(&self, caller: &Caller) -> Option<Vec<u8>> {
        if let Some(token) = caller.token() {
            return Some(token.to_vec());
        }
        caller.common_name().filter(|_| self.auth().is_enabled())?;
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

    /// Runs `check` and then `read`, and retries both if the auth revision changed meanwhile. Otherwise a caller could
    /// see a value that was written after its permission was revoked.
    ///
    /// # Errors
    /// Those of `check` and `read`. `AuthOldRevision` if the token has an auth revision that this member has not
    /// applied yet, or if the revision changed during every attempt.
    pub async fn answer_to<A, F: Future<Output = Result<A, Status>>>(
        &self,
        caller: &Caller,
        check: impl Fn(&Auth, &Asker) -> Result<(), Error>,
        answer: impl Fn() -> F,
    ) -> Result<A, Status> {
        for _ in 0..ANSWER_TRIES {
            // Compares with the store's revision, not the token's: an older JWT would never match, however often it is
            // retried.
            let before = self.auth().revision();
            let asker = self.identify(caller).await?;
            check(self.auth(), &asker)?;
            let given = answer().await?;
            if asker.revision == 0 || (asker.revision <= before && self.auth().revision() == before) {
                return Ok(given);
            }
        }
        Err(Error::AuthOldRevision.into())
    }

    /// Hashes a password with bcrypt on the password pool, and returns the hash in the encoding of a request.
    ///
    /// # Errors
    /// The password is longer than bcrypt's 72 bytes, or the pool rejects the task.
    pub async fn hash_password(&self, caller: &Caller, given: String) -> Result<String, Status> {
        let cost = self.proofs.cost;
        let mut salt = [0; 16];
        fill(&mut salt);
        let hash = move || password::hash(&given, cost, salt);
        let kept = self.pools.passwords.run(caller.client(), hash).await??;
        Ok(password::to_request(&kept))
    }

    /// The random prefix for an `Authenticate` entry; empty unless simple tokens are in use.
    pub fn token_letters(&self) -> String {
        match &*self.proofs.tokens {
            Tokens::Simple => letters(),
            Tokens::Jwt(_) | Tokens::None => String::new(),
        }
    }

    /// The token to return to a user whose `Authenticate` entry was applied.
    ///
    /// # Errors
    /// Tokens are disabled, or this member cannot sign a JWT.
    pub fn token_for(&self, asker: &Asker, simple_token: String) -> Result<String, Status> {
        match &*self.proofs.tokens {
            Tokens::Simple => Ok(simple_token),
            Tokens::Jwt(jwt) => jwt.sign(asker, unix_seconds()),
            Tokens::None => Err(Error::AuthFailed.into()),
        }
    }
}
