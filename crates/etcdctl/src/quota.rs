//! `quota set`, `list` and `remove`. They edit the settings key through the KV API, so they also work through etcd.

use std::collections::HashMap;
use std::os::unix::ffi::OsStrExt as _;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::pb::etcdserverpb::request_op::Request as Op;
use api::pb::quorate::{PrefixQuota, QuotasRequest};
use api::quotas::{KEY, Limits, Settings};
use api::{Code, Error, Status};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::Client;
use compat::strconv::{escape, printable, quote};
use compat::{fields, gojson, sizes, table};
use futures_util::future::join_all;

use crate::diagnose::Members;
use crate::exit::{ERROR, Exit};
use crate::print::{self, Format, Printer};
use crate::settings::Session;
use crate::{Context, Run};

pub(crate) const SET: Run = |context| Box::pin(set(context));
pub(crate) const LIST: Run = |context| Box::pin(list(context));
pub(crate) const REMOVE: Run = |context| Box::pin(remove(context));
/// A script with a mistyped subcommand must not succeed.
pub(crate) const UNKNOWN: Run = |_| {
    let text = "etcdctl quota needs a subcommand: set, list or remove";
    Box::pin(std::future::ready(Err(Exit::arguments(text))))
};

/// Each failed attempt means that another command's change was made.
const MAX_ATTEMPTS: usize = 1000;
const HEADINGS: [&str; 7] = ["BYTES", "MAX BYTES", "KEYS", "MAX KEYS", "USED", "MODE", "PREFIX"];

/// Usage is unknown if no member enforces quotas.
#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    /// The prefix, escaped for display.
    #[serde(skip)]
    name: String,
    prefix: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix_base64: Option<String>,
    /// What the metrics show with authentication on.
    id: String,
    bytes: Option<u64>,
    max_bytes: Option<u64>,
    keys: Option<u64>,
    max_keys: Option<u64>,
    used_percent: Option<u64>,
    warn: bool,
}

impl Row {
    fn new(prefix: &[u8], limits: &Limits, usage: &HashMap<String, PrefixQuota>) -> Row {
        let name = escape(prefix);
        let used = usage.get(&name);
        Row {
            id: api::quotas::id(prefix),
            bytes: used.map(|used| used.bytes),
            max_bytes: limits.bytes,
            keys: used.map(|used| used.keys),
            max_keys: limits.keys,
            used_percent: used.map(|used| (limits.used_share(used.bytes, used.keys) * 100.0).round() as u64),
            warn: limits.warn,
            name,
            prefix: String::from_utf8_lossy(prefix).into_owned(),
            prefix_base64: std::str::from_utf8(prefix).is_err().then(|| STANDARD.encode(prefix)),
        }
    }

    fn cells(&self) -> Vec<String> {
        let cell = |value: Option<u64>, text: fn(u64) -> String| value.map_or_else(|| "-".to_owned(), text);
        vec![
            cell(self.bytes, sizes::text),
            cell(self.max_bytes, limit_text),
            cell(self.keys, |keys| keys.to_string()),
            cell(self.max_keys, |keys| keys.to_string()),
            cell(self.used_percent, |percent| format!("{percent}%")),
            if self.warn { "warn" } else { "enforce" }.to_owned(),
            self.name.clone(),
        ]
    }
}

fn print_rows(printer: &Printer, rows: &[Row]) {
    let cells = || rows.iter().map(Row::cells);
    let mut text = String::new();
    match printer.format {
        Format::Json => text = gojson::encode(&HashMap::from([("quotas", rows)])) + "\n",
        Format::Table => text = table::draw(&HEADINGS, &cells().collect::<Vec<_>>(), printer.style),
        Format::Fields => {
            for row in rows {
                fields::plain(&mut text, "Prefix", format_args!("\"{}\"", row.name));
                let numbers = [row.bytes, row.max_bytes, row.keys, row.max_keys, row.used_percent];
                for (name, number) in ["Bytes", "MaxBytes", "Keys", "MaxKeys", "UsedPercent"].iter().zip(numbers) {
                    number.into_iter().for_each(|number| fields::plain(&mut text, name, number));
                }
                fields::plain(&mut text, "Warn", row.warn);
            }
        }
        _ if rows.is_empty() => print::to_stderr("No quotas. Add one with: etcdctl quota set PREFIX --bytes=SIZE\n"),
        _ => {
            for mut line in [HEADINGS.map(str::to_owned).to_vec()].into_iter().chain(cells()) {
                let prefix = line.pop().unwrap_or_default();
                text.extend(line.iter().map(|cell| format!("{cell:>9} ")));
                text += &format!(" {prefix}\n");
            }
        }
    }
    print::out(text.as_bytes());
}

/// Formats a limit in the unit that it was probably given in.
fn limit_text(bytes: u64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    let binary = units
        .iter()
        .find(|(_, shift)| bytes.trailing_zeros() >= *shift && !bytes.is_multiple_of(1000));
    binary.map_or_else(|| sizes::text(bytes), |(unit, shift)| format!("{} {unit}", bytes >> shift))
}

