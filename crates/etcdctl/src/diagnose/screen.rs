//! The live view of `top`.

use bytes::Bytes;
use compat::strconv::{escape, parse_escaped};
use ratatui::crossterm::event::{self, KeyCode, KeyEvent, KeyModifiers};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Style, Stylize as _};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Cell, Paragraph, Row as TableRow, Table, TableState, Wrap};
use ratatui::{DefaultTerminal, Frame};

use super::members::Members;
use super::usage::{Column, GROUPINGS, Query, Row, Usage, sample};
use crate::exit::{ERROR, Exit};
use crate::signals::{TERMINATION_SIGNALS, any_of};

const NUMBER_WIDTH: u16 = 9;
const MIN_NAME_WIDTH: u16 = 35;
const KEYS: [(&str, &str); 6] = [
    ("Tab", "group"),
    ("←→", "sort"),
    ("Enter", "open"),
    ("Esc", "back"),
    ("Space", "pause"),
    ("q", "quit"),
];

struct Screen {
    query: Query,
    /// The queries to which Esc returns, outermost first.
    parents: Vec<Query>,
    /// `None` until the query's first sample.
    usage: Option<Result<Usage, String>>,
    /// The index of the sort column; `None` sorts by requests.
    sort: Option<usize>,
    table: TableState,
    is_paused: bool,
}

#[derive(Debug, PartialEq)]
enum Next {
    Draw,
    Resample,
    Quit,
}

pub(crate) async fn run(members: &Members, query: Query) -> Result<(), Exit> {
    let result = async { interact(&mut ratatui::try_init()?, members, Screen::new(query)).await }.await;
    // The terminal may be gone.
    let _ = ratatui::try_restore();
    result.map_err(|error| Exit::new(ERROR, format!("cannot use the terminal: {error}; add --once")))
}

async fn interact(terminal: &mut DefaultTerminal, members: &Members, mut screen: Screen) -> std::io::Result<()> {
    let (sender, mut events) = tokio::sync::mpsc::channel(16);
    std::thread::spawn(move || while sender.blocking_send(event::read()).is_ok() {});
    let mut ended = std::pin::pin!(any_of(TERMINATION_SIGNALS));
    loop {
        let (query, retries) = (screen.query.clone(), matches!(screen.usage, Some(Err(_))));
        let mut sampling = std::pin::pin!(async {
            if retries {
                tokio::time::sleep(query.interval).await;
            }
            sample(members, &query).await
        });
        let sampled = loop {
            terminal.draw(|frame| screen.draw(frame))?;
            tokio::select! {
                usage = &mut sampling => break Some(usage),
                _ = &mut ended => return Ok(()),
                Some(event) = events.recv() => match event?.as_key_press_event().map(|key| screen.press(key)) {
                    None | Some(Next::Draw) => {}
                    Some(Next::Resample) => break None,
                    Some(Next::Quit) => return Ok(()),
                },
            }
        };
        screen.show(sampled);
    }
}

impl Screen {
    fn new(query: Query) -> Screen {
        Screen {
            query,
            parents: Vec::new(),
            usage: None,
            sort: None,
            table: TableState::new(),
            is_paused: false,
        }
    }

    /// Shows a new sample, unless the view is paused. The selection follows its row when the order changes.
    fn show(&mut self, usage: Option<Result<Usage, String>>) {
        if self.is_paused && matches!((&self.usage, &usage), (Some(_), Some(Ok(_)))) {
            return;
        }
        let selected = self.selected().map(|row| row.name.clone());
        self.usage = usage;
        let position = self.rows().iter().position(|row| Some(&row.name) == selected.as_ref());
        self.table.select(position);
    }

    fn rows(&self) -> Vec<&Row> {
        let mut rows: Vec<&Row> = self.usage.iter().flatten().flat_map(|usage| &usage.rows).collect();
        if let Some(column) = self.sort.map(|n| &self.query.columns()[n]) {
            let value = |row: &Row| (column.value)(row).unwrap_or(0.0);
            rows.sort_by(|a, b| value(b).total_cmp(&value(a)));
        }
        rows
    }

