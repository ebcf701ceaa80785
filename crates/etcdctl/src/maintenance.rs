//! The commands `alarm` and `defrag`.

use std::time::Instant;

use api::pb::etcdserverpb::alarm_request::AlarmAction;
use api::pb::etcdserverpb::{AlarmRequest, AlarmResponse, DefragmentRequest};
use etcdutl::Progress;

use crate::endpoint::{duration_text, endpoints};
use crate::exit::{ERROR, Exit, error_text};
use crate::{Context, Run, print};

pub(crate) const ALARM_LIST: Run = |context| Box::pin(alarm_list(context));

async fn alarm_list(mut context: Context) -> Result<(), Exit> {
    context.expect(0, "alarm list command accepts no arguments")?;
    let session = context.connect().await?;
    let response = session.timed_client().alarm(&AlarmRequest::default()).await?;
    session.printer().alarms(&response)
}

pub(crate) const ALARM_DISARM: Run = |context| Box::pin(alarm_disarm(context));

async fn alarm_disarm(mut context: Context) -> Result<(), Exit> {
    context.expect(0, "alarm disarm command accepts no arguments")?;
    let session = context.connect().await?;
    let client = session.timed_client();
    let mut disarmed = AlarmResponse::default();
    for alarm in client.alarm(&AlarmRequest::default()).await?.alarms {
        let request = AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        disarmed.alarms.extend(client.alarm(&request).await?.alarms);
    }
    session.printer().alarms(&disarmed)
}

pub(crate) const DEFRAG: Run = |context| Box::pin(defrag(context));

async fn defrag(mut context: Context) -> Result<(), Exit> {
    let session = context.connect().await?;
    let endpoints = endpoints(&context, &session.settings).await?;
    let mut failed = false;
    for (done, endpoint) in endpoints.iter().enumerate() {
        let client = context.without_default_timeout(session.client_for(endpoint)?);
        let mut progress = Progress::default();
        progress.show(|| format!("defragmenting {endpoint} ({} of {})", done + 1, endpoints.len()));
        let started = Instant::now();
        let response = client.defragment(&DefragmentRequest {}).await;
        drop(progress);
        let took = duration_text(started.elapsed());
        match response {
            Ok(_) => print::out(format!("Finished defragmenting etcd member[{endpoint}]. took {took}\n").as_bytes()),
            Err(error) => {
                failed = true;
                let error = error_text(&error);
                print::to_stderr(&format!("Failed to defragment etcd member[{endpoint}]. took {took}. ({error})\n"));
            }
        }
    }
    if failed { Err(Exit::silent(ERROR)) } else { Ok(()) }
}
