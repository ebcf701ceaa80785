//! Files that appear after a startup has judged the disk.

use wal::{Wal, WalBatch};
use world::sim::SimDisk;

use super::waiting::damage;
use super::*;
use crate::bootstrap;

fn on_disk(name: &str) -> Config {
    Config {
        data_dir: "/data".into(),
        ..config(name, &["a", "b", "c"])
    }
}

fn files(database: &[u8]) -> Fingerprint {
    let (disk, config) = (SimDisk::new(), on_disk("a"));
    disk.install_file(&config.db_path(), database).unwrap();
    Fingerprint::take(&disk.dyn_disk(), &config)
}

fn surveyed(statuses: [Status; 2]) -> Event {
    let responses = ["b", "c"]
        .into_iter()
        .zip(statuses)
        .map(|(name, status)| Response { url: url(name), status });
    Event::Surveyed(Survey {
        failures: Vec::new(),
        responses: responses.collect(),
        callers: Vec::new(),
        local: ROOMY,
    })
}

/// Changes the files just before the last event, which would otherwise lead to the action `expected`.
fn assert_abandons(events: &[Event], expected: &str) {
    let prepare = || {
        let mut lifecycle = starting();
        let (last, earlier) = events.split_last().unwrap();
        for (event, number) in earlier.iter().zip(0..) {
            lifecycle.feed(Duration::from_secs(number), event.clone());
        }
        assert_eq!(lifecycle.step(LATER, last.clone()), Action::Recheck(Duration::ZERO), "{expected}");
        lifecycle
    };
    let planned = format!("{:?}", prepare().step(LATER, Event::Rechecked(None)));
    assert!(planned.contains(expected), "{planned} instead of {expected}");

    let mut lifecycle = prepare();
    let complete = files(b"all of it");
    for found in [files(b"a part"), complete.clone()] {
        let action = lifecycle.step(LATER, Event::Rechecked(Some(found)));
        assert!(matches!(action, Action::Recheck(_)), "{action:?}");
        assert_eq!(lifecycle.empty_for(), None);
    }
    assert_eq!(
        lifecycle.step(LATER, Event::Rechecked(Some(complete))),
        Action::Start(Entry::Stored)
    );
    assert_ne!(lifecycle.feed(LATER, events[0].clone()), Action::Exit(End::Failed));
}

#[test]
fn no_irreversible_step_follows_a_change_of_the_files() {
    let listed = || Event::Listed(on_disk("a").initial_cluster);
    let done = || Event::Done(Ok(()));
    let admitted = || Event::Admitted(Ok(Vec::new()));
    let working = || {
        surveyed([2, 3].map(|id| Status {
            token: Some(token_hash("etcd-cluster")),
            ..donor(id)
        }))
    };
    let all_empty = || surveyed(["b", "c"].map(|name| empty(&on_disk(name))));
    assert_abandons(&[Event::Empty(None), listed(), Event::Surveyed(Survey::default())], "Survey");
    assert_abandons(&[Event::Empty(None), listed(), working()], "is_trial: false");
    assert_abandons(&[Event::Empty(None), listed(), all_empty(), all_empty(), done()], "Form");

    let replacement = [unusable(), listed(), working(), admitted(), done(), admitted(), done()];
    for (count, expected) in [(4, "MarkReplacing"), (5, "is_trial: false"), (6, "SetAside"), (7, "Join")] {
        assert_abandons(&replacement[..count], expected);
    }

    let offer = Offer {
        token: 1,
        size: 0,
        message: raftpb::Message::default(),
    };
    let repair = [
        Event::StartFailed(Some(damage(true))),
        working(),
        Event::Offered(Ok(Box::new(offer))),
        Event::Room(Ok(1)),
        Event::Fetched(Ok(bytes::Bytes::new())),
        done(),
    ];
    assert_abandons(&repair[..3], "BeginCopy");
    assert_abandons(&repair, "InstallCopy");
}

#[test]
fn a_file_that_appears_during_or_after_a_startup_is_a_change() {
    let config = on_disk("a");
    for path in [config.db_path(), config.wal_dir().join("0.wal")] {
        let disk = SimDisk::new();
        let mut storage = Storage::new(&disk.dyn_disk(), &config);
        storage.begin_start();
        disk.install_file(&path, b"damaged").unwrap();
        storage.end_start(&Event::Empty(None));
        assert!(storage.recheck().is_some());

        storage.begin_start();
        storage.end_start(&unusable());
        for task in [Task::MarkReplacing, Task::SetAside(corrupt_page())] {
            storage.run(task, LATER);
            assert_eq!(storage.recheck(), None);
        }
        disk.install_file(&path, b"intact").unwrap();
        assert!(storage.recheck().is_some());
    }
}

#[test]
fn an_unconfirmed_member_discards_no_wal_that_has_followed_a_leader() {
    let (disk, config) = (SimDisk::new().dyn_disk(), on_disk("a"));
    drop(bootstrap::open(&disk, &config, Duration::ZERO, 1).unwrap());
    disk.remove_dir_all(&config.wal_dir()).unwrap();
    let mut mounted = Wal::create(&disk, &config.wal_dir(), b"metadata", wal::Options::default()).unwrap();
    let entries = [raftpb::Entry {
        index: Some(1),
        term: Some(2),
        ..raftpb::Entry::default()
    }];
    mounted
        .append(&WalBatch {
            entries: &entries,
            hard_state: None,
        })
        .unwrap();
    mounted.close().unwrap();
    let event = Storage::new(&disk, &config).run(Task::DiscardUnconfirmed, LATER);
    assert!(matches!(&event, Event::Done(Err(text)) if text.contains("are kept")), "{event:?}");
    assert!(bootstrap::has_log(&disk, &config).unwrap());
}
