//! Directories whose files disagree about the membership or the history.

use super::*;

#[test]
fn divergent_histories_are_refused() {
    let cluster = Cluster::new(3, "a");
    cluster.put(0, 7);
    let expected = [
        "different histories",
        "a quorum of the other directories lacks",
        "etcdutl recover --data-dir=",
    ];
    assert_refused(cluster.recover(&[0, 1, 2]), &expected);
    cluster.append(1, &[(EntryType::EntryNormal, Bytes::new())]);
    assert_refused(cluster.recover(&[0, 1]), &["different entries at Raft index 4"]);
}

#[test]
fn an_uncommitted_removal_does_not_shrink_the_quorum() {
    for (voters, expected) in [
        (3, "that reached only m1, m2."),
        (3, "fence the old members (m1, m2)"),
        (2, "new one-member cluster"),
    ] {
        let cluster = Cluster::new(voters, "a");
        let remove = MemberChange::Remove(cluster.id_of(1)).to_entry(99, None);
        cluster.append_with_commit(0, &[(EntryType::EntryConfChange, remove)], 0);
        assert_contains(&cluster.recover(&[0]).unwrap(), &[expected]);
    }
}

#[test]
fn a_member_that_no_database_lists_keeps_its_own_name_and_address() {
    let cluster = Cluster::new(3, "a");
    let id = api::MemberId(cluster.id_of(2));
    cluster.change_database(2, |batch| batch.delete(Bucket::Members, schema::member_key(id)));
    let report = cluster.recover(&[2]).unwrap();
    assert_contains(&report, &["cluster: m2", "fence the old members (m0, m1)"]);
    assert!(!report.contains("Warning"), "{report}");
}

#[test]
fn a_member_that_no_file_describes_gets_a_placeholder_url_and_a_warning() {
    let cluster = Cluster::new(3, "a");
    cluster.put(2, 2);
    let id = api::MemberId(cluster.id_of(2));
    cluster.change_database(2, |batch| batch.delete(Bucket::Members, schema::member_key(id)));
    corrupt(&cluster.wal_segment(2), b"http://127.0.0.1:14004");
    let expected = [
        "Warning: no file has this member's name, and it gets the peer URL http://localhost:2380.",
        "etcdctl member update",
        "fence the old members (m0, m1)",
    ];
    assert_contains(&cluster.recover(&[2]).unwrap(), &expected);
    assert_eq!(cluster.recovered_keys(), 2);
    fs::rename(cluster.temp.path().join("new"), cluster.dir(3)).unwrap();
    let urls: Vec<_> = cluster.members(3).into_iter().map(|member| member.peer_urls).collect();
    assert_eq!(urls, [["http://localhost:2380"]]);
}

#[test]
fn a_database_and_a_wal_of_different_clusters_are_refused_by_startup_too() {
    let (cluster, other) = (Cluster::new(3, "a"), Cluster::new(3, "b"));
    cluster.put(0, 2);
    fs::copy(other.database(0), cluster.database(0)).unwrap();
    assert_refused(cluster.recover(&[0]), &["belong to different clusters"]);
    let config = lifecycle::Config::single("m0", cluster.dir(0), "", "");
    let error = lifecycle::open(&disk(), &config, std::time::Duration::ZERO, 1).err().unwrap();
    assert!(error.to_string().contains("belong to different clusters"), "{error}");
}

#[test]
fn a_database_from_before_a_restore_does_not_win_by_its_index() {
    let cluster = Cluster::new(3, "a");
    cluster.put(0, 2);
    let mut applier = lifecycle::OfflineApplier::open(&disk(), &cluster.database(0)).unwrap();
    let log = wal::read(&disk(), &cluster.dir(0).join("member/wal"), &walpb::Snapshot::default()).unwrap();
    log.entries[3..].iter().for_each(|entry| applier.apply(entry).unwrap());
    applier.commit().unwrap();
    drop(applier);
    cluster.change_database(1, |batch| batch.put(Bucket::Meta, schema::CONSISTENT_INDEX, schema::encode_u64(99)));
    assert_refused(cluster.recover(&[0, 1]), &["but a lower revision"]);
}

#[test]
fn a_wal_that_is_cut_off_is_not_called_lossless() {
    let cluster = Cluster::new(1, "token");
    cluster.put(0, 5);
    let segment = cluster.dir(0).join("member/wal/0000000000000000-0000000000000000.wal");
    let bytes = fs::read(&segment).unwrap();
    fs::write(&segment, &bytes[..bytes.windows(5).position(|found| found == b"new 3").unwrap()]).unwrap();
    let result = recover_with_options(&cluster, &cluster.dir(0), &[], &etcdutl::RecoverOptions::default());
    assert_refused(result, &["a recovery would keep nothing more", "Possible data loss"]);
}

