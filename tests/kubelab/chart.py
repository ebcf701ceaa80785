"""The procedures of docs/getting-started/helm.md, under a load whose acknowledged writes are checked."""

import base64
import contextlib
import json
import threading
import time

from kubernetes import Cluster, Page
from lab import SWITCH, run, say, until

VOLUMES_PER_NODE = 8


def local_volume(host, number):
    path = f"/var/volumes/{number}"
    host.path(path).mkdir(parents=True)
    on_host = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [host.name]}]}
    specification = {
        "capacity": {"storage": "20Gi"},
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": "local",
        "local": {"path": path},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [on_host]}},
    }
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"{host.name}-{number}"}, "spec": specification}


def make_cluster(lab, cache):
    """Three nodes in three zones, with DNS and volumes. Returns the first, which has the unpacked archive and Helm."""
    cluster = Cluster(lab, cache, ["1.34.3"])
    first = cluster.create()
    join = first.run("kubeadm token create --print-join-command")
    for _ in range(2):
        cluster.add_host().run(join)
    default = {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    storage = {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": default}
    storage |= {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
    volumes = [local_volume(host, number) for host in lab.hosts for number in range(VOLUMES_PER_NODE)]
    first.run("kubectl create -f -", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": [storage, *volumes]}))
    for host in lab.hosts:
        first.run(f"kubectl label node {host.name} topology.kubernetes.io/zone=zone{host.number}")
    first.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
    corefile = lab.directory / "Corefile"
    access = f"kubeconfig {first.path('/etc/kubernetes/admin.conf')} kubernetes-admin@kubernetes"
    corefile.write_text(f". {{\n  bind {SWITCH}\n  kubernetes cluster.local {{\n    {access}\n  }}\n  template ANY ANY . {{\n    rcode NXDOMAIN\n    match ^(.*[^l]|.*[^a]l)\\.$\n    fallthrough\n  }}\n}}\n")
    lab.serve(cache / "coredns/bin/coredns", "-conf", corefile)
    run("cp", cache / "helm/bin/helm", first.bin)
    first.run("ln -s /lab/unpacked/packaging .")
    return first


class Load:
    """Puts new keys as the client `app`. Each put has a new connection and all of the first three endpoints."""

    def __init__(self, lab, first):
        self.lab, self.first, self.results, self.acknowledged = lab, first, [], set()

    def connect(self, release):
        secret = json.loads(self.first.run(f"kubectl get secret {release}-client-app -o json"))["data"]
        for name, data in secret.items():
            (self.lab.directory / f"{release}-{name}").write_bytes(base64.b64decode(data))
        endpoints = ",".join(f"https://{release}-{n}.{release}-members.default.svc.cluster.local:2379" for n in range(3))
        files = {"cacert": "ca.crt", "cert": "tls.crt", "key": "tls.key"}
        self.flags = [f"--endpoints={endpoints}", *(f"--{flag}={self.lab.directory}/{release}-{name}" for flag, name in files.items())]

    def etcdctl(self, *arguments, check=True):
        return run(self.lab.shared / "unpacked/etcdctl", *self.flags, *arguments, check=check)

    def write(self):
        while True:
            key = f"/app/{len(self.results)}"
            succeeded = self.etcdctl("put", key, "value", check=False) == "OK\n"
            if succeeded:
                self.acknowledged.add(key)
            self.results.append(succeeded)
            time.sleep(0.1)

    @contextlib.contextmanager
    def watching(self, procedure):
        first = len(self.results)
        yield
        count = len(self.acknowledged)
        until("an acknowledged write", lambda: len(self.acknowledged) > count + 1)
        results, expected = self.results[first:], set(self.acknowledged)
        lost = expected - set(self.etcdctl("get", "--prefix", "/app/", "--keys-only").split())
        assert not lost, f"{procedure}: acknowledged writes are lost: {sorted(lost)}"
        say(f"{procedure}: {results.count(False)} of {len(results)} writes failed, none lost")


def chart(lab, cache, _):
    first, page = make_cluster(lab, cache), Page("helm.md")
    backup, access_key, secret_key = lab.start_object_store(cache / "minio/bin/minio")
    keys = f"--from-literal=AWS_ACCESS_KEY_ID={access_key} --from-literal=AWS_SECRET_ACCESS_KEY={secret_key}"
    first.run(f"kubectl create secret generic s3-keys {keys}")
    values = {
        "rbac": {"enabled": True},
        "clients": [{"name": "app", "prefix": "/app/"}],
        "backup": {"url": backup, "credentialsSecret": "s3-keys"},
        "placement": {"oneMemberPerNode": False},
        "monitoring": {"dashboard": True},
    }

    def apply(heading, **changes):
        values.update(changes)
        first.path("/root/values.yaml").write_text(json.dumps(values))
        page.run(first, heading)

    def listed(kind, form):
        return first.run(f"kubectl get {kind} -l app.kubernetes.io/name=quorate -o jsonpath='{{.items[*]{form}}}'").split()

    def voters(release, count):
        """Waits for that many started voters and no learner, and returns their IDs by name."""

        def members():
            printed = first.run(f"kubectl exec {release}-0 -- etcdctl member list", check=False)
            rows = [row for line in printed.splitlines() if len(row := line.split(", ")) == 6]
            return len(rows) == count and all(row[1::4] == ["started", "false"] for row in rows) and {row[2]: row[0] for row in rows}

        found = until(f"{count} voters", members)
        first.run(f"kubectl rollout status statefulset {release} --timeout=5m")
        return found

    apply("Install a cluster")
    ids, certificates = voters("store", 3), listed("secrets", r".data.tls\.crt")
    assert len(set(listed("pods", ".spec.nodeName"))) == 3 and len(certificates) == 6
    load = Load(lab, first)
    load.connect("store")
    assert "permission denied" in load.etcdctl("put", "/other", "value", check=False)
    threading.Thread(target=load.write, daemon=True).start()
    say("installed, with authentication")

    for pod in ("store-1", "store-0"):
        with load.watching(f"loss of {pod} and its volume"):
            page.run(first, "Replace a volume", pod=pod)
            until("a new ID", lambda pod=pod: voters("store", 3)[pod] != ids[pod])
    pods = set(listed("pods", ".metadata.uid"))
    for replicas in (5, 3):
        with load.watching(f"scaling to {replicas}"):
            if replicas == 3:
                # As for a change of `storage`. The chart must then learn the old size from the claims.
                first.run("kubectl delete statefulset store --cascade=orphan")
            apply("Change values and scale", replicas=replicas)
            voters("store", replicas)
    until("the deletion of two claims", lambda: len(listed("pvc", ".metadata.name")) == 3)
    assert pods <= set(listed("pods", ".metadata.uid")), "scaling has restarted a member"
    with load.watching("scaling to 0 with kubectl, and back"):
        first.run("kubectl scale statefulset store --replicas=0")
        until("the last pod's end", lambda: not first.run("kubectl get pods -l app.kubernetes.io/component=member -o name"))
        first.run("kubectl scale statefulset store --replicas=3")
        voters("store", 3)
    with load.watching("upgrade with a new flag"):
        ids = voters("store", 3)
        refusals = first.run("kubectl get events --field-selector=reason=FailedPreStopHook -o name")
        apply("Change values and scale", flags={"max-txn-ops": 256})
        assert first.run("kubectl get events --field-selector=reason=FailedPreStopHook -o name") == refusals, "ok-to-stop has refused"
        assert voters("store", 3) == ids and first.run("kubectl get pods -o yaml").count("--max-txn-ops=256") == 3
    assert listed("secrets", r".data.tls\.crt") == certificates

    with load.watching("deletion and restore"):
        # The claims go as soon as their pods have.
        first.run("kubectl delete pvc --all --wait=false")
        page.run(first, "Restore a backup", backup=backup)
        assert listed("pvc", ".metadata.name") == [f"data-restored-{n}" for n in range(3)]
        load.connect("restored")
        voters("restored", 3)
    first.run("helm test restored")

    # A snapshot of another user in a volume, as Bitnami's chart leaves it.
    first.run("kubectl exec restored-0 -- etcdctl auth disable")
    first.run("kubectl exec restored-0 -- etcdctl put moved yes")
    first.run("kubectl exec restored-0 -- etcdctl snapshot save /var/lib/etcd/final.db; helm uninstall restored --wait")
    for host in lab.hosts:
        host.run("find /var/volumes -name final.db -exec chown 1001:1001 {} + -exec chmod 644 {} +")
    values.clear()
    apply("Move from the Bitnami chart", restore={"claim": "data-restored-0", "from": "final.db"}, tls={"clients": False})
    voters("moved", 3)
    assert first.run("kubectl exec moved-2 -- etcdctl get moved --print-value-only") == "yes\n"
    say("restored from a snapshot in another release's volume")
