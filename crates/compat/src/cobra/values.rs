//! The parsed flag values of a command.

use super::flag::{Flag, Kind, Value};
use super::{Command, pflag};
use crate::duration::GoDuration;

/// The flags of a command, its own and inherited ones, with their values.
///
/// The getters (`text`, `int`, ...) panic if the flag does not exist or has another type. That is a bug in the tool,
/// which the command's first run reveals.
#[derive(Clone, Debug)]
pub struct Values(Vec<Entry>);

#[derive(Clone, Debug)]
struct Entry {
    flag: &'static Flag,
    inherited: bool,
    given: bool,
    value: Value,
}

impl Values {
    /// The flags of the last command on the path, at their defaults.
    pub(super) fn new<R>(path: &[&'static Command<R>]) -> Values {
        let (command, ancestors) = path.split_last().expect("the path includes the root");
        let own = command.flags.iter().chain(command.persistent).map(|flag| (flag, false));
        let inherited = ancestors.iter().flat_map(|ancestors| ancestors.persistent).map(|flag| (flag, true));
        let entry = |(flag, inherited): (&'static Flag, bool)| Entry {
            flag,
            inherited,
            given: false,
            value: default(flag),
        };
        Values(own.chain(inherited).map(entry).collect())
    }

    pub fn flag(&self, flag: &str) -> bool {
        match self.value(flag) {
            Value::Bool(value) => *value,
            other => panic!("--{flag} is {other:?}"),
        }
    }

    pub fn int(&self, flag: &str) -> i64 {
        match self.value(flag) {
            Value::Int(value) => *value,
            other => panic!("--{flag} is {other:?}"),
        }
    }

    pub fn uint(&self, flag: &str) -> u64 {
        match self.value(flag) {
            Value::Uint(value) => *value,
            other => panic!("--{flag} is {other:?}"),
        }
    }

    pub fn duration(&self, flag: &str) -> GoDuration {
        match self.value(flag) {
            Value::Duration(value) => *value,
            other => panic!("--{flag} is {other:?}"),
        }
    }

    pub fn text(&self, flag: &str) -> &str {
        match self.value(flag) {
            Value::Text(value) => value,
            other => panic!("--{flag} is {other:?}"),
        }
    }

    pub fn list(&self, flag: &str) -> &[String] {
        match self.value(flag) {
            Value::List(value) => value,
            other => panic!("--{flag} is {other:?}"),
        }
    }

    /// Whether the flag was on the command line, even with its default value.
    pub fn given(&self, flag: &str) -> bool {
        self.entry(flag).is_some_and(|entry| entry.given)
    }

    /// The inherited flags, sorted by name. These are the ones that environment variables may set.
    pub fn inherited(&self) -> Vec<(&'static Flag, &Value)> {
        let mut flags: Vec<_> = self
            .0
            .iter()
            .filter(|entry| entry.inherited)
            .map(|entry| (entry.flag, &entry.value))
            .collect();
        flags.sort_by_key(|(flag, _)| flag.name);
        flags
    }

    /// Sets a flag from a source other than the command line, without marking it as given. Ignores unknown flags.
    ///
    /// # Errors
    /// The value is invalid for the flag's type. The flag is then unchanged.
    pub fn preset(&mut self, flag: &str, text: &str) -> Result<(), String> {
        let entry = self.0.iter_mut().find(|entry| entry.flag.name == flag);
        if let Some(entry) = entry {
            entry.value = entry.flag.kind.parse(text)?;
        }
        Ok(())
    }

    pub(super) fn check_required(&self) -> Result<(), String> {
        let mut missing: Vec<&str> = self
            .0
            .iter()
            .filter(|entry| entry.flag.required && !entry.given)
            .map(|entry| entry.flag.name)
            .collect();
        missing.sort_unstable();
        match missing.is_empty() {
            true => Ok(()),
            false => Err(format!("required flag(s) \"{}\" not set", missing.join("\", \""))),
        }
    }

    fn entry(&self, flag: &str) -> Option<&Entry> {
        self.0.iter().find(|entry| entry.flag.name == flag)
    }

    fn value(&self, flag: &str) -> &Value {
        &self.entry(flag).unwrap_or_else(|| panic!("no flag --{flag} here")).value
    }
}

fn default(flag: &Flag) -> Value {
    match flag.default {
        "" => flag.kind.zero(),
        text => flag.kind.parse(text).expect("a flag's default is valid"),
    }
}

impl pflag::Flags for Values {
    fn long(&self, name: &str) -> Option<pflag::Spec> {
        self.entry(name).map(|entry| spec(entry.flag))
    }

    fn short(&self, letter: char) -> Option<pflag::Spec> {
        self.0
            .iter()
            .find(|entry| entry.flag.letter == Some(letter))
            .map(|entry| spec(entry.flag))
    }

    fn set(&mut self, name: &str, text: &str) -> Result<(), String> {
        let Some(entry) = self.0.iter_mut().find(|entry| entry.flag.name == name) else {
            return Ok(());
        };
        let value = entry.flag.kind.parse(text)?;
        match (&mut entry.value, value) {
            // The first occurrence replaces the default, and later ones append.
            (Value::List(list), Value::List(more)) if entry.given => list.extend(more),
            (slot, value) => *slot = value,
        }
        entry.given = true;
        Ok(())
    }
}

fn spec(flag: &Flag) -> pflag::Spec {
    pflag::Spec {
        name: flag.name.to_owned(),
        letter: flag.letter,
        alone: (flag.kind == Kind::Bool).then(|| "true".to_owned()),
    }
}