    fn selected(&self) -> Option<&Row> {
        self.rows().get(self.table.selected()?).copied()
    }

    fn press(&mut self, key: KeyEvent) -> Next {
        let grouping = GROUPINGS.iter().position(|by| *by == self.query.by).unwrap_or(0);
        let regroup = |n: usize| Query {
            by: GROUPINGS[n % GROUPINGS.len()],
            ..self.query.clone()
        };
        match key.code {
            KeyCode::Char('q') => return Next::Quit,
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return Next::Quit,
            KeyCode::Tab => return self.set_query(regroup(grouping + 1)),
            KeyCode::BackTab => return self.set_query(regroup(grouping + GROUPINGS.len() - 1)),
            KeyCode::Enter => return self.open(),
            KeyCode::Esc | KeyCode::Backspace => {
                return self.parents.pop().map_or(Next::Draw, |parent| self.set_query(parent));
            }
            KeyCode::Char(' ') => self.is_paused ^= true,
            KeyCode::Right => self.sort = Some(self.sort.map_or(0, |n| (n + 1).min(self.query.columns().len() - 1))),
            KeyCode::Left => self.sort = self.sort.and_then(|n| n.checked_sub(1)),
            KeyCode::Down | KeyCode::Char('j') => self.table.select_next(),
            KeyCode::Up | KeyCode::Char('k') => self.table.select_previous(),
            KeyCode::PageDown => self.table.scroll_down_by(20),
            KeyCode::PageUp => self.table.scroll_up_by(20),
            _ => {}
        }
        Next::Draw
    }

    /// Shows the second level of a prefix, and below that its keys.
    fn open(&mut self) -> Next {
        let row = self
            .selected()
            .or(self.rows().first().copied())
            .filter(|_| self.query.by == "prefix");
        let Some(prefix) = row.map(|row| Bytes::from(parse_escaped(&row.name))) else {
            return Next::Draw;
        };
        let by = if prefix == self.query.prefix || !self.parents.is_empty() {
            "key"
        } else {
            "prefix"
        };
        self.parents.push(self.query.clone());
        self.set_query(Query {
            by,
            prefix,
            ..self.query.clone()
        })
    }

    fn set_query(&mut self, query: Query) -> Next {
        self.sort = self.sort.filter(|n| *n < query.columns().len());
        (self.query, self.usage, self.table, self.is_paused) = (query, None, TableState::new(), false);
        Next::Resample
    }

    fn draw(&mut self, frame: &mut Frame<'_>) {
        let uncounted = self.usage.iter().flatten().flat_map(|usage| &usage.uncounted);
        let warnings: Vec<Line<'_>> = uncounted
            .map(|reason| Line::from(format!(" Not counted: {reason}")).yellow())
            .collect();
        let heights = [
            Constraint::Length(3),
            Constraint::Fill(1),
            Constraint::Length(warnings.len() as u16),
            Constraint::Length(1),
        ];
        let [head, body, notes, help] = Layout::vertical(heights).areas(frame.area());
        frame.render_widget(Paragraph::new(vec![self.tabs(), self.totals()]), head);
        frame.render_widget(Paragraph::new(warnings), notes);
        let keys = KEYS
            .iter()
            .flat_map(|(key, action)| [format!(" {key} ").bold(), format!("{action} ").dim()]);
        frame.render_widget(Line::from_iter(keys), help);
        let message = match &self.usage {
            None => "Sampling…".dim(),
            Some(Err(reason)) => format!("Retrying: {reason}").red(),
            Some(Ok(usage)) if usage.rows.is_empty() => "No requests in this sample.".dim(),
            Some(Ok(_)) => return self.draw_table(frame, body),
        };
        frame.render_widget(Paragraph::new(message).centered().wrap(Wrap { trim: true }), body);
    }

