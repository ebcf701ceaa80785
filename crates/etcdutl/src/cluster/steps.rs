//! The steps that each command leaves to the operator.

use std::path::Path;

use super::description::{ADMIN, Client, Host, url};
use super::leaves::retired;
use super::{Directory, Role};
use crate::print::shell_word;

/// A path in the directory, as a word of a command.
fn word(directory: &Directory, name: &str) -> String {
    // `.` searches PATH for a name without a slash, and scp takes one with a colon for a host.
    shell_word(Path::new(".").join(&directory.path).join(name).components().as_path().display())
}

fn copy(directory: &Directory, host: &Host) -> String {
    let target = if host.address.contains(':') {
        format!("[{}]:", host.address)
    } else {
        format!("{}:", host.address)
    };
    format!(
        "     scp -r {} {}\n",
        word(directory, &format!("hosts/{}", host.name)),
        shell_word(target)
    )
}

fn install(host: &Host) -> String {
    format!("     ssh -t {} sudo sh {}/install.sh\n", host.address, host.name)
}

fn copy_and_install<'h>(directory: &Directory, hosts: impl IntoIterator<Item = &'h Host>) -> String {
    hosts.into_iter().map(|host| copy(directory, host) + &install(host)).collect()
}

fn load_admin(directory: &Directory) -> String {
    format!("     . {}\n", word(directory, &format!("clients/{ADMIN}/etcdctl.env")))
}

fn open_ports(directory: &Directory) -> String {
    let cluster = &directory.description;
    format!(
        "TCP port {} to the other hosts, and port {} to clients",
        cluster.peer_port, cluster.client_port
    )
}

pub(crate) fn after_init(directory: &Directory) -> String {
    let hosts = &directory.description.hosts;
    format!(
        "Wrote {}. Keep it safe, and off the hosts: it has the CA keys.\n\n\
         1. Install Quorate on each host, and copy its directory there:\n{}\
         2. On each host, open {}.\n\
         3. Start the members:\n{}\
         4. Check the cluster:\n{}     etcdctl doctor\n",
        shell_word(directory.path.display()),
        hosts.iter().map(|host| copy(directory, host)).collect::<String>(),
        open_ports(directory),
        hosts
            .iter()
            .map(|host| install(host).trim_end().to_owned() + " --new-cluster\n")
            .collect::<String>(),
        load_admin(directory)
    )
}

pub(crate) fn after_add_host(directory: &Directory, host: &Host) -> String {
    format!(
        "1. Install Quorate on the host, and open {}.\n\
         2. Add it as a learner. The list that this prints must match the one in its etcd.conf:\n{}     \
         {}\n\
         3. Copy any files that settings.conf names to the host, and start it:\n{}\
         4. Once it has caught up, promote it:\n     etcdctl member promote {}\n\
         5. Delete older copies of the other hosts' files, and tell those hosts that the cluster has grown:\n{}",
        open_ports(directory),
        load_admin(directory),
        lifecycle::Remedy::AddLearner {
            name: &host.name,
            peer_urls: &url(&host.address, directory.description.peer_port)
        },
        copy_and_install(directory, [host]),
        host.name,
        copy_and_install(directory, directory.description.hosts.iter().filter(|other| *other != host))
    )
}

pub(crate) fn after_move(directory: &Directory, host: &Host) -> String {
    let name = &host.name;
    // With fewer than three members, none is ever safe to stop.
    let lead = match directory.description.hosts.len() {
        ..3 => "1. Register the new address, with the old one in ETCDCTL_ENDPOINTS. The cluster is down in step 2:"
            .to_owned(),
        _ => format!("1. Register the new address:\n     etcdctl member ok-to-stop {name} --wait"),
    };
    format!(
        "{lead}\n     etcdctl member update {name} --peer-urls={}\n\
         2. Give the host that address, and restart its member with the new files:\n{}{} --new-address\n     \
         ssh -t {} sudo systemctl restart etcd\n\
         3. Update the endpoints of all clients, and check the cluster:\n{}     etcdctl doctor\n{}",
        shell_word(url(&host.address, directory.description.peer_port)),
        copy(directory, host),
        install(host).trim_end(),
        host.address,
        load_admin(directory),
        distribute(directory, |name| name != host.name, false)
    )
}

pub(crate) fn after_rebuild(directory: &Directory) -> String {
    format!(
        "Wrote {}, and began a CA rotation.\n{}The administrator's new certificate then works:\n{}     etcdctl doctor\n\
         Add each other client again, and give it its files:\n{}Only when all of them have these files, run:\n{}",
        shell_word(directory.path.display()),
        distribute(directory, |_| true, false),
        load_admin(directory),
        command(directory, "add-client NAME"),
        command(directory, "rotate-ca switch")
    )
}

