//! The command `top`: its flags, and the output of `--once`.

use std::io::{IsTerminal as _, stdin, stdout};
use std::time::Duration;

use compat::{gojson, table};

use super::members::Members;
use super::usage::{GROUPINGS, Query, Usage, WIDE_COLUMNS, sample};
use crate::exit::{ERROR, Exit};
use crate::print::{self, Format};
use crate::settings::Settings;
use crate::{Context, Run};

pub(crate) const TOP: Run = |context| Box::pin(top(context));

async fn top(mut context: Context) -> Result<(), Exit> {
    let by = GROUPINGS.into_iter().find(|by| *by == context.flags.text("by"));
    let query = Query {
        by: by.ok_or_else(|| Exit::arguments("--by must be prefix, user, address or key"))?,
        prefix: compat::strconv::parse_escaped(context.flags.text("prefix")).into(),
        interval: context.flags.duration("interval").to_std(),
    };
    if !(Duration::from_millis(100)..=Duration::from_secs(60)).contains(&query.interval) {
        return Err(Exit::arguments("--interval must be between 100ms and 1m"));
    }
    let settings = Settings::read(&mut context, &[])?;
    let printer = settings.printer;
    if !matches!(printer.format, Format::Simple | Format::Table | Format::Json) {
        return Err(printer.unsupported());
    }
    let members = Members::new(&context, settings)?;
    members.discover().await;
    members.check_login()?;
    if !context.flags.flag("once") {
        if printer.format == Format::Json || !stdout().is_terminal() || !stdin().is_terminal() {
            return Err(Exit::arguments("the live view needs a terminal, and has no JSON form; add --once"));
        }
        return super::screen::run(&members, query).await;
    }
    let usage = sample(&members, &query).await.map_err(|reason| Exit::new(ERROR, reason))?;
    usage
        .uncounted
        .iter()
        .for_each(|reason| print::to_stderr(&format!("Not counted: {reason}\n")));
    let (headings, rows) = cells(&query, &usage, context.flags.flag("wide"));
    let text = match printer.format {
        Format::Json => gojson::encode(&usage) + "\n",
        Format::Table => table::draw(&headings.iter().map(String::as_str).collect::<Vec<_>>(), &rows, printer.style),
        _ => [headings].iter().chain(&rows).map(|row| line(row)).collect(),
    };
    print::out(text.as_bytes());
    if printer.format != Format::Json && !context.flags.flag("wide") && stdout().is_terminal() {
        print::to_stderr(&format!("Hidden without --wide: {}\n", WIDE_COLUMNS.join(" ")));
    }
    Ok(())
}

/// The headings, and the rows that show a figure. The name comes last, since its width is unbounded.
fn cells(query: &Query, usage: &Usage, is_wide: bool) -> (Vec<String>, Vec<Vec<String>>) {
    let columns = query
        .columns()
        .iter()
        .filter(|column| is_wide || !WIDE_COLUMNS.contains(&column.heading));
    let headings = columns
        .clone()
        .map(|column| column.heading.to_owned())
        .chain([query.by.to_uppercase()]);
    let rows = usage
        .rows
        .iter()
        .map(|row| (row, query.label(row)))
        .chain([(&usage.other, "(other)".to_owned())]);
    let rows = rows.filter(|(row, _)| columns.clone().any(|column| column.cell(row) != "-"));
    (
        headings.collect(),
        rows.map(|(row, name)| columns.clone().map(|column| column.cell(row)).chain([name]).collect())
            .collect(),
    )
}

fn line(cells: &[String]) -> String {
    let (name, numbers) = cells.split_last().expect("a row has a name");
    format!("{} {name}\n", numbers.iter().map(|cell| format!("{cell:>8} ")).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::super::usage::Row;
    use super::*;

    #[test]
    fn a_row_without_a_figure_is_left_out() {
        let query = Query {
            by: "prefix",
            prefix: Default::default(),
            interval: Duration::ZERO,
        };
        let mut usage = Usage::default();
        usage.rows.extend([Row::default(), Row::default()]);
        usage.rows[1].reads_per_second = 1.0;
        assert_eq!(cells(&query, &usage, false).1.len(), 1);
    }
}
