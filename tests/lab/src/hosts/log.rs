//! Follows a member's log, and picks out its automatic actions.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use serde_json::Value;

use super::journal::Event;

pub(crate) struct LogReader {
    reader: BufReader<File>,
    /// The beginning of a line that the member has not finished.
    partial: Vec<u8>,
    /// The last line that can explain an exit.
    pub last_words: String,
}

impl LogReader {
    /// Empties the log of an earlier leg, so that a long run does not fill the disk.
    pub(crate) fn create(path: &Path) -> std::io::Result<LogReader> {
        File::create(path)?;
        Ok(LogReader {
            reader: BufReader::new(File::open(path)?),
            partial: Vec::new(),
            last_words: String::new(),
        })
    }

    /// Returns the events in the new lines of `host`'s log, each with the host that it concerns.
    pub(crate) fn read(&mut self, host: u8) -> Vec<(u8, Event)> {
        let mut events = Vec::new();
        while self.reader.read_until(b'\n', &mut self.partial).is_ok() && self.partial.ends_with(b"\n") {
            let line = String::from_utf8_lossy(&self.partial).trim_end().to_owned();
            self.partial.clear();
            if !line.starts_with("{\"level\":\"info\"") && !line.starts_with("{\"level\":\"warn\"") {
                self.last_words = line.chars().take(400).collect();
            }
            events.extend(parse(host, &line));
        }
        events
    }
}

fn parse(host: u8, line: &str) -> Option<(u8, Event)> {
    if line.contains("panicked at") {
        return Some((host, Event::Crashed(line.to_owned())));
    }
    let fields: Value = serde_json::from_str(line).ok()?;
    let text = |name: &str| fields[name].as_str().unwrap_or_default().to_owned();
    let event = match fields["msg"].as_str()? {
        "this member is unfit; run etcdctl doctor" => Event::Unfit { cause: text("cause") },
        "transferring leadership automatically" => Event::Transfers { cause: text("cause") },
        "this member's data is damaged, and it is quarantined" => Event::Quarantined {
            evidence: text("evidence"),
            detail: text("detail"),
        },
        "this member's database is damaged" | "this member's data is unusable, so it must join under a new ID" => {
            Event::Damaged(text("detail") + &text("error"))
        }
        "computed the checksums from the database" => Event::RebuiltChecksums,
        "repairing this member's database" => Event::FetchesCopy {
            donor: host_of(&text("reason")),
        },
        "restarting this member to repair it" => Event::StopsForRepair,
        "repaired this member's database" | "repaired this member's WAL with a disk snapshot" => Event::Repaired,
        "failed to repair this member's database" => Event::RepairFailed(text("error")),
        "removed a member that has lost its data and asks to join again" => {
            return Some((text("name").strip_prefix('m')?.parse().ok()?, Event::Replaced));
        }
        "joining the running cluster" => Event::Joins,
        "receiving database snapshot" => Event::ReceivesSnapshot,
        "sent database snapshot" => Event::SentSnapshot,
        "waiting to join a cluster"
        | "waiting to be promoted"
        | "waiting to repair this member"
        | "this member cannot repair itself" => Event::Waits(text("reason")),
        "the member has been permanently removed from the cluster" => Event::Removed,
        message if message.starts_with("this member was removed from the cluster") => Event::Removed,
        _ => return None,
    };
    Some((host, event))
}

/// The host in a URL such as `https://10.77.0.3:2380`.
pub(crate) fn host_of(url: &str) -> Option<u8> {
    url.rsplit_once(':')?.0.rsplit_once('.')?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reworded message would otherwise hide an action from the check of restraint.
    #[test]
    fn the_product_logs_every_message_that_is_parsed() {
        let parser = include_str!("log.rs").split("let event = match").nth(1).unwrap();
        let parser = parser.split("_ => return None").next().unwrap();
        let messages: Vec<&str> = parser.split('"').skip(1).step_by(2).filter(|text| text.contains(' ')).collect();
        assert_eq!(messages.len(), 21);
        let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates");
        for message in messages {
            let mut grep = std::process::Command::new("grep");
            grep.args(["-rqF", &format!("\"{message}")]);
            grep.args(["lifecycle/src", "member/src", "service/src", "peer/src"]);
            assert!(grep.current_dir(&crates).status().unwrap().success(), "nothing logs {message:?}");
        }
    }

    #[test]
    fn a_replacement_concerns_the_host_that_the_leader_names() {
        let line = r#"{"msg":"removed a member that has lost its data and asks to join again","name":"m4"}"#;
        assert_eq!(parse(1, line), Some((4, Event::Replaced)));
        assert_eq!(host_of("https://10.77.0.3:2380"), Some(3));
    }
}
