//! Converts YAML values to the Go types of etcd's settings, with Go's errors for a type mismatch.

use compat::yaml::{Node, Value};

use super::{FileError, Reason, SECTIONS};
use crate::flags::{self, Bind, YamlForm};

pub(super) fn text(node: Node, name: &str, wanted: &'static str) -> Result<String, FileError> {
    match node.value {
        Value::Text(text) => Ok(text),
        // A number is never converted to a string: 1.10 would become 1.1.
        _ => Err(type_error(&node, name, wanted)),
    }
}

pub(super) fn boolean(node: &Node, name: &str) -> Result<bool, FileError> {
    match node.value {
        Value::Bool(value) => Ok(value),
        _ => Err(type_error(node, name, "bool")),
    }
}

/// An integer in the range of `N`. A float without a fractional part, such as `1e2`, is accepted.
pub(super) fn number<N: TryFrom<i128>>(node: &Node, name: &str, wanted: &'static str) -> Result<N, FileError> {
    let integer = match node.value {
        Value::Int(number) => Some(number),
        Value::Float(number) if number.fract() == 0.0 && number.abs() < 1e21 => Some(number as i128),
        _ => None,
    };
    integer
        .and_then(|number| N::try_from(number).ok())
        .ok_or_else(|| type_error(node, name, wanted))
}

pub(super) fn list(node: Node, name: &str) -> Result<Vec<String>, FileError> {
    match node.value {
        Value::List(nodes) => nodes
            .into_iter()
            .map(|node| match node.value {
                Value::Null => Ok(String::new()),
                _ => text(node, name, "string"),
            })
            .collect(),
        _ => Err(type_error(&node, name, "[]string")),
    }
}

/// The error for a type mismatch. Like Go's, it names the struct that holds the field, and the path to it.
pub(super) fn type_error(node: &Node, name: &str, wanted: &'static str) -> FileError {
    let holder = name.rsplit_once('.').map_or("", |(section, _)| section);
    let structure = SECTIONS
        .iter()
        .find(|(section, ..)| *section == holder)
        .map_or("configYAML", |(_, structure, _)| structure);
    let top = name.split('.').next().unwrap_or_default();
    let flag = flags::in_file().find(|flag| flag.yaml_key() == Some(name));
    // etcd keeps the strings that it parses later, and the two TLS sections, in a separate struct.
    let is_deferred = flag.is_some_and(|flag| {
        matches!(flag.bind, Bind::Urls(_) | Bind::Origins(_) | Bind::Gates(_))
            || matches!(flag.yaml_form, YamlForm::Commas)
    }) || top.ends_with("-transport-security");
    let part = if is_deferred { "configJSON" } else { "Config" };
    let is_integer = matches!(wanted, "int" | "int64" | "uint" | "uint32" | "uint64" | "time.Duration");
    let found = match &node.value {
        Value::Int(number) if is_integer => format!("number {number}"),
        Value::Float(number) if is_integer => format!("number {}", json(*number)),
        value => kind(value).to_owned(),
    };
    Reason::Type {
        found,
        place: format!("struct field {structure}.{part}.{name}"),
        wanted,
    }
    .at(name, node.line)
}

/// Formats a float as `encoding/json` does.
fn json(number: f64) -> String {
    match number.abs() {
        0.0 => "0".to_owned(),
        1e-6..1e21 => number.to_string(),
        _ => format!("{number:e}").replace("e", "e+").replace("e+-", "e-"),
    }
}

pub(super) fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Int(_) | Value::Float(_) => "number",
        Value::Text(_) => "string",
        Value::List(_) => "array",
        Value::Map(_) => "object",
    }
}