fn describe(limits: &Limits) -> String {
    let keys = limits.keys.map(|keys| format!("{keys} key{}", if keys == 1 { "" } else { "s" }));
    let parts: Vec<String> = limits.bytes.map(limit_text).into_iter().chain(keys).collect();
    parts.join(" and ") + if limits.warn { ", warning only" } else { "" }
}

async fn connect(context: &mut Context) -> Result<Session, Exit> {
    let session = context.connect().await?;
    match session.printer().format {
        Format::Protobuf => Err(session.printer().unsupported()),
        _ => Ok(session),
    }
}

fn failed(error: Status) -> Exit {
    let advice = match error.code {
        Code::PermissionDenied => "quotas need the root role",
        _ if error.is(Error::NoSpace) => {
            "quotas cannot be changed under a NOSPACE alarm; delete keys and compact first"
        }
        _ => return error.into(),
    };
    with_advice(error, advice)
}

fn failed_write(error: Status) -> Exit {
    match error.code {
        Code::DeadlineExceeded | Code::Unavailable => {
            with_advice(error, "the change may still apply; check etcdctl quota list")
        }
        _ => failed(error),
    }
}

fn with_advice(error: Status, advice: &str) -> Exit {
    let exit = Exit::from(error);
    Exit::new(exit.status, format!("{} ({advice})", exit.message))
}

/// The settings, and the revision of their key.
async fn read(client: &Client) -> Result<(Settings, i64), Exit> {
    let request = pb::RangeRequest {
        key: KEY.into(),
        ..Default::default()
    };
    let Some(stored) = client.range(&request).await.map_err(failed)?.kvs.pop() else {
        return Ok((Settings::default(), 0));
    };
    let settings = Settings::parse(&stored.value).map_err(|problem| {
        let advice = format!("Inspect it with `etcdctl get {KEY}`, then correct or delete it");
        Exit::new(ERROR, printable(&format!("the key {KEY} is unreadable: {problem}. {advice}")))
    })?;
    Ok((settings, stored.mod_revision))
}

/// Changes the settings by compare-and-swap. Removing the last quota deletes the key.
async fn edit<T>(client: &Client, change: impl Fn(&mut Settings) -> Result<T, Exit>) -> Result<T, Exit> {
    for _ in 0..MAX_ATTEMPTS {
        let (before, revision) = read(client).await?;
        let mut settings = before.clone();
        let result = change(&mut settings)?;
        let op = if settings.0.is_empty() {
            Op::RequestDeleteRange(pb::DeleteRangeRequest {
                key: KEY.into(),
                ..Default::default()
            })
        } else {
            Op::RequestPut(pb::PutRequest {
                key: KEY.into(),
                value: settings.encode().into(),
                ..Default::default()
            })
        };
        let request = pb::TxnRequest {
            compare: vec![pb::Compare {
                result: CompareResult::Equal as i32,
                target: CompareTarget::Mod as i32,
                key: KEY.into(),
                target_union: Some(TargetUnion::ModRevision(revision)),
                ..Default::default()
            }],
            success: vec![pb::RequestOp { request: Some(op) }],
            failure: Vec::new(),
        };
        if settings == before || client.txn(&request).await.map_err(failed_write)?.succeeded {
            return Ok(result);
        }
    }
    Err(Exit::new(ERROR, format!("another client keeps changing {KEY}; try again")))
}

/// Waits until each member has the current settings, and warns of those that cannot enforce them. Returns their usage.
async fn query_members(context: &Context, session: &Session) -> Result<HashMap<String, PrefixQuota>, Exit> {
    let members = Members::new(context, session.settings.clone())?;
    let query = async |(name, client): (String, Result<Client, String>)| {
        let unknown = |reason: String| format!("cannot check whether {name} enforces quotas: {reason}");
        match client.map_err(unknown)?.quotas(&QuotasRequest { linearizable: true }).await {
            Ok(found) if found.error.is_empty() => Ok(found.quotas),
            Ok(found) => Err(format!("{name} cannot enforce quotas: {}", found.error)),
            Err(error) if error.code == Code::Unimplemented => Err(format!(
                "{name} cannot enforce quotas, because it runs etcd or an earlier release. Writes through it are not limited"
            )),
            Err(error) if error.code == Code::PermissionDenied => {
                Err(unknown("that and the usage need the root role".into()))
            }
            Err(error) => Err(unknown(members.explain(&error).to_string())),
        }
    };
    let listed = members.clients().await.into_iter().filter(|(name, _)| !name.is_empty());
    let results = join_all(listed.map(query)).await;
    if results.is_empty() {
        print::to_stderr("Warning: cannot check which members enforce quotas: no endpoint listed the members\n");
    }
    let mut usage = HashMap::new();
    for result in results {
        match result {
            Ok(quotas) => usage.extend(quotas.into_iter().map(|quota| (quota.prefix.clone(), quota))),
            Err(warning) => print::to_stderr(&format!("Warning: {}\n", printable(&warning))),
        }
    }
    Ok(usage)
}

