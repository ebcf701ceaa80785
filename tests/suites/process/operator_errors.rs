//! Operator errors: wrong peer URLs; data directories that are copied, swapped or from another cluster; and
//! `--force-new-cluster` while other members run. The log must explain the error, and the other members keep serving.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use api::pb::etcdserverpb as pb;

use testkit::cluster::{Cluster, ConfigStyle, MEMBER_ADD, MEMBER_LIST, PUT, configure, flags, named_spec};
use testkit::files::copy_tree;
use testkit::member::MemberSpec;
use testkit::requests::is_healthy;
use testkit::wait::{self, WAIT_TIMEOUT, ensure};

/// Short timeouts, because these tests lose and regain the quorum repeatedly.
const FAST_ELECTIONS: [(&str, &str); 2] = [("heartbeat-interval", "50"), ("election-timeout", "500")];

/// One operator error on a running cluster of three, and its expected result.
struct Mistake {
    description: &'static str,
    make: fn(&mut Cluster),
    /// The member that must fail to start, and the reason that it logs.
    fails_to_start: Option<(usize, &'static str)>,
    /// The member that must log the problem and keep running, and its message.
    warning: Option<(usize, &'static str)>,
}

const MISTAKES: &[Mistake] = &[
    Mistake {
        description: "a member comes back with a copy of another one's data directory",
        make: |cluster| {
            stop(cluster, &[0, 1]);
            fs::remove_dir_all(&cluster.specs[1].data).unwrap();
            copy_tree(&cluster.specs[0].data, &cluster.specs[1].data);
            cluster.restart(0);
            wait_until_healthy(cluster, 0);
            cluster.restart(1);
        },
        fails_to_start: Some((1, "is already running")),
        warning: None,
    },
    Mistake {
        description: "two members come back with each other's data directories",
        make: |cluster| {
            stop(cluster, &[0, 1]);
            let aside = cluster.specs[0].data.with_extension("aside");
            fs::rename(&cluster.specs[0].data, &aside).unwrap();
            fs::rename(&cluster.specs[1].data, &cluster.specs[0].data).unwrap();
            fs::rename(&aside, &cluster.specs[1].data).unwrap();
            cluster.restart(0);
            cluster.restart(1);
        },
        fails_to_start: None,
        warning: Some((2, "another process responds at a member's peer URL")),
    },
    Mistake {
        description: "a member comes back with the data directory of another cluster",
        make: |cluster| {
            stop(cluster, &[1]);
            fs::remove_dir_all(&cluster.specs[1].data).unwrap();
            let dir = cluster.specs[1].data.parent().unwrap();
            let mut alone = named_spec(dir, 7);
            alone.data.clone_from(&cluster.specs[1].data);
            drop(alone.start());
            cluster.restart(1);
        },
        fails_to_start: None,
        warning: Some((0, "a member of another cluster")),
    },
    Mistake {
        description: "a member is made a cluster of its own while the others have a leader",
        make: |cluster| {
            stop(cluster, &[0]);
            force_new_cluster(cluster, 0, 1);
        },
        fails_to_start: Some((0, "still has a leader")),
        warning: None,
    },
];

#[tokio::test]
#[ignore = "long"]
async fn the_cluster_survives_each_mistake() {
    for mistake in MISTAKES {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::start_with(dir.path(), None, &FAST_ELECTIONS);
        cluster.put(0, "before", "1").await;
        cluster.wait_for_convergence().await;
        (mistake.make)(&mut cluster);
        if let Some((index, reason)) = mistake.fails_to_start {
            let mut refused = cluster.members[index].take().expect("the member was started");
            assert!(!refused.wait_for_exit(WAIT_TIMEOUT).success(), "{}", mistake.description);
            assert!(
                cluster.log(index).contains(reason),
                "{}:\n{}",
                mistake.description,
                cluster.log(index)
            );
        }
        if let Some((index, message)) = mistake.warning {
            wait_until_logged(&cluster, index, message).await;
        }
        cluster.put(2, "after", "2").await;
        assert_eq!(
            cluster.get(2, "before", false).await.as_deref(),
            Some("1"),
            "{}",
            mistake.description
        );
        for (index, member) in cluster.members.iter_mut().enumerate() {
            assert!(
                member.as_mut().is_none_or(|member| member.is_running()),
                "{}: m{index} has exited",
                mistake.description
            );
        }
    }
}

/// The fourth member's peer URL is that of the first, under another host name. The other three report it and keep
/// serving.
#[tokio::test]
async fn an_aliased_peer_url_is_logged_and_tolerated() {
    let dir = tempfile::tempdir().unwrap();
    let mut specs: Vec<_> = (0..3).map(|index| named_spec(dir.path(), index)).collect();
    let urls: Vec<String> = specs
        .iter()
        .enumerate()
        .map(|(index, spec)| format!("m{index}=http://127.0.0.1:{}", spec.peer_port))
        .collect();
    let initial = format!("{},m3=http://localhost:{}", urls.join(","), specs[0].peer_port);
    for (index, spec) in specs.iter_mut().enumerate() {
        let flags = flags(index, spec, "http", &initial, "new");
        configure(spec, dir.path(), index, &flags, ConfigStyle::Equals);
        spec.bootstrap_as_etcd();
    }
    let mut cluster = Cluster {
        members: specs.iter().map(|spec| Some(spec.spawn())).collect(),
        specs,
        tls: None,
    };
    cluster.put(0, "k", "v").await;
    wait_until_logged(&cluster, 0, "this process itself").await;
    wait_until_logged(&cluster, 1, "(m0)").await;
    cluster.put(2, "k", "w").await;
    assert!(cluster.members.iter_mut().flatten().all(|member| member.is_running()));
}

/// The peer URL of a new member must not be another member's peer or client address. The new voter would count toward
/// the quorum and never start, which stops a cluster of one.
#[tokio::test]
async fn member_add_rejects_an_address_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let mut spec = named_spec(dir.path(), 0);
    let initial = format!("m0=http://127.0.0.1:{}", spec.peer_port);
    let flags = flags(0, &spec, "http", &initial, "new");
    configure(&mut spec, dir.path(), 0, &flags, ConfigStyle::Equals);
    let other = MemberSpec::new(&dir.path().join("other"));
    fs::create_dir(dir.path().join("other")).unwrap();
    let _other = other.start();
    let taken = [spec.peer_port, spec.client_port, other.peer_port, foreign_etcd()];
    let cluster = Cluster {
        members: vec![Some(spec.spawn())],
        specs: vec![spec],
        tls: None,
    };
    cluster.put(0, "k", "v").await;
    for port in taken {
        let add = pb::MemberAddRequest {
            peer_ur_ls: vec![format!("http://localhost:{port}")],
            is_learner: false,
        };
        let refused = cluster.try_call::<pb::MemberAddResponse>(0, MEMBER_ADD, &add).await.unwrap_err();
        assert!(refused.contains("Peer URLs already exists"), "{refused}");
    }
    cluster.put(0, "k", "w").await;
    let list: pb::MemberListResponse = cluster.call(0, MEMBER_LIST, &pb::MemberListRequest::default()).await;
    assert_eq!(list.members.len(), 1);
}

/// Two members stop, and the first restarts with `--force-new-cluster`. The second returns with its old data, which is
/// newer than the first's. It must stop serving rather than form a second cluster with the third.
#[tokio::test]
#[ignore = "long"]
async fn force_new_cluster_causes_no_split_brain() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_with(dir.path(), None, &FAST_ELECTIONS);
    cluster.put(0, "before", "1").await;
    cluster.wait_for_convergence().await;
    stop(&mut cluster, &[0]);
    cluster.put(1, "between", "1").await;
    stop(&mut cluster, &[1]);
    let original_arguments = cluster.specs[0].arguments.clone();
    force_new_cluster(&mut cluster, 0, 1);
    wait_until_healthy(&cluster, 0);
    stop(&mut cluster, &[0]);
    cluster.specs[0].arguments = original_arguments;
    cluster.restart(0);
    wait_until_healthy(&cluster, 0);
    cluster.restart(1);
    crate::succession::await_superseded(&cluster.specs[1]).await;
    assert!(cluster.log(1).contains("permanently removed"), "{}", cluster.log(1));
    cluster.put(0, "after", "2").await;
    let put = pb::PutRequest {
        key: "beside".into(),
        ..Default::default()
    };
    let third = tokio::time::timeout(Duration::from_secs(2), cluster.try_call::<pb::PutResponse>(2, PUT, &put)).await;
    assert!(!matches!(third, Ok(Ok(_))), "a second cluster serves");
}

