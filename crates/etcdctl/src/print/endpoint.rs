//! Output of `endpoint health`, `endpoint status` and `endpoint hashkv`.

use api::pb::etcdserverpb::{HashKvResponse, StatusResponse};
use compat::{gojson, sizes, table};

use super::{Fields, Format, Printer, json, member_id, out, to_stderr};
use crate::exit::Exit;

/// The `simple` form of a table: one comma-separated line per row.
pub(crate) fn lines(rows: &[Vec<String>]) -> String {
    rows.iter().map(|row| row.join(", ") + "\n").collect()
}

/// The result of one endpoint's health check.
pub(crate) struct Health {
    pub endpoint: String,
    pub took: String,
    /// Empty if the endpoint is healthy.
    pub error: String,
}

pub(crate) struct MemberStatus {
    pub endpoint: String,
    pub status: StatusResponse,
}

pub(crate) struct HashKv {
    pub endpoint: String,
    pub hash: HashKvResponse,
}

const HEALTH_COLUMNS: &[&str] = &["Endpoint", "Health", "Took", "Error"];
const HASH_COLUMNS: &[&str] = &["Endpoint", "Hash", "Hash Revision"];
const STATUS_COLUMNS: &[&str] = &[
    "Endpoint",
    "ID",
    "Version",
    "Storage Version",
    "DB Size",
    "In Use",
    "Percentage Not In Use",
    "Quota",
    "Is Leader",
    "Is Learner",
    "Raft Term",
    "Raft Index",
    "Raft Applied Index",
    "Errors",
    "Downgrade Target Version",
    "Downgrade Enabled",
];

impl Printer {
    pub(crate) fn health(&self, list: &[Health]) -> Result<(), Exit> {
        match self.format {
            Format::Simple => {
                for Health { endpoint, took, error } in list {
                    match error.as_str() {
                        "" => out(format!("{endpoint} is healthy: successfully committed proposal: took = {took}\n")
                            .as_bytes()),
                        error => to_stderr(&format!("{endpoint} is unhealthy: failed to commit proposal: {error}\n")),
                    }
                }
                Ok(())
            }
            Format::Table => {
                let row = |health: &Health| {
                    let healthy = health.error.is_empty().to_string();
                    vec![health.endpoint.clone(), healthy, health.took.clone(), health.error.clone()]
                };
                self.table(HEALTH_COLUMNS, &list.iter().map(row).collect::<Vec<_>>())
            }
            _ => self.print_list(
                list,
                |health| {
                    let error = match health.error.as_str() {
                        "" => String::new(),
                        error => format!(",\"error\":{}", gojson::encode(&error)),
                    };
                    let (endpoint, took) = (gojson::encode(&health.endpoint), gojson::encode(&health.took));
                    let healthy = health.error.is_empty();
                    format!("{{\"endpoint\":{endpoint},\"health\":{healthy},\"took\":{took}{error}}}")
                },
                |health, fields| {
                    fields.quoted("Endpoint", &health.endpoint);
                    fields.plain("Health", health.error.is_empty());
                    fields.plain("Took", &health.took);
                    fields.plain("Error", &health.error);
                },
            ),
        }
    }

    pub(crate) fn status(&self, list: &[MemberStatus]) -> Result<(), Exit> {
        let rows: Vec<_> = list.iter().map(status_row).collect();
        match self.format {
            Format::Simple => out(lines(&rows).as_bytes()),
            Format::Table => return self.table(STATUS_COLUMNS, &rows),
            _ => {
                let json = |member: &MemberStatus| {
                    member_json(&member.endpoint, "Status", &json("StatusResponse", &member.status))
                };
                return self.print_list(list, json, status_fields);
            }
        }
        Ok(())
    }

    pub(crate) fn hashes(&self, list: &[HashKv]) -> Result<(), Exit> {
        let row = |HashKv { endpoint, hash }: &HashKv| {
            vec![endpoint.clone(), hash.hash.to_string(), hash.hash_revision.to_string()]
        };
        let rows: Vec<_> = list.iter().map(row).collect();
        match self.format {
            Format::Simple => out(lines(&rows).as_bytes()),
            Format::Table => return self.table(HASH_COLUMNS, &rows),
            _ => {
                return self.print_list(
                    list,
                    |member| member_json(&member.endpoint, "HashKV", &json("HashKVResponse", &member.hash)),
                    |HashKv { endpoint, hash }, fields| {
                        fields.header(hash.header.as_ref());
                        fields.quoted("Endpoint", endpoint);
                        fields.plain("Hash", hash.hash);
                        fields.plain("HashRevision", hash.hash_revision);
                    },
                );
            }
        }
        Ok(())
    }

    fn table(&self, columns: &[&str], rows: &[Vec<String>]) -> Result<(), Exit> {
        out(table::draw(columns, rows, self.style).as_bytes());
        Ok(())
    }

    /// Prints a JSON array, or each item's fields followed by an empty line.
    fn print_list<T>(
        &self,
        list: &[T],
        json: impl Fn(&T) -> String,
        fields: impl Fn(&T, &mut Fields),
    ) -> Result<(), Exit> {
        match self.format {
            // Go encodes a nil slice as `null`.
            Format::Json if list.is_empty() => out(b"null\n"),
            Format::Json => out(format!("[{}]\n", list.iter().map(json).collect::<Vec<_>>().join(",")).as_bytes()),
            Format::Fields => {
                let mut text = Fields::new(self.hex);
                for item in list {
                    fields(item, &mut text);
                    text.text.push('\n');
                }
                out(text.text.as_bytes());
            }
            _ => return Err(self.unsupported()),
        }
        Ok(())
    }
}

fn member_json(endpoint: &str, name: &str, response: &[u8]) -> String {
    let response = String::from_utf8_lossy(response);
    format!("{{\"Endpoint\":{},\"{name}\":{response}}}", gojson::encode(&endpoint))
}

fn status_row(MemberStatus { endpoint, status }: &MemberStatus) -> Vec<String> {
    let size = |bytes: i64| sizes::text(u64::try_from(bytes).unwrap_or_default());
    let free = match status.db_size {
        0 => 0,
        all => (all - status.db_size_in_use) * 100 / all,
    };
    let id = status.header.as_ref().map_or(0, |header| header.member_id);
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    vec![
        endpoint.clone(),
        member_id(id),
        status.version.clone(),
        status.storage_version.clone(),
        size(status.db_size),
        size(status.db_size_in_use),
        format!("{free}%"),
        size(status.db_size_quota),
        (status.leader == id).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

fn status_fields(MemberStatus { endpoint, status }: &MemberStatus, fields: &mut Fields) {
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    fields.header(status.header.as_ref());
    fields.quoted("Version", &status.version);
    fields.quoted("StorageVersion", &status.storage_version);
    fields.plain("DBSize", status.db_size);
    fields.plain("DBSizeInUse", status.db_size_in_use);
    fields.plain("DBSizeQuota", status.db_size_quota);
    fields.plain("Leader", status.leader);
    fields.plain("IsLearner", status.is_learner);
    fields.plain("RaftIndex", status.raft_index);
    fields.plain("RaftAppliedIndex", status.raft_applied_index);
    fields.plain("Errors", format!("[{}]", status.errors.join(" ")));
    fields.quoted("Endpoint", endpoint);
    fields.quoted("DowngradeTargetVersion", &downgrade.target_version);
    fields.plain("DowngradeEnabled", downgrade.enabled);
}
