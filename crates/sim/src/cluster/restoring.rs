//! A snapshot is saved, and later all members are given up for a new cluster that begins with it.
//!
//! What was written in between is lost, as everybody knows who restores. But revisions must not go back for those who
//! have seen newer ones: they are raised, and all before counts as compacted.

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

/// More than anybody has written since.
const BUMP: u64 = 1_000_000;

/// A snapshot file.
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
        // What clients were told until now can only be judged by the history until now.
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
        // Who was connected is not any more.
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
