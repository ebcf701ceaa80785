//! `settings.conf`: the settings of all hosts. Each host's `etcd.conf` begins with a copy, so its own lines win.

use std::path::Path;

use compat::strconv::quote;

use super::description::check_setting;
use super::directory::Directory;
use super::files::{Kind, malformed};
use super::{revocation, settings};
use crate::Failure;

pub(crate) const FILE: &str = "settings.conf";
/// `install.sh` knows these lines too.
const BEGIN: &str = "# BEGIN the settings of all hosts. Change them in settings.conf, or override them below.\n";
const END: &str = "# END the settings of all hosts.\n";
const HEADER: &str = "# The settings of all hosts, as in etcd.conf. After a change, run etcdutl cluster renew.\n";

/// The copy in a host's file, without its first and last line, and the rest of that file.
fn split(file: &str) -> Option<(&str, String)> {
    let (before, rest) = file.split_once(BEGIN.trim_end())?;
    let (copy, after) = rest.split_once(END.trim_end())?;
    Some((copy.trim_start(), [before, after.trim_start_matches(['\r', '\n'])].concat()))
}

/// A host's file with this copy. An own line goes when the same setting is first shared, because it would hide the next
/// change.
pub(super) fn with_copy(file: &[u8], lines: &str) -> String {
    let file = String::from_utf8_lossy(file);
    let file = file.trim_start_matches('\u{feff}');
    let (earlier, own) = split(file).unwrap_or_else(|| ("", file.to_owned()));
    let [earlier, mut shared, assigned] = [earlier, lines, &own].map(config::parse_environment);
    shared.retain(|(name, _)| earlier.iter().all(|(known, _)| known != name));
    let is_repeat = |line: &str| match &config::parse_environment(line)[..] {
        [only] => shared.contains(only) && assigned.iter().filter(|(name, _)| *name == only.0).count() == 1,
        _ => false,
    };
    let own: String = own.split_inclusive('\n').filter(|line| !is_repeat(line)).collect();
    [BEGIN, lines, END, &own].concat()
}

/// The file of a new directory. One from an earlier release or from `rebuild` continues what its first host has.
fn initial(backup_to: &str, of_host: Option<&[u8]>) -> String {
    if let Some((copy, _)) = of_host.and_then(|file| split(str::from_utf8(file).ok()?)) {
        return [HEADER, copy].concat();
    }
    let defaults = [
        ("QUOTA_BACKEND_BYTES", "8589934592"),
        ("AUTO_COMPACTION_RETENTION", "8h"),
        ("BACKUP_TO", backup_to),
        ("BACKUP_RECIPIENTS", ""),
    ];
    let line = |(name, default): (&str, &str)| {
        let value = of_host.map_or_else(|| default.to_owned(), |file| settings::value(file, name).unwrap_or_default());
        settings::line(&format!("ETCD_{name}"), &value)
    };
    let revoked = settings::line("ETCD_CLIENT_CRL_FILE", revocation::INSTALLED);
    [HEADER.to_owned(), defaults.map(line).concat(), revoked].concat()
}

/// `own` is a host's generated file.
fn check(name: &str, value: &str, own: &str) -> Result<(), String> {
    if !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        return Err(format!("systemd would ignore {}; write NAME=VALUE", quote(name)));
    }
    if name.starts_with("ETCD_") && !name.ends_with("PASSWORD") && value.contains(" #") {
        return Err(format!("{name}: systemd takes a comment after a value for a part of it"));
    }
    check_setting(name, value).map_err(|failure| failure.text)?;
    let Some(flag) = config::flags::all().find(|flag| flag.variable() == name) else {
        // Other variables are for a backup's credentials or a proxy.
        let lacks_prefix = config::flags::all().any(|flag| flag.variable() == format!("ETCD_{name}"));
        return match lacks_prefix || name.to_uppercase().starts_with("ETCD") {
            true => Err(format!("{name} is no setting; see etcd --help")),
            false => Ok(()),
        };
    };
    if ["ETCD_ZONE", "ETCD_WAL_DIR", "ETCD_FORCE_NEW_CLUSTER"].contains(&name) || own.contains(&format!("\n{name}=")) {
        return Err(format!("{name} belongs in a host's own etcd.conf"));
    }
    match value {
        "" => Ok(()),
        _ => flag
            .set(&mut config::Config::new(), value)
            .map_err(|reason| format!("{name}: {reason}")),
    }
}

