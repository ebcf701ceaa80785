//! `etcdutl cluster`, as a process. OpenSSL judges the certificates; `tests/suites/kubelab` starts members from them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

const INIT: &str = "init a=192.0.2.1 b=[2001:db8::2] c=C.example.com. --output=prod";

struct Workspace(tempfile::TempDir);

impl Workspace {
    fn new() -> Workspace {
        Workspace(tempfile::tempdir().unwrap())
    }

    fn initialized() -> Workspace {
        let workspace = Workspace::new();
        workspace.succeed(INIT);
        workspace
    }

    fn run(&self, program: &str, words: &str) -> Output {
        Command::new(program).args(words.split(' ')).current_dir(&self.0).output().unwrap()
    }

    fn cluster(&self, words: &str) -> Output {
        self.run(env!("CARGO_BIN_EXE_etcdutl"), &format!("cluster {words}"))
    }

    /// Returns stdout and stderr.
    fn succeed(&self, words: &str) -> String {
        let output = self.cluster(words);
        assert!(output.status.success(), "{words}: {output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    fn fail_without_writing(&self, words: &str, reason: &str) {
        let (before, output) = (self.files(), self.cluster(words));
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && error.contains(reason), "{words}: {error}");
        assert_eq!(self.files(), before, "{words}");
    }

    fn openssl(&self, words: &str) {
        let output = self.run("openssl", words);
        assert!(output.status.success(), "{words}: {output:?}");
    }

    fn verifies(&self, ca: &str, options_and_file: &str) -> bool {
        self.run("openssl", &format!("verify -CAfile {ca} {options_and_file}"))
            .status
            .success()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Each file and directory, with its content.
    fn files(&self) -> BTreeMap<PathBuf, String> {
        let (mut files, mut directories) = (BTreeMap::new(), vec![self.0.path().to_owned()]);
        while let Some(directory) = directories.pop() {
            for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
                files.insert(path.clone(), fs::read_to_string(&path).unwrap_or_default());
                directories.extend(path.is_dir().then_some(path));
            }
        }
        files
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn setting(&self, host: &str, name: &str) -> String {
        variable(&self.path(&format!("prod/hosts/{host}/etcd.conf")), &format!("ETCD_{name}"))
    }

    /// The files that a command changes or deletes. Each `install.sh` follows the files beside it, and is left out.
    fn changes(&self, words: &str) -> Vec<String> {
        let before = self.files();
        self.succeed(words);
        let after = self.files();
        let changed = before.iter().filter(|(path, content)| after.get(*path) != Some(content));
        changed
            .filter(|(path, _)| !path.ends_with("install.sh"))
            .map(|(path, _)| path.strip_prefix(self.path("prod")).unwrap().display().to_string())
            .collect()
    }
}

fn variable(file: &Path, name: &str) -> String {
    let script = format!(". \"$0\"; printf %s \"${name}\"");
    String::from_utf8(Command::new("sh").args(["-c", &script]).arg(file).output().unwrap().stdout).unwrap()
}

#[test]
fn each_certificate_is_valid_only_for_its_names_and_its_port() {
    let workspace = Workspace::new();
    workspace.succeed(&format!("{INIT} --san=lb.example.com --san=a=10.0.0.1,*.pods.example.com"));
    for (options, is_valid) in [
        ("-purpose sslserver -verify_ip 192.0.2.1 prod/hosts/a/server.pem", true),
        ("-purpose sslclient -verify_ip 10.0.0.1 prod/hosts/a/server.pem", true),
        ("-verify_ip 2001:db8::2 prod/hosts/b/server.pem", true),
        ("-verify_ip 10.0.0.1 prod/hosts/b/server.pem", false),
        ("-verify_hostname c.example.com prod/hosts/c/server.pem", true),
        ("-verify_hostname lb.example.com prod/hosts/c/server.pem", true),
        ("-verify_hostname x.pods.example.com prod/hosts/c/server.pem", true),
        ("-x509_strict -purpose sslclient prod/clients/admin/client.pem", true),
        ("-purpose sslserver prod/clients/admin/client.pem", false),
        ("prod/hosts/a/peer.pem", false),
    ] {
        assert_eq!(workspace.verifies("prod/clients/admin/ca.pem", options), is_valid, "{options}");
    }
    assert!(workspace.verifies("prod/hosts/b/peer-ca.pem", "-verify_ip 10.0.0.1 prod/hosts/a/peer.pem"));
    assert!(!workspace.verifies("prod/hosts/b/peer-ca.pem", "prod/clients/admin/client.pem"));
}

#[test]
fn json_has_the_hosts_and_the_report() {
    let printed = Workspace::initialized().succeed("add-client app --dir=prod -w json");
    let json: serde_json::Value = serde_json::from_str(&printed).unwrap();
    assert_eq!([&json["hosts"][2], &json["clients"][1]], ["c", "app"]);
    assert!(json["report"].as_str().unwrap().contains("clients/app"), "{json}");
}

#[test]
fn keys_are_private_and_each_is_in_one_file() {
    let keys = Workspace::initialized();
    let token =
        |workspace: &Workspace| variable(&workspace.path("prod/hosts/a/etcd.conf"), "ETCD_INITIAL_CLUSTER_TOKEN");
    assert_ne!(token(&keys), token(&Workspace::initialized()));
    let mut contents = Vec::new();
    for (path, content) in keys.files().into_iter().filter(|(_, content)| content.contains("PRIVATE KEY")) {
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600, "{path:?}");
        assert!(!contents.contains(&content), "{path:?}");
        contents.push(content);
    }
    assert_eq!(contents.len(), 2 + 3 * 2 + 1);
}

