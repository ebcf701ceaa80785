"""kubeadm's nodes, the commands of the manual on them, and a client of their API servers."""

import asyncio
import base64
import contextlib
import http.client
import itertools
import json
import re
import shlex
import ssl
import threading
import time

import supplies
from lab import HERE, SWITCH, run, say, until

CONFIGURATION = f"""apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
nodeRegistration: {{taints: []}}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
failCgroupV1: false
oomScoreAdj: 0
makeIPTablesUtilChains: false
imageGCHighThresholdPercent: 100
evictionHard: {{nodefs.available: "0%", imagefs.available: "0%", nodefs.inodesFree: "0%"}}
clusterDNS: [{SWITCH}]
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: vVERSION
controlPlaneEndpoint: {SWITCH}:6443
dns: {{disabled: true}}
proxy: {{disabled: true}}
"""
# The hosts cannot read their kernel's configuration, and the cluster has no CoreDNS. Beside other labs, a Job can
# need more than the 15 s that kubeadm allows.
KUBEADM = """#!/bin/sh
missing=SystemVerification,NumCPU,CoreDNSUnsupportedPlugins,CoreDNSMigration,CreateJob
case "$1 $2" in
  "init --config" | join* | "upgrade apply" | "upgrade node") set -- "$@" "--ignore-preflight-errors=$missing" ;;
esac
exec /lab/VERSION/kubeadm "$@"
"""


class Page:
    """The shell blocks of a page of the manual, by heading."""

    def __init__(self, name):
        self.blocks = {}
        text = (HERE / "../../../docs/getting-started" / name).read_text()
        for heading, block in re.findall(r"^#+ ([^\n]+)$|^```sh\n(.*?)^```", text, re.MULTILINE | re.DOTALL):
            if heading:
                section = self.blocks[heading] = []
            else:
                section.append(block)

    def run(self, host, heading, index=0, check=True, **variables):
        settings = "".join(f"{name}={shlex.quote(str(value))}\n" for name, value in variables.items())
        functions = "[ ! -e /etc/kubernetes/quorate.sh ] || . /etc/kubernetes/quorate.sh\n"
        return host.run(settings + functions + self.blocks[heading][index], check=check)


def shows(page, heading, number, output):
    """Checks the sample that follows that many blocks of commands under the heading."""
    run(HERE / "../handbook/samples", "compare", page, heading, number, stdin=output)


def shows_report(page, heading, number, run_doctor):
    """Other labs can slow the members for a moment, and earn them a lasting warning about their CPU or disk."""

    def matches():
        report = re.sub(r"^WARNING:", "HEALTHY:", run_doctor())
        try:
            shows(page, heading, number, report)
        except AssertionError as difference:
            say(difference)
            return False
        return True

    until("a report that matches the sample", matches)


class Cluster:
    def __init__(self, lab, cache, versions, stock=None):
        """The nodes begin with the first version of Kubernetes. `stock` has the binaries of kubeadm's own etcd."""
        self.lab, self.version, self.guide, self.ready = lab, versions[0], Page("kubeadm.md"), []
        self.control_plane = []
        images, sandboxes = lab.shared / "images", ["localhost/pause:1"]
        images.mkdir()
        for version in versions:
            programs = cache / version / "bin"
            (lab.shared / version).mkdir()
            run("cp", *(programs / name for name in ("kubeadm", "kubelet", "kubectl")), lab.shared / version)
            for name in run(programs / "kubeadm", "config", "images", "list", f"--kubernetes-version={version}").split():
                part = name.split("/")[-1].split(":")[0]
                if part in ("kube-apiserver", "kube-controller-manager", "kube-scheduler"):
                    supplies.image(images / f"{part}-{version}.tar", [name], programs / part)
                elif part == "etcd" and stock and version == self.version:
                    supplies.image(images / "etcd.tar", [name], stock / "etcd")
                elif part == "pause":
                    sandboxes.append(name)
        supplies.image(images / "pause.tar", sandboxes, cache / "pause")
        threading.Thread(target=asyncio.run, args=(self._balance(),), daemon=True).start()
        threading.Thread(target=self._check_backends, daemon=True).start()

    async def _balance(self):
        turn = 0

        async def serve(reader, writer):
            nonlocal turn
            turn += 1
            hosts = self.ready or self.control_plane
            await relay(reader, writer, hosts[turn % len(hosts)].address, 6443)

        await (await asyncio.start_server(serve, SWITCH, 6443)).serve_forever()

    def _check_backends(self):
        """As a load balancer that checks /readyz every second."""
        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        while True:
            self.ready = [it for it in self.control_plane if request(it.address, context, "GET", "/readyz", seconds=1)[0] == 200]
            time.sleep(1)

    def install(self, host, version):
        (host.bin / "kubeadm").write_text(KUBEADM.replace("VERSION", version))
        host.run(f"chmod +x /usr/local/bin/kubeadm; ln -sf /lab/{version}/kubelet /lab/{version}/kubectl /usr/local/bin")

    def add_host(self):
        host = self.lab.add_host()
        self.install(host, self.version)
        host.run("systemctl -q enable kubelet; systemctl start containerd; ln -s /lab/release/* .")
        host.run("for image in /lab/images/*.tar; do ctr --namespace k8s.io images import $image; done")
        self.guide.run(host, "Prepare a node")
        return host

    def create(self, is_stock=False):
        host = self.add_host()
        self.control_plane.append(host)
        host.path("/root/kubeadm.yaml").write_text(CONFIGURATION.replace("VERSION", self.version))
        if is_stock:
            host.run("kubeadm init --config kubeadm.yaml")
        else:
            shows("kubeadm", "Create a cluster", 1, self.guide.run(host, "Create a cluster"))
        say(f"{host.name} runs Kubernetes {self.version}")
        return host

    def join(self, files=()):
        """Adds a control-plane node, with copies of these files of the first."""
        first, host = self.control_plane[0], self.add_host()
        self.guide.run(first, "Add a node")
        for name in ["/root/join.txt", *files]:
            run("install", "-D", first.path(name), host.path(name))
        self.control_plane.append(host)
        shows("kubeadm", "Add a node", 2, self.guide.run(host, "Add a node", 1))
        say(f"{host.name} has joined")
        return host

    def power_off(self, host):
        host.power_off()
        self.control_plane.remove(host)


