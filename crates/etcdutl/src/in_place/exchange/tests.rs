use world::sim::{Fault, SimDisk};

use super::*;

fn config(wal_dir: Option<&str>) -> Config {
    Config {
        wal_dir: wal_dir.map(PathBuf::from),
        ..Config::single("m0", "/data".into(), "", "")
    }
}

fn files(set: &Set) -> [PathBuf; 3] {
    [set.member.join("checksums"), set.snap.join("db"), set.wal.join("0-0.wal")]
}

fn contents(disk: &DynDisk, set: &Set) -> [Option<u64>; 3] {
    files(set).map(|path| disk.open(&path, OpenMode::Read).and_then(|file| file.len()).ok())
}

/// What a command does. The new files have two bytes, and the old ones one.
fn command(sets: &Sets<'_>) -> Result<(), Failure> {
    sets.settle()?;
    if !sets.records()?.is_empty() {
        return Ok(());
    }
    for path in files(&Set::of(&Config::single("", sets.config.recovery_dir(), "", ""))) {
        sets.create(path.parent().unwrap())?;
        sets.copy(Path::new("/source"), &path).map_err(failed("write", &path))?;
    }
    sets.spread()?;
    sets.prepare(None)?;
    sets.exchange(Record {
        installed: STAGED.to_owned(),
        kept: sets.unused_name(BEFORE),
        ..Record::default()
    })
}

#[test]
fn an_interruption_at_any_point_loses_nothing_and_the_same_command_continues() {
    let layouts = [
        (None, [false; 3]),
        (Some("/wal"), [false, false, true]),
        (None, [true, false, false]),
        (None, [true; 3]),
    ];
    for (wal_dir, volumes) in layouts {
        let config = &config(wal_dir);
        let live = Set::of(config);
        for (call, loses_power) in (1..).flat_map(|call| [(call, false), (call, true)]) {
            let simulated = SimDisk::new();
            simulated.install_file(Path::new("/source"), b"22").unwrap();
            files(&live).iter().for_each(|path| simulated.install_file(path, b"1").unwrap());
            simulated.fault_at(simulated.calls() + call, Fault::Kill);
            let disk = &simulated.dyn_disk();
            let sets = Sets { disk, config, volumes };
            let calls = simulated.calls();
            let _ = command(&sets);
            if simulated.calls() < calls + call {
                break;
            }
            let simulated = if loses_power { simulated.crash(call) } else { simulated.kill() };
            let disk = &simulated.dyn_disk();
            let sets = Sets { disk, config, volumes };
            let may_start = !disk.exists(&config.recovery_plan()).unwrap();
            let found = contents(disk, &live);
            assert!(!may_start || [[Some(1); 3], [Some(2); 3]].contains(&found), "{volumes:?} {call}");
            command(&sets).unwrap();
            assert_eq!(contents(disk, &live), [Some(2); 3], "{volumes:?} {call}");
            let [record] = &sets.records().unwrap()[..] else {
                panic!("{volumes:?} {call}")
            };
            assert_eq!(contents(disk, &sets.named(&record.kept)), [Some(1); 3], "{volumes:?} {call}");
        }
    }
}

#[test]
fn a_set_is_not_installed_while_one_of_its_volumes_is_missing() {
    let (simulated, config) = (SimDisk::new(), config(Some("/wal")));
    simulated.install_file(Path::new("/source"), b"22").unwrap();
    let disk = simulated.dyn_disk();
    let sets = Sets::new(&disk, &config);
    command(&sets).unwrap();
    disk.rename(Path::new("/wal"), Path::new("/unmounted")).unwrap();
    sets.prepare(None).unwrap();
    let undo = Record {
        installed: BEFORE.to_owned(),
        kept: UNDONE.to_owned(),
        ..Record::default()
    };
    assert_eq!(sets.exchange(undo).unwrap_err().text, "/wal/before-recovery is missing");
}

#[test]
fn a_record_names_no_other_place_than_a_set() {
    let (disk, config) = (SimDisk::new().dyn_disk(), config(None));
    let sets = Sets::new(&disk, &config);
    sets.prepare(None).unwrap();
    let record = Record {
        version: 1,
        installed: STAGED.to_owned(),
        kept: "../etc".to_owned(),
        ..Record::default()
    };
    sets.write(&record).unwrap();
    assert!(sets.settle().unwrap_err().text.contains("is corrupt"));
}