#[test]
fn a_shell_reads_the_settings_as_they_were_given() {
    let workspace = Workspace::new();
    let printed =
        workspace.succeed("init a=192.0.2.1,b=::2 --zone=b=$(x) --backup-to=file:///b/$HOME&;c --output=prod");
    assert!(printed.contains("Warning: 2 members"), "{printed}");
    workspace.succeed("add-host c=c.example.com --zone=z --dir=prod");
    for (host, name, value) in [
        ("a", "ETCD_BACKUP_TO", "file:///b/$HOME&;c"),
        ("b", "ETCD_ZONE", "$(x)"),
        ("b", "ETCD_LISTEN_PEER_URLS", "https://[::2]:2380"),
        ("b", "ETCD_INITIAL_CLUSTER_STATE", "existing"),
        ("c", "ETCD_LISTEN_PEER_URLS", "https://0.0.0.0:2380"),
        ("c", "ETCD_INITIAL_CLUSTER_STATE", "existing"),
        (
            "c",
            "ETCD_INITIAL_CLUSTER",
            "a=https://192.0.2.1:2380,b=https://[::2]:2380,c=https://c.example.com:2380",
        ),
    ] {
        assert_eq!(variable(&workspace.path(&format!("prod/hosts/{host}/etcd.conf")), name), value);
    }
}

