//! The command `endpoint`, which queries each endpoint separately.

use std::time::{Duration, Instant};

use api::pb::etcdserverpb::{AlarmRequest, AlarmType, HashKvRequest, MemberListRequest, RangeRequest, StatusRequest};
use api::{Error, Status};
use bytes::Bytes;
use client::Client;
use compat::duration::GoDuration;

use crate::exit::{ERROR, Exit, error_text};
use crate::print::{self, HashKv, Health, MemberStatus};
use crate::settings::{Login, Session, Settings};
use crate::{Context, Run};

impl Session {
    /// A client for one endpoint, with this session's login and the command timeout.
    pub(crate) fn client_for(&self, endpoint: &str) -> Result<Client, Exit> {
        let client = self.settings.client(&[endpoint.to_owned()], "etcd-client")?;
        client.share_login(&self.client);
        Ok(client.with_timeout(Some(self.settings.command_timeout)))
    }
}

/// The endpoints of the flags, or with `--cluster` those that the members advertise.
///
/// # Errors
/// The login or the member list request failed.
pub(crate) async fn endpoints(context: &Context, settings: &Settings) -> Result<Vec<String>, Exit> {
    if !context.flags.flag("cluster") {
        return Ok(settings.endpoints.clone());
    }
    let client = settings.client(&settings.endpoints, "etcd-client")?;
    let failed = |error: Status| {
        let text = format!("failed to fetch endpoints from etcd cluster member list: {}", error_text(&error));
        Exit::new(ERROR, text)
    };
    // Without credentials, do not prompt for any: a cluster that requires them rejects the request below.
    if !matches!(settings.login, Login::Anonymous) {
        settings.log_in(&client).await.map_err(failed)?;
    }
    let client = client.with_timeout(Some(settings.command_timeout));
    let response = client
        .member_list(&MemberListRequest { linearizable: true })
        .await
        .map_err(failed)?;
    Ok(response.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}

pub(crate) const HEALTH: Run = |context| Box::pin(health(context));

async fn health(mut context: Context) -> Result<(), Exit> {
    let settings = Settings::read(&mut context, &[])?;
    let mut checks = Vec::new();
    for endpoint in endpoints(&context, &settings).await? {
        let client = settings.client(std::slice::from_ref(&endpoint), "client")?;
        checks.push(tokio::spawn(check(settings.clone(), client, endpoint)));
    }
    let mut list = Vec::new();
    for check in checks {
        list.push(check.await.map_err(|error| Exit::new(ERROR, error.to_string()))?);
    }
    settings.printer.health(&list)?;
    match list.iter().all(|health| health.error.is_empty()) {
        true => Ok(()),
        false => Err(Exit::new(ERROR, "unhealthy cluster")),
    }
}

/// Checks one endpoint with a linearizable read, which needs a leader and a quorum, and then lists its alarms.
async fn check(settings: Settings, client: Client, endpoint: String) -> Health {
    if let Err(error) = settings.log_in(&client).await {
        return Health {
            endpoint,
            took: String::new(),
            error: error_text(&error),
        };
    }
    let client = client.with_timeout(Some(settings.command_timeout));
    let started = Instant::now();
    let any_key = RangeRequest {
        key: Bytes::from_static(b"health"),
        ..RangeRequest::default()
    };
    let response = client.range(&any_key).await;
    let took = duration_text(started.elapsed());
    let error = match response {
        // A permission error also shows that the cluster is serving.
        Err(error) if error.message != Error::PermissionDenied.message() => error_text(&error),
        _ => match client.alarm(&AlarmRequest::default()).await {
            Ok(response) if response.alarms.is_empty() => String::new(),
            Ok(response) => {
                let names = response.alarms.iter().map(|alarm| match AlarmType::try_from(alarm.alarm) {
                    Ok(AlarmType::Nospace) => "NOSPACE ",
                    Ok(AlarmType::Corrupt) => "CORRUPT ",
                    _ => "UNKNOWN ",
                });
                format!("Active Alarm(s): {}", names.collect::<String>())
            }
            Err(_) => "Unable to fetch the alarm list".to_owned(),
        },
    };
    Health { endpoint, took, error }
}

/// Formats a duration as Go does.
pub(crate) fn duration_text(duration: Duration) -> String {
    GoDuration::from(duration).to_string()
}

pub(crate) const STATUS: Run = |context| Box::pin(status(context));

async fn status(mut context: Context) -> Result<(), Exit> {
    let session = context.connect().await?;
    let mut list = Vec::new();
    let mut failed = false;
    for endpoint in endpoints(&context, &session.settings).await? {
        match session.client_for(&endpoint)?.status(&StatusRequest {}).await {
            Ok(status) => list.push(MemberStatus { endpoint, status }),
            Err(error) => {
                failed = true;
                print::to_stderr(&format!(
                    "Failed to get the status of endpoint {endpoint} ({})\n",
                    error_text(&error)
                ));
            }
        }
    }
    session.printer().status(&list)?;
    if failed { Err(Exit::silent(ERROR)) } else { Ok(()) }
}

pub(crate) const HASHKV: Run = |context| Box::pin(hashkv(context));

async fn hashkv(mut context: Context) -> Result<(), Exit> {
    let session = context.connect().await?;
    let revision = context.flags.int("rev");
    let mut list = Vec::new();
    let mut failure = None;
    for endpoint in endpoints(&context, &session.settings).await? {
        let client = context.without_default_timeout(session.client_for(&endpoint)?);
        match client.hash_kv(&HashKvRequest { revision }).await {
            Ok(hash) => list.push(HashKv { endpoint, hash }),
            Err(error) => {
                print::to_stderr(&format!("Failed to get the hash of endpoint {endpoint} ({})\n", error_text(&error)));
                failure = Some(error);
            }
        }
    }
    session.printer().hashes(&list)?;
    failure.map_or(Ok(()), |error| Err(error.into()))
}
