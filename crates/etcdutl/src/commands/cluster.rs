//! The commands that prepare a cluster's certificates and settings.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use ::backup::{Moment, Target};
use compat::cobra::{Arguments, Command, Flag, Kind, Values};
use compat::strconv::quote;
use compat::table::{self, Style};
use compat::{gojson, output};

use super::{Run, report};
use crate::Failure;
use crate::cluster::description::{self, ADMIN, Client, Description, FORMAT, Generations};
use crate::cluster::{CA_DAYS, Directory, ExistingCa, Expiry, OWN_URLS, Role, rebuild, steps, unix_now};
use crate::print::Format;

const DIR: Flag = Flag::new("dir", Kind::Text, "", "The directory that cluster init has written").required();
const SAN: Flag = Flag::new(
    "san",
    Kind::List,
    "",
    "A further DNS name or IP address: NAME=SAN for one host's certificates, or SAN for every server certificate (repeatable)",
);
const ZONE: Flag = Flag::new("zone", Kind::List, "", "A host's failure domain, as NAME=ZONE (repeatable)");
const OUTPUT: Flag =
    Flag::new("output", Kind::Text, "", "Directory to create; it must be empty or not exist").required();
const DAYS: Flag = Flag::new(
    "days",
    Kind::Uint,
    "365",
    "Lifetime of the hosts' and clients' certificates, in days",
);
const CA_CERT: Flag = Flag::new(
    "ca-cert",
    Kind::Text,
    "",
    "An existing CA for the client port, in PEM; empty creates one",
);
const CA_KEY: Flag = Flag::new("ca-key", Kind::Text, "", "The key of --ca-cert; it is copied into the directory");
const PEER_CA_CERT: Flag = Flag::new(
    "peer-ca-cert",
    Kind::Text,
    "",
    "An existing CA for the peer port, in PEM; empty creates one",
);
const PEER_CA_KEY: Flag = Flag::new(
    "peer-ca-key",
    Kind::Text,
    "",
    "The key of --peer-ca-cert; it is copied into the directory",
);

