//! Saves a snapshot, and later replaces all members with a cluster that is restored from it.
//!
//! Writes between the two are lost, as with any restore. Revisions must not go backwards for clients that saw newer
//! ones, so the restore bumps the revision and marks all earlier ones as compacted.

use std::path::{Path, PathBuf};

use etcdutl::restore::{Restore, Until, restore};
use world::sim::SimDisk;

use super::SECOND;
use super::agenda::Event;
use super::host::peer_url;
use super::laws::Laws;
use super::life::Life;
use super::options::Operations;
use super::run::Cluster;
use super::trace::NONE;
use crate::checkers::Revision;

/// More revisions than a run can create after the snapshot.
const BUMP: u64 = 1_000_000;

pub(super) struct Saved {
    image: Vec<u8>,
    revision: Revision,
}

impl Cluster {
    pub(super) fn save_or_restore(&mut self) {
        match self.saved.take() {
            None if self.now > 2 * SECOND && self.is_complete() => self.save(),
            Some(saved) if self.now > 4 * SECOND && self.chance.one_in(5) => {
                self.options.operations = Operations::None;
                if let Err(what) = self.restore(&saved) {
                    self.fail(what);
                }
            }
            saved => self.saved = saved,
        }
    }

    fn save(&mut self) {
        let host = self.hosts.iter().position(|host| host.life.is_some()).unwrap_or(0);
        let mut saved = None;
        self.at(host, None, |life: &mut Life, _| {
            saved = Some(life.save_snapshot()?);
            Ok(())
        });
        self.saved = saved.map(|(image, revision)| Saved { image, revision });
        self.trace.mark(self.now, host, "has its snapshot saved", [0; 4]);
    }

    fn restore(&mut self, saved: &Saved) -> Result<(), String> {
        // Check the histories now, because the restore replaces the timeline that they refer to.
        self.clients.finish();
        self.check_histories()?;
        self.clients.begin_again();
        self.clients.told.clear();
        self.trace.mark(
            self.now,
            NONE,
            "a snapshot is restored: of revision {}",
            [saved.revision as u64, 0, 0, 0],
        );
        let members = self.options.members;
        let cluster: Vec<String> = (0..members).map(|number| format!("m{number}={}", peer_url(number))).collect();
        let mut raised = 0;
        for number in 0..members {
            let disk = SimDisk::new();
            let snapshot = PathBuf::from("/snapshot.db");
            disk.install_file(&snapshot, &saved.image).map_err(|error| error.to_string())?;
            let order = Restore {
                snapshot,
                until: Until::Newest,
                name: format!("m{number}"),
                data_dir: Some(Path::new("/data").into()),
                wal_dir: None,
                initial_cluster: cluster.join(","),
                initial_cluster_token: "restored".into(),
                initial_advertise_peer_urls: peer_url(number),
                skip_hash_check: true,
                bump_revision: BUMP,
                mark_compacted: true,
            };
            let ready = restore(&disk.dyn_disk(), &order, etcdutl::log::nowhere);
            let ready = ready.map_err(|failure| format!("a restore failed: {failure:?}"))?;
            raised = ready.revision;
            self.hosts[number].power_cut(&mut self.chance);
            self.hosts[number].disk = disk;
            self.start_again(number);
        }
        // Requests in flight are lost with their connections.
        self.agenda.retain(|event| !matches!(event, Event::Request(..)));
        self.places.clear();
        self.laws = Laws::default();
        self.laws.revision(raised, self.now);
        self.clients.lease_ends.restored();
        self.timeline = self.timeline.restored(saved.revision, raised);
        self.reach("a snapshot was restored");
        Ok(())
    }
}
