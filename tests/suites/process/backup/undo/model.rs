//! Histories and undos against a model. `QUORATE_UNDO_SEEDS` sets the number of seeds.

use std::collections::BTreeMap;

use world::{Rng as _, SplitMix};

use super::*;

#[derive(Clone, Debug, PartialEq)]
struct Stored {
    value: String,
    lease: i64,
}

#[derive(Default)]
struct Model {
    /// Each has its revision, its key, and what it stores unless it is a deletion.
    changes: Vec<(i64, String, Option<Stored>)>,
    /// The one that exists, or 0.
    lease: i64,
}

impl Model {
    fn state(&self, revision: i64) -> BTreeMap<&str, &Stored> {
        let changes = self.changes.iter().filter(|change| change.0 <= revision);
        let last = BTreeMap::from_iter(changes.map(|(_, key, value)| (&**key, value.as_ref())));
        last.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }

    fn delete(&mut self, revision: i64, selects: impl Fn(&str, &Stored) -> bool) {
        let keys = self.state(i64::MAX).into_iter().filter(|(key, stored)| selects(key, stored));
        self.changes
            .extend(Vec::from_iter(keys.map(|(key, _)| (revision, key.to_owned(), None))));
    }

    fn change(&mut self, shell: &Shell<'_>, rng: &mut SplitMix) {
        let (key, value) = (format!("m/{}/{}", rng.below(2), rng.below(3)), rng.below(1 << 30).to_string());
        let revision = |line: String| shell.json(&line)["header"]["revision"].as_i64().unwrap();
        match rng.below(8) {
            0 => self.delete(revision(format!("etcdctl del --prefix {}", &key[..4])), |it, _| it[..4] == key[..4]),
            1 if self.lease != 0 => {
                let lease = std::mem::take(&mut self.lease);
                self.delete(revision(format!("etcdctl lease revoke {lease:x}")), |_, stored| {
                    stored.lease == lease
                });
            }
            choice => {
                if self.lease == 0 {
                    self.lease = shell.json("etcdctl lease grant 100000")["ID"].as_i64().unwrap();
                }
                let lease = if choice < 4 { self.lease } else { 0 };
                let revision = revision(format!("etcdctl put {key} {value} --lease={lease:x}"));
                self.changes.push((revision, key, Some(Stored { value, lease })));
            }
        }
    }

    fn check_state(&self, shell: &Shell<'_>) {
        let kvs = shell.json("etcdctl get --prefix m/")["kvs"].take();
        let leases = kvs.as_array().into_iter().flatten().map(|kv| kv["lease"].as_i64().unwrap_or(0));
        assert!(leases.eq(self.state(i64::MAX).values().map(|stored| stored.lease)), "{kvs}");
    }

    fn check_history(&self, shell: &Shell<'_>, since: i64, options: &str) {
        let history = shell.json(&format!("etcdctl history --prefix m/ --values --since={since} {options}"));
        assert_eq!(
            [&history["period"]["after"], &history["period"]["through"]],
            [since - 1, shell.revision()]
        );
        assert!(
            history["period"]["gaps"]
                .as_array()
                .unwrap()
                .iter()
                .all(|gap| gap["isRestore"] == true),
            "{history}"
        );
        let listed = history["changes"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| json!([it["revision"], it["key"], (it["operation"] != "delete").then(|| &it["value"][0])]));
        let expected = self.changes.iter().filter(|change| change.0 >= since);
        let expected =
            expected.map(|(revision, key, stored)| json!([revision, key, stored.as_ref().map(|it| &it.value)]));
        assert_eq!(Value::from_iter(listed), Value::from_iter(expected));
    }

