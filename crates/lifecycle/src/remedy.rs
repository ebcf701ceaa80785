//! The commands that startup, `etcdutl` and the doctor advise. An operator runs them as printed, in any directory.

use std::fmt;
use std::path::{Path, PathBuf};

use api::ClusterId;

/// A member is its name or its ID, and peer URLs are comma-separated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remedy<'a> {
    AddLearner {
        name: &'a str,
        peer_urls: &'a str,
    },
    Remove {
        member: &'a str,
    },
    Replace {
        member: &'a str,
        peer_urls: &'a str,
    },
    /// Recover into a new directory. Further flags may follow.
    Recover {
        data_dir: &'a Path,
        wal_dir: Option<&'a Path>,
    },
    /// Report what a directory holds, on a host whose settings are unknown.
    Examine,
    Undo(ClusterId),
    /// Make a stopped member, and the tools, take the database in this data directory as it is.
    Accept(&'a Path),
    /// End what a side file records.
    Delete(PathBuf),
}

impl fmt::Display for Remedy<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Remedy::AddLearner { name, peer_urls } => {
                write!(
                    f,
                    "etcdctl member add {} --learner --peer-urls={}",
                    shell_word(name),
                    shell_word(peer_urls)
                )
            }
            Remedy::Remove { member } => write!(f, "etcdctl member remove {}", shell_word(member)),
            Remedy::Replace { member, peer_urls } => {
                write!(
                    f,
                    "etcdctl member replace {} --peer-urls={}",
                    shell_word(member),
                    shell_word(peer_urls)
                )
            }
            Remedy::Recover { data_dir, wal_dir } => {
                write!(f, "etcdutl recover --data-dir={}", shell_path(data_dir))?;
                wal_dir.map_or(Ok(()), |dir| write!(f, " --wal-dir={}", shell_path(dir)))
            }
            Remedy::Examine => f.write_str("etcdutl recover --data-dir=DIR --dry-run"),
            Remedy::Undo(cluster) => write!(f, "etcdutl recover --undo={cluster}"),
            Remedy::Accept(data_dir) => {
                let [checksums, quarantine] =
                    ["member/checksums", "member/quarantine"].map(|it| shell_path(&data_dir.join(it)));
                write!(f, "rm -f {checksums} {quarantine}")
            }
            Remedy::Delete(path) => write!(f, "rm -f -- {}", shell_path(path)),
        }
    }
}

/// Quotes a word for a POSIX shell, if it needs that.
pub fn shell_word(word: impl std::fmt::Display) -> String {
    let word = word.to_string();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-+=.,:/@".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word,
        false => format!("'{}'", word.replace('\'', "'\\''")),
    }
}

/// The operator's working directory is not the member's.
pub(crate) fn shell_path(path: &Path) -> String {
    shell_word(std::path::absolute(path).as_deref().unwrap_or(path).display())
}
