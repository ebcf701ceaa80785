//! A member without `--backup-to` remembers that its cluster has had a backup. Otherwise nothing would show that the
//! backup has ended with the last member that had it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use backup::State;
use member::BackupKind;
use telemetry::log::{self, error_field};
use world::DynDisk;

use crate::node::Local;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// It reads the file again and again, because an operator deletes it to end the backup on purpose.
pub(crate) async fn monitor(local: Arc<Local>, disk: DynDisk, member_dir: PathBuf) {
    let mut has_warned = false;
    loop {
        let has_peer = local.progress.condition.backup_of_peers() > Some(BackupKind::None);
        let (disk, member_dir) = (disk.clone(), member_dir.clone());
        let remember = move || {
            let state = State::load(&disk, &member_dir)?;
            let was_expected = state.verified.is_some() || state.is_expected;
            if has_peer && !was_expected {
                let mut state = state;
                state.is_expected = true;
                state.save(&disk, &member_dir)?;
            }
            std::io::Result::Ok(has_peer || was_expected)
        };
        match tokio::task::spawn_blocking(remember).await {
            Ok(Ok(is_stopped)) => local.metrics.backup_stopped.set(is_stopped.into()),
            Ok(Err(error)) if !std::mem::replace(&mut has_warned, true) => {
                log::warn("cannot keep track of the cluster's backup", &[error_field(&error)]);
            }
            _ => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
