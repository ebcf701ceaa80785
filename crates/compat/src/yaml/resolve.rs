//! Resolves a scalar's type as Go's `yaml.v2` does: YAML 1.1 booleans and numbers, plus Go's number syntax.

use super::Value;
use crate::strconv;

/// A scalar before type resolution.
pub(super) struct Scalar {
    pub text: String,
    /// The full tag, such as `tag:yaml.org,2002:int`, or empty.
    pub tag: String,
    /// Neither quoted nor a block scalar.
    pub plain: bool,
}

const TAG_PREFIX: &str = "tag:yaml.org,2002:";

impl Scalar {
    /// Whether this is the merge key, `<<`.
    pub(crate) fn is_merge(&self) -> bool {
        self.text == "<<" && (self.plain || self.tag.strip_prefix(TAG_PREFIX) == Some("merge"))
    }
}

/// The implicit type name and value of an untagged scalar.
fn untagged(text: &str) -> (&'static str, Value) {
    let float = |value| ("float", Value::Float(value));
    match text {
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            return ("bool", Value::Bool(true));
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            return ("bool", Value::Bool(false));
        }
        "" | "~" | "null" | "Null" | "NULL" => return ("null", Value::Null),
        ".nan" | ".NaN" | ".NAN" => return float(f64::NAN),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => return float(f64::INFINITY),
        "-.inf" | "-.Inf" | "-.INF" => return float(f64::NEG_INFINITY),
        _ => {}
    }
    let number = match text.as_bytes()[0] {
        b'+' | b'-' | b'0'..=b'9' => number(&text.replace('_', "")),
        b'.' => decimal(text).map(Value::Float),
        _ => None,
    };
    match number {
        Some(Value::Float(value)) => float(value),
        Some(value) => ("int", value),
        None => ("str", Value::Text(text.to_owned())),
    }
}

fn number(text: &str) -> Option<Value> {
    let signed = strconv::parse_int(text, 0, 64).map(i128::from);
    let integer = signed.or_else(|_| strconv::parse_uint(text, 0, 64).map(i128::from));
    integer.map(Value::Int).ok().or_else(|| decimal(text).map(Value::Float))
}

/// Parses a float. Sexagesimal numbers (`1:30`) remain strings, as in YAML 1.2.
fn decimal(text: &str) -> Option<f64> {
    let is_numeric = text
        .bytes()
        .all(|byte| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E'));
    text.parse().ok().filter(|value: &f64| is_numeric && value.is_finite())
}

/// The value of a scalar.
///
/// # Errors
/// Go's message, if the scalar does not match its tag or JSON cannot represent it.
pub(super) fn resolve(scalar: &Scalar) -> Result<Value, String> {
    let text = &scalar.text;
    let value = match scalar.tag.strip_prefix(TAG_PREFIX) {
        None if scalar.tag.is_empty() && scalar.plain => untagged(text).1,
        Some(wanted @ ("bool" | "int" | "float" | "null")) => match untagged(text) {
            (_, Value::Int(number)) if wanted == "float" => Value::Float(number as f64),
            (kind, value) if kind == wanted => value,
            (kind, _) => return Err(format!("yaml: cannot decode !!{kind} `{text}` as a !!{wanted}")),
        },
        Some("binary") => return Err("yaml: !!binary is not supported; use plain text".to_owned()),
        // Quoted, a block scalar, or an unknown tag.
        _ => Value::Text(text.clone()),
    };
    match value {
        Value::Float(number) if number.is_nan() => Err("json: unsupported value: NaN".to_owned()),
        Value::Float(f64::INFINITY) => Err("json: unsupported value: +Inf".to_owned()),
        Value::Float(f64::NEG_INFINITY) => Err("json: unsupported value: -Inf".to_owned()),
        value => Ok(value),
    }
}
