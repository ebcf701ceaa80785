//! `backup status` and `backup now`: query and trigger the continuous backup of running members.

use ::backup::Moment;
use api::pb::quorate::{BackupSnapshotRequest, BackupStatusRequest, BackupStatusResponse};
use api::{Code, Status};
use compat::{fields, gojson, table};

use crate::endpoint::endpoints;
use crate::exit::{ERROR, Exit, error_text};
use crate::print::{self, Format, Printer};
use crate::settings::Session;
use crate::{Context, Run};

/// The threshold of the alert `EtcdBackupBehind`.
const MAX_BEHIND_SECONDS: u64 = 60;
/// An error has lasted if the member is this far behind.
const LASTING_ERROR_SECONDS: u64 = 10;
const COLUMNS: [(&str, &str); 9] = [
    ("endpoint", "Endpoint"),
    ("target", "Target"),
    ("history", "History"),
    ("uploader", "IsUploader"),
    ("restorable revision", "RestorableRevision"),
    ("behind (s)", "BehindSeconds"),
    ("snapshot time", "SnapshotTime"),
    ("snapshot revision", "SnapshotRevision"),
    ("error", "Error"),
];

pub(crate) const STATUS: Run = |context| Box::pin(status(context));
/// A scheduled job with a mistyped subcommand must not succeed.
pub(crate) const UNKNOWN: Run = |_| {
    let text = "etcdctl backup needs a subcommand: status or now. etcdutl backup has list, verify, drill, history, export and retire";
    Box::pin(std::future::ready(Err(Exit::arguments(text))))
};
pub(crate) const NOW: Run = |context| Box::pin(now(context));

#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    endpoint: String,
    target: String,
    history: String,
    is_uploader: bool,
    restorable_revision: i64,
    behind_seconds: u64,
    snapshot_time: Option<String>,
    snapshot_revision: i64,
    error: String,
}

impl Row {
    fn new(endpoint: &str, status: BackupStatusResponse) -> Row {
        let seconds = status.snapshot_time_seconds;
        Row {
            endpoint: endpoint.to_owned(),
            target: status.target,
            history: status.history,
            is_uploader: status.is_uploader,
            restorable_revision: status.restorable_revision,
            behind_seconds: status.behind_seconds,
            snapshot_time: (seconds > 0).then(|| Moment { seconds }.rfc3339()),
            snapshot_revision: status.snapshot_revision,
            error: status.error,
        }
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.endpoint.clone(),
            self.target.clone(),
            self.history.clone(),
            self.is_uploader.to_string(),
            self.restorable_revision.to_string(),
            self.behind_seconds.to_string(),
            self.snapshot_time.clone().unwrap_or_default(),
            self.snapshot_revision.to_string(),
            self.error.clone(),
        ]
    }

    fn simple_line(&self) -> String {
        let state = match &self.snapshot_time {
            Some(time) if self.restorable_revision > 0 => format!(
                "{}/{} is restorable to revision {}, {} s behind; snapshot of revision {} at {time}",
                self.target, self.history, self.restorable_revision, self.behind_seconds, self.snapshot_revision
            ),
            _ => format!("no known restore point in {}", self.target),
        };
        let role = if self.is_uploader { "uploader" } else { "standby" };
        let error = if self.error.is_empty() {
            String::new()
        } else {
            format!("; failing: {}", self.error)
        };
        format!("{} ({role}): {state}{error}\n", self.endpoint)
    }
}

fn print(printer: &Printer, rows: &[Row]) -> Result<(), Exit> {
    let cells: Vec<Vec<String>> = rows.iter().map(Row::cells).collect();
    let mut text = String::new();
    match printer.format {
        Format::Simple => text.extend(rows.iter().map(Row::simple_line)),
        Format::Json => text = gojson::encode(&rows) + "\n",
        Format::Table => text = table::draw(&COLUMNS.map(|(heading, _)| heading), &cells, printer.style),
        Format::Fields => {
            let named = cells.iter().flat_map(|row| COLUMNS.iter().zip(row));
            named.for_each(|((_, name), cell)| fields::plain(&mut text, name, cell));
        }
        Format::Protobuf => return Err(printer.unsupported()),
    }
    print::out(text.as_bytes());
    Ok(())
}

fn backup_error_text(error: &Status) -> String {
    match error.code {
        Code::Unimplemented => "the member runs etcd or an earlier release, which cannot report a backup".to_owned(),
        _ => error_text(error),
    }
}

/// Queries every endpoint. Endpoints that fail or have no backup are reported on stderr.
async fn fetch_statuses(context: &Context, session: &Session) -> Result<Vec<Row>, Exit> {
    let mut rows = Vec::new();
    for endpoint in endpoints(context, &session.settings).await? {
        match session
            .client_for(&endpoint)?
            .unobserved()
            .backup_status(&BackupStatusRequest {})
            .await
        {
            Ok(status) if status.target.is_empty() => print::to_stderr(&format!("{endpoint}: no --backup-to\n")),
            Ok(status) => rows.push(Row::new(&endpoint, status)),
            Err(error) => print::to_stderr(&format!("{endpoint}: {}\n", backup_error_text(&error))),
        }
    }
    match rows.is_empty() {
        true => Err(Exit::new(ERROR, "no endpoint reports a continuous backup")),
        false => Ok(rows),
    }
}

async fn status(mut context: Context) -> Result<(), Exit> {
    let session = context.connect().await?;
    let rows = fetch_statuses(&context, &session).await?;
    print(session.printer(), &rows)?;
    let is_healthy = |row: &Row| row.restorable_revision > 0 && row.behind_seconds <= MAX_BEHIND_SECONDS;
    let has_healthy_report = |row: &Row| rows.iter().any(|other| other.target == row.target && is_healthy(other));
    let has_lasting_error = |row: &&Row| !row.error.is_empty() && row.behind_seconds >= LASTING_ERROR_SECONDS;
    let text = if let Some(row) = rows.iter().find(|row| !has_healthy_report(row)) {
        format!("the backup at {} is behind or not restorable", row.target)
    } else if let Some(row) = rows.iter().find(has_lasting_error) {
        format!("{} could not take over the backup at {}", row.endpoint, row.target)
    } else {
        return Ok(());
    };
    Err(Exit::new(ERROR, text))
}

/// Takes one snapshot per target. Prefers an endpoint without a backup error, then the uploader.
async fn now(mut context: Context) -> Result<(), Exit> {
    let session = context.connect().await?;
    if session.printer().format == Format::Protobuf {
        return Err(session.printer().unsupported());
    }
    let mut rows = fetch_statuses(&context, &session).await?;
    rows.sort_by_key(|row| (row.target.clone(), !row.error.is_empty(), !row.is_uploader));
    rows.dedup_by_key(|row| row.target.clone());
    let _ticker = etcdutl::Ticker::new("uploading a snapshot");
    for row in &mut rows {
        let client = context.without_default_timeout(session.client_for(&row.endpoint)?.unobserved());
        let failed = |error| {
            Exit::new(
                ERROR,
                format!("{}: the snapshot failed: {}", row.endpoint, backup_error_text(&error)),
            )
        };
        *row = Row::new(
            &row.endpoint,
            client.backup_snapshot(&BackupSnapshotRequest {}).await.map_err(failed)?,
        );
    }
    print(session.printer(), &rows)
}
