//! `watch`: events as they come, for people, for programs, or each to a command.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command as Process, Stdio};

use api::Error;
use api::pb::etcdserverpb::{WatchCreateRequest, WatchResponse};
use api::pb::mvccpb::event::EventType;
use bytes::Bytes;
use client::{Client, Watch};
use compat::cobra::Command;
use compat::errno;
use compat::output::to_stderr;
use compat::strconv::{quote, quote_bytes};
use tokio::sync::mpsc;

use crate::exit::{ARGUMENTS, ERROR, Exit, INPUT, INTERRUPTED, say};
use crate::print::{self, Printer};
use crate::settings::{Settings, WATCH_VARIABLES};
use crate::words::{self, Lines};
use crate::{Context, Run, commands, kv};

/// The status that Go gives a process that a signal has ended.
const SIGNALLED: i32 = 255;

/// The lines of the interactive mode that begin a watch.
static LINES: Command<Run> = Command {
    commands: &[commands::WATCH],
    ..Command::new("", "")
};

/// What is watched, and the command that is run with each event; empty for none.
#[derive(Clone, Debug)]
struct Wanted {
    request: WatchCreateRequest,
    command: Vec<OsString>,
}

/// The key and range end that the environment gives.
fn from_environment() -> Result<Vec<OsString>, Exit> {
    let [key, end] = WATCH_VARIABLES;
    let value = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    match (value(key), value(end)) {
        (None, Some(end)) => {
            let end = quote_bytes(end.as_bytes());
            Err(Exit::arguments(format!(
                "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={end}"
            )))
        }
        (key, end) => Ok(key.into_iter().chain(end).collect()),
    }
}

/// What arguments and flags ask for; the status says whether an interactive session may go on.
fn wanted(context: &Context, environment: &[OsString]) -> Result<Wanted, Exit> {
    let split = context.before_dashes.unwrap_or(context.arguments.len());
    let (mut keys, command) = context.arguments.split_at(split);
    if context.before_dashes.is_some() && command.is_empty() {
        return Err(Exit::arguments("bad number of arguments (found separator --, but no commands)"));
    }
    if !environment.is_empty() {
        if !keys.is_empty() {
            return Err(Exit::arguments("bad number of arguments (found conflicting environment key)"));
        }
        keys = environment;
    }
    let bytes = |key: &OsString| Bytes::copy_from_slice(key.as_bytes());
    let key = keys.first().map(bytes).ok_or_else(|| Exit::arguments("bad number of arguments"))?;
    let prefix = context.flags.flag("prefix");
    let range_end = match keys {
        [_, _] if prefix => return Err(Exit::new(INPUT, "`range_end` and `--prefix` are mutually exclusive")),
        [_, end] => bytes(end),
        _ if prefix => kv::prefix_end(&key),
        _ => Bytes::new(),
    };
    Ok(Wanted {
        request: WatchCreateRequest {
            // No key is empty, so a watch of all begins behind that.
            key: if key.is_empty() && prefix { Bytes::from_static(b"\0") } else { key },
            range_end,
            start_revision: context.flags.int("rev"),
            progress_notify: context.flags.flag("progress-notify"),
            prev_kv: context.flags.flag("prev-kv"),
            ..WatchCreateRequest::default()
        },
        command: command.to_vec(),
    })
}

pub const WATCH: Run = |context| Box::pin(watch(context));

async fn watch(mut context: Context) -> Result<(), Exit> {
    let environment = from_environment()?;
    if context.flags.flag("interactive") {
        let session = Settings::read(&mut context, &WATCH_VARIABLES)?.connect().await?;
        return interactive(&session.client, *session.printer(), &environment).await;
    }
    let wanted = wanted(&context, &environment).map_err(|exit| Exit::arguments(exit.message))?;
    let session = Settings::read(&mut context, &WATCH_VARIABLES)?.connect().await?;
    let (_asks, asked) = mpsc::channel(1);
    follow(&session.client, *session.printer(), wanted, asked).await?;
    Err(Exit::new(INTERRUPTED, "watch is canceled by the server"))
}

/// Prints what a watch gives until the server ends it. Each message on `asked` is a question for the progress.
async fn follow(client: &Client, printer: Printer, wanted: Wanted, mut asked: mpsc::Receiver<()>) -> Result<(), Exit> {
    let mut watch = Watch::new(&client.requiring_leader(), wanted.request);
    loop {
        let answer = tokio::select! {
            answer = watch.next() => answer,
            Some(()) = asked.recv() => {
                watch.request_progress().await;
                continue;
            }
        };
        let answer = answer.unwrap_or_else(|error| WatchResponse {
            canceled: true,
            cancel_reason: say(&error),
            ..WatchResponse::default()
        });
        if answer.canceled {
            print::complain(&format!("watch was canceled ({})\n", reason(&answer)));
        }
        printer.watch(&answer)?;
        if !wanted.command.is_empty() {
            run_for_each(&answer, &wanted.command).await?;
        }
        if answer.canceled {
            return Ok(());
        }
    }
}

