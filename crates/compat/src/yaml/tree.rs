//! Builds values from the parser's events, resolving anchors, aliases and merge keys.

use std::collections::{BTreeMap, HashMap};

use libyaml_safer::{Encoding, Event, EventData, Parser, ScalarStyle};

use super::resolve::{Scalar, resolve};
use super::{Document, Error, MOST_NESTED, Node, Value};

/// A node before aliases are expanded. Nodes refer to each other by their index in `Tree::nodes`.
struct Written {
    line: usize,
    kind: Kind,
}

enum Kind {
    Scalar(Scalar),
    /// The anchor's name, and the index of its node.
    Alias(String, usize),
    List(Vec<usize>),
    Map(Vec<(usize, usize)>),
}

/// The nodes of the first document.
struct Tree<'t> {
    parser: Parser<&'t [u8]>,
    parts: Vec<Written>,
    anchors: HashMap<String, usize>,
    /// If `read` appended a final newline, the length of the input in characters, including it.
    unended: Option<u64>,
}

pub(super) fn read(text: &str) -> Result<Document, Error> {
    // libyaml-safer panics if a block scalar ends at EOF without a newline.
    let is_unended = text.rsplit(['\n', '\r']).next().is_some_and(|line| !line.trim().is_empty());
    let ended;
    let text = if is_unended {
        ended = format!("{text}\n");
        &ended
    } else {
        text
    };
    let mut parser = Parser::new();
    parser.set_encoding(Encoding::Utf8);
    parser.set_input(text.as_bytes());
    let mut tree = Tree {
        parser,
        parts: Vec::new(),
        anchors: HashMap::new(),
        unended: is_unended.then(|| text.chars().count() as u64),
    };
    tree.parser.parse()?;
    if matches!(tree.parser.parse()?.data, EventData::StreamEnd) {
        let root = Node {
            line: 1,
            value: Value::Null,
        };
        return Ok(Document { root, rest: None });
    }
    let first = tree.parser.parse()?;
    let root = tree.part(first, 0)?;
    tree.parser.parse()?;
    let rest = tree.rest();
    let mut reading = Reading {
        parts: &tree.parts,
        open: Vec::new(),
        read: 0,
        by_alias: 0,
    };
    Ok(Document {
        root: reading.node(root)?,
        rest,
    })
}

impl Tree<'_> {
    /// The line of the first content after the first document, even if that is not valid YAML.
    fn rest(&mut self) -> Option<usize> {
        loop {
            let line = match self.parser.parse() {
                Ok(event) => match event.data {
                    EventData::StreamEnd => return None,
                    EventData::DocumentStart { .. } | EventData::DocumentEnd { .. } => continue,
                    // A trailing `---` starts an empty document.
                    EventData::Scalar { value, .. } if value.is_empty() => continue,
                    _ => event.start_mark.line,
                },
                Err(error) => error.problem_mark().map_or(0, |mark| mark.line),
            };
            return Some(line as usize + 1);
        }
    }

    /// Parses the node that starts with `event`, and returns its index.
    fn part(&mut self, event: Event, depth: usize) -> Result<usize, Error> {
        let line = event.start_mark.line as usize + 1;
        if depth > MOST_NESTED {
            return Err(Error::at(line, format!("yaml: exceeded max depth of {MOST_NESTED}")));
        }
        let number = self.parts.len();
        let is_last = self.unended == Some(event.end_mark.index);
        let (anchor, kind) = match event.data {
            EventData::Alias { anchor } => {
                let target = self.anchors.get(&anchor).copied();
                let target =
                    target.ok_or_else(|| Error::at(line, format!("yaml: unknown anchor '{anchor}' referenced")))?;
                (None, Kind::Alias(anchor, target))
            }
            EventData::Scalar {
                anchor,
                tag,
                mut value,
                plain_implicit,
                style,
                ..
            } => {
                if is_last && matches!(style, ScalarStyle::Literal | ScalarStyle::Folded) && value.ends_with('\n') {
                    value.pop();
                }
                let scalar = Scalar {
                    text: value,
                    tag: tag.unwrap_or_default(),
                    plain: plain_implicit,
                };
                (anchor, Kind::Scalar(scalar))
            }
            EventData::SequenceStart { anchor, .. } => (anchor, Kind::List(Vec::new())),
            EventData::MappingStart { anchor, .. } => (anchor, Kind::Map(Vec::new())),
            // The parser emits no other event where a node is expected.
            other => return Err(Error::at(line, format!("yaml: unexpected {other:?}"))),
        };
        // Registered before the children, so that an alias among them is reported as a cycle.
        if let Some(anchor) = anchor {
            self.anchors.insert(anchor, number);
        }
        self.parts.push(Written { line, kind });
        while matches!(self.parts[number].kind, Kind::List(_) | Kind::Map(_)) {
            let event = self.parser.parse()?;
            if matches!(event.data, EventData::SequenceEnd | EventData::MappingEnd) {
                break;
            }
            let first = self.part(event, depth + 1)?;
            let is_map = matches!(self.parts[number].kind, Kind::Map(_));
            let second = if is_map {
                let event = self.parser.parse()?;
                self.part(event, depth + 1)?
            } else {
                first
            };
            match &mut self.parts[number].kind {
                Kind::List(parts) => parts.push(first),
                Kind::Map(pairs) => pairs.push((first, second)),
                Kind::Scalar(_) | Kind::Alias(..) => {}
            }
        }
        Ok(number)
    }
}