#[test]
fn bad_input_is_named_and_writes_nothing() {
    let workspace = Workspace::initialized();
    for (arguments, reason) in [
        ("a", "\"a\": give each host as NAME=ADDRESS"),
        ("../a=b", "\"../a=b\": a name has"),
        ("a=192.168.1.300", "\"192.168.1.300\" is neither"),
        ("a=https://b:2380", "\"a=https://b:2380\": give an IP address"),
        ("a=0.0.0.0", "cannot connect"),
        ("a=b A=c", "A=c: a=b has the same name"),
        ("a=::2 b=0::2", "has the same address"),
        ("a=b --zone=c=z", "\"--zone=c=z\""),
        ("a=b --san=a=-", "\"--san=a=-\""),
        ("a=b --days=0", "--days"),
        ("a=b --peer-port=2379", "--peer-port"),
        ("a=b --backup-to=/backups", "--backup-to"),
        ("a=b --ca-cert=prod/ca/client-1.pem", "--ca-key"),
        (
            "a=b --ca-cert=prod/ca/client-1.pem --ca-key=prod/ca/peer-1-key.pem",
            "matches the key",
        ),
        (
            "a=b --peer-ca-cert=prod/hosts/a/peer.pem --peer-ca-key=prod/hosts/a/peer-key.pem",
            "--peer-ca-cert",
        ),
    ] {
        workspace.fail_without_writing(&format!("init {arguments} --output=new"), reason);
    }
    workspace.fail_without_writing(INIT, "not empty");
    for (arguments, reason) in [
        ("add-host d=192.0.2.1", "same address"),
        ("add-client ../x", "a name has"),
        ("add-client Admin", "another client"),
        ("renew d", "no host or client"),
        ("remove-host d", "no host"),
        ("move-host d=192.0.2.9", "no host"),
        ("move-host b=192.0.2.1", "same address"),
        ("remove-client d", "no client"),
        ("remove-client admin", "need the client admin"),
        ("rotate-ca cutover --only=peer", "both CAs"),
        (
            "rotate-ca cutover --ca-cert=prod/ca/peer-1.pem --ca-key=prod/ca/peer-1-key.pem",
            "would stay valid",
        ),
        ("rotate-ca switch", "no rotation"),
        ("rotate-ca finish", "no rotation"),
    ] {
        workspace.fail_without_writing(&format!("{arguments} --dir=prod"), reason);
    }
}

#[test]
fn existing_cas_sign_in_each_key_format() {
    for generate in [
        "genrsa -traditional -out key 2048",
        "ecparam -name secp384r1 -genkey -out key",
        "genpkey -algorithm ed25519 -out key",
    ] {
        let workspace = Workspace::new();
        workspace.openssl(generate);
        workspace.openssl("req -x509 -key key -subj /DC=com/DC=example/O=a+OU=b/CN=own -days 30 -out cert");
        // As a Windows editor saves it, with the key in the same file.
        let both = ["cert", "key"]
            .map(|name| fs::read_to_string(workspace.path(name)).unwrap())
            .concat();
        fs::write(workspace.path("both"), format!("\u{feff}{}", both.replace('\n', "\r\n"))).unwrap();
        let printed = workspace.succeed(&format!("{INIT} --ca-cert=both --ca-key=both"));
        assert!(printed.contains("the client CA expires at"), "{printed}");
        assert!(
            workspace.verifies("cert", "prod/hosts/a/server.pem")
                && !workspace.verifies("cert", "prod/hosts/a/peer.pem")
        );
        assert!(
            !fs::read_to_string(workspace.path("prod/hosts/a/ca.pem"))
                .unwrap()
                .contains("PRIVATE KEY")
        );
        assert!(workspace.changes("add-client me@example.com --dir=prod").eq(&["cluster.json"]));
    }
}

#[test]
fn a_renewal_changes_only_the_chosen_certificates() {
    let workspace = Workspace::initialized();
    let changed = workspace.changes("renew b admin --dir=prod");
    assert_eq!(changed, ["clients/admin/client.pem", "hosts/b/peer.pem", "hosts/b/server.pem"]);
    workspace.succeed("renew a --days=10 --san=a=new.example.com --dir=prod");
    assert!(workspace.verifies("prod/hosts/a/ca.pem", "-verify_hostname new.example.com prod/hosts/a/server.pem"));
    let rows: serde_json::Value = serde_json::from_str(&workspace.succeed("expiry -w json --dir=prod")).unwrap();
    let is_short = |row: &&serde_json::Value| row["daysLeft"].as_i64().unwrap() <= 10;
    let short: Vec<_> = rows.as_array().unwrap().iter().filter(is_short).map(|row| &row["file"]).collect();
    assert_eq!(short, ["hosts/a/server.pem", "hosts/a/peer.pem"]);
}