/// A peer port of another cluster that reports no birth, as etcd's does.
fn foreign_etcd() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            let head = "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: 1\r\nConnection: close\r\nContent-Length: 2";
            let _ = write!(stream, "{head}\r\n\r\n[]");
        }
    });
    port
}

fn stop(cluster: &mut Cluster, indexes: &[usize]) {
    for index in indexes {
        cluster.members[*index].take().expect("the member is running").terminate();
    }
}

/// Restarts a stopped member with `--force-new-cluster`, repeated `times` times.
fn force_new_cluster(cluster: &mut Cluster, index: usize, times: usize) {
    let arguments = cluster.specs[index].arguments.as_mut().expect("flags");
    arguments.extend(std::iter::repeat_n("--force-new-cluster".to_owned(), times));
    cluster.restart(index);
}

fn wait_until_healthy(cluster: &Cluster, index: usize) {
    let started = Instant::now();
    let endpoint = format!("127.0.0.1:{}", cluster.specs[index].client_port);
    while !is_healthy(&endpoint) {
        assert!(started.elapsed() < WAIT_TIMEOUT, "{}", cluster.log(index));
        std::thread::sleep(Duration::from_millis(10));
    }
}

async fn wait_until_logged(cluster: &Cluster, index: usize, text: &str) {
    wait::until(async || ensure(cluster.log(index).contains(text), text), || cluster.log(index)).await;
}

