//! The commands that prepare a cluster's certificates and settings.

use std::ffi::OsString;
use std::path::Path;

use ::backup::{Moment, Target};
use compat::cobra::{Arguments, Command, Flag, Kind, Values};
use compat::strconv::quote;
use compat::table::{self, Style};
use compat::{gojson, output};

use super::Run;
use crate::Failure;
use crate::cluster::description::{self, ADMIN, Client, Description, FORMAT, Generations};
use crate::cluster::{CA_DAYS, Directory, ExistingCa, Expiry, Role, steps, unix_now};
use crate::print::Format;

const DIR: Flag = Flag::new("dir", Kind::Text, "", "The directory that cluster init has written").required();
const SAN: Flag = Flag::new(
    "san",
    Kind::List,
    "",
    "A further DNS name or IP address: NAME=SAN for one host's certificates, or SAN for every server certificate (repeatable)",
);
const ZONE: Flag = Flag::new("zone", Kind::List, "", "A host's failure domain, as NAME=ZONE (repeatable)");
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

pub const CLUSTER: Command<Run> = Command {
    is_unabbreviated: true,
    commands: &[
        Command {
            long: "Writes two CAs, an administrator's client files, and a directory for each host, and prints the remaining steps.

An address is an IP address or a DNS name. The command connects to nothing.

Example: etcdutl cluster init etcd1=192.168.1.11 etcd2=192.168.1.12 etcd3=192.168.1.13 --output=prod",
            flags: &[
                Flag::new("output", Kind::Text, "", "Directory to create; it must be empty or not exist").required(),
                SAN,
                ZONE,
                Flag::new("backup-to", Kind::Text, "", "URL of the members' continuous backup; empty disables it"),
                Flag::new("days", Kind::Uint, "365", "Lifetime of the hosts' and clients' certificates, in days"),
                Flag::new("client-port", Kind::Uint, "2379", "TCP port for clients"),
                Flag::new("peer-port", Kind::Uint, "2380", "TCP port for the other members"),
                CA_CERT,
                CA_KEY,
                PEER_CA_CERT,
                PEER_CA_KEY,
            ],
            run: Some(run_init),
            ..Command::new("init <name=address>...", "Writes the certificates and settings of a new cluster")
        },
        Command {
            arguments: Arguments::Exactly(1),
            flags: &[
                DIR,
                Flag::new("san", Kind::List, "", "A further DNS name or IP address for its certificates (repeatable)"),
                Flag::new("zone", Kind::List, "", "The host's failure domain"),
            ],
            run: Some(run_add_host),
            ..Command::new("add-host <name=address>", "Writes the files of a host that joins the running cluster")
        },
        Command {
            arguments: Arguments::Exactly(1),
            flags: &[DIR],
            run: Some(run_remove_host),
            ..Command::new("remove-host <name>", "Omits a removed member from the files that are written later")
        },
        Command {
            long: "Issues a client certificate, whose common name is <name>.

For the names kube-apiserver and prometheus, it also prints that program's settings.",
            arguments: Arguments::Exactly(1),
            flags: &[
                DIR,
                Flag::new("no-common-name", Kind::Bool, "false", "Omit the common name, for a proxy or a client of the JSON API"),
            ],
            run: Some(run_add_client),
            ..Command::new("add-client <name>", "Issues a client certificate")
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
            run: Some(run_renew),
            ..Command::new("renew [name]...", "Renews the certificates of these hosts and clients, or of all")
        },
        Command {
            long: "Replaces the CAs in three steps. Install the files on every host and client after each step.

  trust    creates the new CAs, which everyone then trusts beside the old ones
  switch   issues all certificates from the new CAs
  finish   stops trusting the old CAs

Each step can be repeated.",
            arguments: Arguments::OneOf(&["trust", "switch", "finish"]),
            flags: &[
                DIR,
                Flag::new("only", Kind::Text, "", "With trust: replace only the client or the peer CA; empty replaces both"),
                CA_CERT,
                CA_KEY,
                PEER_CA_CERT,
                PEER_CA_KEY,
            ],
            run: Some(run_rotate_ca),
            ..Command::new("rotate-ca <trust|switch|finish>", "Replaces the CAs without downtime, in three steps")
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

fn write(directory: &mut Directory, renews: impl Fn(&str) -> bool) -> Result<(), Failure> {
    directory.write(renews)?;
    for warning in &directory.warnings {
        output::to_stderr(format!("Warning: {warning}.\n").as_bytes());
    }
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
        clients: vec![Client {
            name: ADMIN.to_owned(),
            user: "root".to_owned(),
        }],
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
    write(&mut directory, |_| false)?;
    Ok(format!(
        "{name} is no longer listed, and you can delete {}. This does not change the running cluster: use etcdctl member \
         remove. Its certificates stay valid until they expire, or the CAs are rotated.\n",
        files.display()
    ))
}

fn run_add_client(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let name = texts(arguments).remove(0);
    description::check_client_name(&name)?;
    let mut directory = open(flags)?;
    let clients = &mut directory.description.clients;
    let client = Client {
        user: if flags.flag("no-common-name") {
            String::new()
        } else {
            name.clone()
        },
        name,
    };
    match clients.iter().find(|other| other.name.eq_ignore_ascii_case(&client.name)) {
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
    let rows: Vec<Row> = open(flags)?.expiries()?.into_iter().map(describe).collect();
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
    write(&mut directory, is_chosen)?;
    Ok(format!(
        "Renewed. No member needs a restart.\n{}",
        steps::distribute(&directory, is_chosen, true)
    ))
}

fn run_rotate_ca(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let (step, existing) = (texts(arguments).remove(0), existing_cas(flags)?);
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
        chosen.iter().try_for_each(|role| directory.begin_rotation(*role, &existing))?;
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
            ("switch", _) => generations.signing = generations.newest,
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
            "Step 2 of 3: use certificates from the new CA.\n{distribute}{}",
            then("rotate-ca finish")
        ),
        _ => format!(
            "Step 3 of 3: stop trusting the old CA.\n{distribute}To close connections from before the rotation, restart one \
             member at a time, each after:\n     etcdctl member ok-to-stop NAME --wait\n"
        ),
    })
}