#[test]
fn a_database_that_is_ahead_of_every_wal_gets_a_warning() {
    let cluster = Cluster::new(3, "token");
    cluster.put(0, 5);
    let dry_run = etcdutl::RecoverOptions {
        is_dry_run: true,
        ..etcdutl::RecoverOptions::default()
    };
    let warns = || {
        recover_with_options(&cluster, &cluster.dir(0), &[], &dry_run)
            .unwrap()
            .contains("ahead of every WAL")
    };
    assert!(!warns());
    let (backend, mut committer) = Backend::open(&disk(), &cluster.database(0), Options::default()).unwrap();
    let mut batch = Batch::new();
    batch.set_consistent_index(api::RaftIndex(100), api::Term(2));
    backend.append(batch);
    committer.commit().unwrap();
    drop((backend, committer));
    assert!(warns());
}

#[test]
fn a_later_cluster_without_its_wal_is_not_ignored_for_the_old_directories() {
    let (cluster, restored) = (Cluster::new(3, "a"), Cluster::new(3, "b"));
    cluster.recover(&[0]).unwrap();
    fs::rename(cluster.temp.path().join("new"), cluster.dir(3)).unwrap();
    for dir in [cluster.dir(3), restored.dir(0)] {
        fs::remove_dir_all(dir.join("member/wal")).unwrap();
    }
    for order in [[3, 1, 2], [1, 2, 3]] {
        assert_refused(cluster.recover(&order), &["m3 was already recovered"]);
    }
    let command = format!("etcdutl recover --data-dir={} --output-dir", restored.dir(0).display());
    let result = cluster.recover_from(vec![restored.dir(0), cluster.dir(1), cluster.dir(2)]);
    assert_refused(result, &["belongs to another cluster", &command]);
    restored.recover(&[0]).unwrap();
}

#[test]
fn a_cluster_with_a_higher_revision_is_offered_with_all_its_directories() {
    let cluster = Cluster::new(3, "a");
    for member in [3, 4] {
        cluster.recover(&[0]).unwrap();
        fs::rename(cluster.temp.path().join("new"), cluster.dir(member)).unwrap();
        // Members that were added later have no lineage.
        fs::remove_file(cluster.dir(member).join("member/predecessor")).unwrap();
    }
    let command = format!("--data-dir={} --compare={} ", cluster.dir(3).display(), cluster.dir(4).display());
    assert_refused(cluster.recover(&[1, 3, 2, 4]), &["may be the later one", &command]);
}

#[test]
fn a_damaged_database_without_later_keys_loses_to_an_intact_one() {
    let cluster = Cluster::new(3, "a");
    cluster.change_database(0, |batch| batch.set_consistent_index(api::RaftIndex(4), api::Term(2)));
    fs::remove_dir_all(cluster.dir(0).join("member/wal")).unwrap();
    fs::write(cluster.dir(0).join("member/quarantine"), "unreadable").unwrap();
    assert_refused(cluster.recover(&[0]), &["accept the damaged data"]);
    assert_contains(
        &cluster.recover(&[1, 0]).unwrap(),
        &["Possible data loss", "up to index 4 were committed"],
    );
}

#[test]
fn each_of_several_histories_is_offered_with_the_wal_that_continues_it() {
    let cluster = Cluster::new(5, "a");
    cluster.put(0, 2);
    cluster.put(1, 7);
    cluster.append(2, &[(EntryType::EntryNormal, Bytes::new())]);
    fs::remove_file(cluster.database(1)).unwrap();
    let [first, second, third] = [0, 1, 2].map(|member| cluster.dir(member).display().to_string());
    let commands = [
        format!("--data-dir={first} --compare={second} --output"),
        format!("--data-dir={third} --output"),
    ];
    assert_refused(cluster.recover(&[0, 1, 2]), &[&commands[0], &commands[1]]);
    cluster.recover(&[0, 1]).unwrap();
    assert_eq!(cluster.recovered_keys(), 7);
}

/// Runs the command on the last line of the advice.
fn follow(failure: &Failure) {
    let advice = failure.to_stderr(true);
    let binaries = Path::new(env!("CARGO_BIN_EXE_etcdutl")).parent().unwrap();
    let path = format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap());
    let mut shell = std::process::Command::new("sh");
    let output = shell
        .args(["-c", advice.lines().last().unwrap()])
        .env("PATH", path)
        .output()
        .unwrap();
    assert!(output.status.success(), "{advice}{output:?}");
}