#[test]
fn a_backup_and_an_audit_log_apply_beside_a_configuration_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut spec = MemberSpec::new(dir.path());
    let initial = format!("m0=http://127.0.0.1:{}", spec.peer_port);
    let flags = flags(0, &spec, "http", &initial, "new");
    configure(&mut spec, dir.path(), 0, &flags, ConfigStyle::File);
    let path = |name| dir.path().join(name).display().to_string();
    spec.arguments
        .as_mut()
        .expect("the file is named")
        .push(format!("--audit-log={}", path("audit")));
    let target = testkit::member::backup_target(path("backup").as_ref());
    spec.environment.push(("ETCD_BACKUP_TO".to_owned(), target));
    let member = spec.start();
    let metrics = testkit::requests::http(&member.endpoint, "GET /metrics HTTP/1.1").expect("a response");
    assert!(metrics.contains("quorate_backup_behind_seconds{") && Path::new(&path("audit")).exists());
}

#[test]
fn a_check_of_the_settings_reads_their_files_and_creates_none() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("root-password"), " secret\n").expect("written");
    let ca = testkit::certificates::TestCa::new();
    ca.issue("own", &["localhost"], rcgen::ExtendedKeyUsagePurpose::ServerAuth, 2);
    let [cert, key, trusted] = ["own.pem", "own.key", "ca.pem"].map(|name| ca.path(name));
    let tls = format!(
        "--cert-file={cert} --key-file={key} --trusted-ca-file={trusted} --listen-client-urls=https://localhost:1 \
         --advertise-client-urls=https://localhost:1"
    );
    for (flags, expected) in [
        (
            "--auto-tls --listen-client-urls=https://a:1 --advertise-client-urls=https://a:1",
            "expected IP",
        ),
        (
            "--peer-auto-tls --log-outputs=log --audit-log=audit --quota-backend-bytes=4GiB",
            "are valid",
        ),
        (&format!("{tls} --client-crl-file=missing.crl"), "missing.crl"),
        ("--client-crl-file=a", "--client-crl-file has no effect"),
        ("--bootstrap-auth-dir=.", "a blank at one end"),
        ("--auth-token=jwt,priv-key=missing.key,sign-method=RS256", "Error"),
        (
            "--client-cert-auth --listen-client-urls=http://0.0.0.0:1 --advertise-client-urls=http://a:1",
            "admits anybody",
        ),
        (
            "--trusted-ca-file=a --listen-client-urls=http://0.0.0.0:1 --advertise-client-urls=http://a:1",
            "--trusted-ca-file has no effect",
        ),
        (
            "--auto-tls --client-crl-file=a --listen-client-urls=https://0.0.0.0:1 --advertise-client-urls=https://a:1",
            "--client-crl-file has no effect",
        ),
        (
            "--peer-auto-tls --peer-cert-allowed-cn=a --listen-peer-urls=https://0.0.0.0:1",
            "--peer-cert-allowed-cn has no effect",
        ),
        ("--peer-client-cert-auth --listen-peer-urls=http://0.0.0.0:1", "admits anybody"),
        (
            "--peer-client-cert-auth --peer-auto-tls --listen-peer-urls=https://127.0.0.1:1",
            "are valid",
        ),
        ("--client-cert-allowed-hostname=a", "--client-cert-allowed-hostname has no effect"),
        ("--trusted-ca-file=/dev/null", "has no certificate"),
        ("--backup-to=file:///dev/null/absent", "/dev/null/absent"),
        ("--audit-log=absent/audit", "--audit-log: "),
    ] {
        let mut command = Command::new(testkit::member::etcd_binary());
        command.arg("--check-config").args(flags.split(' ')).current_dir(&dir);
        let output = command.output().expect("it runs");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        assert!(text.contains(expected), "{flags}: {text}");
        assert_eq!(output.status.success(), expected == "are valid", "{flags}: {text}");
        assert_eq!(fs::read_dir(&dir).expect("a directory").count(), 1, "{flags}");
    }
}