pub(crate) const CLUSTER: Command<Run> = Command {
    is_unabbreviated: true,
    commands: &[
        Command {
            long: "Writes two CAs, an administrator's client files, and a directory for each host, and prints the remaining steps.

An address is an IP address or a DNS name. The command connects to nothing.

Example: etcdutl cluster init etcd1=192.168.1.11 etcd2=192.168.1.12 etcd3=192.168.1.13 --output=prod",
            flags: &[
                OUTPUT,
                SAN,
                ZONE,
                Flag::new("backup-to", Kind::Text, "", "URL of the members' continuous backup; empty disables it"),
                DAYS,
                Flag::new("client-port", Kind::Uint, "2379", "TCP port for clients"),
                Flag::new("peer-port", Kind::Uint, "2380", "TCP port for the other members"),
                CA_CERT,
                CA_KEY,
                PEER_CA_CERT,
                PEER_CA_KEY,
            ],
            run: Some(|arguments, flags| described(flags, "output", run_init(arguments, flags)?)),
            ..Command::new("init <name=address>...", "Writes the certificates and settings of a new cluster")
        },
        Command {
            arguments: Arguments::Exactly(1),
            flags: &[
                DIR,
                Flag::new("san", Kind::List, "", "A further DNS name or IP address for its certificates (repeatable)"),
                Flag::new("zone", Kind::List, "", "The host's failure domain"),
            ],
            run: Some(|arguments, flags| described(flags, "dir", run_add_host(arguments, flags)?)),
            ..Command::new("add-host <name=address>", "Writes the files of a host that joins the running cluster")
        },
        Command {
            arguments: Arguments::Exactly(1),
            flags: &[DIR],
            run: Some(|arguments, flags| described(flags, "dir", run_remove_host(arguments, flags)?)),
            ..Command::new("remove-host <name>", "Omits a removed member from the files that are written later")
        },
        Command {
            arguments: Arguments::Exactly(1),
            flags: &[DIR],
            run: Some(|arguments, flags| described(flags, "dir", run_move_host(arguments, flags)?)),
            ..Command::new("move-host <name=address>", "Gives a host another address")
        },
        Command {
            long: "Issues a client certificate, whose common name is <name>.

For the names kube-apiserver and prometheus, it also prints that program's settings.",
            arguments: Arguments::Exactly(1),
            flags: &[
                DIR,
                Flag::new("no-common-name", Kind::Bool, "false", "Omit the common name, for a proxy or a client of the JSON API"),
            ],
            run: Some(|arguments, flags| described(flags, "dir", run_add_client(arguments, flags)?)),
            ..Command::new("add-client <name>", "Issues a client certificate")
        },
        Command {
            arguments: Arguments::Exactly(1),
            flags: &[DIR],
            run: Some(|arguments, flags| described(flags, "dir", run_remove_client(arguments, flags)?)),
            ..Command::new("remove-client <name>", "Revokes a client's certificates, and omits it from later renewals")
        },
        Command {
            long: "Replaces a lost directory. Each argument is a copy of one host's /etc/etcd.

The old CA keys are not needed: the command begins a CA rotation, and prints the remaining steps.",
            flags: &[OUTPUT, DAYS, CA_CERT, CA_KEY, PEER_CA_CERT, PEER_CA_KEY],
            run: Some(|arguments, flags| described(flags, "output", run_rebuild(arguments, flags)?)),
            ..Command::new("rebuild <directory>...", "Replaces a lost directory from the files on the hosts")
        },
        Command {
            arguments: Arguments::Exactly(0),
            flags: &[DIR],
            run: Some(run_expiry),
            ..Command::new("expiry", "Prints when each certificate in the directory expires")
        },
        Command {
            flags: &[
                DIR,
                SAN,
                Flag::new("days", Kind::Uint, "0", "Lifetime of these and all later certificates, in days; 0 keeps it"),
            ],
            run: Some(|arguments, flags| described(flags, "dir", run_renew(arguments, flags)?)),
            ..Command::new("renew [name]...", "Renews the certificates of these hosts and clients, or of all, and applies settings.conf")
        },
        Command {
            long: "Replaces the CAs in three steps. Install the files on every host and client after each step.

  trust    creates the new CAs, which everyone then trusts beside the old ones
  switch   issues all certificates from the new CAs, with new keys
  finish   stops trusting the old CAs

Each step can be repeated.

After a leak, cutover replaces both CAs and all keys at once. Clients fail until all have the new files.",
            arguments: Arguments::OneOf(&["trust", "switch", "finish", "cutover"]),
            flags: &[
                DIR,
                Flag::new("only", Kind::Text, "", "With trust: replace only the client or the peer CA; empty replaces both"),
                CA_CERT,
                CA_KEY,
                PEER_CA_CERT,
                PEER_CA_KEY,
            ],
            run: Some(|arguments, flags| described(flags, "dir", run_rotate_ca(arguments, flags)?)),
            ..Command::new("rotate-ca <trust|switch|finish|cutover>", "Replaces the CAs, in three steps or at once")
        },
    ],
    ..Command::new("cluster <subcommand>", "Prepares a cluster's certificates and settings")
};

fn texts(arguments: &[OsString]) -> Vec<String> {
    arguments.iter().map(|argument| argument.to_string_lossy().into_owned()).collect()
}

fn directory_flag<'f>(flags: &'f Values, name: &str) -> Result<&'f Path, Failure> {
    match flags.text(name) {
        "" => Err(Failure::arguments(format!("--{name} needs a directory"))),
        path => Ok(Path::new(path)),
    }
}

fn open(flags: &Values) -> Result<Directory, Failure> {
    Directory::open(directory_flag(flags, "dir")?)
}

/// As JSON, a report also lists what the directory in this flag now holds.
fn described(flags: &Values, flag: &str, text: String) -> Result<String, Failure> {
    if flags.text("write-out") != "json" {
        return Ok(text);
    }
    let Description { hosts, clients, .. } = &Directory::open(directory_flag(flags, flag)?)?.description;
    let facts = serde_json::json!({
        "directory": flags.text(flag),
        "hosts": Vec::from_iter(hosts.iter().map(|host| &host.name)),
        "clients": Vec::from_iter(clients.iter().map(|client| &client.name)),
    });
    Ok(report(flags, facts, text))
}

