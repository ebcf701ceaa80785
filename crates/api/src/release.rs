//! Quorate's own version and commit, as opposed to the etcd version that it is compatible with.
//!
//! Each binary's `main` sets the commit. If a library compiled it in, every commit would rebuild the workspace.

use std::sync::OnceLock;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Only the first call has an effect.
pub fn set_commit(commit: &'static str) {
    let _ = COMMIT.set(commit);
}

/// Sets the commit of the calling crate's checkout, or `QUORATE_COMMIT` if that is set at build time. The caller must
/// depend on `git-version`.
#[macro_export]
macro_rules! record_commit {
    () => {
        $crate::release::set_commit(option_env!("QUORATE_COMMIT").unwrap_or(git_version::git_version!(
            args = ["--always", "--abbrev=8", "--exclude=*", "--dirty=.dirty"],
            fallback = "unknown"
        )))
    };
}

/// `unknown` in an embedded member, and in a build without Git.
pub fn commit() -> &'static str {
    COMMIT.get().copied().unwrap_or("unknown")
}

/// The version with the commit as its build metadata, such as `0.3.0+1a2b3c4d`.
pub fn build() -> String {
    format!("{VERSION}+{}", commit())
}

/// The last line of each binary's version output. The packaging scripts parse it.
pub fn version_line() -> String {
    format!("Quorate version: {}\n", build())
}
