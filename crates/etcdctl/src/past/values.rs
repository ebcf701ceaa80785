//! Values, and their differences, as text.

use std::collections::HashSet;
use std::time::Duration;

use api::pb::mvccpb::KeyValue;
use compat::strconv::{escape, printable};
use kubernetes::Object;
use similar::{ChangeTag, TextDiff};

/// After this time, a diff becomes longer than necessary instead of slower.
const DIFF_TIME: Duration = Duration::from_millis(200);
const CONTEXT_LINES: usize = 2;

#[derive(Clone, Copy)]
pub(super) struct Values {
    pub shows_secrets: bool,
}

/// How a text stands for a value.
#[derive(Clone, Copy, PartialEq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Form {
    Text,
    /// As in a Go string literal.
    Escaped,
    /// A Kubernetes object as JSON.
    Decoded,
    /// The text says why the value is not shown.
    Withheld,
}

/// The value itself if it is text. No screen can show other control characters.
pub(super) fn stored(value: &[u8]) -> (Form, String) {
    let is_invisible = |character: char| character.is_control() && !matches!(character, '\t' | '\n' | '\r');
    match std::str::from_utf8(value) {
        Ok(text) if !text.contains(is_invisible) => (Form::Text, text.to_owned()),
        _ => (Form::Escaped, escape(value)),
    }
}

/// A stored value with the Kubernetes object in it, which takes long to decode.
pub(super) struct Decoded<'k> {
    pub kv: &'k KeyValue,
    pub object: Option<Object>,
}

impl Decoded<'_> {
    pub(super) fn new(kv: &KeyValue) -> Decoded<'_> {
        Decoded {
            kv,
            object: Object::read(&kv.value),
        }
    }
}

impl Values {
    pub(super) fn hides(self, Decoded { kv, object }: &Decoded<'_>) -> bool {
        !self.shows_secrets && kubernetes::is_secret(&kv.key, object.as_ref())
    }

    pub(super) fn text(self, value: &Decoded<'_>) -> (Form, String) {
        let (kv, hides) = (value.kv, self.hides(value));
        match (&value.object, kubernetes::encryption_key(&kv.value)) {
            (Some(object), _) if !hides || object.text("/kind") == "Secret" => {
                (Form::Decoded, format!("{:#}", object.shown(hides)))
            }
            (_, Some(key)) => (
                Form::Withheld,
                format!("(encrypted at rest under {}, {} bytes)", escape(key), kv.value.len()),
            ),
            _ if hides => (Form::Withheld, "(hidden)".to_owned()),
            _ => stored(&kv.value),
        }
    }

    pub(super) fn lines(self, value: &Decoded<'_>) -> Vec<String> {
        self.text(value).1.split('\n').map(str::to_owned).collect()
    }

    /// Each line begins with `-`, `+`, or a space.
    pub(super) fn diff(self, old: Option<&Decoded<'_>>, new: Option<&Decoded<'_>>) -> Vec<String> {
        let lines = [old, new].map(|value| value.map(|value| self.lines(value)).unwrap_or_default());
        if lines[0] == lines[1] {
            let remark = match old.map(|it| &it.kv.value) == new.map(|it| &it.kv.value) {
                true => "  (the value is the same)",
                false => "  (only data that is not shown differs)",
            };
            return vec![remark.to_owned()];
        }
        let [before, after] = lines.each_ref().map(|lines| Vec::from_iter(lines.iter().map(String::as_str)));
        let diff = TextDiff::configure().timeout(DIFF_TIME).diff_slices(&before, &after);
        let mut shown = Vec::new();
        for group in diff.grouped_ops(CONTEXT_LINES) {
            shown.extend((!shown.is_empty()).then(|| "  ...".to_owned()));
            for change in group.iter().flat_map(|operation| diff.iter_changes(operation)) {
                let sign = match change.tag() {
                    ChangeTag::Delete => '-',
                    ChangeTag::Insert => '+',
                    ChangeTag::Equal => ' ',
                };
                shown.push(format!("{sign} {}", change.value()));
            }
        }
        if let (Some(old), Some(new)) = (old, new)
            && self.hidden_lines(old, &before) != self.hidden_lines(new, &after)
        {
            shown.push("  (hidden data differs too)".to_owned());
        }
        shown
    }

    fn hidden_lines(self, value: &Decoded<'_>, shown: &[&str]) -> Vec<String> {
        if !self.hides(value) {
            return Vec::new();
        }
        let shown = HashSet::<&str>::from_iter(shown.iter().copied());
        let mut all = Values { shows_secrets: true }.lines(value);
        all.retain(|line| !shown.contains(line.as_str()));
        all
    }
}

/// Escapes what a terminal would act on or hide. A tab stays, because its escape could also be the value's text.
pub(super) fn for_terminal(lines: &[String]) -> Vec<String> {
    lines
        .iter()
        .map(|line| Vec::from_iter(line.split('\t').map(printable)).join("\t"))
        .collect()
}

/// Indents lines, so that no value can pass for a line of the command.
pub(super) fn indented(lines: &[String]) -> String {
    lines.iter().flat_map(|line| ["    ", line, "\n"]).collect()
}
