//! The v2 store's JSON, in which etcd 3.5 and 3.6 keep the membership in `.snap` files and in MsgSnap
//! (`docs/internals/data-directory.md#membership-in-snap-files`).
//!
//! The output is byte for byte what etcd 3.6 and 3.7 write for the same membership: a fresh store in which each member,
//! each removed member and the cluster version was set once. An incomplete store would destroy the membership after a
//! rollback to 3.5.

use serde_json::Value;

/// A member's attributes in the v2 store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    pub peer_urls: Vec<String>,
    pub is_learner: bool,
    pub name: String,
    pub client_urls: Vec<String>,
}

/// The membership in a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    pub members: Vec<Member>,
    pub removed: Vec<u64>,
    /// Such as `3.6.0`.
    pub cluster_version: Option<String>,
}

/// The v2 store JSON is malformed.
#[derive(Debug, thiserror::Error)]
#[error("v2 store: {0}")]
pub struct DecodeError(pub String);

/// The size of the store's event ring. Unused slots are written as `null`.
const EVENT_HISTORY_CAPACITY: usize = 1000;
const PERMANENT: &str = "0001-01-01T00:00:00Z";

/// Encodes the membership as etcd 3.6 and 3.7 do. Members and removed members are set in the given order.
pub fn encode(membership: &Membership) -> Vec<u8> {
    let mut store = Store::default();
    for member in &membership.members {
        let dir = format!("/0/members/{:x}", member.id);
        store.set("create", format!("{dir}/raftAttributes"), raft_attributes(member));
        if !member.client_urls.is_empty() || !member.name.is_empty() {
            store.set("set", format!("{dir}/attributes"), attributes(member));
        }
    }
    for id in &membership.removed {
        store.set("create", format!("/0/removed_members/{id:x}"), String::new());
    }
    if let Some(version) = &membership.cluster_version {
        store.set("set", "/0/version".to_owned(), version.clone());
    }
    store.to_json().into_bytes()
}

fn raft_attributes(member: &Member) -> String {
    let mut json = String::from("{\"peerURLs\":");
    quote_list(&mut json, &member.peer_urls);
    json.push_str(if member.is_learner { ",\"isLearner\":true}" } else { "}" });
    json
}

fn attributes(member: &Member) -> String {
    let mut json = String::from("{");
    if !member.name.is_empty() {
        json.push_str("\"name\":");
        quote(&mut json, &member.name);
        json.push(',');
    }
    json.push_str("\"clientURLs\":");
    quote_list(&mut json, &member.client_urls);
    json.push('}');
    json
}

fn quote_list(json: &mut String, list: &[String]) {
    json.push('[');
    for (i, text) in list.iter().enumerate() {
        if i > 0 {
            json.push(',');
        }
        quote(json, text);
    }
    json.push(']');
}

/// Quotes a string like Go's `encoding/json`, which also escapes `<`, `>`, `&`, U+2028 and U+2029.
fn quote(json: &mut String, text: &str) {
    json.push('"');
    for c in text.chars() {
        match c {
            '"' => json.push_str("\\\""),
            '\\' => json.push_str("\\\\"),
            '\n' => json.push_str("\\n"),
            '\r' => json.push_str("\\r"),
            '\t' => json.push_str("\\t"),
            '\u{8}' => json.push_str("\\b"),
            '\u{c}' => json.push_str("\\f"),
            '\0'..='\u{1f}' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                json.push_str(&format!("\\u{:04x}", u32::from(c)))
            }
            c => json.push(c),
        }
    }
    json.push('"');
}

/// One write to the store. Writes have consecutive indexes, starting at 1.
struct Event {
    action: &'static str,
    path: String,
    value: String,
}

#[derive(Default)]
struct Store {
    events: Vec<Event>,
}

/// A node of the store's tree: a directory with children, or a leaf with a value.
#[derive(Default)]
struct Node {
    index: usize,
    value: Option<String>,
    children: std::collections::BTreeMap<String, Node>,
}

