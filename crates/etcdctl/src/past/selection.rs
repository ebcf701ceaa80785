//! The keys and the points that a command line selects.

use api::pb::etcdserverpb::RangeRequest;
use bytes::Bytes;
use compat::cobra::Values;
use kubernetes::Namespace;

use crate::Context;
use crate::exit::Exit;

pub(super) enum Selection {
    Key(Bytes),
    Prefix(Bytes),
    /// With the API server's prefix, which ends with a slash.
    Namespace(Bytes, String),
}

impl Selection {
    pub(super) fn read(context: &Context) -> Result<Selection, Exit> {
        let flags = &context.flags;
        let namespace = flags.given("kubernetes-namespace").then(|| flags.text("kubernetes-namespace"));
        match (context.bytes(0), namespace) {
            _ if context.arguments.len() > 1 => Err(Exit::arguments("give one key, or one prefix with --prefix")),
            (_, Some(name)) if name.is_empty() || name.contains('/') => Err(Exit::arguments(format!(
                "--kubernetes-namespace={name:?}: that is not the name of a namespace"
            ))),
            (root, Some(name)) => {
                let root = root.as_deref().unwrap_or(b"/registry");
                let root = [root.strip_suffix(b"/").unwrap_or(root), b"/"].concat();
                Ok(Selection::Namespace(root.into(), name.to_owned()))
            }
            (Some(prefix), None) if flags.flag("prefix") => Ok(Selection::Prefix(prefix)),
            (Some(key), None) if !key.is_empty() => Ok(Selection::Key(key)),
            _ => Err(Exit::arguments("give a key, a prefix with --prefix, or --kubernetes-namespace")),
        }
    }

    pub(super) fn argument(&self) -> &Bytes {
        let (Selection::Key(key) | Selection::Prefix(key) | Selection::Namespace(key, _)) = self;
        key
    }

    /// It holds all selected keys.
    pub(super) fn range(&self) -> RangeRequest {
        match self {
            Selection::Key(key) => super::get(key),
            _ => super::get_prefix(self.argument()),
        }
    }

    pub(super) fn namespace(&self) -> Option<Namespace<'_>> {
        let Selection::Namespace(root, name) = self else { return None };
        Some(Namespace::under(root, name))
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        match self {
            Selection::Key(selected) => key == selected,
            _ => key.starts_with(self.argument()) && self.namespace().is_none_or(|namespace| namespace.contains(key)),
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Point {
    Revision(i64),
    /// Milliseconds since 1970.
    Time(u64),
}

impl Point {
    /// An empty value is an unset shell variable, and so an error.
    pub(super) fn read(flags: &Values, name: &str) -> Result<Option<Point>, Exit> {
        let text = flags.text(name);
        let point = match text.parse() {
            Ok(revision) => (revision > 0).then_some(Point::Revision(revision)),
            Err(_) => etcdutl::time_or_duration(text).map(Point::Time),
        };
        match point {
            None if flags.given(name) => Err(Exit::arguments(format!(
                "--{name}={text:?}: expected a revision, a duration such as 3h or 2d, or a time such as \
                 2026-12-18T08:00:00Z"
            ))),
            point => Ok(point),
        }
    }
}
