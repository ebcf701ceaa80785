//! Output of leases. clientv3 has its own structs for these responses, so their JSON differs from the API's.

use api::pb::etcdserverpb::{
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseTimeToLiveResponse, ResponseHeader,
};
use compat::gojson;
use prost::Message as _;

use super::{Fields, Format, Printer, impl_printable, json, out};
use crate::exit::Exit;

impl_printable! {
    LeaseRevokeResponse LeaseRevokeResponse: true;
}

/// Formats a lease ID as Go's `%016x` does: 16 characters, including any sign.
pub(crate) fn lease_id(id: i64) -> String {
    match id < 0 {
        true => format!("-{:015x}", id.unsigned_abs()),
        false => format!("{id:016x}"),
    }
}

impl Printer {
    pub(crate) fn lease_granted(&self, response: &LeaseGrantResponse) -> Result<(), Exit> {
        let LeaseGrantResponse { header, id, ttl, error } = response;
        let simple = format!("lease {} granted with TTL({ttl}s)\n", lease_id(*id));
        let json = format!("\"ID\":{id},\"TTL\":{ttl},\"Error\":{}", gojson::encode(error));
        self.lease(header.as_ref(), &simple, &json, |out| {
            out.lease("ID", *id);
            out.plain("TTL", ttl);
        })
    }

    pub(crate) fn lease_renewed(&self, response: &LeaseKeepAliveResponse) -> Result<(), Exit> {
        let LeaseKeepAliveResponse { header, id, ttl } = response;
        let simple = format!("lease {} keepalived with TTL({ttl})\n", lease_id(*id));
        let json = format!("\"ID\":{id},\"TTL\":{ttl}");
        self.lease(header.as_ref(), &simple, &json, |out| {
            out.lease("ID", *id);
            out.plain("TTL", ttl);
        })
    }

    /// `with_keys` is whether `--keys` was given.
    pub(crate) fn lease_time_to_live(&self, response: &LeaseTimeToLiveResponse, with_keys: bool) -> Result<(), Exit> {
        let LeaseTimeToLiveResponse {
            header,
            id,
            ttl,
            granted_ttl,
            keys,
        } = response;
        let name = lease_id(*id);
        let mut simple = match (granted_ttl, ttl) {
            (0, -1) => format!("lease {name} already expired"),
            _ => format!("lease {name} granted with TTL({granted_ttl}s), remaining({ttl}s)"),
        };
        if with_keys && !(*granted_ttl == 0 && *ttl == -1) {
            let keys: Vec<_> = keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
            simple += &format!(", attached keys([{}])", keys.join(" "));
        }
        let all = json("LeaseTimeToLiveResponse", response);
        let json = format!(
            "\"id\":{id},\"ttl\":{ttl},\"granted-ttl\":{granted_ttl},\"keys\":{}",
            keys_json(&all)
        );
        self.lease(header.as_ref(), &(simple + "\n"), &json, |out| {
            out.lease("ID", *id);
            out.plain("TTL", ttl);
            out.plain("GrantedTTL", granted_ttl);
            keys.iter().for_each(|key| out.quoted("Key", key));
        })
    }

    pub(crate) fn leases(&self, response: &LeaseLeasesResponse) -> Result<(), Exit> {
        let ids: Vec<i64> = response.leases.iter().map(|lease| lease.id).collect();
        let lines: String = ids.iter().map(|id| lease_id(*id) + "\n").collect();
        let simple = format!("found {} leases\n{lines}", ids.len());
        let list: Vec<String> = ids.iter().map(|id| format!("{{\"id\":{id}}}")).collect();
        let json = format!("\"leases\":[{}]", list.join(","));
        self.lease(response.header.as_ref(), &simple, &json, |out| {
            ids.iter().for_each(|id| out.lease("ID", *id))
        })
    }

    /// `json_rest` is the JSON fields after those of the header. The protobuf form is the header alone.
    fn lease(
        &self,
        header: Option<&ResponseHeader>,
        simple: &str,
        json_rest: &str,
        fields: impl FnOnce(&mut Fields),
    ) -> Result<(), Exit> {
        let header_or_default = header.cloned().unwrap_or_default();
        match self.format {
            Format::Simple => out(simple.as_bytes()),
            Format::Json => {
                let mut text = json("ResponseHeader", &header_or_default);
                let closing = text.pop();
                debug_assert_eq!(closing, Some(b'}'));
                if text.len() > 1 {
                    text.push(b',');
                }
                text.extend_from_slice(json_rest.as_bytes());
                text.extend_from_slice(b"}\n");
                out(&text);
            }
            Format::Protobuf => out(&header_or_default.encode_to_vec()),
            Format::Fields => {
                let mut list = Fields::new(self.hex);
                list.header(header);
                fields(&mut list);
                out(list.text.as_bytes());
            }
            Format::Table => return Err(self.unsupported()),
        }
        Ok(())
    }
}

/// Extracts the `keys` array from a response's JSON; `null` if it has none.
fn keys_json(response: &[u8]) -> String {
    let text = String::from_utf8_lossy(response);
    match text.split_once("\"keys\":") {
        Some((_, keys)) => keys.trim_end_matches('}').to_owned(),
        None => "null".to_owned(),
    }
}
