//! A run's trace: a running hash of all events, and the recent ones for the report of a failure.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use api::pb::raftpb::MessageType;

use super::Micros;

/// The host index of a line that concerns the whole cluster or a client.
pub(crate) const NO_HOST: usize = usize::MAX;

/// The capacity of each list of lines that a failure prints.
const MAX_LINES: usize = 400;

/// One event. It holds only numbers and a static template, and is formatted only if the run fails.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Line {
    pub at: Micros,
    pub host: usize,
    /// The event's name, optionally followed by a colon and details with placeholders for `numbers`.
    pub template: &'static str,
    pub numbers: [u64; 4],
}

#[derive(Debug, Default)]
pub(crate) struct Trace {
    hash: u64,
    count: u64,
    last: VecDeque<Line>,
    /// Starts, crashes and faults. They are kept separately, so that ordinary events do not evict them.
    marked: VecDeque<Line>,
    /// How often each marked event occurred, by name. The flag is true if it concerned one member.
    pub happened: BTreeMap<(bool, &'static str), u64>,
}

impl Trace {
    /// Adds a line. The log hash covers the order and content of all lines.
    pub(crate) fn line(&mut self, at: Micros, host: usize, template: &'static str, numbers: [u64; 4]) {
        self.hash_only(at, host, template, numbers);
        push_bounded(
            &mut self.last,
            Line {
                at,
                host,
                template,
                numbers,
            },
        );
    }

    /// Adds a frequent event, such as a heartbeat, to the hash without keeping its line.
    pub(crate) fn hash_only(&mut self, at: Micros, host: usize, template: &'static str, numbers: [u64; 4]) {
        self.mix(at);
        self.mix(host as u64);
        for byte in template.bytes() {
            self.hash = (self.hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        }
        for number in numbers {
            self.mix(number);
        }
        self.count += 1;
    }

    /// Adds a line for a rare and significant event, and also keeps it among the marked ones.
    pub(crate) fn mark(&mut self, at: Micros, host: usize, template: &'static str, numbers: [u64; 4]) {
        self.line(at, host, template, numbers);
        push_bounded(
            &mut self.marked,
            Line {
                at,
                host,
                template,
                numbers,
            },
        );
        let name = template.split(':').next().unwrap_or(template);
        *self.happened.entry((host != NO_HOST, name)).or_default() += 1;
    }

    fn mix(&mut self, number: u64) {
        self.hash = (self.hash ^ number).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        self.hash ^= self.hash >> 29;
    }

    /// The log hash: equal for two runs of one seed.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// The number of events so far.
    pub(crate) fn lines(&self) -> u64 {
        self.count
    }
}

fn push_bounded(list: &mut VecDeque<Line>, line: Line) {
    if list.len() == MAX_LINES {
        list.pop_front();
    }
    list.push_back(line);
}

/// Formats one placeholder. `{}` is decimal, `{y}` yes or no, `{s}` microseconds as seconds, `{x}` hexadecimal, `{m}` a
/// Raft message type, and `{f}` the sender's host from the lowest byte.
fn write_number(out: &mut fmt::Formatter<'_>, kind: &str, number: u64) -> fmt::Result {
    match kind {
        "y" => out.write_str(if number == 0 { "no" } else { "yes" }),
        "s" => write!(out, "{:.3}", number as f64 / 1e6),
        "x" => write!(out, "{number:x}"),
        "f" => write!(out, "{}", number & 0xff),
        "m" => match MessageType::try_from(number as i32) {
            Ok(kind) => out.write_str(kind.as_str_name()),
            Err(_) => write!(out, "message {number}"),
        },
        _ => write!(out, "{number}"),
    }
}

impl fmt::Display for Line {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:>10.6} s  ", self.at as f64 / 1e6)?;
        if self.host != NO_HOST {
            write!(out, "m{} ", self.host)?;
        }
        let mut parts = self.template.split('{');
        out.write_str(parts.next().unwrap_or_default())?;
        for (part, number) in parts.zip(self.numbers) {
            let (kind, text) = part.split_once('}').unwrap_or(("", part));
            write_number(out, kind, number)?;
            out.write_str(text)?;
        }
        Ok(())
    }
}

impl fmt::Display for Trace {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "faults and operator actions:")?;
        for line in &self.marked {
            writeln!(out, "  {line}")?;
        }
        writeln!(out, "the last {} of {} events:", self.last.len(), self.count)?;
        for line in &self.last {
            writeln!(out, "  {line}")?;
        }
        Ok(())
    }
}