fn reason(answer: &WatchResponse) -> &str {
    match answer.cancel_reason.as_str() {
        _ if answer.compact_revision != 0 => Error::Compacted.message(),
        "" => Error::FutureRev.message(),
        reason => reason,
    }
}

/// Runs a command once for each event, one after the other. The first that fails ends all.
async fn run_for_each(answer: &WatchResponse, command: &[OsString]) -> Result<(), Exit> {
    let revision = answer.header.as_ref().map_or(0, |header| header.revision);
    for event in &answer.events {
        let kind = EventType::try_from(event.r#type).map_or("UNKNOWN", |kind| kind.as_str_name());
        let kv = event.kv.clone().unwrap_or_default();
        let mut process = Process::new(&command[0]);
        process
            .args(&command[1..])
            .env("ETCD_WATCH_REVISION", revision.to_string())
            .env("ETCD_WATCH_EVENT_TYPE", quote(kind))
            .env("ETCD_WATCH_KEY", quote_bytes(&kv.key))
            .env("ETCD_WATCH_VALUE", quote_bytes(&kv.value));
        if let Err((why, _)) = run(process).await {
            let words: Vec<String> = command.iter().map(|word| quote_bytes(word.as_bytes())).collect();
            print::complain(&format!("command [{}] error ({why})\n", words.join(" ")));
            return Err(Exit::silent(ERROR));
        }
    }
    Ok(())
}

/// Runs a process to its end, while leases are kept and streams are read. It has no standard input: what stands there
/// is for whoever called this command, such as a loop that reads a list.
///
/// # Errors
/// Why it failed, in Go's words, and its exit status.
pub async fn run(mut process: Process) -> Result<(), (String, i32)> {
    let name = process.get_program().to_string_lossy().into_owned();
    process.stdin(Stdio::null());
    let ended = tokio::task::spawn_blocking(move || process.status()).await;
    let status = match ended {
        Ok(Ok(status)) => status,
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::NotFound => {
            let name = quote(&name);
            return Err((format!("exec: {name}: executable file not found in $PATH"), ERROR));
        }
        Ok(Err(error)) => return Err((format!("fork/exec {name}: {}", errno::reason(&error)), ERROR)),
        Err(error) => return Err((error.to_string(), ERROR)),
    };
    match (status.code(), status.signal()) {
        (Some(0), _) => Ok(()),
        (Some(code), _) => Err((format!("exit status {code}"), code)),
        (None, signal) => Err((errno::signalled(signal.unwrap_or_default()), SIGNALLED)),
    }
}

/// Watches and questions for their progress, a line each, from stdin. All watches go on until stdin ends.
async fn interactive(client: &Client, printer: Printer, environment: &[OsString]) -> Result<(), Exit> {
    let mut lines = stdin_lines();
    let mut watches: Vec<mpsc::Sender<()>> = Vec::new();
    let (failures, mut failed) = mpsc::channel(1);
    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            Some(exit) = failed.recv() => return Err(exit),
        };
        let Some(line) = line else {
            return Err(Exit::new(INPUT, "error reading watch request line: EOF"));
        };
        let words = words::split(&line)?;
        let invalid = |why: &str| to_stderr(&[b"Invalid command ", &line[..], b" (", why.as_bytes(), b")\n"].concat());
        match words.first().map(|word| word.to_string_lossy()).as_deref() {
            None => to_stderr(&[b"Invalid command: ", &line[..], b" (watch and progress supported)\n"].concat()),
            Some("progress") => {
                for watch in &watches {
                    // One that has ended is not asked any more.
                    let _ = watch.send(()).await;
                }
            }
            Some("watch") if words.len() < 2 && environment.is_empty() => {
                invalid("command type or key is not provided")
            }
            Some("watch") => {
                let wanted = match parse_line(&words, environment) {
                    Ok(wanted) => wanted,
                    Err(exit) if exit.status == ARGUMENTS => return Err(exit),
                    Err(exit) => {
                        invalid(&exit.message);
                        continue;
                    }
                };
                let (asks, asked) = mpsc::channel(1);
                watches.push(asks);
                let (client, failures) = (client.clone(), failures.clone());
                tokio::spawn(async move {
                    if let Err(exit) = follow(&client, printer, wanted, asked).await {
                        let _ = failures.send(exit).await;
                    }
                });
            }
            Some(_) => invalid("only support watch"),
        }
    }
}

fn parse_line(words: &[OsString], environment: &[OsString]) -> Result<Wanted, Exit> {
    let call = LINES.call(words).map_err(|said| {
        let first = said.stderr.lines().next().unwrap_or_default();
        Exit::arguments(first.trim_start_matches("Error: "))
    })?;
    wanted(&call.into(), environment)
}

/// Lines as they are typed; the last one must have its end too.
fn stdin_lines() -> mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut lines = Lines::default();
        while let Ok(Some(line)) = lines.next() {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    receiver
}