pub(crate) fn after_cutover(directory: &Directory) -> String {
    let cluster = &directory.description;
    let restart = |host: &Host| format!("     ssh -t {} sudo systemctl restart --no-block etcd\n", host.address);
    let proofs: String = cluster
        .hosts
        .iter()
        .flat_map(|host| Role::BOTH.map(|role| try_old_key(directory, host, role)))
        .collect();
    format!(
        "All CAs and keys are new. Clients fail until you have taken these steps.\n{}\
         Restart every member, to close the connections with old keys:\n{}\
         Check the cluster, and look for members and users that you do not know:\n{}     \
         etcdctl doctor\n     etcdctl user list\n\
         Each of these commands presents an old key, and must fail with a TLS alert or a broken connection. A peer port that \
         sends only an empty reply has accepted the key, and rejected your address:\n{proofs}\
         Also replace any credentials in etcd.conf and in the backup's URL.\n",
        distribute(directory, |_| true, true),
        cluster.hosts.iter().map(restart).collect::<String>(),
        load_admin(directory)
    )
}

/// It skips the check of the server, because a host that still has the old files would fail that check too.
fn try_old_key(directory: &Directory, host: &Host, role: Role) -> String {
    let cluster = &directory.description;
    let file = role.host_file();
    let port = match role {
        Role::Client => cluster.client_port,
        Role::Peer => cluster.peer_port,
    };
    let stem = format!("{}/hosts/{}/{file}", retired(cluster.generations(role).signing), host.name);
    format!(
        "     curl -sS --noproxy '*' --insecure --cert {} --key {} {}\n",
        word(directory, &format!("{stem}.pem")),
        word(directory, &format!("{stem}-key.pem")),
        shell_word(url(&host.address, port) + "/version")
    )
}

pub(crate) fn after_client(directory: &Directory, client: &Client) -> String {
    let name = &*client.name;
    let access = match &*client.user {
        "" => "needs a token".to_owned(),
        user => format!("is the user {user}"),
    };
    let usage = match name {
        "kube-apiserver" => format!(
            "Copy them to /etc/kubernetes/pki/etcd, and start kube-apiserver with:\n     --etcd-servers={}\n     \
             --etcd-cafile=/etc/kubernetes/pki/etcd/ca.pem\n     --etcd-certfile=/etc/kubernetes/pki/etcd/client.pem\n     \
             --etcd-keyfile=/etc/kubernetes/pki/etcd/client-key.pem\n",
            directory.description.client_urls()
        ),
        "prometheus" => format!(
            "Copy them to /etc/prometheus/etcd, readable by Prometheus, and add to its scrape_configs:\n     \
             - job_name: etcd\n       scheme: https\n       static_configs: [{{targets: [\"{}\"]}}]\n       \
             tls_config:\n         ca_file: /etc/prometheus/etcd/ca.pem\n         cert_file: /etc/prometheus/etcd/client.pem\n         \
             key_file: /etc/prometheus/etcd/client-key.pem\n",
            directory.description.client_urls().replace("https://", "").replace(',', "\", \"")
        ),
        _ => format!(
            "For etcdctl, run:\n     . {}\n",
            word(directory, &format!("clients/{name}/etcdctl.env"))
        ),
    };
    format!(
        "{} has ca.pem, client.pem and client-key.pem. With authentication on, this client {access}; \
         otherwise it has full access.\n{usage}",
        word(directory, &format!("clients/{name}"))
    )
}

/// The steps that bring new files to the chosen hosts and clients.
pub(crate) fn distribute(directory: &Directory, is_chosen: impl Fn(&str) -> bool, has_clients: bool) -> String {
    let cluster = &directory.description;
    let hosts = copy_and_install(directory, cluster.hosts.iter().filter(|host| is_chosen(&host.name)));
    let clients = cluster
        .clients
        .iter()
        .map(|client| &client.name)
        .filter(|name| has_clients && is_chosen(name));
    let clients: String = clients
        .map(|name| format!("     {}\n", word(directory, &format!("clients/{name}"))))
        .collect();
    let mut text = String::new();
    if !hosts.is_empty() {
        text += &format!("Install the files on each host:\n{hosts}");
    }
    if !clients.is_empty() {
        text += &format!("Give each client its files, and restart those that read them only at startup:\n{clients}");
    }
    text
}

pub(crate) fn command(directory: &Directory, words: &str) -> String {
    format!("     etcdutl cluster {words} --dir={}\n", shell_word(directory.path.display()))
}
