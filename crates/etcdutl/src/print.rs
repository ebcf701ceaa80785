//! Formats the commands' results for `--write-out`.

use api::pb::quorate::{SpaceResponse, SpaceRow};
use compat::table::{self, Style};
use compat::{fields, gojson, sizes};
use mvcc::HashKv;

use crate::Failure;
use crate::disk_test::{LIMIT_MS, Latencies};
use crate::status::Status;

/// `--write-out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Simple,
    Json,
    Fields,
    Table,
}

impl Format {
    /// # Errors
    /// The format is unknown or unsupported, with etcd's message.
    pub(crate) fn parse(text: &str) -> Result<Format, Failure> {
        match text {
            "simple" => Ok(Format::Simple),
            "json" => Ok(Format::Json),
            "fields" => Ok(Format::Fields),
            "table" => Ok(Format::Table),
            "protobuf" => Err(Failure::format("protobuf not supported as output format")),
            _ => Err(Failure::format("unsupported output format")),
        }
    }
}

/// One row of named values. The `simple` and `table` formats print the same cells.
struct Row<'r> {
    headings: &'r [&'r str],
    cells: Vec<String>,
}

impl Row<'_> {
    fn print(self, format: Format, json: impl FnOnce() -> String, lines: impl FnOnce(&mut String)) -> String {
        match format {
            Format::Simple => self.cells.join(", ") + "\n",
            Format::Json => json() + "\n",
            Format::Table => table::draw(self.headings, &[self.cells], Style::from_env()),
            Format::Fields => {
                let mut out = String::new();
                lines(&mut out);
                out
            }
        }
    }
}

/// The output of `disk-test`.
pub(crate) fn disk_test(latencies: &Latencies, format: Format) -> String {
    let times = [latencies.p50_ms, latencies.p90_ms, latencies.p99_ms, latencies.max_ms];
    let [p50, p90, p99, max] = times.map(|ms| format!("{ms:.2} ms"));
    let (verdict, relation) = if latencies.passed {
        ("PASS", "under")
    } else {
        ("FAIL", "not under")
    };
    if format == Format::Simple {
        let syncs = latencies.syncs;
        return format!(
            "{syncs} fdatasync calls: p50 {p50}, p90 {p90}, p99 {p99}, maximum {max}\n\
             {verdict}: the p99 is {relation} etcd's limit of {LIMIT_MS} ms\n"
        );
    }
    let row = Row {
        headings: &["syncs", "p50", "p90", "p99", "max", "verdict"],
        cells: vec![latencies.syncs.to_string(), p50, p90, p99, max, verdict.to_owned()],
    };
    let lines = |out: &mut String| {
        fields::plain(out, "Syncs", latencies.syncs);
        for (name, ms) in ["P50Ms", "P90Ms", "P99Ms", "MaxMs"].into_iter().zip(times) {
            fields::plain(out, name, ms);
        }
        fields::plain(out, "Passed", latencies.passed);
    };
    row.print(format, || gojson::encode(latencies), lines)
}

/// The output of `snapshot status`.
pub(crate) fn status(status: &Status, format: Format) -> String {
    let row = Row {
        headings: &["hash", "revision", "total keys", "total size", "version"],
        cells: vec![
            format!("{:x}", status.hash),
            status.revision.to_string(),
            status.total_key.to_string(),
            compat::sizes::text(status.total_size),
            status.version.clone(),
        ],
    };
    row.print(
        format,
        || gojson::encode(status),
        |out| {
            fields::plain(out, "Hash", status.hash);
            fields::plain(out, "Revision", status.revision);
            fields::plain(out, "Keys", status.total_key);
            fields::plain(out, "Size", status.total_size);
            fields::plain(out, "Version", &status.version);
        },
    )
}

/// The output of `hashkv`.
pub(crate) fn hashkv(hash: &HashKv, format: Format) -> String {
    #[derive(serde::Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Json {
        hash: u32,
        hash_revision: i64,
        compact_revision: i64,
    }
    let row = Row {
        headings: &["hash", "hash revision", "compact revision"],
        cells: vec![hash.hash.to_string(), hash.revision.to_string(), hash.compact_revision.to_string()],
    };
    let json = Json {
        hash: hash.hash,
        hash_revision: hash.revision,
        compact_revision: hash.compact_revision,
    };
    row.print(
        format,
        || gojson::encode(&json),
        |out| {
            fields::plain(out, "Hash", hash.hash);
            fields::plain(out, "Hash revision", hash.revision);
            fields::plain(out, "Compact revision", hash.compact_revision);
        },
    )
}

/// The output of `snapshot usage`.
pub(crate) fn usage(space: &SpaceResponse, format: Format) -> String {
    const HEADINGS: [&str; 4] = ["KEYS", "LIVE", "HISTORY", "PREFIX"];
    let other = space.other.iter().filter(|other| other.live_bytes + other.history_bytes > 0);
    let named = space
        .rows
        .iter()
        .map(|row| (row, if row.name.is_empty() { "(no prefix)" } else { &row.name }));
    let rows = named.chain(other.map(|other| (other, "(other)")));
    let cells = |(row, name): (&SpaceRow, &str)| {
        vec![
            row.keys.to_string(),
            sizes::text(row.live_bytes),
            sizes::text(row.history_bytes),
            name.to_owned(),
        ]
    };
    let mut out = String::new();
    match format {
        Format::Json => out = gojson::encode(space) + "\n",
        Format::Table => out = table::draw(&HEADINGS, &Vec::from_iter(rows.map(cells)), Style::from_env()),
        Format::Simple => {
            let lines = [HEADINGS.map(str::to_owned).to_vec()].into_iter().chain(rows.map(cells));
            out.extend(lines.map(|row| format!("{:>10} {:>8} {:>8}  {}\n", row[0], row[1], row[2], row[3])));
        }
        Format::Fields => rows.for_each(|(row, name)| {
            fields::plain(&mut out, "Prefix", format_args!("\"{name}\""));
            fields::plain(&mut out, "Keys", row.keys);
            fields::plain(&mut out, "Live bytes", row.live_bytes);
            fields::plain(&mut out, "History bytes", row.history_bytes);
        }),
    }
    out
}

/// A key for a terminal: as it is if that is unambiguous, otherwise quoted and escaped.
pub fn printable(key: &[u8]) -> String {
    let quoted = compat::strconv::quote_bytes(key);
    match quoted.len() == key.len() + 2 {
        true => String::from_utf8_lossy(key).into_owned(),
        false => quoted,
    }
}

/// Quotes a word, if necessary, for a command that an operator pastes into a shell.
pub fn shell_word(word: impl std::fmt::Display) -> String {
    lifecycle::shell_word(word)
}