fn warn(warning: &str) {
    output::to_stderr(format!("Warning: {warning}.\n").as_bytes());
}

fn warn_of_absent_clients(directory: &Directory) {
    for name in directory.absent_clients() {
        warn(&format!(
            "the client {name} has no certificate here, and gets new files at each renewal. If it is retired, run \
             etcdutl cluster remove-client {name}"
        ));
    }
}

fn write(directory: &mut Directory, renews: impl Fn(&str) -> bool) -> Result<(), Failure> {
    directory.write(renews)?;
    directory.warnings.iter().for_each(|warning| warn(warning));
    Ok(())
}

fn days(flags: &Values) -> Result<u64, Failure> {
    match flags.uint("days") {
        days @ 1..=CA_DAYS => Ok(days),
        _ => Err(Failure::arguments(format!("--days must be from 1 to {CA_DAYS}"))),
    }
}

fn port(flags: &Values, name: &str) -> Result<u16, Failure> {
    let port = u16::try_from(flags.uint(name)).ok().filter(|port| *port > 0);
    port.ok_or_else(|| Failure::arguments(format!("--{name} must be from 1 to 65535")))
}

fn existing_cas(flags: &Values) -> Result<Vec<ExistingCa>, Failure> {
    let mut cas = Vec::new();
    for role in Role::BOTH
        .into_iter()
        .filter(|role| role.flags().iter().any(|flag| flags.given(flag)))
    {
        let [certificate, key] = role.flags().map(|flag| flags.text(flag));
        if certificate.is_empty() || key.is_empty() {
            return Err(Failure::arguments(format!("--{} need a file each", role.flags().join(" and --"))));
        }
        cas.push(ExistingCa {
            role,
            certificate: certificate.into(),
            key: key.into(),
        });
    }
    Ok(cas)
}

/// Reads the URL as a member would, and returns its warnings.
fn check_backup(url: &str) -> Result<Vec<String>, Failure> {
    if url.is_empty() {
        return Ok(Vec::new());
    }
    description::check_setting("--backup-to", url)?;
    let target = Target::open(url).map_err(|error| {
        let advice =
            "Put what the hosts would take from their environment into the URL, as in az://container?account=NAME";
        Failure::arguments(format!("--backup-to={error}")).advise(advice)
    })?;
    Ok(target.warnings().to_vec())
}

fn warn_of_count(directory: &mut Directory) {
    let count = directory.description.hosts.len();
    if count.is_multiple_of(2) {
        let warning = format!("{count} members survive no more failures than {}; use an odd number", count - 1);
        directory.warnings.push(warning);
    }
}

fn run_init(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let mut hosts = description::parse_hosts(&texts(arguments))?;
    if hosts.is_empty() {
        return Err(Failure::arguments("give each host as NAME=ADDRESS, such as etcd1=192.168.1.11"));
    }
    description::assign_zones(&mut hosts, flags.list("zone"))?;
    let mut cluster = Description {
        format: FORMAT,
        token: String::new(),
        days: days(flags)?,
        client_port: port(flags, "client-port")?,
        peer_port: port(flags, "peer-port")?,
        backup_to: flags.text("backup-to").to_owned(),
        sans: description::assign_sans(&mut hosts, flags.list("san"))?,
        hosts: Vec::new(),
        clients: vec![Client::admin()],
        client_ca: Generations::FIRST,
        peer_ca: Generations::FIRST,
    };
    hosts.into_iter().try_for_each(|host| cluster.add_host(host))?;
    if cluster.client_port == cluster.peer_port {
        return Err(Failure::arguments("--client-port and --peer-port must differ"));
    }
    let warnings = check_backup(&cluster.backup_to)?;
    let existing = existing_cas(flags)?;
    let mut directory = Directory::create(directory_flag(flags, "output")?, cluster)?;
    directory.warnings = warnings;
    Role::BOTH.into_iter().try_for_each(|role| directory.add_ca(role, &existing))?;
    warn_of_count(&mut directory);
    write(&mut directory, |_| false)?;
    Ok(steps::after_init(&directory))
}

