//! The thread that reads entries from the WAL for lagging followers, and surveys its segments.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{RecvTimeoutError, Sender, unbounded};
use member::{Input, WalRead, WalReader, WalSurveyor};
use telemetry::log::{self, field};
use wal::WalError;

use super::Settings;
use crate::node::{Damage, Local};
use crate::queues::{RaftCommand, RaftQueue, spawn};

const SURVEY_INTERVAL: Duration = Duration::from_secs(2);

/// The queue holds a few requests per follower at most. The thread exits when the sender is dropped.
pub(super) fn start(
    local: Arc<Local>,
    raft: Arc<RaftQueue>,
    damage: Arc<Damage>,
    settings: &Settings,
) -> Sender<WalRead> {
    let (sender, requests) = unbounded::<WalRead>();
    let mut reader = WalReader::new(&settings.disk, &settings.wal_dir);
    let mut surveyor = WalSurveyor::new(&settings.disk, &settings.wal_dir);
    let settings = settings.clone();
    spawn("wal-read", move || {
        let mut next_survey = Instant::now();
        loop {
            if Instant::now() >= next_survey {
                survey(&mut surveyor, &local, &settings);
                next_survey = Instant::now() + SURVEY_INTERVAL;
            }
            let request = match requests.recv_deadline(next_survey) {
                Ok(request) => request,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            surveyor.note_read(request.from);
            let entries = reader.read(request).unwrap_or_else(|error| {
                report_failure(&damage, request, &error);
                Vec::new()
            });
            raft.execute(RaftCommand::Input(Input::WalRead(request, entries)));
        }
    });
    sender
}

fn survey(surveyor: &mut WalSurveyor, local: &Local, settings: &Settings) {
    // Each purge logs the same error.
    if surveyor.measure(local.backend.size(), &local.progress).is_ok() {
        let Settings { disk, wal_dir, backup, .. } = settings;
        surveyor.evict_idle(backup.as_ref().map_or(0, |hold| hold.segments(disk, wal_dir)), &local.progress);
    }
}

fn report_failure(damage: &Damage, request: WalRead, error: &WalError) {
    let fields = [
        field("remote-peer-id", request.peer.to_string()),
        field("index", request.from),
        field("error", error.to_string()),
    ];
    // A snapshot that this member has received leaves a gap.
    if matches!(error, WalError::FileNotFound { .. } | WalError::Gap { .. }) {
        log::info(
            "a follower needs entries that were purged from the WAL; it gets a snapshot",
            &fields,
        );
    } else {
        log::warn("failed to read entries from the WAL for a follower; it gets a snapshot", &fields);
        damage.request_scrub();
    }
}