/// The file's assignments, in the one form that `install.sh` and a shell read as systemd does.
fn normalized(path: &Path, content: &[u8], own: &str) -> Result<String, Failure> {
    let text = str::from_utf8(content).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| malformed(path, "save it as UTF-8"))?;
    if backup::has_secret_key(text) {
        return Err(malformed(
            path,
            "it has a backup's secret key, which belongs on no host: give the public one",
        ));
    }
    let mut assignments: Vec<(String, String)> = Vec::new();
    for (name, value) in config::environment_lines(text.trim_start_matches('\u{feff}')) {
        let Some(value) = value else {
            // The rest may be a secret.
            let word = quote(name.split([' ', '\t', ':']).next().unwrap_or_default());
            return Err(malformed(
                path,
                format!("systemd would ignore the line with {word}; write NAME=VALUE"),
            ));
        };
        check(&name, &value, own).map_err(|reason| malformed(path, reason))?;
        // A new file has empty lines for the backup, which are easily overlooked.
        if value.is_empty() && assignments.iter().any(|(earlier, value)| *earlier == name && !value.is_empty()) {
            return Err(malformed(
                path,
                format!("the empty {name} cancels an earlier line; remove one of them"),
            ));
        }
        assignments.push((name, value));
    }
    let mut seen = std::collections::BTreeSet::new();
    assignments.reverse();
    assignments.retain(|(name, _)| seen.insert(name.clone()));
    Ok(assignments.iter().rev().map(|(name, value)| settings::line(name, value)).collect())
}

impl Directory {
    /// Creates the file if it is missing, and returns the lines for each host's copy.
    pub(super) fn shared_settings(&mut self) -> Result<String, Failure> {
        let (path, first) = (self.path.join(FILE), self.description.hosts[0].clone());
        let content = match self.content(&path)? {
            Some(content) => content,
            None => {
                let of_host = self.content(&self.path.join(format!("hosts/{}/etcd.conf", first.name)))?;
                let content = initial(&self.description.backup_to, of_host.as_deref());
                self.add(FILE, content.clone(), Kind::Secret);
                content.into_bytes()
            }
        };
        normalized(&path, &content, &settings::of_member(&self.description, &first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_own_line_goes_only_when_its_setting_is_first_shared() {
        let moved = with_copy(b"ETCD_A=1\n", "ETCD_A=1\n");
        assert_eq!(moved, [BEGIN, "ETCD_A=1\n", END].concat());
        let pinned = moved + "ETCD_A=1\n";
        assert_eq!(with_copy(pinned.as_bytes(), "ETCD_A=1\n"), pinned);
    }

    fn read(text: &[u8]) -> Result<String, String> {
        normalized(Path::new(FILE), text, "\nETCD_NAME=a\n").map_err(|failure| failure.text)
    }

    #[test]
    fn the_file_is_read_as_people_save_it() {
        for text in [
            "ETCD_BACKUP_KEEP=3d",
            "\u{feff}ETCD_BACKUP_KEEP=3d\r\n",
            "# A comment\n  ETCD_BACKUP_KEEP = \"3d\" \t\n\n",
            "ETCD_BACKUP_KEEP=1d\nETCD_BACKUP_KEEP='3d'\n",
        ] {
            assert_eq!(read(text.as_bytes()).unwrap(), "ETCD_BACKUP_KEEP=3d\n", "{text:?}");
        }
    }

    #[test]
    fn a_line_that_would_have_no_effect_is_refused() {
        for (text, reason) in [
            (&b"ETCD_BACKUP_RECIPIENT=age1"[..], "is no setting"),
            (b"export ETCD_BACKUP_KEEP=3d", "systemd would ignore"),
            (b"BACKUP_RECIPIENTS=age1", "is no setting"),
            (b"ETCD_BACKUP_KEEP=3d\nETCD_BACKUP_KEEP=", "cancels an earlier line"),
            (b"ETCD_BACKUP_KEEP: 3d", "systemd would ignore"),
            (b"ETCD_BACKUP_KEEP 3d", "systemd would ignore"),
            (b"ETCD_BACKUP_KEEP=3d # days", "a comment after a value"),
            (b"ETCD_NAME=b", "a host's own"),
            (b"ETCD_WAL_DIR=/wal", "a host's own"),
            (b"ETCD_BACKUP_TO=s3://b/prod # nightly", "a comment after a value"),
            (b"ETCD_BACKUP_RECIPIENTS=AGE-SECRET-KEY-1A", "secret key"),
            (b"\xff\xfeE\0T\0", "UTF-8"),
        ] {
            assert!(read(text).unwrap_err().contains(reason), "{text:?}");
        }
    }

    #[test]
    fn a_host_keeps_its_own_lines_and_follows_the_others() {
        let earlier = with_copy(b"A=1\nB=own\nC=own\nC=1\n", "A=1\nB=1\nC=1\nD=1\n");
        assert_eq!(
            with_copy(earlier.as_bytes(), "A=2\n"),
            [BEGIN, "A=2\n", END, "B=own\nC=own\nC=1\n"].concat()
        );
    }
}
