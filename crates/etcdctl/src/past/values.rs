//! Values, and their differences, as lines that are safe for a terminal.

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

impl Values {
    pub(super) fn lines(self, kv: &KeyValue) -> Vec<String> {
        let object = Object::read(&kv.value);
        let hides = !self.shows_secrets && kubernetes::is_secret(&kv.key, object.as_ref());
        let lines = |text: &str| text.split('\n').map(printable).collect();
        match (object, kubernetes::encryption_key(&kv.value), std::str::from_utf8(&kv.value)) {
            (Some(object), ..) if !hides || object.text("/kind") == "Secret" => {
                lines(&format!("{:#}", object.shown(hides)))
            }
            (_, Some(key), _) => vec![format!("(encrypted at rest under {}, {} bytes)", escape(key), kv.value.len())],
            _ if hides => vec!["(hidden)".to_owned()],
            (.., Ok(text)) => lines(text),
            _ => vec![escape(&kv.value)],
        }
    }

    /// Each line begins with `-`, `+`, or a space.
    pub(super) fn diff(self, old: Option<&KeyValue>, new: Option<&KeyValue>) -> Vec<String> {
        let lines = [old, new].map(|kv| kv.map(|kv| self.lines(kv)).unwrap_or_default());
        if lines[0] == lines[1] {
            let remark = match old.map(|kv| &kv.value) == new.map(|kv| &kv.value) {
                true => "  (the value is the same)",
                false => "  (only data that is not shown differs)",
            };
            return vec![remark.to_owned()];
        }
        let [old, new] = lines.each_ref().map(|lines| Vec::from_iter(lines.iter().map(String::as_str)));
        let diff = TextDiff::configure().timeout(DIFF_TIME).diff_slices(&old, &new);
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
        shown
    }
}

/// Indents lines, so that no value can pass for a line of the command.
pub(super) fn indented(lines: &[String]) -> String {
    lines.iter().flat_map(|line| ["    ", line, "\n"]).collect()
}
