//! Text tables, as etcd's tools print them for `-w table`.
//!
//! Up to etcd 3.6 the borders were `+`, `-` and `|`, and scripts split on those. etcd 3.7 uses box-drawing characters.
//! The old style is the default here, and `ETCDCTL_TABLE_STYLE=unicode` selects the new one.

use std::fmt::Write;

/// The environment variable that selects the style.
pub const STYLE_VARIABLE: &str = "ETCDCTL_TABLE_STYLE";

/// The character set of the borders.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Style {
    #[default]
    Ascii,
    Unicode,
}

struct Borders {
    vertical: char,
    horizontal: char,
    /// The left, junction and right characters of the top, header and bottom rules.
    rules: [[char; 3]; 3],
}

impl Style {
    /// The style that [`STYLE_VARIABLE`] selects.
    pub fn from_env() -> Style {
        match std::env::var(STYLE_VARIABLE).as_deref() {
            Ok("unicode") => Style::Unicode,
            _ => Style::Ascii,
        }
    }

    const fn borders(self) -> Borders {
        match self {
            Style::Ascii => Borders {
                vertical: '|',
                horizontal: '-',
                rules: [['+'; 3]; 3],
            },
            Style::Unicode => Borders {
                vertical: '│',
                horizontal: '─',
                rules: [['┌', '┬', '┐'], ['├', '┼', '┤'], ['└', '┴', '┘']],
            },
        }
    }
}

/// Draws a table with centered upper-case headings, and cells that are trimmed and right-aligned.
///
/// # Panics
/// If a row does not have one cell per heading.
pub fn draw(headings: &[&str], rows: &[Vec<String>], style: Style) -> String {
    let borders = style.borders();
    let cell = |row: &[String], column: usize| row[column].trim().to_owned();
    let width = |text: &str| text.chars().count();
    let widths: Vec<usize> = (0..headings.len())
        .map(|column| {
            rows.iter()
                .map(|row| width(&cell(row, column)))
                .chain([width(headings[column])])
                .max()
                .unwrap_or(0)
        })
        .collect();
    let mut out = String::new();
    let rule = |out: &mut String, [left, cross, right]: [char; 3]| {
        out.push(left);
        for (at, width) in widths.iter().enumerate() {
            out.extend(std::iter::repeat_n(borders.horizontal, width + 2));
            out.push(if at + 1 == widths.len() { right } else { cross });
        }
        out.push('\n');
    };
    rule(&mut out, borders.rules[0]);
    out.push(borders.vertical);
    for (heading, column_width) in headings.iter().zip(&widths) {
        let padding = column_width - width(heading);
        let (left, right) = (padding / 2, padding - padding / 2);
        let _ = write!(out, " {:left$}{}{:right$} {}", "", heading.to_uppercase(), "", borders.vertical);
    }
    out.push('\n');
    rule(&mut out, borders.rules[1]);
    for row in rows {
        assert_eq!(row.len(), headings.len(), "a cell for each heading");
        out.push(borders.vertical);
        for (column, column_width) in widths.iter().enumerate() {
            let _ = write!(out, " {:>column_width$} {}", cell(row, column), borders.vertical);
        }
        out.push('\n');
    }
    rule(&mut out, borders.rules[2]);
    out
}

#[cfg(test)]
mod tests {
    use super::{Style, draw};

    const HEADINGS: &[&str] = &["ID", "Client Addrs", "Is learner"];

    fn rows() -> Vec<Vec<String>> {
        [["8e9e05c52164694d", "http://10.0.0.1:2379", "false"], ["1", "", "true "]]
            .map(|row| row.map(str::to_owned).to_vec())
            .to_vec()
    }

    #[test]
    fn draws_ascii_style() {
        let want = "\
+------------------+----------------------+------------+
|        ID        |     CLIENT ADDRS     | IS LEARNER |
+------------------+----------------------+------------+
| 8e9e05c52164694d | http://10.0.0.1:2379 |      false |
|                1 |                      |       true |
+------------------+----------------------+------------+
";
        assert_eq!(draw(HEADINGS, &rows(), Style::Ascii), want);
    }

    #[test]
    fn draws_unicode_style() {
        let want = "\
┌──────────────────┬──────────────────────┬────────────┐
│        ID        │     CLIENT ADDRS     │ IS LEARNER │
├──────────────────┼──────────────────────┼────────────┤
│ 8e9e05c52164694d │ http://10.0.0.1:2379 │      false │
│                1 │                      │       true │
└──────────────────┴──────────────────────┴────────────┘
";
        assert_eq!(draw(HEADINGS, &rows(), Style::Unicode), want);
    }
}
