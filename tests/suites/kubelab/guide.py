"""The procedures of docs/getting-started/kubeadm.md."""

import json
import re

from kubernetes import Client, Cluster, shows, shows_report
from lab import run, say, until
from supplies import BUILT_KUBERNETES

FUNCTIONS = ". /etc/kubernetes/quorate.sh; "
CREDENTIALS = "/etc/kubernetes/quorate/credentials"
NODE_FILES = ["/etc/kubernetes/patches/etcd+strategic.yaml", "/etc/kubernetes/patches/etcd-probe+strategic.yaml", CREDENTIALS]


def is_ours(host):
    return "quorate_build_info" in host.run("curl -sf 127.0.0.1:2381/metrics")


def cluster_version(host):
    # A member of etcd 3.6 that has joined through a snapshot lacks the metric.
    fetch = "curl -sf --cacert $ETCDCTL_CACERT --cert $ETCDCTL_CERT --key $ETCDCTL_KEY $ETCDCTL_ENDPOINTS/version"
    return json.loads(host.run(FUNCTIONS + fetch))["etcdcluster"].removesuffix(".0")


def check_members(cluster):
    """Each node has one voter, and all have the same data."""
    host = cluster.control_plane[0]
    members = json.loads(host.run(FUNCTIONS + "etcdctl member list -w json"))["members"]
    voters = sorted(member["name"] for member in members if not member.get("isLearner"))
    assert voters == sorted(it.name for it in cluster.control_plane) and len(members) == len(voters), members

    def agree():
        revision = json.loads(host.run(FUNCTIONS + "etcdctl get key -w json"))["header"]["revision"]
        hashes = host.run(FUNCTIONS + f"etcdctl endpoint hashkv --cluster --rev={revision} -w json", check=False)
        found = re.findall(r'"hash":(\d+)', hashes)
        return len(found) == len(voters) and len(set(found)) == 1

    until("equal hashes", agree, 30)


def served_serial(host):
    return host.run("openssl s_client -connect 127.0.0.1:2379 </dev/null 2>/dev/null | openssl x509 -noout -serial")


def startup_probe(host):
    manifest = host.path("/etc/kubernetes/manifests/etcd.yaml").read_text()
    return re.search(r"startupProbe:.*?path: (\S+)", manifest, re.DOTALL)[1]


def run_doctor(cluster):
    report = cluster.guide.run(cluster.control_plane[0], "Run the doctor", check=False)
    size = len(cluster.control_plane)
    # A machine that runs several nodes can earn a warning about its CPU or disk.
    assert re.match(rf"(HEALTHY|WARNING): .*\({size} of {size} voters? working\)", report), report
    say(f"doctor: {report.splitlines()[0]} {' '.join(re.findall(r'[0-9]+[.] WARNING ([a-z-]+)', report))}")
    return report


def single(lab, cache, _):
    cluster = Cluster(lab, cache, ["1.34.3"])
    host = cluster.create()
    assert is_ours(host)
    with Client(host).watching("restart"):
        host.run(FUNCTIONS + "edit set env ETCD_ZONE=a; verify")
    assert 'quorate_zone{zone="a"}' in host.run("curl -sf 127.0.0.1:2381/metrics")
    run_doctor(cluster)


def migrate(lab, cache, stock, versions, minor):
    cluster = Cluster(lab, cache, versions, stock)
    guide, first = cluster.guide, cluster.create(is_stock=True)
    client = Client(first)
    for _ in range(2):
        cluster.join()

    def on_each(procedure, *block, ours, version=minor):
        """Returns what each node printed."""
        printed = []
        with client.watching(procedure):
            for host in cluster.control_plane:
                printed.append(guide.run(host, *block))
                assert is_ours(host) == ours
        until(f"cluster version {version}", lambda: cluster_version(first) == version, 60)
        check_members(cluster)
        return printed

    guide.run(first, "Migrate from etcd")
    shows("kubeadm", "Begin a trial", 1, on_each(f"trial after etcd {minor}", "Begin a trial", ours=True)[0])
    on_each(f"rollback to etcd {minor}", "Roll back", ours=False)
    return cluster, client, on_each


def migrate36(lab, cache, references):
    migrate(lab, cache, references / "etcd-3.6/bin", ["1.34.3"], "3.6")


def migrate35(lab, cache, references):
    migrate_and_upgrade(lab, cache, references / "etcd-3.5/bin", ["1.33.4", "1.34.3"], "3.5")


def migrate37(lab, cache, references):
    """kubeadm upgrades only from the minor version before its own, or as here to the same version."""
    migrate_and_upgrade(lab, cache, references / "etcd-3.7/bin", [BUILT_KUBERNETES], "3.7")


