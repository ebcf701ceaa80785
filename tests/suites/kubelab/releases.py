"""A Kubernetes cluster for the Helm chart, a release in it, and a load whose acknowledged writes are checked."""

import asyncio
import base64
import contextlib
import json
import threading
import time

import supplies
from kubernetes import Cluster, Page, relay
from lab import SWITCH, run, say, until

VOLUMES_PER_NODE = 16
API_SERVICE = "10.96.0.1"


def local_volume(host, number):
    path = f"/var/volumes/{number}"
    host.path(path).mkdir(parents=True)
    on_host = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [host.name]}]}
    specification = {
        "capacity": {"storage": "40Gi"},
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": "local",
        "local": {"path": path},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [on_host]}},
    }
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"{host.name}-{number}"}, "spec": specification}


async def serve_api_service(host):
    """The lab has no kube-proxy, so the switch forwards the address at which pods expect the API server."""
    run("ip", "address", "add", API_SERVICE, "dev", "lo")
    server = await asyncio.start_server(lambda *streams: relay(*streams, host.address, 6443), API_SERVICE, 443)
    await server.serve_forever()


def make_cluster(lab, cache, images=None):
    """Three nodes in three zones, with DNS and volumes. Returns the first, which has the unpacked archive and Helm.

    `images` has the programs of further images, by name.
    """
    cluster = Cluster(lab, cache, ["1.34.3"])
    for number, (name, programs) in enumerate((images or {}).items()):
        supplies.image(lab.shared / f"images/further-{number}.tar", [name], *programs)
    first = cluster.create()
    threading.Thread(target=asyncio.run, args=(serve_api_service(first),), daemon=True).start()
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


def start_backups(lab, cache, first):
    """Returns the chart's value `backup`."""
    url, access_key, secret_key = lab.start_object_store(cache / "minio/bin/minio")
    keys = f"--from-literal=AWS_ACCESS_KEY_ID={access_key} --from-literal=AWS_SECRET_ACCESS_KEY={secret_key}"
    first.run(f"kubectl create secret generic s3-keys {keys}")
    return {"url": url, "credentialsSecret": "s3-keys"}


class Release:
    """The objects named `name`, and the file values.yaml."""

    def __init__(self, host, name="store", **values):
        self.host, self.name, self.values, self.page = host, name, values, Page("helm.md")
        self.set()

    def set(self, **changes):
        self.values.update(changes)
        self.host.path("/root/values.yaml").write_text(json.dumps(self.values))

    def follow(self, heading, index=0, **variables):
        return self.page.run(self.host, heading, index, **variables)

    def upgrade(self, **changes):
        self.set(**changes)
        self.follow("Change values and scale")

    def uninstall(self):
        # Helm 4's default way to wait can end or fail early. A new installation would then adopt a StatefulSet that is
        # about to disappear.
        self.host.run("helm uninstall store --wait=legacy --cascade=foreground")

    def await_record(self):
        """Returns the record's UID."""
        return until("the record", lambda: self.objects("configmaps").get(f"{self.name}-founded"))["metadata"]["uid"]

    def delete_data(self):
        """After an uninstallation."""
        self.host.run(f"kubectl delete pvc --all; kubectl delete configmap {self.name}-founded --ignore-not-found")

    def refused(self, command, *phrases):
        """Checks that a command fails with these phrases, and leaves every member's pod alone."""
        before = self.pods()
        printed = self.host.run(f"! {{ {command}; }} 2>&1")
        assert all(phrase in printed for phrase in phrases), f"{command}: {printed}"
        assert self.pods() == before, f"{command} has changed a pod"

    def refused_upgrade(self, options, *phrases):
        self.refused(f"helm upgrade --install store packaging/helm --values values.yaml {options}", *phrases)

    def objects(self, kind):
        found = json.loads(self.host.run(f"kubectl get {kind} -o json"))["items"]
        return {it["metadata"]["name"]: it for it in found}

    def pods(self):
        """The UID of each member's pod that is not being deleted."""
        own = [it["metadata"] for name, it in self.objects("pods").items() if name[:-1] == f"{self.name}-"]
        return {it["name"]: it["uid"] for it in own if "deletionTimestamp" not in it}

    def ready(self):
        conditions = {name: it["status"].get("conditions", []) for name, it in self.objects("pods").items() if name[:-1] == f"{self.name}-"}
        return {name for name, its in conditions.items() if any((it["type"], it["status"]) == ("Ready", "True") for it in its)}

    def claims(self):
        return {name: it["metadata"]["uid"] for name, it in self.objects("pvc").items()}

    def certificates(self):
        return {name: it["data"]["tls.crt"] for name, it in self.objects("secrets").items() if it["type"] == "kubernetes.io/tls"}

    def revision(self):
        return json.loads(self.host.run("helm status store -o json"))["version"]

    def etcdctl(self, arguments, check=True):
        return self.host.run(f"kubectl exec {self.name}-0 -c etcd -- etcdctl {arguments}", check=check)

    def voters(self, count):
        """Waits for that many started voters, no learner and as many ready pods. Returns the IDs by name."""

        def members():
            rows = [row for line in self.etcdctl("member list", check=False).splitlines() if len(row := line.split(", ")) == 6]
            is_settled = len(rows) == count and all(row[1::4] == ["started", "false"] for row in rows)
            return is_settled and len(self.ready()) == count and {row[2]: row[0] for row in rows}

        return until(f"{count} voters", members)

    def node_of(self, ordinal):
        return self.objects("pods")[f"{self.name}-{ordinal}"]["spec"]["nodeName"]

    def take_down(self, ordinal):
        """The pod stays Pending, because its volume is on a cordoned node. Returns that node."""
        node, pod = self.node_of(ordinal), f"{self.name}-{ordinal}"
        self.host.run(f"kubectl cordon {node}; kubectl delete pod {pod}")
        until("a pending pod", lambda: "Unschedulable" in json.dumps(self.objects("pods").get(pod)))
        return node

    def lose_volume(self, ordinal):
        pod = f"{self.name}-{ordinal}"
        self.follow("Replace a volume", pod=pod, claim=f"data-{pod}")


