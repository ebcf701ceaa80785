//! Output of members, alarms, leadership transfers and downgrades.

use api::pb::etcdserverpb::{AlarmMember, AlarmResponse, AlarmType, Member, MemberListResponse};
use compat::{protojson, table};
use prost::Message as _;

use super::{Fields, Format, Printer, impl_printable, out};
use crate::exit::Exit;

impl_printable! {
    MemberAddResponse MemberAddResponse: false;
    MemberRemoveResponse MemberRemoveResponse: false;
    MemberUpdateResponse MemberUpdateResponse: false;
    MemberPromoteResponse MemberPromoteResponse: false;
    MoveLeaderResponse MoveLeaderResponse: false;
    DowngradeResponse DowngradeResponse: false;
    AlarmResponse AlarmResponse: true, alarm_fields;
    MemberListResponse MemberListResponse: true, member_list_fields;
}

/// Formats a member ID as etcd does: hexadecimal, without leading zeros.
pub(crate) fn member_id(id: u64) -> String {
    format!("{id:x}")
}

/// Formats an alarm as etcd does in `alarm list` and in the errors of `endpoint status`.
pub(crate) fn alarm_text(alarm: &AlarmMember) -> String {
    format!("memberID:{}  alarm:{}", alarm.member_id, alarm_name(alarm.alarm))
}

fn alarm_name(alarm: i32) -> &'static str {
    AlarmType::try_from(alarm).map_or("UNKNOWN", |alarm| alarm.as_str_name())
}

fn alarm_fields(response: &AlarmResponse, out: &mut Fields) {
    for alarm in &response.alarms {
        out.id("MemberID", alarm.member_id);
        out.plain("AlarmType", alarm_name(alarm.alarm));
        out.text.push('\n');
    }
}

fn member_list_fields(response: &MemberListResponse, out: &mut Fields) {
    for member in &response.members {
        out.id("ID", member.id);
        out.quoted("Name", &member.name);
        member.peer_ur_ls.iter().for_each(|url| out.quoted("PeerURL", url));
        member.client_ur_ls.iter().for_each(|url| out.quoted("ClientURL", url));
        out.plain("IsLearner", member.is_learner);
        out.text.push('\n');
    }
}

const MEMBER_COLUMNS: &[&str] = &["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"];

fn members_table(members: &[Member]) -> Vec<Vec<String>> {
    let row = |member: &Member| {
        vec![
            member_id(member.id),
            if member.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
            member.name.clone(),
            member.peer_ur_ls.join(","),
            member.client_ur_ls.join(","),
            member.is_learner.to_string(),
        ]
    };
    members.iter().map(row).collect()
}

impl Printer {
    pub(crate) fn alarms(&self, response: &AlarmResponse) -> Result<(), Exit> {
        self.response(response, |out| {
            let lines: String = response.alarms.iter().map(|alarm| alarm_text(alarm) + "\n").collect();
            out.extend_from_slice(lines.as_bytes());
        })
    }

    pub(crate) fn members(&self, response: &MemberListResponse) -> Result<(), Exit> {
        let rows = members_table(&response.members);
        match self.format {
            Format::Table => out(table::draw(MEMBER_COLUMNS, &rows, self.style).as_bytes()),
            // The only JSON output that `--hex` affects: IDs become hexadecimal strings.
            Format::Json if self.hex => out(&members_hex_json(response)),
            _ => return self.response(response, |out| out.extend_from_slice(super::endpoint::lines(&rows).as_bytes())),
        }
        Ok(())
    }
}

fn members_hex_json(response: &MemberListResponse) -> Vec<u8> {
    let mut text = Vec::new();
    let kind = protojson::message("etcdserverpb.MemberListResponse").expect("the API has this message");
    protojson::encode_struct(kind, &response.encode_to_vec(), &mut text).expect("the message was just encoded");
    let mut text = String::from_utf8_lossy(&text).into_owned();
    for name in ["cluster_id", "member_id", "ID"] {
        let mut done = String::new();
        let marker = format!("\"{name}\":");
        while let Some(at) = text.find(&marker) {
            let rest = text.split_off(at + marker.len());
            let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
            let id: u64 = rest[..digits].parse().unwrap_or_default();
            done += &format!("{text}\"{id:x}\"");
            text = rest[digits..].to_owned();
        }
        text = done + &text;
    }
    (text + "\n").into_bytes()
}