fn run_add_host(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let mut hosts = description::parse_hosts(&texts(arguments))?;
    description::assign_zones(&mut hosts, flags.list("zone"))?;
    let sans = description::assign_sans(&mut hosts, flags.list("san"))?;
    let Ok([mut host]) = <[_; 1]>::try_from(hosts) else {
        return Err(Failure::arguments("add one host at a time"));
    };
    host.sans.extend(sans);
    host.joins = true;
    let mut directory = open(flags)?;
    if !directory.description.hosts.contains(&host) {
        directory.description.add_host(host.clone())?;
        let files = directory.path.join("hosts").join(&host.name);
        if files.exists() {
            return Err(Failure::new(format!(
                "{} has the keys of an earlier host; move it away",
                files.display()
            )));
        }
    }
    warn_of_count(&mut directory);
    // A host that has yet to join needs its own list, if it runs etcd. The first host has joined, and may list no other.
    let first = directory.description.hosts[0].clone();
    directory.update_settings(|other| !other.joins || *other == first, &["INITIAL_CLUSTER"])?;
    write(&mut directory, |_| false)?;
    Ok(steps::after_add_host(&directory, &host))
}

fn run_remove_host(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let (name, mut directory) = (texts(arguments).remove(0), open(flags)?);
    description::check_name(&name, &name)?;
    let (files, hosts) = (directory.path.join("hosts").join(&name), &mut directory.description.hosts);
    if !files.exists() && hosts.iter().all(|host| host.name != name) {
        return Err(Failure::arguments(format!("there is no host {name}")));
    }
    hosts.retain(|host| host.name != name);
    if hosts.is_empty() {
        return Err(Failure::arguments(format!("{name} is the only host")));
    }
    // The others must form no cluster: the removed host may have the only data, and they would no longer ask it.
    hosts.iter_mut().for_each(|host| host.joins = true);
    directory.update_settings(|_| true, &["INITIAL_CLUSTER"])?;
    write(&mut directory, |_| false)?;
    Ok(format!(
        "{name} is no longer listed, and you can delete {}. This does not change the running cluster: use etcdctl member \
         remove. Its certificates stay valid until they expire, or the CAs are rotated.\n{}",
        files.display(),
        steps::distribute(&directory, |_| true, false)
    ))
}

fn run_move_host(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let Ok([given]) = <[_; 1]>::try_from(description::parse_hosts(&texts(arguments))?) else {
        return Err(Failure::arguments("move one host at a time"));
    };
    let mut directory = open(flags)?;
    let hosts = &mut directory.description.hosts;
    if let Some(other) = hosts
        .iter()
        .find(|other| other.address == given.address && other.name != given.name)
    {
        return Err(Failure::arguments(format!("{} has the same address", other.name)));
    }
    let host = hosts.iter_mut().find(|host| host.name == given.name);
    let host = host.ok_or_else(|| Failure::arguments(format!("there is no host {}", given.name)))?;
    // The data may still be at the old address, where no other host would look for it.
    (host.address, host.joins) = (given.address, true);
    let host = host.clone();
    directory.update_settings(|other| *other == host, &OWN_URLS)?;
    directory.update_settings(|_| true, &["INITIAL_CLUSTER"])?;
    write(&mut directory, |name| name == host.name)?;
    Ok(steps::after_move(&directory, &host))
}

fn run_rebuild(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let (copies, existing) = (Vec::from_iter(arguments.iter().map(PathBuf::from)), existing_cas(flags)?);
    let mut directory = rebuild(directory_flag(flags, "output")?, &copies, days(flags)?)?;
    directory.begin_rotation(&Role::BOTH, &existing)?;
    directory.update_settings(|_| true, &["INITIAL_CLUSTER", "INITIAL_CLUSTER_STATE"])?;
    warn_of_count(&mut directory);
    write(&mut directory, |_| false)?;
    Ok(steps::after_rebuild(&directory))
}