#[test]
fn hosts_trust_each_other_across_one_step_of_a_rotation() {
    let workspace = Workspace::initialized();
    for round in 0..2 {
        for step in ["trust", "switch", "finish"] {
            workspace.run("cp", &format!("-r prod/hosts/a before-{round}-{step}"));
            let command = format!("rotate-ca {step} --dir=prod");
            let changed = workspace.changes(&command);
            assert!(changed.iter().all(|file| !file.ends_with(".conf")));
            let keys = changed.iter().filter(|file| file.contains("key")).count();
            assert_eq!(keys, if step == "switch" { 3 * 2 + 1 } else { 0 });
            assert_eq!(workspace.changes(&command), [""; 0], "{step} again");
            let (old, new) = (format!("before-{round}-{step}"), "prod/hosts/b".to_owned());
            for (ca, leaf) in [("ca.pem", "server.pem"), ("peer-ca.pem", "peer.pem")] {
                assert!(workspace.verifies(&format!("{old}/{ca}"), &format!("{new}/{leaf}")), "{step}");
                assert!(workspace.verifies(&format!("{new}/{ca}"), &format!("{old}/{leaf}")), "{step}");
            }
            if step == "trust" {
                workspace.fail_without_writing("rotate-ca finish --dir=prod", "switch first");
            }
        }
        assert!(!workspace.verifies("prod/hosts/b/ca.pem", &format!("before-{round}-trust/server.pem")));
    }
    let changed = workspace.changes("rotate-ca trust --only=peer --dir=prod");
    assert!(
        changed.iter().all(|file| file == "cluster.json" || file.ends_with("/peer-ca.pem")),
        "{changed:?}"
    );
}

#[test]
fn an_interrupted_command_can_be_repeated() {
    let workspace = Workspace::initialized();
    let description = workspace.path("prod/cluster.json");
    let before = fs::read(&description).unwrap();
    // The new CAs were written, but not the description.
    workspace.succeed("rotate-ca trust --dir=prod");
    fs::write(&description, before).unwrap();
    assert!(
        workspace
            .changes("rotate-ca trust --dir=prod")
            .iter()
            .all(|file| !file.contains("key"))
    );
    // The description was written, but not every certificate.
    let certificate = workspace.path("prod/hosts/c/peer.pem");
    let before = fs::read(&certificate).unwrap();
    workspace.succeed("rotate-ca switch --dir=prod");
    fs::write(&certificate, before).unwrap();
    assert_eq!(
        workspace.changes("rotate-ca switch --dir=prod"),
        ["hosts/c/peer-key.pem", "hosts/c/peer.pem"]
    );
}

#[test]
fn a_ca_for_both_ports_gets_a_warning() {
    let workspace = Workspace::initialized();
    let flags = "--peer-ca-cert=prod/ca/client-1.pem --peer-ca-key=prod/ca/client-1-key.pem";
    assert!(
        workspace
            .succeed(&format!("rotate-ca trust --only=peer {flags} --dir=prod"))
            .contains("the same CA")
    );
}

#[test]
fn a_ca_with_name_constraints_signs_the_names_that_it_may() {
    let workspace = Workspace::new();
    workspace.openssl("genpkey -algorithm ed25519 -out key");
    workspace.openssl(
        "req -x509 -key key -subj /CN=own -addext nameConstraints=critical,permitted;DNS:example.com -out cert",
    );
    workspace.fail_without_writing("init a=a.example.org --ca-cert=cert --ca-key=key --output=prod", "a.example.org");
    let printed = workspace.succeed("init a=a.example.com --ca-cert=cert --ca-key=key --output=prod");
    assert!(printed.contains("keep localhost out") && workspace.verifies("cert", "prod/hosts/a/server.pem"));
}