def migrate_and_upgrade(lab, cache, stock, versions, minor):
    cluster, client, on_each = migrate(lab, cache, stock, versions, minor)
    guide, first = cluster.guide, cluster.control_plane[0]
    on_each("second trial", "Begin a trial", ours=True)
    check = "--experimental-initial-corrupt-check" if minor == "3.5" else "InitialCorruptCheck=true"
    assert check in first.path("/etc/kubernetes/manifests/etcd.yaml").read_text()
    guide.run(first, "End the trial")
    on_each("end of the trial", "End the trial", 1, ours=True, version="3.7")
    # A node is not ready for a while after its member's restart, and kubeadm then refuses to upgrade.
    first.run("kubectl wait --for=condition=Ready nodes --all --timeout=180s")
    with client.watching("upgrade of Kubernetes"):
        for host in cluster.control_plane:
            serial = served_serial(host)
            cluster.install(host, versions[-1])
            printed = guide.run(host, "Upgrade", 1 if host == first else 2, kubernetes=f"v{versions[-1]}")
            assert "Skipping etcd upgrade" not in printed, printed
            guide.run(host, "Upgrade", 3)
            until("a renewed certificate", lambda host=host, serial=serial: served_serial(host) != serial, 60)
            assert is_ours(host) and f"kube-apiserver:v{versions[-1]}" in host.run("cat /etc/kubernetes/manifests/*")
    check_members(cluster)


def operate37(lab, cache, references):
    operate(lab, cache, references, BUILT_KUBERNETES)


def operate(lab, cache, _, version="1.34.3"):
    cluster = Cluster(lab, cache, [version])
    guide, first = cluster.guide, cluster.create()
    client = Client(first)
    with client.watching("two joins"):
        for _ in range(2):
            cluster.join()
    backup, access_key, secret_key = lab.start_object_store(cache / "minio/bin/minio")
    with client.watching("backups and the audit log"):
        for host in cluster.control_plane:
            credentials = f"[default]\naws_access_key_id={access_key}\naws_secret_access_key={secret_key}\n"
            run("install", "-D", "/dev/stdin", host.path(CREDENTIALS), stdin=credentials)
            guide.run(host, "Enable backups and the audit log", backup=backup)
        assert "/registry/" in guide.run(first, "Enable backups and the audit log", 1)
    with client.watching("the startup probe"):
        for host in cluster.control_plane:
            guide.run(host, "Allow time for a repair")
    shows_report("kubeadm", "Run the doctor", 1, lambda: run_doctor(cluster))

    def forget(host):
        return guide.run(first, "Replace a node", node=host.name, address=host.address)

    with client.watching("replacement of a dead node"):
        cluster.power_off(dead := cluster.control_plane[2])
        until("the load balancer", lambda: dead not in cluster.ready)
        shows("kubeadm", "Replace a node", 1, forget(dead))
        assert "quorate_backup_behind" in cluster.join(NODE_FILES).run("curl -sf 127.0.0.1:2381/metrics")
    check_members(cluster)
    assert [startup_probe(host) for host in cluster.control_plane] == ["/livez"] * 3

    with client.watching("point-in-time restore"):
        revision = client.await_write()
        client.await_write()
        for host in cluster.control_plane:
            guide.run(host, "Stop the control plane")
        later = {name for name, at in client.acknowledged.items() if at > revision}
        client.acknowledged = {name: at for name, at in client.acknowledged.items() if at <= revision}
        guide.run(first, "Restore to a point in time", backup=backup, moment=f"--to-revision={revision}")
        shows("kubeadm", "Start the first member", 1, guide.run(first, "Start the first member"))
        for host in cluster.control_plane[1:]:
            shows("kubeadm", "Start each other member", 1, guide.run(host, "Start each other member", first=first.address))
        assert later and not later & client.stored()
    check_members(cluster)

    with client.watching("lost quorum"):
        lost = cluster.control_plane[1:]
        cluster.power_off(lost[0])
        # From here on, the survivor has every committed write.
        client.await_write()
        cluster.power_off(lost[1])
        guide.run(first, "Stop the control plane")
        shows("kubeadm", "Recover from a lost quorum", 1, guide.run(first, "Recover from a lost quorum"))
        guide.run(first, "Start the first member")
        for host in lost:
            forget(host)
        cluster.join(NODE_FILES)
    check_members(cluster)

    with client.watching("new release of Quorate"):
        for host in cluster.control_plane:
            # The same build under another tag stands for the next release.
            host.run(FUNCTIONS + 'ctr -n k8s.io images tag localhost/quorate/etcd:{"$tag","$tag.2"}')
            host.run("sed -i '1s/$/.2/' /etc/kubernetes/quorate.sh")
        guide.run(first, "End the trial")
        for host in cluster.control_plane:
            guide.run(host, "Upgrade")
    check_members(cluster)