#[test]
fn a_protection_that_the_configuration_file_overrides_is_named() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("etcd.yaml"), "backup-recipients: []\nbcrypt-cost: 12").expect("written");
    let mut command = Command::new(testkit::member::etcd_binary());
    command.args([
        "--check-config",
        "--config-file=etcd.yaml",
        "--backup-recipients=age1a",
        "--bcrypt-cost=12",
    ]);
    let log = String::from_utf8(command.current_dir(&dir).output().expect("it runs").stderr).expect("text");
    let warnings: Vec<&str> = log.lines().filter(|line| line.contains("overrides a protection")).collect();
    assert!(matches!(warnings[..], [only] if only.contains("backup-recipients")), "{log}");
}

#[test]
fn an_invalid_setting_in_the_configuration_file_is_logged_with_its_line() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("etcd.yaml");
    for (settings, expected) in [
        (
            "heartbeat-interval: 300\nelection-timeout: 1000",
            &[("heartbeat-interval", 2), ("election-timeout", 3)][..],
        ),
        ("zone: maybe\ninitial-cluster-state: maybe", &[("initial-cluster-state", 3)]),
        ("audit-log: audit\naudit-level: some", &[("audit-level", 3)]),
    ] {
        fs::write(&file, format!("name: m0\n{settings}\n")).expect("written");
        let mut etcd = Command::new(env!("CARGO_BIN_EXE_etcd"));
        let output = etcd
            .arg("--config-file")
            .arg(&file)
            .current_dir(dir.path())
            .output()
            .expect("etcd runs");
        let log = String::from_utf8_lossy(&output.stderr);
        let lines = log
            .lines()
            .filter(|line| line.contains("invalid setting in the configuration file"));
        let mut found: Vec<serde_json::Value> = lines.map(|line| serde_json::from_str(line).expect("JSON")).collect();
        found.sort_by_key(|entry| entry["line"].as_u64());
        assert_eq!(found.len(), expected.len(), "{log}");
        for (entry, (key, line)) in found.iter().zip(expected) {
            assert!(entry["key"] == *key && entry["line"] == *line, "{log}");
        }
    }
}
