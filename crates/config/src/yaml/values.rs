//! The values of the configuration file by the types that etcd gives them, and its errors for those of another type.

use compat::yaml::{Node, Value};

use super::{FileError, Reason, SECTIONS};
use crate::flags::{self, Bind, YamlForm};

pub(super) fn text(node: Node, name: &str, wanted: &'static str) -> Result<String, FileError> {
    match node.value {
        Value::Text(text) => Ok(text),
        // A number is no text, however it is written: 1.10 would be taken for 1.1.
        _ => Err(wrong(&node, name, wanted)),
    }
}

pub(super) fn boolean(node: &Node, name: &str) -> Result<bool, FileError> {
    match node.value {
        Value::Bool(value) => Ok(value),
        _ => Err(wrong(node, name, "bool")),
    }
}

/// A whole number of the type's size; one that is written with an exponent or a zero fraction counts.
pub(super) fn number<N: TryFrom<i128>>(node: &Node, name: &str, wanted: &'static str) -> Result<N, FileError> {
    let whole = match node.value {
        Value::Int(number) => Some(number),
        Value::Float(number) if number.fract() == 0.0 && number.abs() < 1e21 => Some(number as i128),
        _ => None,
    };
    whole
        .and_then(|number| N::try_from(number).ok())
        .ok_or_else(|| wrong(node, name, wanted))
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
        _ => Err(wrong(&node, name, "[]string")),
    }
}

/// The error for a value of the wrong type, with the place as Go names it: the structure that holds the key, and the
/// path to it.
pub(super) fn wrong(node: &Node, name: &str, wanted: &'static str) -> FileError {
    let holder = name.rsplit_once('.').map_or("", |(section, _)| section);
    let structure = SECTIONS
        .iter()
        .find(|(section, ..)| *section == holder)
        .map_or("configYAML", |(_, structure, _)| structure);
    let top = name.split('.').next().unwrap_or_default();
    let flag = flags::in_file().find(|flag| flag.yaml_key() == Some(name));
    // Texts that are parsed later, and the two maps of certificates, are kept in a structure of their own.
    let late = flag.is_some_and(|flag| {
        matches!(flag.bind, Bind::Urls(_) | Bind::Origins(_) | Bind::Gates(_))
            || matches!(flag.yaml_form, YamlForm::Commas)
    }) || top.ends_with("-transport-security");
    let part = if late { "configJSON" } else { "Config" };
    let counts = matches!(wanted, "int" | "int64" | "uint" | "uint32" | "uint64" | "time.Duration");
    let found = match &node.value {
        Value::Int(number) if counts => format!("number {number}"),
        Value::Float(number) if counts => format!("number {}", json(*number)),
        value => kind(value).to_owned(),
    };
    Reason::Type {
        found,
        place: format!("struct field {structure}.{part}.{name}"),
        wanted,
    }
    .at(name, node.line)
}

/// A number as Go's JSON has it.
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