    /// Another client writes between the plan and its confirmation, and the first attempt is killed.
    fn check_undo(&mut self, shell: &Shell<'_>, rng: &mut SplitMix, to: i64, options: &str) {
        let recreates = rng.below(2) == 0;
        let flags = format!("--delete-later --recreate-leased={recreates} --to={to} {options}");
        let plan = shell.json(&format!("etcdctl undo --prefix m/ {flags}"));
        let (seen, command) = (plan["planRevision"].as_i64().unwrap(), plan["command"].as_str().unwrap());
        self.change(shell, rng);
        let changed = shell.revision();
        shell.run(&format!("timeout -s KILL 0.{:03} {command}", 1 + rng.below(60)));
        // The second run is a supervisor's retry.
        for _ in 0..2 {
            shell.run(command);
        }
        let (then, planned, now) = (self.state(to), self.state(seen), self.state(changed));
        let keys = std::collections::BTreeSet::from_iter(then.keys().chain(planned.keys()).copied());
        let value = |stored: Option<&&Stored>| stored.map(|it| it.value.clone());
        let differing = Vec::from_iter(keys.into_iter().filter(|key| value(then.get(key)) != value(planned.get(key))));
        assert_eq!(plan["steps"].as_array().unwrap().len(), differing.len());
        let write = |key: &str| {
            let Some(then) = then.get(key) else { return Some(None) };
            let lease = match planned.get(key).map_or(0, |it| it.lease) {
                0 if then.lease == 0 || recreates && then.lease == self.lease => then.lease,
                0 => return None,
                held => held,
            };
            Some(Some(Stored {
                lease,
                value: then.value.clone(),
            }))
        };
        let untouched = differing.into_iter().filter(|key| planned.get(key) == now.get(key));
        let mut writes = Vec::from_iter(untouched.filter_map(|key| Some((changed + 1, key.to_owned(), write(key)?))));
        assert_eq!(shell.revision(), changed + i64::from(!writes.is_empty()));
        // The order within the transaction is the plan's.
        writes.sort_by_key(|write| plan["steps"].as_array().unwrap().iter().position(|step| step["key"] == write.1));
        self.changes.extend(writes);
        self.check_state(shell);
        self.check_history(shell, changed.min(seen + 1), options);
    }
}

#[tokio::test]
async fn histories_are_complete_and_undos_exact_across_compactions_restores_and_encryption() {
    use age::secrecy::ExposeSecret as _;
    for seed in 1..=std::env::var("QUORATE_UNDO_SEEDS").map_or(2, |count| count.parse().unwrap()) {
        let (key, mut rng, mut model) = (age::pq::Identity::generate(), SplitMix(seed), Model::default());
        let mut fixture = BackupMember::new(&[&format!("--backup-recipients={}", key.to_public())]);
        let identity = fixture.dir.path().join("backup.key");
        fs::write(&identity, key.to_string().expose_secret()).unwrap();
        let options = format!("--identity={}", identity.display());
        let mut restored_to = 0;
        for life in 1..=2 {
            let member = fixture.spec.start();
            let has_snapshot = || fixture.histories().get(life - 1).is_some_and(|it| it.restorable().is_some());
            until(async || ensure(has_snapshot(), "no snapshot"), || member.log_text()).await;
            let shell = Shell(&member);
            let start = back_up(&member).await;
            if life > 1 {
                let undo = |to: i64| format!("etcdctl undo --prefix '' --to={to} {options}");
                shell.ok(&undo(restored_to));
                shell.fails(&undo(restored_to + 1), "a restore has discarded");
            }
            for _ in 0..25 {
                let earlier = model
                    .changes
                    .get(rng.below(model.changes.len() as u64 + 1) as usize)
                    .map_or(start, |it| it.0);
                match rng.below(10) {
                    0 => {
                        back_up(&member).await;
                        shell.compact();
                    }
                    1 => take_snapshot(&member).await,
                    2 => model.check_history(&shell, earlier, &options),
                    3 => model.check_undo(&shell, &mut rng, earlier, &options),
                    _ => model.change(&shell, &mut rng),
                }
            }
            // The restore loses the changes after this revision.
            let kept = back_up(&member).await;
            let lost = shell.json("etcdctl put m/0/0 lost")["header"]["revision"].as_i64().unwrap();
            model.changes.push((
                lost,
                "m/0/0".to_owned(),
                Some(Stored {
                    value: "lost".to_owned(),
                    lease: 0,
                }),
            ));
            back_up(&member).await;
            shell.compact();
            model.check_history(&shell, 2, &options);
            shell.fails("etcdctl history --prefix m/ --since=1h", "is not read");
            assert!(member.terminate().success());
            restored_to = kept;
            model.changes.retain(|change| change.0 <= kept);
            fixture.spec.data = fixture.dir.path().join(format!("restored {life}"));
            let url = ::backup::with_identity(&fixture.url, identity.to_str().unwrap());
            let restored = Restore {
                bump_revision: 1000,
                mark_compacted: true,
                ..restore_options(&url, &fixture.spec.data, Until::Revision(kept))
            };
            restore(&disk(), &restored, etcdutl::log_nowhere).unwrap();
        }
    }
}