fn run_remove_client(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let (name, mut directory) = (texts(arguments).remove(0), open(flags)?);
    description::check_client_name(&name)?;
    let (files, clients) = (directory.path.join("clients").join(&name), &mut directory.description.clients);
    if name == ADMIN {
        return Err(Failure::arguments("the procedures need the client admin"));
    }
    if !files.exists() && clients.iter().all(|client| client.name != name) {
        return Err(Failure::arguments(format!("there is no client {name}")));
    }
    clients.retain(|client| client.name != name);
    let count = directory.revoke_client(&name)?;
    write(&mut directory, |_| false)?;
    Ok(format!(
        "{name} is no longer listed, and you can delete {}. Unexpired certificates of that name that are known here, \
         and now revoked: {count}. Any other stays valid until it expires, or the client CA is rotated. With \
         authentication on, also delete its user.\nIts access lasts until each host has installed client.crl, and its \
         member runs with ETCD_CLIENT_CRL_FILE. A gRPC proxy needs that file too, as its --client-crl-file.\n{}",
        files.display(),
        steps::distribute(&directory, |_| true, false)
    ))
}

fn run_add_client(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let name = texts(arguments).remove(0);
    description::check_client_name(&name)?;
    let mut directory = open(flags)?;
    let (files, clients) = (directory.path.join("clients").join(&name), &mut directory.description.clients);
    let client = Client {
        user: if flags.flag("no-common-name") {
            String::new()
        } else {
            name.clone()
        },
        name,
    };
    match clients.iter().find(|other| other.name.eq_ignore_ascii_case(&client.name)) {
        None if files.join("client.pem").exists() => {
            return Err(Failure::new(format!(
                "{} has the keys of an earlier client; move it away",
                files.display()
            )));
        }
        None => clients.push(client.clone()),
        Some(other) if *other == client => {}
        Some(other) => return Err(Failure::arguments(format!("there is another client {} already", other.name))),
    }
    write(&mut directory, |_| false)?;
    Ok(steps::after_client(&directory, &client))
}

fn run_expiry(_: &[OsString], flags: &Values) -> Result<String, Failure> {
    #[derive(serde::Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Row {
        file: String,
        expires: String,
        days_left: i64,
    }
    let format = Format::parse(flags.text("write-out"))?;
    let describe = |Expiry { file, seconds }| Row {
        file,
        expires: Moment { seconds }.rfc3339(),
        days_left: (seconds - unix_now()).div_euclid(86_400),
    };
    let directory = open(flags)?;
    warn_of_absent_clients(&directory);
    let rows: Vec<Row> = directory.expiries()?.into_iter().map(describe).collect();
    match format {
        Format::Json => Ok(gojson::encode(&rows) + "\n"),
        Format::Fields => Err(Failure::format("fields not supported as output format")),
        Format::Simple | Format::Table => {
            let cells: Vec<_> = rows
                .into_iter()
                .map(|row| vec![row.file, row.expires, row.days_left.to_string()])
                .collect();
            Ok(table::draw(&["file", "expires", "days left"], &cells, Style::from_env()))
        }
    }
}

fn run_renew(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let (names, mut directory) = (texts(arguments), open(flags)?);
    let cluster = &mut directory.description;
    if let Some(unknown) = names.iter().find(|name| cluster.names().all(|known| known != *name)) {
        return Err(Failure::arguments(format!("there is no host or client {}", quote(unknown))));
    }
    let shared = description::assign_sans(&mut cluster.hosts, flags.list("san"))?;
    cluster.sans.extend(shared);
    if flags.uint("days") != 0 {
        cluster.days = days(flags)?;
    }
    let is_chosen = |name: &str| names.is_empty() || names.iter().any(|chosen| chosen == name);
    warn_of_absent_clients(&directory);
    write(&mut directory, is_chosen)?;
    Ok(format!(
        "Renewed. No member needs a restart, unless its installation changes a setting.\n{}",
        steps::distribute(&directory, is_chosen, true)
    ))
}

