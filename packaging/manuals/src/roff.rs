//! A minimal writer for man pages, in roff.

/// A manual page.
pub(crate) struct Page(String);

/// Escapes text so that roff interprets none of it.
fn escaped(text: &str) -> String {
    let text = text.replace('\\', "\\e").replace('-', "\\-");
    let mut lines = Vec::new();
    for line in text.lines() {
        let guard = if line.starts_with(['.', '\'']) { "\\&" } else { "" };
        lines.push(format!("{guard}{line}"));
    }
    lines.join("\n")
}

impl Page {
    pub(crate) fn new(name: &str, version: &str, summary: &str) -> Page {
        let mut page = Page(format!(".TH {} 1 \"\" \"{name} {version}\"\n", name.to_uppercase()));
        page.section("NAME");
        page.text(&format!("{name} - {summary}"));
        page
    }

    pub(crate) fn section(&mut self, title: &str) {
        self.0 += &format!(".SH {}\n", escaped(&title.to_uppercase()));
    }

    pub(crate) fn subsection(&mut self, title: &str) {
        self.0 += &format!(".SS {}\n", escaped(title));
    }

    pub(crate) fn text(&mut self, text: &str) {
        self.0 += &format!("{}\n", escaped(text));
    }

    pub(crate) fn paragraph(&mut self, text: &str) {
        self.0 += ".PP\n";
        self.text(text);
    }

    /// A tagged paragraph: `term` in bold, then `suffix`, with `text` below.
    pub(crate) fn entry(&mut self, term: &str, suffix: &str, text: &str) {
        let gap = if suffix.is_empty() { "" } else { " " };
        self.0 += &format!(".TP\n\\fB{}\\fR{gap}{}\n", escaped(term), escaped(suffix));
        self.text(text);
    }

    pub(crate) fn finish(self) -> String {
        self.0
    }
}
