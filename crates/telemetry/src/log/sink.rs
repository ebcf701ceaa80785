//! Log outputs: stderr, stdout, files and the systemd journal.

use compat::errno;
use compat::strconv::quote;
use std::io::{self, Write};
use std::path::Path;

use parking_lot::Mutex;

use super::Level;
use super::journal::{self, Journal};
use super::queue::Queue;
use super::rotate::{RotatingFile, Rotation, append_to};

/// One or more outputs cannot be opened. The message is zap's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct OpenError(String);

/// A logger's outputs.
pub struct Sinks {
    sinks: Vec<Sink>,
}

enum Sink {
    Stderr,
    Queued(Queue),
    #[cfg(test)]
    Memory(Memory),
}

/// Shared by all loggers, so that their lines stay in order.
static STDERR: Mutex<Option<Queue>> = Mutex::new(None);

fn write_stderr(level: Level, line: &[u8]) {
    let mut queue = STDERR.lock();
    if queue.is_none() {
        *queue = Queue::start(|_, line| io::stderr().write_all(line)).ok();
    }
    match &*queue {
        Some(queue) => queue.push(level, line),
        // A process that cannot start threads is about to exit, and has to say why.
        None => drop(io::stderr().write_all(line)),
    }
}

/// Stops the thread that writes to stderr, until the next line.
pub(super) fn close_stderr() {
    let queue = STDERR.lock().take();
    drop(queue);
}

/// Captures a logger's lines in tests.
#[derive(Clone, Default)]
#[cfg(test)]
pub(crate) struct Memory(std::sync::Arc<Mutex<Vec<u8>>>);

#[cfg(test)]
impl Memory {
    /// All lines so far.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.0.lock()).into_owned()
    }
}

impl Sinks {
    /// Only stderr.
    pub fn stderr() -> Sinks {
        Sinks { sinks: vec![Sink::Stderr] }
    }

    /// Only memory, for tests.
    #[cfg(test)]
    pub(crate) fn memory() -> (Sinks, Memory) {
        let memory = Memory::default();
        (
            Sinks {
                sinks: vec![Sink::Memory(memory.clone())],
            },
            memory,
        )
    }

    /// Opens the outputs of `--log-outputs`. Files are created if missing, appended to, and rotated if `rotation` is
    /// set.
    ///
    /// # Errors
    /// Lists every output that cannot be opened.
    pub fn open<'a>(outputs: impl Iterator<Item = &'a str>, rotation: Option<Rotation>) -> Result<Sinks, OpenError> {
        let mut sinks = Vec::new();
        let mut errors = Vec::new();
        for output in outputs {
            match output {
                "default" | "stderr" => sinks.push(Sink::Stderr),
                // Discards all lines, even if other outputs are listed.
                "/dev/null" => return Ok(Sinks { sinks: Vec::new() }),
                _ => match open_output(output, rotation) {
                    Ok(queue) => sinks.push(Sink::Queued(queue)),
                    Err(error) => errors.push(format!("open sink {}: {error}", quote(output))),
                },
            }
        }
        if errors.is_empty() {
            Ok(Sinks { sinks })
        } else {
            Err(OpenError(errors.join("; ")))
        }
    }

    /// Queues a line for every output.
    pub(super) fn write(&self, level: Level, line: &[u8]) {
        for sink in &self.sinks {
            match sink {
                Sink::Stderr => write_stderr(level, line),
                Sink::Queued(queue) => queue.push(level, line),
                #[cfg(test)]
                Sink::Memory(memory) => memory.0.lock().extend_from_slice(line),
            }
        }
    }
}

fn open_output(output: &str, rotation: Option<Rotation>) -> Result<Queue, String> {
    let path = Path::new(output.strip_prefix("file://").unwrap_or(output));
    let opened = match (output, rotation) {
        ("stdout", _) => Queue::start(|_, line| io::stdout().write_all(line)),
        ("systemd/journal", _) => {
            let journal = Journal::connect(journal::SOCKET.into())
                .map_err(|error| format!("can't find journal at {} ({})", journal::SOCKET, errno::reason(&error)))?;
            Queue::start(move |level, line| journal.write(level, line))
        }
        (_, Some(rotation)) => {
            RotatingFile::open(path, rotation).and_then(|mut file| Queue::start(move |_, line| file.write(line)))
        }
        (_, None) => append_to(path).and_then(|mut file| Queue::start(move |_, line| file.write_all(line))),
    };
    opened.map_err(|error| errno::at_path("open", path, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_errors_match_zap() {
        let error = |outputs: &[&str]| {
            Sinks::open(outputs.iter().copied(), None)
                .err()
                .map(|e| e.to_string())
                .unwrap_or_default()
        };
        assert_eq!(error(&["", "stderr"]), "open sink \"\": open : no such file or directory");
        assert_eq!(
            error(&["nosuch/x.log"]),
            "open sink \"nosuch/x.log\": open nosuch/x.log: no such file or directory"
        );
    }

    #[test]
    fn appends_to_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.log");
        let text = path.to_str().unwrap();
        for _ in 0..2 {
            Sinks::open([text].into_iter(), None).unwrap().write(Level::Info, b"line\n");
        }
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "line\nline\n");
    }
}