impl Store {
    fn set(&mut self, action: &'static str, path: String, value: String) {
        self.events.push(Event { action, path, value });
    }

    /// An implicitly created directory gets the index of the write that created it.
    fn tree(&self) -> Node {
        let mut root = Node::default();
        for fixed in ["0", "1"] {
            root.children.insert(fixed.to_owned(), Node::default());
        }
        for (i, event) in self.events.iter().enumerate() {
            let mut node = &mut root;
            for part in event.path.split('/').skip(1) {
                node = node.children.entry(part.to_owned()).or_insert_with(|| Node {
                    index: i + 1,
                    ..Node::default()
                });
            }
            node.index = i + 1;
            node.value = Some(event.value.clone());
        }
        root
    }

    fn to_json(&self) -> String {
        let count = self.events.len();
        let mut json = String::from("{\"Root\":");
        write_node(&mut json, "/", "", &self.tree());
        json.push_str(",\"WatcherHub\":{\"EventHistory\":{\"Queue\":{\"Events\":[");
        for slot in 0..EVENT_HISTORY_CAPACITY {
            if slot > 0 {
                json.push(',');
            }
            // The list is a ring buffer, so each slot holds the last event that maps to it.
            match (slot..count).step_by(EVENT_HISTORY_CAPACITY).next_back() {
                Some(i) => self.write_event(&mut json, i),
                None => json.push_str("null"),
            }
        }
        let front = if count > EVENT_HISTORY_CAPACITY {
            count % EVENT_HISTORY_CAPACITY
        } else {
            0
        };
        let start_index = if count > EVENT_HISTORY_CAPACITY {
            count - EVENT_HISTORY_CAPACITY + 1
        } else {
            count.min(1)
        };
        let (size, back) = (count.min(EVENT_HISTORY_CAPACITY), count % EVENT_HISTORY_CAPACITY);
        json.push_str(&format!(
            "],\"Size\":{size},\"Front\":{front},\"Back\":{back},\"Capacity\":{EVENT_HISTORY_CAPACITY}}},\"StartIndex\":{start_index},\"LastIndex\":{count}}}}},\"CurrentIndex\":{count},\"Stats\":{{\"getsSuccess\":0,\"getsFail\":1,\"setsSuccess\":{},\"setsFail\":0,\"deleteSuccess\":0,\"deleteFail\":0,\"updateSuccess\":0,\"updateFail\":0,\"createSuccess\":{},\"createFail\":0,\"compareAndSwapSuccess\":0,\"compareAndSwapFail\":0,\"compareAndDeleteSuccess\":0,\"compareAndDeleteFail\":0,\"expireCount\":0,\"watchers\":0}},\"CurrentVersion\":2}}",
            self.count("set"),
            self.count("create"),
        ));
        json
    }

    fn count(&self, action: &str) -> usize {
        self.events.iter().filter(|event| event.action == action).count()
    }

    fn write_event(&self, json: &mut String, i: usize) {
        let event = &self.events[i];
        json.push_str(&format!("{{\"action\":\"{}\",\"node\":{{\"key\":", event.action));
        quote(json, &event.path);
        json.push_str(",\"value\":");
        quote(json, &event.value);
        json.push_str(&format!(",\"modifiedIndex\":{0},\"createdIndex\":{0}}}}}", i + 1));
    }
}

fn write_node(json: &mut String, path: &str, prefix: &str, node: &Node) {
    json.push_str("{\"Path\":");
    quote(json, path);
    json.push_str(&format!(
        ",\"CreatedIndex\":{0},\"ModifiedIndex\":{0},\"ExpireTime\":\"{PERMANENT}\",\"Value\":",
        node.index
    ));
    quote(json, node.value.as_deref().unwrap_or(""));
    json.push_str(",\"Children\":");
    if node.value.is_some() {
        json.push_str("null}");
        return;
    }
    json.push('{');
    for (i, (name, child)) in node.children.iter().enumerate() {
        if i > 0 {
            json.push(',');
        }
        quote(json, name);
        json.push(':');
        let path = format!("{prefix}/{name}");
        write_node(json, &path, &path, child);
    }
    json.push_str("}}");
}

