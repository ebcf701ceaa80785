//! Simple tokens: the user and the expiry of each token on this member.
//!
//! Every member learns a token when it applies the `Authenticate` entry that created it. A restart forgets all tokens,
//! as in etcd. The caller supplies the token's text and the time.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};

#[derive(Debug)]
struct TokenInfo {
    user: String,
    /// Nanoseconds since the process started. Atomic, so that a use can renew the token under the read lock.
    expires_at: AtomicU64,
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// The tokens that this member accepts.
#[derive(Debug)]
pub(super) struct SimpleTokens {
    ttl: Duration,
    tokens: RwLock<HashMap<String, TokenInfo>>,
    /// When to remove expired tokens next.
    sweep_at: Mutex<Duration>,
}

impl SimpleTokens {
    pub(crate) fn new(ttl: Duration) -> SimpleTokens {
        SimpleTokens {
            ttl,
            tokens: RwLock::default(),
            sweep_at: Mutex::new(ttl),
        }
    }

    fn expiry(&self, now: Duration) -> u64 {
        nanos(now.saturating_add(self.ttl))
    }

    pub(crate) fn assign(&self, token: String, user: String, now: Duration) {
        let mut tokens = self.tokens.write();
        let mut sweep_at = self.sweep_at.lock();
        if now >= *sweep_at {
            tokens.retain(|_, token| *token.expires_at.get_mut() > nanos(now));
            // Each token is then visited only a few times per TTL, however many there are.
            *sweep_at = now.saturating_add(self.ttl / 4);
        }
        let expires_at = AtomicU64::new(self.expiry(now));
        tokens.insert(token, TokenInfo { user, expires_at });
    }

    /// The user of an unexpired token. Renews the token.
    pub(crate) fn user_of(&self, token: &str, now: Duration) -> Option<String> {
        let tokens = self.tokens.read();
        let found = tokens.get(token)?;
        if found.expires_at.load(Ordering::Relaxed) <= nanos(now) {
            return None;
        }
        found.expires_at.store(self.expiry(now), Ordering::Relaxed);
        Some(found.user.clone())
    }

    pub(crate) fn forget_user(&self, user: &str) {
        self.retain_users(|other| other != user);
    }

    pub(crate) fn retain_users(&self, keep: impl Fn(&str) -> bool) {
        self.tokens.write().retain(|_, info| keep(&info.user));
    }

    pub(crate) fn clear(&self) {
        self.tokens.write().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn each_use_renews_a_token() {
        let tokens = SimpleTokens::new(10 * SECOND);
        tokens.assign("a.1".into(), "alice".into(), SECOND);
        tokens.assign("b.2".into(), "bob".into(), SECOND);
        assert_eq!(tokens.user_of("a.1", 9 * SECOND).as_deref(), Some("alice"));
        assert_eq!(tokens.user_of("a.1", 18 * SECOND).as_deref(), Some("alice"));
        assert_eq!(tokens.user_of("b.2", 11 * SECOND), None);
        tokens.assign("c.3".into(), "carol".into(), 18 * SECOND);
        assert_eq!(tokens.tokens.read().len(), 2, "bob's is swept");
        tokens.forget_user("alice");
        assert_eq!(tokens.user_of("a.1", 18 * SECOND), None);
        assert_eq!(tokens.user_of("c.3", 18 * SECOND).as_deref(), Some("carol"));
    }
}