class Load:
    """Puts new keys as the client `app`. Each put has a new connection and all of the first three endpoints."""

    def __init__(self, lab, release, domain="store-members"):
        self.lab, self.release, self.domain, self.results, self.acknowledged = lab, release, domain, [], set()
        self.connect()
        threading.Thread(target=self._write, daemon=True).start()

    def connect(self):
        """Reads the client's certificate, if the release has one."""
        name = self.release.name
        is_tls = self.release.values.get("tls", {}).get("clients", True)
        hosts = (f"{'https' if is_tls else 'http'}://{name}-{n}.{self.domain}.default.svc.cluster.local:2379" for n in range(3))
        flags = [f"--endpoints={','.join(hosts)}"]
        if is_tls:
            secret = self.release.objects("secrets")[f"{name}-client-app"]["data"]
            for flag, key in {"cacert": "ca.crt", "cert": "tls.crt", "key": "tls.key"}.items():
                (self.lab.directory / key).write_bytes(base64.b64decode(secret[key]))
                flags.append(f"--{flag}={self.lab.directory / key}")
        self.flags = flags

    def etcdctl(self, *arguments, check=True):
        return run(self.lab.shared / "unpacked/etcdctl", *self.flags, *arguments, check=check)

    def _write(self):
        while True:
            key = f"/app/{len(self.results)}"
            succeeded = self.etcdctl("put", key, "value", check=False) == "OK\n"
            if succeeded:
                self.acknowledged.add(key)
            self.results.append(succeeded)
            time.sleep(0.1)

    def await_write(self):
        count = len(self.acknowledged)
        until("an acknowledged write", lambda: len(self.acknowledged) > count + 1)

    @contextlib.contextmanager
    def watching(self, procedure, max_failures=None):
        """A write can fail when its member stops. Without a quorum, one fails every five seconds."""
        first = len(self.results)
        yield
        self.await_write()
        results, expected = self.results[first:], set(self.acknowledged)
        lost = expected - set(self.etcdctl("get", "--prefix", "/app/", "--keys-only").split())
        assert not lost, f"{procedure}: acknowledged writes are lost: {sorted(lost)}"
        say(f"{procedure}: {results.count(False)} of {len(results)} writes failed, none lost")
        assert max_failures is None or results.count(False) <= max_failures, f"{procedure}: too many writes failed"
