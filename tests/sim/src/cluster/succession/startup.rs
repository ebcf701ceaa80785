//! Runs the server's lifecycle on a host of a [`Site`], from the start of its process until it has decided.

use std::time::Duration;

use lifecycle::{Action, Entry, Event, Lifecycle, Phase, Response, Settings, Startup, Status, Storage, Survey};
use world::uncounted;

use super::site::Site;
use crate::cluster::disks::copy;

/// A process that has not started its member by then is waiting for an operator.
const PATIENCE: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    Running,
    Refused(String),
    Waiting(String),
    Superseded,
}

/// A process without a member. It has its own clock, so that time can stand still for the other hosts.
pub(super) struct Process {
    lifecycle: Lifecycle,
    storage: Storage,
    next: Action,
    now: Duration,
}

impl Process {
    pub(super) fn describe(&self, status: Status) -> Status {
        Status {
            claim: self.lifecycle.claim(),
            empty_for: self.lifecycle.empty_for(),
            vacancy: self.lifecycle.vacancy(),
            ..status
        }
    }
}

impl Site {
    pub(super) fn begin_process(&mut self, host: usize) {
        let settings = Settings {
            repairs: true,
            stays_learner: false,
            random: self.rng.next_u64() as u32,
            backup: None,
        };
        let target = &self.hosts[host];
        let process = Process {
            lifecycle: Lifecycle::new(target.config.clone(), settings),
            storage: Storage::new(&target.disk.dyn_disk(), &target.config),
            next: Action::Start(Entry::Stored),
            now: Duration::ZERO,
        };
        self.starting.insert(host, process);
    }

    /// Carries out the process's next action. Returns the result once it has one.
    pub(super) fn continue_process(&mut self, host: usize) -> Result<Option<Start>, String> {
        let mut process = self.starting.remove(&host).expect("the process has begun");
        if process.lifecycle.phase() == Phase::Superseded {
            return Ok(Some(Start::Superseded));
        }
        if process.now > PATIENCE {
            return Ok(Some(Start::Waiting(process.lifecycle.reason())));
        }
        let event = match process.next.clone() {
            Action::Start(entry) => {
                process.storage.begin_start();
                let (disk, config) = (copy(&self.hosts[host].disk).dyn_disk(), &self.hosts[host].config);
                match uncounted(|| lifecycle::start(&disk, config, &entry, (Duration::ZERO, 0), &mut Vec::new())) {
                    Ok(Startup::Ready(_)) => return self.run_member(host, entry).map(|()| Some(Start::Running)),
                    Ok(Startup::Detour(event)) => {
                        process.storage.end_start(&event);
                        event
                    }
                    Err(error) => return Ok(Some(Start::Refused(error.to_string()))),
                }
            }
            Action::List => Event::Listed(self.hosts[host].config.initial_cluster.clone()),
            Action::Survey { after, urls } => {
                process.now += after + Duration::from_millis(10);
                let respond = |url: String| {
                    let status = self.status(self.reach(host, &url)?);
                    Some(Response { url, status })
                };
                Event::Surveyed(Survey {
                    responses: urls.into_iter().filter_map(respond).collect(),
                    local: process.storage.inspect(Duration::ZERO),
                    ..Survey::default()
                })
            }
            Action::Recheck(_) => Event::Rechecked(process.storage.recheck()),
            Action::CheckBackup => Event::Done(Ok(())),
            Action::Ask { .. } => Event::Admitted(Err("no leader admits it".to_owned())),
            Action::Store(task) => process.storage.run(task, Duration::ZERO),
            Action::Exit(end) => {
                let refusal = process.lifecycle.take_refusal();
                return Ok(Some(Start::Refused(refusal.ok_or(format!("m{host} exits: {end:?}"))?.to_string())));
            }
            action => return Err(format!("m{host} has no member for {action:?}")),
        };
        process.next = process.lifecycle.step(process.now, event);
        self.starting.insert(host, process);
        Ok(None)
    }

    /// Starts one process, while time stands still for the other hosts.
    pub(crate) fn start(&mut self, host: usize) -> Result<Start, String> {
        self.begin_process(host);
        loop {
            if let Some(start) = self.continue_process(host)? {
                return Ok(start);
            }
        }
    }
}