/// It also drops a CA that a rotation has only just added, because that one has leaked too.
fn cut_over(flags: &Values, existing: &[ExistingCa]) -> Result<String, Failure> {
    if flags.given("only") {
        return Err(Failure::arguments("a cutover replaces both CAs, so omit --only"));
    }
    let mut directory = open(flags)?;
    for ca in existing {
        if directory.is_vouched_for_by(ca)? {
            let flag = ca.role.flags()[0];
            let problem = format!("--{flag} has an earlier CA or its root, so the leaked keys would stay valid");
            return Err(Failure::arguments(problem).advise("Name a new CA, in a file without the CAs above it"));
        }
    }
    directory.begin_rotation(&Role::BOTH, existing)?;
    for role in Role::BOTH {
        let generations = directory.description.generations_mut(role);
        (generations.oldest, generations.signing) = (generations.newest, generations.newest);
    }
    write(&mut directory, |_| false)?;
    Ok(steps::after_cutover(&directory))
}

fn run_rotate_ca(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let (step, existing) = (texts(arguments).remove(0), existing_cas(flags)?);
    if step == "cutover" {
        return cut_over(flags, &existing);
    }
    let chosen: Vec<Role> = Role::BOTH
        .into_iter()
        .filter(|role| ["", role.name()].contains(&flags.text("only")))
        .collect();
    if chosen.is_empty() {
        return Err(Failure::arguments("--only must be client or peer"));
    }
    if let Some(other) = existing.iter().find(|ca| step != "trust" || !chosen.contains(&ca.role)) {
        let flag = other.role.flags()[0];
        return Err(Failure::arguments(format!("--{flag} applies only to the step trust of that CA")));
    }
    let mut directory = open(flags)?;
    let mut roles: Vec<Role> = Role::BOTH
        .into_iter()
        .filter(|role| directory.description.generations(*role).is_rotating())
        .collect();
    if roles.is_empty() && step == "trust" {
        directory.begin_rotation(&chosen, &existing)?;
        roles = chosen;
    } else if !roles.is_empty() {
        let is_another = flags.given("only") && roles != chosen;
        if is_another || !existing.iter().all(|ca| directory.is_newest(ca)) {
            return Err(Failure::new("another rotation has begun; finish it first"));
        }
    } else if step == "switch" || Role::BOTH.iter().all(|role| directory.description.generations(*role).newest == 1) {
        return Err(Failure::new("no rotation has begun").advise("Begin one with etcdutl cluster rotate-ca trust"));
    }
    for role in &roles {
        let generations = directory.description.generations_mut(*role);
        match (&*step, generations.signing == generations.newest) {
            ("switch", _) => directory.switch(*role)?,
            ("finish", true) => generations.oldest = generations.newest,
            ("finish", false) => {
                return Err(Failure::new("the certificates are from the old CA: run the step switch first"));
            }
            ("trust", true) => {
                return Err(Failure::new("this rotation is past the step trust: continue with switch or finish"));
            }
            _ => {}
        }
    }
    write(&mut directory, |_| false)?;
    let distribute = steps::distribute(&directory, |_| true, roles != [Role::Peer]);
    let then =
        |next: &str| format!("Only when all of them have these files, run:\n{}", steps::command(&directory, next));
    Ok(match &*step {
        "trust" => format!(
            "Step 1 of 3: trust the new CA beside the old one.\n{distribute}Restart members that run etcd, one at a time.\n{}",
            then("rotate-ca switch")
        ),
        "switch" => format!(
            "Step 2 of 3: use new keys, with certificates from the new CA.\n{distribute}{}",
            then("rotate-ca finish")
        ),
        _ => format!(
            "Step 3 of 3: stop trusting the old CA.\n{distribute}To close connections from before the rotation, restart one \
             member at a time, each after:\n     etcdctl member ok-to-stop NAME --wait\n"
        ),
    })
}
