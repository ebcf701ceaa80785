//! Applies alarm requests, and rejects the requests that an active alarm blocks.

use api::pb::etcdserverpb::alarm_request::AlarmAction;
use api::pb::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType};
use api::{Code, Error, Status};
use backend::{Bucket, schema};
use bytes::Bytes;

use super::data::header;
use super::{Applier, ApplyEvent, ApplyOutcome};
use crate::request::Request;

impl Applier {
    /// The error for a request that an active alarm blocks. Alarms go through the Raft log, so all members agree.
    pub(super) fn blocked_by_alarm(&self, request: &Request) -> Option<Error> {
        let alarms = &self.parts.alarms;
        if alarms.corrupt() && request.is_data() {
            return Some(Error::Corrupt);
        }
        if alarms.no_space() && request.cost() > 0 {
            return Some(Error::NoSpace);
        }
        None
    }

    pub(super) fn fits_quota(&self, request: &Request) -> bool {
        let cost = request.cost();
        cost == 0 || self.parts.quota.fits(self.parts.backend.size(), cost)
    }

    pub(super) fn alarm(
        &mut self,
        request: &AlarmRequest,
        outcome: &mut ApplyOutcome,
    ) -> Result<AlarmResponse, Status> {
        let alarms = &self.parts.alarms;
        let is_any_type = request.alarm == AlarmType::None as i32;
        let target = AlarmMember {
            member_id: request.member_id,
            alarm: request.alarm,
        };
        let key = || schema::alarm_key(&target);
        let listed = match AlarmAction::try_from(request.action) {
            // Alarm types that no etcd version defines are stored and listed too.
            Ok(AlarmAction::Get) => {
                let all = alarms.list(AlarmType::None);
                all.into_iter()
                    .filter(|alarm| is_any_type || alarm.alarm == request.alarm)
                    .collect()
            }
            _ if is_any_type => Vec::new(),
            Ok(AlarmAction::Activate) => {
                if alarms.raise(target.member_id, target.alarm) {
                    self.parts.writer.batch().put(Bucket::Alarm, key(), Bytes::new());
                    outcome.facts.push(ApplyEvent::Raised(target));
                }
                vec![target]
            }
            Ok(AlarmAction::Deactivate) => {
                let was_active = alarms.clear(target.member_id, target.alarm);
                if was_active {
                    self.parts.writer.batch().delete(Bucket::Alarm, key());
                    outcome.facts.push(ApplyEvent::Lowered(target));
                }
                if was_active { vec![target] } else { Vec::new() }
            }
            // etcd crashes on an unknown action. Here it changes nothing on any member.
            Err(_) => return Err(Status::new(Code::InvalidArgument, "etcdserver: unknown alarm action")),
        };
        Ok(AlarmResponse {
            header: header(self.parts.writer.revision()),
            alarms: listed,
        })
    }
}
