"""The ways out of the Helm chart's dead ends, and the alerts for pods that are missing."""

import json
import re
import urllib.request

from lab import HERE, SWITCH, run, say, until
from releases import Load, Release, make_cluster, start_backups


def recovery(lab, cache, _):
    first = make_cluster(lab, cache)
    store = Release(first)
    one_node(store)
    load = Load(lab, store)
    alerts(lab, cache, store, load)

    with load.watching("recovery from the last volume"):
        # From here on, the survivor has every committed write.
        store.take_down(0)
        load.await_write()
        store.take_down(2)
        for ordinal in (0, 2):
            store.lose_volume(ordinal)
        first.run("kubectl uncordon n1 n2 n3")
        until("a cluster without a ready pod", lambda: len(store.pods()) == 3 and not store.ready())
        assert int(store.follow("Recover without a backup", pod="store-1").split()[-1]) > 3
        store.refused_upgrade("--set replicas=1", "recover.claim")
        store.refused_upgrade("--set recover.claim=data-store-1", "storage.claimName")
        store.set(storage={"claimName": "second"})
        store.refused_upgrade("--set recover.claim=data-store-1", "delete statefulset store")
        first.run("kubectl delete statefulset store --cascade=foreground")
        store.refused_upgrade("--set recover.claim=data-store-0", "store-restore")
        store.refused_upgrade("--set recover.claim=data-store-1", "left from a failed restore")
        first.run("kubectl delete job store-restore; kubectl delete pvc second-store-0")
        store.follow("Recover without a backup", 1, claim="data-store-1")
        store.voters(3)
    pods = store.pods()
    store.upgrade()
    assert store.pods() == pods and len(store.claims()) == 6
    assert store.objects("configmaps")["store-members"]["data"]["initial-cluster-state"] == "existing"
    store.uninstall()
    store.set(storage={})
    store.refused_upgrade("", "storage.claimName=second")
    move(lab, cache, store, load)


def one_node(store):
    first = store.host
    first.run("kubectl cordon n2 n3")
    for change, replicas in (({"replicas": 1}, 1), ({"replicas": 3, "placement": {"oneMemberPerNode": False}}, 3)):
        first.run("helm uninstall store --ignore-not-found --wait=legacy")
        store.delete_data()
        assert "placement.oneMemberPerNode=false" in first.run("helm install store packaging/helm")
        members = "kubectl get pods -l app.kubernetes.io/component=member"
        until("the first pod", lambda members=members: "Running" in first.run(members) and "Unschedulable" in json.dumps(store.objects("pods")))
        store.set(**change)
        store.refused_upgrade("", "cannot be scheduled", "delete statefulset store")
        store.follow("Change pods that are not ready", 1)
        store.voters(replicas)
        say(f"{replicas} on one node, after a default installation")
    first.run("helm uninstall store --wait=legacy; kubectl uncordon n2 n3")
    store.delete_data()
    store.set(placement={})
    store.follow("Install a cluster")


def alerts(lab, cache, store, load):
    """Prometheus finds the members as with the ServiceMonitor. Its rules do not wait."""
    rules = lab.directory / "rules.yml"
    rules.write_text(re.sub(r"\bfor: \w+", "for: 2s", (HERE / "../../../monitoring/rules.yml").read_text()))
    job = {
        "job_name": "etcd-default-store",
        "kubernetes_sd_configs": [{"role": "endpoints", "kubeconfig_file": str(store.host.path("/etc/kubernetes/admin.conf"))}],
        "relabel_configs": [{"action": "keep", "source_labels": ["__meta_kubernetes_endpoint_port_name"], "regex": "metrics"}],
    }
    settings = {"global": {"scrape_interval": "1s", "evaluation_interval": "1s"}, "rule_files": [str(rules)], "scrape_configs": [job]}
    (lab.directory / "prometheus.yml").write_text(json.dumps(settings))
    files = [f"--config.file={lab.directory}/prometheus.yml", f"--storage.tsdb.path={lab.directory}/prometheus"]
    lab.serve(cache / "prometheus/bin/prometheus", *files, f"--web.listen-address={SWITCH}:9090")

    def query(expression, label):
        try:
            with urllib.request.urlopen(f"http://{SWITCH}:9090/api/v1/query?query={expression}", timeout=5) as response:
                return {it["metric"][label] for it in json.load(response)["data"]["result"]}
        except OSError:
            return set()

    def firing():
        return {it for it in query('ALERTS{alertstate="firing"}', "alertname") if re.search("Missing|Quorum", it)}

    until("three targets", lambda: len(query("etcd_server_has_leader", "instance")) == 3)
    assert not firing()
    with load.watching("alerts for one missing pod, and for all"):
        store.take_down(0)
        until("alerts for one pod", lambda: firing() == {"EtcdMemberMissing", "EtcdQuorumAtRisk"}, 60)
        store.host.run("kubectl cordon n1 n2 n3; kubectl delete pod store-1 store-2")
        until("an alert for all pods", lambda: firing() == {"EtcdClusterMissing"}, 60)
        store.host.run("kubectl uncordon n1 n2 n3")
        until("the end of the alerts", lambda: len(store.ready()) == 3 and not firing())


def move(lab, cache, store, load):
    """A snapshot of another user in a claim with Bitnami's labels, which has the name that ours would have."""
    first = store.host
    store.set(storage={"claimName": "second"}, tls={"clients": False})
    store.follow("Install a cluster")
    load.connect()
    load.await_write()
    saved = set(load.acknowledged)
    load.flags = ["--endpoints=127.0.0.1:1"]
    store.etcdctl("snapshot save /var/lib/etcd/final.db")
    load.acknowledged = saved
    store.uninstall()
    (snapshot,) = [path for host in lab.hosts for path in host.path("/var/volumes").glob("*/final.db")]
    volume = store.objects("pvc")["data-store-0"]["spec"]["volumeName"]
    target = lab.hosts[int(volume[1]) - 1].path(f"/var/volumes/{volume[3:]}/final.db")
    run("install", "--owner=1001", "--group=1001", "--mode=644", snapshot, target)
    first.run("kubectl delete pvc second-store-{0..2}; kubectl label pvc --all --overwrite app.kubernetes.io/{name,component}=etcd")

    backup = start_backups(lab, cache, first)
    store.set(storage={}, backup=backup)
    store.refused_upgrade("", "belongs to another chart", "Move from the Bitnami chart")
    with load.watching("move from a snapshot"):
        store.set(storage={"claimName": "moved"})
        first.run(store.page.blocks["Move from the Bitnami chart"][1].replace("etcd-snapshot", "data-store-0"))
        load.connect()
    # As the manual of 0.2.0 advised.
    kept = "--set restore.claim=data-store-0,restore.from=final.db"
    with load.watching("reinstallation after the move"):
        first.run(f"helm upgrade store packaging/helm --values values.yaml {kept} --wait")
        store.uninstall()
        store.refused_upgrade(kept, "remove restore")
        store.refused(f"helm install other packaging/helm --values values.yaml {kept}", "already filled")
        store.follow("Install a cluster")
    with load.watching("restore of the backup after the move"):
        store.set(storage={"claimName": "third"}, restore={"claim": "data-store-0", "from": "final.db"})
        store.follow("Restore a backup", backup=backup["url"])
        store.voters(3)