    /// The row's label without the opened prefix, which the title shows.
    fn relative_label(&self, row: &Row) -> String {
        let is_key = ["prefix", "key"].contains(&self.query.by) && self.query.prefix.ends_with(b"/");
        let rest = row
            .name
            .strip_prefix(&escape(&self.query.prefix))
            .filter(|rest| is_key && !rest.is_empty());
        rest.map_or_else(|| self.query.label(row), str::to_owned)
    }

    fn tabs(&self) -> Line<'static> {
        let tab = |by: &&str| {
            if *by == self.query.by {
                format!(" {by} ").bold().cyan().reversed()
            } else {
                format!(" {by} ").dim()
            }
        };
        let mut line = Line::from(" etcdctl top  ".bold());
        line.extend(GROUPINGS.iter().map(tab));
        line.extend(
            (!self.query.prefix.is_empty()).then(|| Span::from(format!("  in {}", escape(&self.query.prefix)))),
        );
        line.extend(self.is_paused.then(|| "  paused".yellow().bold()));
        line
    }

    fn totals(&self) -> Line<'static> {
        let Some(Ok(usage)) = &self.usage else { return Line::default() };
        let sum =
            |value: fn(&Row) -> f64| format!("{:.0}", usage.rows.iter().chain([&usage.other]).map(value).sum::<f64>());
        let figures = [
            (sum(|row| row.reads_per_second), "reads/s"),
            (sum(|row| row.writes_per_second), "writes/s"),
            (sum(|row| row.errors_per_second), "errors/s"),
            (sum(|row| row.watchers as f64), "watchers"),
            (sum(|row| row.watch_events_per_second), "events/s"),
            (
                format!("{} of {}", usage.counted_members, usage.counted_members + usage.uncounted.len()),
                "members",
            ),
        ];
        Line::from_iter(
            figures
                .into_iter()
                .flat_map(|(figure, unit)| [format!(" {figure}").bold(), format!(" {unit}  ").dim()]),
        )
    }

    fn draw_table(&mut self, frame: &mut Frame<'_>, area: Rect) {
        // A narrow terminal shows the columns up to the sorted one.
        let fitting = usize::from(area.width.saturating_sub(MIN_NAME_WIDTH) / NUMBER_WIDTH).max(1);
        let first = self.sort.map_or(0, |n| (n + 1).saturating_sub(fitting));
        let mut all = self.query.columns().iter().enumerate();
        let mut columns: Vec<(usize, &Column)> = all.clone().skip(first).take(fitting).collect();
        // If any row has a quota, the QUOTA column replaces the last one that fits.
        if self.sort.is_none() && self.rows().iter().any(|row| row.quota_percent.is_some()) {
            columns.pop();
            columns.extend(all.next_back());
        }
        let is_hidden = |(n, _): &(usize, &Column)| columns.iter().all(|(shown, _)| shown != n);
        let hidden: Vec<&str> = self
            .query
            .columns()
            .iter()
            .enumerate()
            .filter(is_hidden)
            .map(|(_, it)| it.heading)
            .collect();
        let [area, note] =
            Layout::vertical([Constraint::Fill(1), Constraint::Length(u16::from(!hidden.is_empty()))]).areas(area);
        let text = format!(
            " {} hidden; press ← or →, or widen the terminal: {}",
            hidden.len(),
            hidden.join(" ")
        );
        frame.render_widget(Line::from(text).yellow(), note);
        let name_width = area.width.saturating_sub(NUMBER_WIDTH * columns.len() as u16);
        let is_sorted = |n: usize| self.sort.map_or(n < 2, |sorted| sorted == n);
        let heading = |(n, column): &(usize, &Column)| {
            let line = Line::from(column.heading).right_aligned();
            Cell::from(if is_sorted(*n) { line.cyan() } else { line })
        };
        let header = [Cell::from(format!(" {}", self.query.by.to_uppercase()))]
            .into_iter()
            .chain(columns.iter().map(heading));
        let line = |row: &Row, name: String| {
            let cell = |(_, column): &(usize, &Column)| {
                let is_nearly_full = column.heading == "QUOTA" && row.quota_percent >= Some(80.0);
                let (text, is_trouble) = (
                    column.cell(row),
                    is_nearly_full || ["ERROR/s", "FAILED/s", "LAG"].contains(&column.heading),
                );
                let span = if text == "-" {
                    text.dim()
                } else if is_trouble {
                    text.yellow()
                } else {
                    text.into()
                };
                Cell::from(Line::from(span).right_aligned())
            };
            TableRow::new(
                [Cell::from(shortened(&name, name_width))]
                    .into_iter()
                    .chain(columns.iter().map(cell)),
            )
        };
        let other = self
            .usage
            .iter()
            .flatten()
            .map(|usage| &usage.other)
            .filter(|other| !other.is_empty());
        let mut rows: Vec<TableRow<'static>> =
            self.rows().into_iter().map(|row| line(row, self.relative_label(row))).collect();
        rows.extend(other.map(|other| line(other, "(other)".to_owned()).dim()));
        let widths = [Constraint::Length(name_width)]
            .into_iter()
            .chain(columns.iter().map(|_| Constraint::Length(NUMBER_WIDTH)));
        let table = Table::new(rows, widths)
            .header(TableRow::new(header).bold().underlined())
            .column_spacing(0);
        frame.render_stateful_widget(table.row_highlight_style(Style::new().reversed()), area, &mut self.table);
    }
}