#[test]
fn the_files_form_no_cluster_before_or_after_a_change_of_the_hosts() {
    for command in ["add-host d=192.0.2.4", "remove-host b", "move-host b=192.0.2.2"] {
        let workspace = Workspace::initialized();
        let before = workspace.setting("a", "INITIAL_CLUSTER");
        assert_eq!(workspace.setting("a", "INITIAL_CLUSTER_STATE"), "existing");
        workspace.succeed(&format!("{command} --dir=prod"));
        assert_eq!(workspace.setting("a", "INITIAL_CLUSTER_STATE"), "existing", "{command}");
        assert_ne!(workspace.setting("a", "INITIAL_CLUSTER"), before, "{command}");
    }
}

#[test]
fn earlier_settings_gain_the_protection_and_keep_their_edits() {
    let (workspace, file) = (Workspace::initialized(), "prod/hosts/a/etcd.conf");
    let edited = workspace.read(file).replace("ETCD_STRICT_BOOTSTRAP=true\n", "") + "ETCD_ZONE=own";
    fs::write(workspace.path(file), &edited).unwrap();
    workspace.succeed("renew --dir=prod");
    assert_eq!(workspace.read(file), edited + "\nETCD_STRICT_BOOTSTRAP=true\n");
}

#[test]
fn no_file_keeps_the_old_address_of_a_moved_host() {
    let workspace = Workspace::initialized();
    workspace.succeed("move-host a=198.51.100.1 --dir=prod");
    assert!(workspace.files().values().all(|content| !content.contains("192.0.2.1")));
    assert!(workspace.verifies("prod/hosts/b/peer-ca.pem", "-verify_ip 198.51.100.1 prod/hosts/a/peer.pem"));
}

#[test]
fn a_client_can_be_handed_over_and_removed() {
    let workspace = Workspace::initialized();
    workspace.succeed("add-client shop --dir=prod");
    fs::remove_dir_all(workspace.path("prod/clients/shop")).unwrap();
    let printed = workspace.succeed("expiry --dir=prod");
    assert!(printed.contains("hosts/a/peer.pem") && printed.contains("remove-client shop"));
    workspace.succeed("remove-client shop --dir=prod");
    workspace.succeed("renew --dir=prod");
    assert!(!workspace.path("prod/clients/shop").exists());
}

#[test]
fn a_list_that_is_copied_over_the_own_one_is_merged() {
    let workspace = Workspace::initialized();
    workspace.succeed("init d=192.0.2.4 --output=other");
    for dir in ["prod", "other"] {
        workspace.succeed(&format!("add-client shop --dir={dir}"));
        workspace.succeed(&format!("remove-client shop --dir={dir}"));
    }
    fs::copy(workspace.path("other/client.crl"), workspace.path("prod/client.crl")).unwrap();
    workspace.succeed("renew --dir=prod");
    let list = x509::Revoked::read(&fs::read(workspace.path("prod/hosts/a/client.crl")).unwrap()).unwrap();
    assert_eq!(list.serials().count(), 2);
}

#[test]
fn a_cutover_trusts_no_earlier_ca_and_retires_every_key() {
    let workspace = Workspace::initialized();
    workspace.succeed("rotate-ca trust --dir=prod");
    let key = workspace.read("prod/hosts/a/peer-key.pem");
    workspace.succeed("rotate-ca cutover --dir=prod");
    assert_eq!(workspace.read("prod/hosts/a/peer-ca.pem"), workspace.read("prod/ca/peer-3.pem"));
    assert_eq!(workspace.read("prod/retired/before-ca-3/hosts/a/peer-key.pem"), key);
    assert_ne!(workspace.read("prod/hosts/a/peer-key.pem"), key);
}

