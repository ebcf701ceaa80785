//! Writes the events that the sessions' streams must deliver, through a member without a fault.

use api::pb::etcdserverpb as pb;

use crate::hosts::journal::Time;
use crate::hosts::site::Site;

pub(crate) const TICK: &str = "tick";
pub(crate) const QUIET: &str = "quiet";
pub(crate) const ELECTION: &str = "election";
/// Node's library adds the prefix `election/` to a name.
const CANDIDATE: &str = "election/e/1";

/// Each write proclaims the next value. All but the first also change the key [`TICK`].
#[derive(Default)]
pub(crate) struct Source {
    /// When each write was acknowledged.
    written: Vec<Time>,
    quiet_version: usize,
}

impl Source {
    /// It can be repeated after a timeout, because the comparison keeps an earlier attempt from being applied twice.
    /// Returns the revision.
    pub(crate) fn try_write(&mut self, site: &Site, keys: &[&str]) -> anyhow::Result<i64> {
        let put = |key: &str, value: String| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
                key: key.to_owned().into(),
                value: value.into(),
                ..Default::default()
            })),
        };
        let is_next = pb::Compare {
            target: pb::compare::CompareTarget::Version as i32,
            key: CANDIDATE.into(),
            target_union: Some(pb::compare::TargetUnion::Version(self.written.len() as i64)),
            ..Default::default()
        };
        let proclamation = put(CANDIDATE, (self.written.len() + 1).to_string());
        let request = pb::TxnRequest {
            compare: vec![is_next],
            success: keys.iter().map(|key| put(key, String::new())).chain([proclamation]).collect(),
            failure: Vec::new(),
        };
        let response = site.call(site.bystander(), async |client| client.txn(&request).await)?;
        self.written.push(site.now());
        self.quiet_version += usize::from(keys.contains(&QUIET));
        Ok(response.header.unwrap_or_default().revision)
    }

    pub(crate) fn write(&mut self, site: &Site, keys: &[&str]) -> anyhow::Result<i64> {
        site.retry("an event to be written", || self.try_write(site, keys))
    }

    /// The number of the last event for streams of this source.
    pub(crate) fn position(&self, source: &str) -> usize {
        match source {
            TICK => self.written.len() - 1,
            QUIET => self.quiet_version,
            _ => self.written.len(),
        }
    }

    /// When each version of the key [`TICK`] was written.
    pub(crate) fn ticks(&self) -> impl DoubleEndedIterator<Item = (usize, Time)> {
        self.written.iter().copied().enumerate().skip(1)
    }
}