fn limits(context: &Context) -> Result<Limits, Exit> {
    let given =
        |flag: &str| Some(context.flags.text(flag)).filter(|text| !text.is_empty() || context.flags.given(flag));
    let bytes = given("bytes").map(|text| {
        let invalid = |_| Exit::arguments(format!("invalid --bytes {}: use a size such as 100MB or 1Gi", quote(text)));
        parse_size::parse_size(text.trim()).map_err(invalid)
    });
    let keys = given("keys").map(|text| {
        let invalid = |_| Exit::arguments(format!("invalid --keys {}: use a whole number such as 50000", quote(text)));
        text.trim().replace('_', "").parse().map_err(invalid)
    });
    if bytes.is_none() && keys.is_none() {
        return Err(Exit::arguments(
            "a quota needs --bytes, --keys or both; give all of its limits each time",
        ));
    }
    Ok(Limits {
        bytes: bytes.transpose()?,
        keys: keys.transpose()?,
        warn: context.flags.flag("warn"),
    })
}

/// Whether a prefix covers the keys by which API servers announce themselves, under the default `--etcd-prefix` or
/// under this one.
async fn covers_api_servers(client: &Client, prefix: &[u8]) -> bool {
    const DEFAULT: &[u8] = b"/registry/masterleases/";
    let key = [prefix.strip_suffix(b"/").unwrap_or(prefix), b"/masterleases/"].concat();
    let request = pb::RangeRequest {
        range_end: crate::kv::prefix_end(&key),
        key: key.into(),
        count_only: true,
        ..Default::default()
    };
    DEFAULT.starts_with(prefix) || client.range(&request).await.is_ok_and(|found| found.count > 0)
}

async fn set(mut context: Context) -> Result<(), Exit> {
    let prefix = context.arguments[0].as_bytes().to_vec();
    let limits = limits(&context)?;
    let session = connect(&mut context).await?;
    let previous = edit(&session.timed_client(), |settings| {
        settings.set(prefix.clone(), limits).map_err(Exit::arguments)
    })
    .await?;
    let row = Row::new(&prefix, &limits, &query_members(&context, &session).await?);
    match row.used_percent {
        Some(100..) if !limits.warn => {
            print::to_stderr("Warning: the prefix has reached the limit, so new keys are rejected now\n")
        }
        _ if row.keys == Some(0) => print::to_stderr("Note: no key has this prefix yet\n"),
        _ => {}
    }
    if !limits.warn && covers_api_servers(&session.timed_client(), &prefix).await {
        print::to_stderr(
            "Warning: the prefix covers the Kubernetes API servers' own keys under masterleases/. Once it is full, an \
             API server that restarts drops out of the kubernetes Service. Set quotas on single resources instead\n",
        );
    }
    if session.printer().format != Format::Simple {
        print_rows(session.printer(), &[row]);
        return Ok(());
    }
    let was = previous
        .filter(|previous| *previous != limits)
        .map(|previous| format!(" (was {})", describe(&previous)));
    let used = row.used_percent.map(|percent| format!("; {percent}% used"));
    let details = was.unwrap_or_default() + &used.unwrap_or_default();
    print::out(format!("Quota of {} set to {}{details}\n", row.name, describe(&limits)).as_bytes());
    Ok(())
}

async fn list(mut context: Context) -> Result<(), Exit> {
    let session = connect(&mut context).await?;
    let (Settings(quotas), _) = read(&session.timed_client()).await?;
    let usage = if quotas.is_empty() {
        HashMap::new()
    } else {
        query_members(&context, &session).await?
    };
    let rows: Vec<Row> = quotas.iter().map(|(prefix, limits)| Row::new(prefix, limits, &usage)).collect();
    print_rows(session.printer(), &rows);
    Ok(())
}

async fn remove(mut context: Context) -> Result<(), Exit> {
    let given = context.arguments[0].as_bytes().to_vec();
    let session = connect(&mut context).await?;
    let take = |Settings(quotas): &mut Settings| {
        // A prefix may also be given escaped, as `quota list` prints it.
        let listed = quotas.keys().find(|prefix| escape(prefix).as_bytes() == given).cloned();
        let removed = quotas.remove_entry(&given).or_else(|| quotas.remove_entry(&listed?));
        removed.ok_or_else(|| {
            let text = format!("no quota has the prefix \"{}\"; etcdctl quota list shows all", escape(&given));
            Exit::new(ERROR, text)
        })
    };
    let (prefix, limits) = edit(&session.timed_client(), take).await?;
    match session.printer().format {
        Format::Simple => {
            print::out(format!("Quota of {} removed (was {})\n", escape(&prefix), describe(&limits)).as_bytes())
        }
        _ => print_rows(session.printer(), &[Row::new(&prefix, &limits, &HashMap::new())]),
    }
    Ok(())
}