async def relay(reader, writer, address, port):
    """Forwards an accepted connection."""

    async def copy(source, target):
        with contextlib.suppress(OSError), contextlib.closing(target):
            while data := await source.read(65536):
                target.write(data)
                await target.drain()

    with contextlib.suppress(OSError), contextlib.closing(writer):
        far_reader, far_writer = await asyncio.open_connection(address, port)
        await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))


def request(address, context, method, path, body=None, seconds=5):
    """The status and the body, or 0 and the error."""
    with contextlib.closing(http.client.HTTPSConnection(address, 6443, context=context, timeout=seconds)) as connection:
        try:
            connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            return response.status, response.read()
        except (OSError, http.client.HTTPException) as error:
            return 0, error


class Client:
    """Creates four ConfigMaps a second through the load balancer, and never retries one."""

    PATH = "/api/v1/namespaces/default/configmaps"

    def __init__(self, host):
        configuration = host.path("/etc/kubernetes/admin.conf").read_text()
        identity = host.root.with_name("admin.pem")
        parts = re.findall(r"client-(?:certificate|key)-data: (\S+)", configuration)
        identity.write_bytes(b"".join(map(base64.b64decode, parts)))
        self.context = ssl.create_default_context(cafile=host.path("/etc/kubernetes/pki/ca.crt"))
        self.context.load_cert_chain(identity)
        self.results, self.acknowledged = [], {}
        threading.Thread(target=self._write, daemon=True).start()

    def _write(self):
        while True:
            name = f"write-{len(self.results)}"
            status, body = request(SWITCH, self.context, "POST", self.PATH, {"metadata": {"name": name}})
            if status == 201:
                self.acknowledged[name] = int(json.loads(body)["metadata"]["resourceVersion"])
            self.results.append((time.monotonic(), status == 201))
            time.sleep(0.25)

    def await_write(self):
        """Returns the revision of a write that began after this call."""
        count = len(self.acknowledged)
        until("an acknowledged write", lambda: len(self.acknowledged) > count + 1)
        return list(self.acknowledged.values())[count + 1]

    def stored(self):
        def listed():
            status, body = request(SWITCH, self.context, "GET", self.PATH, seconds=30)
            return status == 200 and {item["metadata"]["name"] for item in json.loads(body)["items"]}

        return until("a list", listed)

    @contextlib.contextmanager
    def watching(self, procedure):
        """Counts the failures during a procedure, and then checks that every acknowledged write exists."""
        self.await_write()
        first, began = len(self.results), time.monotonic()
        yield
        self.await_write()
        results, expected = self.results[first:], set(self.acknowledged)
        successes = [began] + [at for at, succeeded in results if succeeded]
        pause = max(later - earlier for earlier, later in itertools.pairwise(successes))
        lost = expected - self.stored()
        assert not lost, f"{procedure}: acknowledged writes are lost: {sorted(lost)}"
        failed = len(results) + 1 - len(successes)
        say(f"{procedure}: {failed} of {len(results)} writes failed, longest pause {pause:.1f} s, none lost")
