//! The commands `get`, `put`, `del` and `compaction`. `txn` builds its operations with the same functions.

use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use api::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::pb::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse};
use bytes::Bytes;
pub(crate) use client::prefix_end;
use compat::strconv::{parse_int, quote_bytes};

use crate::exit::{ERROR, Exit, UNSUPPORTED};
use crate::print::{self, Format};
use crate::{Context, Run};

/// How long `del` waits before it deletes a range that may have been meant as two keys.
const RANGE_DELETE_DELAY: Duration = Duration::from_secs(2);

impl Context {
    pub(crate) fn bytes(&self, index: usize) -> Option<Bytes> {
        self.arguments
            .get(index)
            .map(|argument| Bytes::copy_from_slice(argument.as_bytes()))
    }

    /// An argument that must be valid UTF-8, because a lossy conversion would change a name. Empty if it is missing.
    pub(crate) fn text(&self, index: usize) -> Result<String, Exit> {
        let Some(argument) = self.arguments.get(index) else {
            return Ok(String::new());
        };
        let not_utf8 = || Exit::new(ERROR, format!("{} is not valid UTF-8", quote_bytes(argument.as_bytes())));
        argument.to_str().map(str::to_owned).ok_or_else(not_utf8)
    }
}

/// The range that one or two arguments mean under `--prefix` and `--from-key`.
fn range(context: &Context) -> Result<(Bytes, Bytes), Exit> {
    let (prefix, from_key) = (context.flags.flag("prefix"), context.flags.flag("from-key"));
    if prefix && from_key {
        return Err(Exit::arguments(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        ));
    }
    let key = context.bytes(0).unwrap_or_default();
    if !prefix && !from_key {
        return Ok((key, context.bytes(1).unwrap_or_default()));
    }
    if context.arguments.len() > 1 {
        let text = "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";
        return Err(Exit::arguments(text));
    }
    let end = if prefix { prefix_end(&key) } else { Bytes::from_static(b"\0") };
    // Keys cannot be empty, so the smallest key is one zero byte.
    let key = if key.is_empty() { Bytes::from_static(b"\0") } else { key };
    Ok((key, end))
}

pub(crate) fn range_request(context: &Context) -> Result<RangeRequest, Exit> {
    let flags = &context.flags;
    if context.arguments.is_empty() {
        return Err(Exit::arguments(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    }
    let (keys_only, count_only) = (flags.flag("keys-only"), flags.flag("count-only"));
    if keys_only && count_only {
        return Err(Exit::arguments(
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
        ));
    }
    let (key, range_end) = range(context)?;
    let order = match flags.text("order").to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(Exit::new(UNSUPPORTED, format!("bad sort order {}", flags.text("order")))),
    };
    let target = match flags.text("sort-by").to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(Exit::new(UNSUPPORTED, format!("bad sort target {}", flags.text("sort-by")))),
    };
    // The server returns keys in ascending order without sorting.
    let order = match (target, order) {
        (SortTarget::Key, SortOrder::Ascend) => SortOrder::None,
        (_, order) => order,
    };
    Ok(RangeRequest {
        key,
        range_end,
        limit: flags.int("limit"),
        revision: flags.int("rev"),
        sort_order: order.into(),
        sort_target: target.into(),
        serializable: serializable(flags.text("consistency"))?,
        keys_only,
        count_only,
        min_mod_revision: flags.int("min-mod-rev"),
        max_mod_revision: flags.int("max-mod-rev"),
        min_create_revision: flags.int("min-create-rev"),
        max_create_revision: flags.int("max-create-rev"),
    })
}

/// Parses `--consistency`, and returns whether the read is serializable.
pub(crate) fn serializable(text: &str) -> Result<bool, Exit> {
    match text {
        "s" => Ok(true),
        "l" => Ok(false),
        other => {
            let other = compat::strconv::quote(other);
            Err(Exit::new(UNSUPPORTED, format!("unknown consistency flag {other}")))
        }
    }
}

pub(crate) const GET: Run = |context| Box::pin(get(context));

async fn get(mut context: Context) -> Result<(), Exit> {
    let request = range_request(&context)?;
    let session = context.connect().await?;
    let mut printer = *session.printer();
    if request.count_only && printer.format != Format::Fields {
        return Err(Exit::arguments("--count-only is only for `--write-out=fields`"));
    }
    printer.values_only = context.flags.flag("print-value-only");
    if printer.values_only && printer.format != Format::Simple {
        return Err(Exit::arguments("print-value-only is only for `--write-out=simple`"));
    }
    if context.flags.flag("stream") {
        let timeout = session.settings.command_timeout;
        let response = tokio::time::timeout(timeout, range_stream(&session.client, &request)).await;
        return printer.range(&response.map_err(|_| Exit::new(ERROR, "context deadline exceeded"))??);
    }
    printer.range(&session.timed_client().range(&request).await?)
}