/// Converts raw nodes to values, expanding aliases.
struct Reading<'t> {
    parts: &'t [Written],
    /// The aliases that are being expanded, for cycle detection.
    open: Vec<usize>,
    /// The number of values produced, in total and through aliases.
    read: usize,
    by_alias: usize,
}

impl Reading<'_> {
    /// Counts a value, and limits alias expansion (the "billion laughs" attack) with Go's thresholds.
    fn count(&mut self, line: usize) -> Result<(), Error> {
        self.read += 1;
        self.by_alias += usize::from(!self.open.is_empty());
        let share = match self.read {
            ..=400_000 => 0.99,
            4_000_000.. => 0.10,
            read => 0.99 - 0.89 * ((read - 400_000) as f64 / 3_600_000.0),
        };
        if self.by_alias > 100 && self.read > 1000 && self.by_alias as f64 / self.read as f64 > share {
            return Err(Error::at(line, "yaml: document contains excessive aliasing"));
        }
        Ok(())
    }

    fn node(&mut self, number: usize) -> Result<Node, Error> {
        let parts = self.parts;
        let Written { line, kind } = &parts[number];
        self.count(*line)?;
        let value = match kind {
            Kind::Scalar(scalar) => resolve(scalar).map_err(|text| Error::at(*line, text))?,
            Kind::Alias(anchor, target) => self.behind(number, anchor, |reading| reading.node(*target))?.value,
            Kind::List(parts) => Value::List(parts.iter().map(|part| self.node(*part)).collect::<Result<_, _>>()?),
            Kind::Map(pairs) => {
                let mut map = BTreeMap::new();
                self.fill(&mut map, pairs)?;
                Value::Map(map)
            }
        };
        Ok(Node { line: *line, value })
    }

    fn behind<T>(
        &mut self,
        alias: usize,
        anchor: &str,
        read: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.open.contains(&alias) {
            let text = format!("yaml: anchor '{anchor}' value contains itself");
            return Err(Error::at(self.parts[alias].line, text));
        }
        self.open.push(alias);
        let result = read(self);
        self.open.pop();
        result
    }

    fn fill(&mut self, map: &mut BTreeMap<String, Node>, pairs: &[(usize, usize)]) -> Result<(), Error> {
        for (key, value) in pairs {
            let line = self.parts[*key].line;
            if matches!(&self.parts[*key].kind, Kind::Scalar(scalar) if scalar.is_merge()) {
                self.merge(map, *value, line)?;
                continue;
            }
            let key = match self.node(*key)?.value {
                Value::Text(key) => key,
                Value::Int(number) => number.to_string(),
                Value::Float(number) => number.to_string(),
                Value::Bool(value) => value.to_string(),
                Value::Null => return Err(Error::at(line, "unsupported map key of type: null")),
                Value::List(_) | Value::Map(_) => {
                    return Err(Error::at(line, "yaml: invalid map key: a list or a map"));
                }
            };
            let node = self.node(*value)?;
            map.insert(key, Node { line, ..node });
        }
        Ok(())
    }

    /// Merges the value of `<<`: a map, or a list of maps in which earlier ones take precedence.
    fn merge(&mut self, map: &mut BTreeMap<String, Node>, number: usize, line: usize) -> Result<(), Error> {
        let parts = self.parts;
        let maps = match &parts[number].kind {
            Kind::List(parts) => parts.as_slice(),
            _ => &[number],
        };
        for number in maps.iter().rev() {
            match &parts[*number].kind {
                Kind::Map(pairs) => {
                    self.count(line)?;
                    self.fill(map, pairs)?;
                }
                Kind::Alias(anchor, target) if let Kind::Map(pairs) = &parts[*target].kind => {
                    self.behind(*number, anchor, |reading| {
                        reading.count(line)?;
                        reading.fill(map, pairs)
                    })?;
                }
                _ => return Err(Error::at(line, "yaml: map merge requires map or sequence of maps as the value")),
            }
        }
        Ok(())
    }
}
