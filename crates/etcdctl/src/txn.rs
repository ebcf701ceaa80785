//! The command `txn`, which reads comparisons and operations from stdin, one per line.

use api::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::pb::etcdserverpb::request_op::Request;
use api::pb::etcdserverpb::{Compare, RequestOp, TxnRequest};
use compat::cobra::Command;
use compat::strconv::{parse_int, quote_bytes};

use crate::exit::{Exit, INPUT};
use crate::input::{self, Comparison, Lines};
use crate::{Context, Run, commands, kv, print};

/// The commands that an operation can use.
static OPERATIONS: Command<Run> = Command {
    commands: &[commands::PUT, commands::GET, commands::DEL],
    ..Command::new("", "")
};

pub(crate) const TXN: Run = |context| Box::pin(txn(context));

async fn txn(mut context: Context) -> Result<(), Exit> {
    if !context.arguments.is_empty() {
        return Err(Exit::arguments("txn command does not accept argument"));
    }
    let interactive = context.flags.flag("interactive");
    let session = context.connect().await?;
    let prompt = |heading: &str| {
        if interactive {
            print::out(format!("{heading}\n").as_bytes());
        }
    };
    let mut lines = Lines::default();
    prompt("compares:");
    let compare = read_lines(&mut lines, "compares", parse_compare)?;
    prompt("success requests (get, put, del):");
    let success = read_lines(&mut lines, "success requests", parse_operation)?;
    prompt("failure requests (get, put, del):");
    let failure = read_lines(&mut lines, "failure requests", parse_operation)?;
    // As in etcd's etcdctl, the command timeout applies neither to the input nor to this request.
    let response = session.client.txn(&TxnRequest { compare, success, failure }).await?;
    session.printer().txn(&response)
}

/// Reads one section, up to an empty line. Input that ends earlier is an error, so that a truncated transaction never
/// runs.
fn read_lines<T>(lines: &mut Lines, section: &str, parse: impl Fn(&[u8]) -> Result<T, Exit>) -> Result<Vec<T>, Exit> {
    let mut all = Vec::new();
    while let Some(line) = lines.next().map_err(|error| Exit::new(INPUT, error.to_string()))? {
        match input::trim(&line) {
            b"" => return Ok(all),
            line => all.push(parse(line)?),
        }
    }
    // Empty input needs no hint.
    let detail = match lines.had_input() {
        true => format!("EOF: an empty line must follow the {section}"),
        false => "EOF".to_owned(),
    };
    Err(Exit::new(INPUT, detail))
}

fn parse_operation(line: &[u8]) -> Result<RequestOp, Exit> {
    let words = input::split(line)?;
    let line = String::from_utf8_lossy(line);
    if words.len() < 2 {
        return Err(Exit::new(INPUT, format!("invalid txn compare request: {line}")));
    }
    let call = OPERATIONS.call(&words).map_err(|output| {
        print::to_stderr(&output.error.and_then(|error| error.usage).unwrap_or_default());
        Exit::new(INPUT, format!("invalid txn request: {line}"))
    })?;
    let path = call.path.clone();
    let context = Context::from(call);
    let request = match path.trim_start() {
        "get" => Request::RequestRange(kv::range_request(&context)?),
        "del" => Request::RequestDeleteRange(kv::delete_request(&context)?),
        _ => Request::RequestPut(kv::put_request(&context, Vec::new)?),
    };
    Ok(RequestOp { request: Some(request) })
}

/// Parses a comparison such as `mod("key") > "0"`.
fn parse_compare(bytes: &[u8]) -> Result<Compare, Exit> {
    let line = String::from_utf8_lossy(bytes);
    let malformed = |detail: String| Exit::new(INPUT, format!("malformed comparison: {line}{detail}"));
    let Some(parenthesis) = bytes.iter().position(|byte| *byte == b'(') else {
        return Err(malformed(String::new()));
    };
    let target = String::from_utf8_lossy(&bytes[..parenthesis]);
    let Comparison { key, operator, value } = input::parse_comparison(&bytes[parenthesis + 1..]);
    let operator = String::from_utf8_lossy(&operator);
    let Some(value) = value else {
        return Err(malformed(format!("; got {target}({}) {operator} \"\"", quote_bytes(&key))));
    };
    let result = || match &*operator {
        "=" => Ok(CompareResult::Equal),
        "!=" => Ok(CompareResult::NotEqual),
        ">" => Ok(CompareResult::Greater),
        "<" => Ok(CompareResult::Less),
        _ => {
            let text = format!("malformed comparison: {line} (unknown operator {operator}; use =, !=, < or >)");
            Err(Exit::crash("Unknown result op", text))
        }
    };
    let invalid = || format!("invalid txn compare request: {line}");
    let text = String::from_utf8_lossy(&value);
    let number = || parse_int(&text, 10, 64).map_err(|_| Exit::new(INPUT, invalid()));
    // etcd's etcdctl panics on every lease comparison. Only an invalid lease ID fails here, with the same exit status.
    let lease = || result().and_then(|_| parse_int(&text, 16, 64).map_err(|_| Exit::crash("bad value", invalid())));
    let (target, union) = match &*target {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number()?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number()?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number()?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.clone().into())),
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(lease()?)),
        _ => return Err(malformed(format!(" (unknown target {target})"))),
    };
    Ok(Compare {
        result: result()?.into(),
        target: target.into(),
        key: key.into(),
        target_union: Some(union),
        ..Compare::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_comparisons() {
        let compare = parse_compare(br#"mod("k") > "5""#).unwrap();
        assert_eq!(
            (compare.key.as_ref(), compare.result),
            (b"k".as_slice(), CompareResult::Greater.into())
        );
        assert_eq!(compare.target_union, Some(TargetUnion::ModRevision(5)));
        assert_eq!(
            parse_compare(br#"lease("k") = "1f""#).unwrap().target_union,
            Some(TargetUnion::Lease(0x1f))
        );
        for (line, want) in [
            ("bogus", "malformed comparison: bogus"),
            ("value(k) = v1", r#"malformed comparison: value(k) = v1; got value("")  """#),
            (r#"value("k")="v1""#, r#"malformed comparison: value("k")="v1"; got value("k")  """#),
            (
                r#"size("k") = "1""#,
                r#"malformed comparison: size("k") = "1" (unknown target size)"#,
            ),
            (r#"mod("c") = "x""#, r#"invalid txn compare request: mod("c") = "x""#),
            (
                r#"mod("c") == "1""#,
                r#"malformed comparison: mod("c") == "1" (unknown operator ==; use =, !=, < or >)"#,
            ),
        ] {
            assert_eq!(parse_compare(line.as_bytes()).unwrap_err().message, want);
        }
    }
}