/// Calls RangeStream, and merges its chunks into one response.
async fn range_stream(client: &client::Client, request: &RangeRequest) -> Result<RangeResponse, Exit> {
    let mut chunks = client.range_stream(request).await?;
    let mut merged = RangeResponse::default();
    while let Some(chunk) = chunks.message().await? {
        let Some(chunk) = chunk.range_response else { continue };
        merged.kvs.extend(chunk.kvs);
        // Only the last chunk has these fields.
        merged.header = chunk.header.or(merged.header);
        merged.more |= chunk.more;
        merged.count = merged.count.max(chunk.count);
    }
    Ok(merged)
}

/// `input` supplies the value if it is not an argument.
pub(crate) fn put_request(context: &Context, input: impl FnOnce() -> Vec<u8>) -> Result<PutRequest, Exit> {
    let flags = &context.flags;
    let needs_value = || Exit::arguments("put command needs 1 argument and input from stdin or 2 arguments");
    let key = context.bytes(0).ok_or_else(needs_value)?;
    let ignore_value = flags.flag("ignore-value");
    if ignore_value && context.arguments.len() > 1 {
        return Err(Exit::arguments("put command needs only 1 argument when 'ignore-value' is set"));
    }
    let value = match context.bytes(1) {
        Some(value) => value,
        None if ignore_value => Bytes::new(),
        None => Bytes::from(Some(input()).filter(|value| !value.is_empty()).ok_or_else(needs_value)?),
    };
    let lease = parse_int(flags.text("lease"), 16, 64)
        .map_err(|error| Exit::arguments(format!("bad lease ID ({error}), expecting ID in Hex")))?;
    Ok(PutRequest {
        key,
        value,
        lease,
        prev_kv: flags.flag("prev-kv"),
        ignore_value,
        ignore_lease: flags.flag("ignore-lease"),
    })
}

pub(crate) const PUT: Run = |context| Box::pin(put(context));

async fn put(mut context: Context) -> Result<(), Exit> {
    let request = put_request(&context, || {
        let mut value = Vec::new();
        // A read error counts as no input, so that a partial value is never written.
        std::io::stdin().read_to_end(&mut value).map_or_else(|_| Vec::new(), |_| value)
    })?;
    let session = context.connect().await?;
    session.printer().put(&session.timed_client().put(&request).await?)
}

pub(crate) fn delete_request(context: &Context) -> Result<DeleteRangeRequest, Exit> {
    if !(1..=2).contains(&context.arguments.len()) {
        return Err(Exit::arguments(
            "del command needs one argument as key and an optional argument as range_end",
        ));
    }
    let (key, range_end) = range(context)?;
    Ok(DeleteRangeRequest {
        key,
        range_end,
        prev_kv: context.flags.flag("prev-kv"),
    })
}

pub(crate) const DEL: Run = |context| Box::pin(del(context));

async fn del(mut context: Context) -> Result<(), Exit> {
    let request = delete_request(&context)?;
    if context.arguments.len() == 2 && !context.flags.flag("range") {
        print::to_stderr(&format!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to \
             cancel. You can provide `--range` flag to avoid the delay.\n",
            quote_bytes(&request.key),
            quote_bytes(&request.range_end)
        ));
        tokio::time::sleep(RANGE_DELETE_DELAY).await;
    }
    let session = context.connect().await?;
    session.printer().deleted(&session.timed_client().delete_range(&request).await?)
}

pub(crate) const COMPACTION: Run = |context| Box::pin(compaction(context));

async fn compaction(mut context: Context) -> Result<(), Exit> {
    if context.arguments.len() != 1 {
        return Err(Exit::arguments("compaction command needs 1 argument"));
    }
    let revision = parse_int(&context.text(0)?, 10, 64).map_err(|error| Exit::new(ERROR, error.to_string()))?;
    let physical = context.flags.flag("physical");
    let session = context.connect().await?;
    let client = match physical {
        // A physical compaction of a long history can take longer than the default timeout.
        true => context.without_default_timeout(session.timed_client()),
        false => session.timed_client(),
    };
    client.compact(&CompactionRequest { revision, physical }).await?;
    print::out(format!("compacted revision {revision}\n").as_bytes());
    Ok(())
}