#[test]
fn a_rebuilt_directory_keeps_the_hosts_names_and_needs_no_old_ca_key() {
    let workspace = Workspace::new();
    workspace.succeed(&format!("{INIT} --san=lb.example.com --san=b=10.0.0.1"));
    let token = workspace.setting("a", "INITIAL_CLUSTER_TOKEN");
    fs::rename(workspace.path("prod"), workspace.path("old")).unwrap();
    workspace.succeed("init d=192.0.2.4 --output=other");
    workspace.fail_without_writing("rebuild old/hosts/a other/hosts/d --output=prod", "shares no CA");
    workspace.succeed("rebuild old/hosts/a old/hosts/b old/hosts/c --output=prod");
    assert_eq!(workspace.read("prod/hosts/b/peer.pem"), workspace.read("old/hosts/b/peer.pem"));
    for client in ["old", "prod"] {
        assert!(workspace.verifies("prod/hosts/a/ca.pem", &format!("{client}/clients/admin/client.pem")));
    }
    workspace.fail_without_writing("renew a --dir=prod", "rotate-ca");
    for command in ["rotate-ca switch", "rotate-ca finish", "add-host d=192.0.2.4"] {
        workspace.succeed(&format!("{command} --dir=prod"));
    }
    assert!(workspace.verifies("prod/hosts/a/peer-ca.pem", "-verify_ip 10.0.0.1 prod/hosts/b/peer.pem"));
    assert!(workspace.verifies("prod/hosts/a/ca.pem", "-verify_hostname lb.example.com prod/hosts/d/server.pem"));
    assert_eq!(workspace.setting("d", "INITIAL_CLUSTER_TOKEN"), token);
}

#[test]
fn no_step_of_a_rotation_needs_the_old_ca_keys() {
    let workspace = Workspace::initialized();
    for role in ["client", "peer"] {
        fs::remove_file(workspace.path(&format!("prod/ca/{role}-1-key.pem"))).unwrap();
    }
    for step in ["trust", "switch", "finish"] {
        workspace.succeed(&format!("rotate-ca {step} --dir=prod"));
    }
    assert!(workspace.verifies("prod/ca/peer-2.pem", "prod/hosts/a/peer.pem"));
}

#[test]
fn a_cutover_refuses_a_root_that_would_keep_the_leaked_ca_valid() {
    let workspace = Workspace::new();
    let create = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes";
    workspace.openssl(&format!("{create} -subj /CN=root -keyout root.key -out root"));
    for name in ["old", "new"] {
        workspace.openssl(&format!(
            "{create} -subj /CN=etcd -CA root -CAkey root.key -keyout {name}.key -out {name}"
        ));
        fs::write(
            workspace.path(&format!("{name}.chain")),
            workspace.read(name) + &workspace.read("root"),
        )
        .unwrap();
    }
    workspace.succeed(&format!("{INIT} --ca-cert=old --ca-key=old.key"));
    let cutover = "rotate-ca cutover --dir=prod";
    for flags in ["--ca-cert=new.chain --ca-key=new.key", "--peer-ca-cert=old --peer-ca-key=old.key"] {
        workspace.fail_without_writing(&format!("{cutover} {flags}"), "the leaked keys would stay valid");
    }
    assert!(
        !workspace
            .succeed(&format!("{cutover} --ca-cert=new --ca-key=new.key"))
            .contains("stay valid")
    );
    let printed = workspace.succeed("rotate-ca trust --dir=prod --ca-cert=old.chain --ca-key=old.key");
    assert!(printed.contains("old certificates can stay valid"), "{printed}");
}

#[test]
fn a_rebuilt_directory_trusts_no_ca_that_only_a_skipped_host_still_has() {
    let workspace = Workspace::initialized();
    for step in ["trust", "switch", "finish"] {
        workspace.run("cp", &format!("-r prod before-{step}"));
        workspace.succeed(&format!("rotate-ca {step} --dir=prod"));
    }
    let old_client = "before-trust/clients/admin/client.pem";
    workspace.succeed("rebuild prod/hosts/a before-finish/hosts/b --output=without");
    assert!(!workspace.verifies("without/hosts/a/ca.pem", old_client));
    let printed = workspace.succeed("rebuild prod/hosts/a before-switch/hosts/b --output=with");
    assert!(printed.contains("that another does not trust"), "{printed}");
    assert!(workspace.verifies("with/hosts/a/peer-ca.pem", "with/hosts/b/peer.pem"));
}

