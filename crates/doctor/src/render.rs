//! A diagnosis as text, and the units of its figures.

use std::fmt::{self, Write as _};

use crate::{Diagnosis, MemberSummary, Severity};

const WIDTH: usize = 100;

pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

pub(crate) fn time(seconds: f64) -> String {
    match seconds {
        ..0.01 => format!("{:.1} ms", seconds * 1e3),
        ..1.0 => format!("{:.0} ms", seconds * 1e3),
        ..10.0 => format!("{seconds:.1} s"),
        ..120.0 => format!("{seconds:.0} s"),
        ..7200.0 => format!("{:.0} min", seconds / 60.0),
        ..172_800.0 => format!("{:.0} h", seconds / 3600.0),
        _ => format!("{:.0} days", seconds / 86_400.0),
    }
}

pub(crate) fn size(bytes: f64) -> String {
    compat::sizes::text(bytes as u64)
}

impl Severity {
    fn heading(self) -> &'static str {
        match self {
            Severity::Healthy => "HEALTHY",
            Severity::Warning => "WARNING",
            Severity::Critical => "CRITICAL",
        }
    }
}

fn cells(member: &MemberSummary) -> [String; 8] {
    let or_dash = |text: Option<String>| text.filter(|text| !text.is_empty()).unwrap_or_else(|| "-".to_owned());
    [
        member.name.clone(),
        member.id.clone(),
        member.role.to_owned(),
        member.state.to_owned(),
        or_dash(member.lag.map(|lag| lag.to_string())),
        or_dash(member.round_trip_ms.map(|ms| time(ms / 1e3))),
        or_dash(member.database_bytes.map(compat::sizes::text)),
        or_dash(Some(
            member
                .quorate_version
                .as_ref()
                .map_or(member.version.clone(), |own| format!("Quorate {own}")),
        )),
    ]
}

/// Breaks lines at spaces, but never inside a command in backquotes.
fn paragraph(out: &mut fmt::Formatter<'_>, first: &str, text: &str) -> fmt::Result {
    let mut in_command = false;
    let words = text.split(|c| {
        in_command ^= c == '`';
        c == ' ' && !in_command
    });
    let mut line = first.to_owned();
    for word in words {
        if line.len() > first.len() && line.len() + word.len() > WIDTH {
            writeln!(out, "{}", line.trim_end())?;
            line = " ".repeat(first.len());
        }
        write!(line, "{word} ")?;
    }
    writeln!(out, "{}", line.trim_end())
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{}: {}", self.severity.heading(), self.summary)?;
        if !self.members.is_empty() {
            let headings = ["MEMBER", "ID", "ROLE", "STATE", "LAG", "RTT", "DB SIZE", "VERSION"].map(str::to_owned);
            let rows: Vec<[String; 8]> = [headings].into_iter().chain(self.members.iter().map(cells)).collect();
            let width =
                |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0).min(WIDTH);
            let widths: [usize; 8] = std::array::from_fn(width);
            writeln!(out)?;
            for row in &rows {
                let line: String = row.iter().zip(widths).map(|(cell, width)| format!("  {cell:width$}")).collect();
                writeln!(out, "{}", line.trim_end())?;
            }
        }
        for (finding, number) in self.findings.iter().zip(1..) {
            let on = if finding.member.is_empty() { "" } else { " on " };
            let heading = match finding.severity {
                Severity::Healthy => "NOTE",
                severity => severity.heading(),
            };
            writeln!(out, "\n{number}. {heading} {}{on}{}", finding.id, finding.member)?;
            paragraph(out, "   ", &finding.evidence)?;
            paragraph(out, "   Next: ", &finding.advice)?;
        }
        if self.findings.is_empty() {
            writeln!(out, "\nNo findings.")?;
        }
        if !self.unchecked.is_empty() {
            writeln!(out, "\nNot checked:")?;
        }
        self.unchecked.iter().try_for_each(|text| paragraph(out, "  - ", text))
    }
}
