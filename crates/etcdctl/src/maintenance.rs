//! The commands `alarm` and `defrag`.

use std::time::Instant;

use api::pb::etcdserverpb::alarm_request::AlarmAction;
use api::pb::etcdserverpb::{AlarmRequest, AlarmResponse, DefragmentRequest};

use crate::endpoint::{endpoints, took};
use crate::exit::{ERROR, Exit, say};
use crate::progress::Progress;
use crate::{Context, Run, print};

pub const ALARM_LIST: Run = |context| Box::pin(alarm_list(context));

async fn alarm_list(mut context: Context) -> Result<(), Exit> {
    context.expect(0, "alarm list command accepts no arguments")?;
    let session = context.connect().await?;
    let answer = session.quick().alarm(&AlarmRequest::default()).await?;
    session.printer().alarms(&answer)
}

pub const ALARM_DISARM: Run = |context| Box::pin(alarm_disarm(context));

async fn alarm_disarm(mut context: Context) -> Result<(), Exit> {
    context.expect(0, "alarm disarm command accepts no arguments")?;
    let session = context.connect().await?;
    let client = session.quick();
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

pub const DEFRAG: Run = |context| Box::pin(defrag(context));

async fn defrag(mut context: Context) -> Result<(), Exit> {
    let session = context.connect().await?;
    let endpoints = endpoints(&context, &session.settings).await?;
    let mut failed = false;
    for (done, endpoint) in endpoints.iter().enumerate() {
        let client = context.patient(session.at(endpoint)?);
        let mut progress = Progress::new();
        progress.show(|| format!("defragmenting {endpoint} ({} of {})", done + 1, endpoints.len()));
        let begun = Instant::now();
        let answer = client.defragment(&DefragmentRequest {}).await;
        drop(progress);
        let took = took(begun.elapsed());
        match answer {
            Ok(_) => print::out(format!("Finished defragmenting etcd member[{endpoint}]. took {took}\n").as_bytes()),
            Err(error) => {
                failed = true;
                let error = say(&error);
                print::complain(&format!("Failed to defragment etcd member[{endpoint}]. took {took}. ({error})\n"));
            }
        }
    }
    if failed { Err(Exit::silent(ERROR)) } else { Ok(()) }
}