#[test]
fn a_recovered_member_without_its_database_keeps_the_writes_in_its_wal() {
    let mut cluster = Cluster::new(5, "a");
    cluster.put(1, 7);
    cluster.recover(&[0, 1]).unwrap();
    fs::rename(cluster.temp.path().join("new"), cluster.dir(5)).unwrap();
    cluster.voters = 1;
    cluster.put(5, 9);
    // Only the WAL is left, as on a separate disk.
    fs::remove_dir_all(cluster.dir(5).join("member/snap")).unwrap();
    fs::remove_file(cluster.dir(5).join("member/predecessor")).unwrap();
    assert_refused(cluster.recover(&[5]), &["add --compare for every directory"]);
    assert_refused(cluster.recover(&[5, 0]), &["do not reproduce"]);
    let other_bump = Recover {
        data_dir: cluster.dir(5),
        compare: vec![cluster.dir(0), cluster.dir(1)],
        output_dir: None,
        bump_revision: 2000,
    };
    assert_refused(
        recover(&disk(), &other_bump, &etcdutl::RecoverOptions::default(), etcdutl::log_line),
        &["do not reproduce"],
    );

    let unrelated = Cluster::new(1, "b");
    let dirs = vec![cluster.dir(5), unrelated.dir(0), cluster.dir(1), cluster.dir(0)];
    follow(&cluster.recover_from(dirs).unwrap_err());
    assert_eq!(cluster.recovered_keys(), 9);
}

#[test]
fn originals_that_the_recovery_did_not_have_do_not_prevent_its_repetition() {
    for further_puts in [7, 8] {
        let mut cluster = Cluster::new(3, "a");
        cluster.put(0, further_puts);
        cluster.put(1, 7);
        cluster.recover(&[1]).unwrap();
        fs::rename(cluster.temp.path().join("new"), cluster.dir(3)).unwrap();
        cluster.voters = 1;
        cluster.put(3, 9);
        fs::remove_file(cluster.database(3)).unwrap();
        follow(&cluster.recover(&[3, 0, 1]).unwrap_err());
        assert_eq!(cluster.recovered_keys(), 9);
    }
}

#[test]
fn a_repeated_recovery_leaves_out_the_originals_that_would_complete_a_quorum() {
    let mut cluster = Cluster::new(3, "a");
    cluster.put(1, 7);
    fs::remove_file(cluster.database(1)).unwrap();
    cluster.recover(&[0, 1]).unwrap();
    fs::rename(cluster.temp.path().join("new"), cluster.dir(3)).unwrap();
    cluster.put(2, 3);
    cluster.voters = 1;
    cluster.put(3, 9);
    fs::remove_file(cluster.database(3)).unwrap();
    let advice = cluster.recover(&[3, 0, 1, 2]).unwrap_err();
    assert_eq!(advice.to_stderr(true).lines().last().unwrap().matches("--compare=").count(), 2);
    follow(&advice);
    assert_eq!(cluster.recovered_keys(), 9);
}

#[test]
fn two_results_of_the_same_recovery_that_have_run_are_different_clusters() {
    let mut cluster = Cluster::new(3, "a");
    for result in [3, 4] {
        cluster.recover(&[0]).unwrap();
        fs::rename(cluster.temp.path().join("new"), cluster.dir(result)).unwrap();
    }
    cluster.voters = 1;
    cluster.put(3, 2);
    assert_refused(
        cluster.recover(&[4, 3]),
        &["m3 belongs to another cluster, which may be the later one"],
    );
    cluster.put(4, 5);
    assert_refused(cluster.recover(&[3, 4]), &["m4: belongs to another cluster"]);
}

#[test]
fn the_subdirectory_member_is_not_taken_for_an_empty_data_directory() {
    let cluster = Cluster::new(3, "a");
    let (member, renamed) = (cluster.dir(0).join("member"), cluster.dir(0).join("member.lost"));
    assert_refused(
        cluster.recover_from(vec![member.clone()]),
        &["but the subdirectory of one", "/m0 instead"],
    );
    fs::rename(member, &renamed).unwrap();
    follow(&cluster.recover_from(vec![renamed]).unwrap_err());
    cluster.recover_from(vec![cluster.dir(0).join("member.lost.dir")]).unwrap();
}