/// Decodes the membership from a v2 store of etcd 3.5, 3.6 or 3.7. Members are sorted by their hex ID as a string.
///
/// # Errors
/// If the input is not JSON of the expected shape.
pub fn decode(json: &[u8]) -> Result<Membership, DecodeError> {
    let top: Value = serde_json::from_slice(json).map_err(|error| DecodeError(error.to_string()))?;
    let cluster = child(&top["Root"], "0").ok_or_else(|| DecodeError("no directory /0".to_owned()))?;
    let mut membership = Membership::default();
    for (id, node) in children(child(cluster, "members")) {
        membership.members.push(decode_member(id, node)?);
    }
    for (id, _) in children(child(cluster, "removed_members")) {
        membership.removed.push(parse_id(id)?);
    }
    if let Some(version) = child(cluster, "version") {
        membership.cluster_version = Some(value_of(version, "/0/version")?.to_owned());
    }
    Ok(membership)
}

/// Whether the store has keys of v2 API clients. They exist nowhere else in a data directory.
pub fn has_keys(json: &[u8]) -> bool {
    serde_json::from_slice(json).is_ok_and(|top: Value| children(child(&top["Root"], "1")).next().is_some())
}

fn decode_member(id: &str, node: &Value) -> Result<Member, DecodeError> {
    let mut member = Member {
        id: parse_id(id)?,
        ..Member::default()
    };
    if let Some(leaf) = child(node, "raftAttributes") {
        let parsed = parse_value(leaf, id)?;
        member.peer_urls = strings(&parsed["peerURLs"], id)?;
        member.is_learner = parsed["isLearner"].as_bool().unwrap_or(false);
    }
    if let Some(leaf) = child(node, "attributes") {
        let parsed = parse_value(leaf, id)?;
        member.name = parsed["name"].as_str().unwrap_or("").to_owned();
        member.client_urls = strings(&parsed["clientURLs"], id)?;
    }
    Ok(member)
}

fn child<'v>(node: &'v Value, name: &str) -> Option<&'v Value> {
    node.get("Children")?.get(name)
}

fn children(node: Option<&Value>) -> impl Iterator<Item = (&String, &Value)> {
    node.and_then(|node| node.get("Children")?.as_object()).into_iter().flatten()
}

fn parse_id(text: &str) -> Result<u64, DecodeError> {
    u64::from_str_radix(text, 16).map_err(|_| DecodeError(format!("{text:?} is not a member id")))
}

fn value_of<'v>(node: &'v Value, what: &str) -> Result<&'v str, DecodeError> {
    node["Value"].as_str().ok_or_else(|| DecodeError(format!("{what} has no value")))
}

fn parse_value(node: &Value, what: &str) -> Result<Value, DecodeError> {
    let text = value_of(node, what)?;
    serde_json::from_str(text).map_err(|error| DecodeError(format!("attributes of {what}: {error}")))
}

/// Decodes a list of strings. As in Go, `null` or a missing field is an empty list.
fn strings(value: &Value, what: &str) -> Result<Vec<String>, DecodeError> {
    let bad = || DecodeError(format!("attributes of {what}: not a list of strings"));
    match value {
        Value::Null => Ok(Vec::new()),
        Value::Array(list) => list.iter().map(|item| item.as_str().map(str::to_owned).ok_or_else(bad)).collect(),
        _ => Err(bad()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_without_client_urls_keeps_its_name() {
        let membership = Membership {
            members: vec![Member {
                id: 7,
                peer_urls: vec!["http://127.0.0.1:1".into()],
                is_learner: false,
                name: "m0".into(),
                client_urls: Vec::new(),
            }],
            ..Membership::default()
        };
        assert_eq!(decode(&encode(&membership)).unwrap(), membership);
    }
}