/// Truncates the start of a name, because keys differ at the end.
fn shortened(name: &str, width: u16) -> String {
    match name.chars().count().checked_sub(usize::from(width.saturating_sub(1))) {
        None | Some(0) => format!(" {name}"),
        Some(excess) => format!(" …{}", name.chars().skip(excess + 1).collect::<String>()),
    }
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;

    fn screen() -> Screen {
        let row = |name: &str, reads_per_second, live_bytes| Row {
            name: name.to_owned(),
            reads_per_second,
            live_bytes,
            ..Row::default()
        };
        let mut screen = Screen::new(Query {
            by: "prefix",
            prefix: Bytes::new(),
            interval: std::time::Duration::from_secs(2),
        });
        let rows = vec![row("/busy/", 900.0, Some(10)), row(r"/large\xff/", 1.0, Some(5_000_000))];
        screen.show(Some(Ok(Usage { rows, ..Usage::default() })));
        screen
    }

    #[test]
    fn a_narrow_terminal_follows_the_sorted_column() {
        let mut screen = screen();
        let drawn = |screen: &mut Screen, width, height| {
            let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
            terminal.draw(|frame| screen.draw(frame)).unwrap();
            terminal.backend().to_string()
        };
        assert!(!drawn(&mut screen, 80, 10).contains("5.0 MB"));
        assert!(
            drawn(&mut screen, 150, 10)
                .contains("3 hidden; press ← or →, or widen the terminal: HISTORY GROWTH/s QUOTA")
        );
        assert!(!drawn(&mut screen, 170, 10).contains("hidden"));
        (0..12).for_each(|_| assert_eq!(screen.press(KeyCode::Right.into()), Next::Draw));
        let text = drawn(&mut screen, 80, 10);
        assert!(text.find("5.0 MB").unwrap() < text.find("/busy/").unwrap(), "{text}");
        (1..30).for_each(|size| drop(drawn(&mut screen, size, size / 3)));
    }

    #[test]
    fn a_prefix_opens_and_closes() {
        let mut screen = screen();
        [KeyCode::Down, KeyCode::Down]
            .into_iter()
            .for_each(|key| _ = screen.press(key.into()));
        assert_eq!(
            (screen.press(KeyCode::Enter.into()), &screen.query.prefix[..]),
            (Next::Resample, &b"/large\xff/"[..])
        );
        assert_eq!(
            (screen.press(KeyCode::Esc.into()), &screen.query.prefix[..]),
            (Next::Resample, &b""[..])
        );
    }
}
