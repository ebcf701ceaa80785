//! `chart prepare-volume`: lets a pod join again on the volume that it had before a scale-down.
//!
//! A removed member's data can never start again, but it is the last copy if the other volumes are lost. So the chart
//! keeps the claim, and this step renames the directory. It needs proof from a quorum of the same cluster. Without that,
//! it changes nothing and lets the member start, because the quorum may be waiting for that member.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use api::pb::etcdserverpb::{MemberListRequest, MemberListResponse};
use api::{ClusterId, MemberId};
use compat::errno;

use super::print_line;
use crate::Context;
use crate::exit::{ERROR, Exit};
use crate::settings::Settings;

const QUORUM_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) async fn prepare(context: Context) -> Result<(), Exit> {
    let data_dir = PathBuf::from(context.flags.text("data-dir"));
    if data_dir.file_name().is_none() {
        return Err(Exit::arguments("--data-dir is required"));
    }
    let Some((cluster, member)) = etcdutl::data_dir_identity(&data_dir) else {
        print_line("The volume has no member's WAL.");
        return Ok(());
    };
    let (started, mut verdict) = (Instant::now(), list_members(context.clone()).await);
    // After a reinstallation, the others start at the same time. A member that has logged its own removal is of no use to
    // them, so it can wait.
    if verdict.is_err() && etcdutl::ends_with_removal(&data_dir, member) {
        while verdict.is_err() && started.elapsed() < QUORUM_TIMEOUT {
            tokio::time::sleep(Duration::from_secs(1)).await;
            verdict = list_members(context.clone()).await;
        }
    }
    match verdict
        .map_err(|exit| exit.message)
        .and_then(|list| is_removed(&list, cluster, member))
    {
        Ok(true) => {
            let kept = data_dir.with_file_name(format!("removed-{member}"));
            rename(&data_dir, &kept).map_err(|error| Exit::new(ERROR, errno::at_path("rename", &data_dir, &error)))?;
            print_line(&format!(
                "The cluster has removed member {member}. Its data is now in {}.",
                kept.display()
            ));
        }
        Ok(false) => print_line(&format!("The cluster lists member {member}.")),
        Err(reason) => print_line(&format!(
            "Member {member} starts with its data, although the cluster has not confirmed it: {reason}."
        )),
    }
    Ok(())
}

async fn list_members(mut context: Context) -> Result<MemberListResponse, Exit> {
    let mut settings = Settings::read(&mut context, &[])?;
    settings.endpoints.retain(|endpoint| endpoint != context.flags.text("own-endpoint"));
    if settings.endpoints.is_empty() {
        return Err(Exit::new(ERROR, "there is no other member"));
    }
    let client = settings.connect().await?.timed_client().unobserved();
    Ok(client.member_list(&MemberListRequest { linearizable: true }).await?)
}

fn is_removed(list: &MemberListResponse, cluster: ClusterId, member: MemberId) -> Result<bool, String> {
    let responder = ClusterId(list.header.as_ref().map_or(0, |header| header.cluster_id));
    if responder != cluster {
        return Err(format!(
            "the data belongs to cluster {cluster}, but the other pods run cluster {responder}"
        ));
    }
    Ok(list.members.iter().all(|listed| listed.id != member.0))
}

fn rename(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::rename(from, to)?;
    let parent = to.parent().filter(|parent| !parent.as_os_str().is_empty());
    std::fs::File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use api::pb::etcdserverpb::{Member, ResponseHeader};

    use super::*;

    #[test]
    fn only_its_own_cluster_proves_a_removal() {
        let list = MemberListResponse {
            header: Some(ResponseHeader {
                cluster_id: 7,
                ..ResponseHeader::default()
            }),
            members: vec![Member {
                id: 1,
                ..Member::default()
            }],
        };
        assert_eq!(is_removed(&list, ClusterId(7), MemberId(1)), Ok(false));
        assert_eq!(is_removed(&list, ClusterId(7), MemberId(2)), Ok(true));
        assert!(is_removed(&list, ClusterId(8), MemberId(2)).is_err());
    }
}