#[test]
fn a_removed_clients_certificate_is_not_used_for_a_new_one() {
    let workspace = Workspace::initialized();
    for command in ["add-client app", "remove-client app"] {
        workspace.succeed(&format!("{command} --dir=prod"));
    }
    workspace.fail_without_writing("add-client app --no-common-name --dir=prod", "earlier client");
}

#[test]
fn a_ca_that_keeps_its_key_extends_the_certificates() {
    let workspace = Workspace::new();
    workspace.openssl("genpkey -algorithm ed25519 -out key");
    for days in [30, 3000] {
        workspace.openssl(&format!("req -x509 -key key -subj /CN=own -days {days} -out {days}"));
    }
    workspace.succeed(&format!("{INIT} --ca-cert=30 --ca-key=key"));
    workspace.succeed("rotate-ca trust --dir=prod --ca-cert=3000 --ca-key=key");
    let old = workspace.read("prod/hosts/a/server.pem");
    workspace.succeed("rotate-ca switch --dir=prod");
    // As if that command had been interrupted.
    fs::write(workspace.path("prod/hosts/a/server.pem"), old).unwrap();
    workspace.succeed("rotate-ca switch --dir=prod");
    workspace.openssl(&format!("x509 -in prod/hosts/a/server.pem -checkend {}", 300 * 86_400));
}

#[test]
fn the_only_remaining_host_learns_of_later_ones() {
    let workspace = Workspace::initialized();
    for command in ["remove-host b", "remove-host c", "add-host d=192.0.2.4"] {
        workspace.succeed(&format!("{command} --dir=prod"));
    }
    assert_eq!(workspace.setting("a", "INITIAL_CLUSTER"), workspace.setting("d", "INITIAL_CLUSTER"));
}

#[test]
fn the_shared_settings_reach_every_host_and_each_keeps_its_own() {
    let workspace = Workspace::initialized();
    let append = |name: &str, line: &str| fs::write(workspace.path(name), workspace.read(name) + line).unwrap();
    append("prod/settings.conf", " ETCD_BACKUP_KEEP = 3d\r\n");
    append("prod/hosts/b/etcd.conf", "ETCD_BACKUP_KEEP=5d\n");
    workspace.succeed("add-host d=192.0.2.4 --dir=prod");
    assert_eq!(
        ["a", "b", "d"].map(|host| workspace.setting(host, "BACKUP_KEEP")),
        ["3d", "5d", "3d"]
    );
    append("prod/settings.conf", "ETCD_BACKUP_RECIPIENT=age1\n");
    workspace.fail_without_writing("renew --dir=prod", "ETCD_BACKUP_RECIPIENT is no setting");
}

#[test]
fn removing_a_client_revokes_each_of_its_certificates_and_no_other() {
    let workspace = Workspace::initialized();
    let output = |words: &str| String::from_utf8(workspace.run("openssl", words).stdout).unwrap();
    let serial = |client: &str| {
        let line = output(&format!("x509 -noout -serial -in prod/clients/{client}/client.pem"));
        line.trim().strip_prefix("serial=").unwrap().to_owned()
    };
    workspace.succeed("add-client app --dir=prod");
    let first = serial("app");
    workspace.succeed("renew --dir=prod");
    let second = serial("app");
    assert!(
        workspace
            .succeed("remove-client app --dir=prod")
            .contains("until each host has installed")
    );
    workspace.succeed("add-host d=192.0.2.4 --dir=prod");
    for host in ["a", "d"] {
        let list = output(&format!("crl -inform DER -noout -text -in prod/hosts/{host}/client.crl"));
        assert_eq!([&first, &second, &serial("admin")].map(|it| list.contains(it)), [true, true, false]);
        assert_eq!(workspace.setting(host, "CLIENT_CRL_FILE"), "/etc/etcd/client.crl");
    }
}
