"""The Helm chart as a subchart, and under a tool that renders it without access to the cluster."""

import asyncio
import json
import re
import threading
from pathlib import Path

from kubernetes import relay
from lab import run, say, until
from releases import Load, Release, make_cluster

PASSWORD = 'pass: "$(word)'
# The etcd values of three charts, translated by the table in our README. Each client dials what that chart's templates do.
PARENTS = {
    "milvus": {
        "values": {
            "parentKeys": ["name", "replicaCount"],
            "name": "etcd",
            "replicaCount": 3,
            "replicas": 3,
            "pdb": {"enabled": False},
            "service": {"type": "ClusterIP", "port": 2379},
            "rbac": {"enabled": False},
            "storage": {"enabled": True, "size": "10Gi"},
            "livenessProbe": {"timeoutSeconds": 10},
            "readinessProbe": {"periodSeconds": 20, "timeoutSeconds": 10},
            "flags": {"auto-compaction-mode": "revision", "auto-compaction-retention": "1000"},
            "extraEnvVars": [
                {"name": "ETCD_QUOTA_BACKEND_BYTES", "value": "4294967296"},
                {"name": "ETCD_HEARTBEAT_INTERVAL", "value": "500"},
                {"name": "ETCD_ELECTION_TIMEOUT", "value": "2500"},
            ],
        },
        "endpoints": ",".join(f"milvus-etcd-{n}.milvus-etcd-headless.default.svc.cluster.local:2379" for n in range(3)),
    },
    "apisix": {
        "values": {
            "parentKeys": ["prefix", "timeout", "auth", "replicaCount"],
            "prefix": "/apisix",
            "timeout": 30,
            "auth": {"rbac": {"create": True, "rootPassword": PASSWORD}, "tls": {"enabled": False}},
            "rbac": {"enabled": True, "rootPassword": PASSWORD},
            "replicaCount": 3,
            "service": {"port": 2379},
            "flags": {"auto-compaction-mode": "periodic", "auto-compaction-retention": "1h"},
        },
        "endpoints": "http://apisix-etcd.default.svc.cluster.local:2379",
    },
    "mayastor": {
        "values": {
            "parentKeys": ["localpvScConfig", "replicaCount"],
            "localpvScConfig": {"name": "mayastor-etcd-localpv"},
            "replicaCount": 3,
            "podLabels": {"app": "etcd", "openebs.io/logging": "true"},
            "clusterDomain": "cluster.local",
            "storage": {"enabled": True, "className": "local", "size": "2Gi"},
            "flags": {"auto-compaction-mode": "revision", "auto-compaction-retention": 100},
            "extraEnvVars": [{"name": "ETCD_QUOTA_BACKEND_BYTES", "value": "8589934592"}],
            "volumePermissions": {"enabled": True},
            "placement": {"oneMemberPerNode": True},
            "service": {"type": "ClusterIP", "port": 2379, "ports": {"client": 2379}, "nodePort": 31379},
            # Not Mayastor's: fsGroup would hide a chown that does nothing.
            "podSecurityContext": {"fsGroup": None},
        },
        "endpoints": "mayastor-etcd:2379",
    },
}


def serve_cluster_ip(release):
    """The lab has no kube-proxy, so the switch forwards the Service's address to a ready endpoint."""
    (port,) = (service := release.objects("services")[release.name]["spec"])["ports"]
    run("ip", "address", "add", service["clusterIP"], "dev", "lo")

    async def forward(reader, writer):
        slices = release.objects(f"endpointslices -l kubernetes.io/service-name={release.name}").values()
        targets = [(it["addresses"][0], part["ports"][0]["port"]) for part in slices for it in part["endpoints"] if it["conditions"]["ready"]]
        await relay(reader, writer, *targets[0])

    async def serve():
        await (await asyncio.start_server(forward, service["clusterIP"], port["port"])).serve_forever()

    threading.Thread(target=asyncio.run, args=(serve(),), daemon=True).start()


def put_from_pod(release, endpoints, variables=()):
    """A pod, so that short names resolve. Returns what etcdctl printed."""
    image = release.objects("pods")[f"{release.name}-0"]["spec"]["containers"][0]["image"]
    # The lab's stand-in for kube-proxy runs kubectl for each connection, which can take seconds.
    command = ["etcdctl", f"--endpoints={endpoints}", "--dial-timeout=1m", "--command-timeout=1m", "put", "a", "b"]
    container = {"name": "client", "image": image, "command": command, "env": variables}
    specification = {"restartPolicy": "Never", "enableServiceLinks": False, "containers": [container]}
    release.host.run("kubectl create -f -", stdin=json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "client"}, "spec": specification}))
    until("the client's end", lambda: release.objects("pods")["client"]["status"]["phase"] in ("Succeeded", "Failed"))
    return release.host.run("kubectl logs client; kubectl delete pod client >/dev/null")


def write_parent(host, name, values):
    directory = host.path(f"/root/{name}")
    host.run(f"mkdir -p {name}/charts {name}/templates; cp -R packaging/helm {name}/charts/quorate")
    dependency = {"name": "quorate", "alias": "etcd", "version": "*"}
    (directory / "Chart.yaml").write_text(json.dumps({"apiVersion": "v2", "name": name, "version": "1.0.0", "dependencies": [dependency]}))
    (directory / "values.yaml").write_text(json.dumps({"etcd": values}))
    # It has the release's bare name, and shows the name under which APISIX looks for the password.
    metadata = 'metadata: {name: {{ .Release.Name }}, annotations: {etcd: {{ include "quorate.fullname" .Subcharts.etcd }} } }'
    (directory / "templates/service.yaml").write_text(f"apiVersion: v1\nkind: Service\n{metadata}\nspec: {{ports: [{{port: 80}}]}}\n")


def parents(lab, cache, _):
    first = make_cluster(lab, cache, {"docker.io/library/busybox:1.37": [Path("/usr/bin/chown")]})
    first.run("kubectl label namespace default pod-security.kubernetes.io/enforce-")
    for name, parent in PARENTS.items():
        write_parent(first, name, {"enabled": True, "tls": {"clients": False}, **parent["values"]})
        first.run(f"helm install {name} {name} --wait")
        etcd, variables = Release(first, f"{name}-etcd"), []
        serve_cluster_ip(etcd)
        if name == "apisix":
            assert "user name is empty" in put_from_pod(etcd, parent["endpoints"])
            secret = {"name": etcd.objects("services")[name]["metadata"]["annotations"]["etcd"], "key": "etcd-root-password"}
            variables = [{"name": "ETCDCTL_USER", "value": "root"}, {"name": "ETCDCTL_PASSWORD", "valueFrom": {"secretKeyRef": secret}}]
            change = f"helm upgrade {name} {name} --set etcd.rbac.rootPassword=new,etcd.auth.rbac.rootPassword=new --wait"
            assert put_from_pod(etcd, parent["endpoints"], variables) == "OK\n"
            etcd.refused(change, "etcdctl user passwd root")
            first.run(f"kubectl exec -i {etcd.name}-0 -- etcdctl user passwd root --interactive=false <<<new; {change}")
            etcd.etcdctl("member ok-to-stop --self --wait")
        assert put_from_pod(etcd, parent["endpoints"], variables) == "OK\n"
        first.run(f"helm test {name}; helm uninstall {name}")
        say(f"{name}: a client has written through {parent['endpoints'].split(',')[0]}")


def sync(release, chart="packaging/helm"):
    """As Argo CD: renders an installation offline, and runs both kinds of hook around `kubectl apply`. Returns a failed hook's log."""
    documents = release.host.run(f"helm template store {chart} --values values.yaml").split("\n---\n")
    phases = [(re.search(r"helm.sh/hook: (\S+)", it) or [None, "apply"])[1] for it in documents]

    def run_hooks(moment):
        for document in (it for it, phase in zip(documents, phases) if {f"{moment}-install", f"{moment}-upgrade"} & set(phase.split(","))):
            release.host.run("kubectl delete --ignore-not-found -f -", stdin=document)
            name = release.host.run("kubectl create -f - -o name", stdin=document).strip()
            types = until(name, lambda name=name: release.host.run(f"kubectl get {name} -o jsonpath='{{.status.conditions[*].type}}'"))
            if "Fail" in types:
                return release.host.run(f"kubectl logs {name}")
        return ""

    if failure := run_hooks("pre"):
        return failure
    release.host.run("kubectl apply -f -", stdin="\n---\n".join(it for it, phase in zip(documents, phases) if phase == "apply"))
    release.host.run(f"kubectl rollout status statefulset {release.name} --timeout=5m")
    return run_hooks("post")


def make_secret(host, name, ca, common_name):
    """Under other keys than cert-manager's."""
    request = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -config /dev/null"
    host.run(f"test -e {ca}.pem || {request} -subj /CN={ca} -addext basicConstraints=critical,CA:true -keyout {ca}.key -out {ca}.pem")
    extension = "-addext 'subjectAltName=DNS:*.store-members.default.svc.cluster.local,DNS:*.other-members.default.svc.cluster.local'"
    host.run(f"{request} -subj /CN={common_name} {extension} -CA {ca}.pem -CAkey {ca}.key -keyout key.pem -out cert.pem")
    host.run(f"kubectl create secret generic {name} --from-file=cert.pem --from-file=key.pem --from-file=ca.pem={ca}.pem")


def argo(lab, cache, _):
    first = make_cluster(lab, cache)
    store = Release(first)
    assert "tls.provider=cert-manager" in sync(store) and not store.objects("secrets")
    make_secret(first, "peers", "peer-ca", "peer")
    tls = {"clients": False, "existingSecrets": {"peer": "peers"}, "secretKeys": {"cert": "cert.pem", "key": "key.pem", "ca": "ca.pem"}}
    store.set(tls=tls, placement={"oneMemberPerNode": False}, networkPolicy={"enabled": True}, service={"type": "NodePort", "nodePort": 31379})
    assert not sync(store)
    store.await_record()
    load, pods = Load(lab, store), store.pods()
    with load.watching("syncs while store-0 is down", max_failures=1):
        assert not sync(store) and store.pods() == pods
        node, pods = store.take_down(0), store.pods()
        store.set(flags={"max-txn-ops": 256})
        assert "cannot restart the members" in sync(store) and store.pods() == pods
        first.run(f"kubectl uncordon {node}")
        store.voters(3)
    with load.watching("a restart, and scaling to 5, 3 and 5", max_failures=3):
        for replicas in (3, 5, 3, 5):
            store.set(replicas=replicas)
            assert not sync(store)
            store.voters(replicas)
    write_parent(first, "parent", store.values)
    first.path("/root/values.yaml").write_text("{}")
    assert "fullnameOverride" in sync(store, "parent")
    first.run("kubectl delete statefulset store; kubectl delete configmap store-members; kubectl delete pvc --all --wait=false")

    make_secret(first, "servers", "client-ca", "server")
    first.run("kubectl create secret generic password --from-literal=key=secret")
    tls = {**tls, "clients": True, "requireClientCertificates": False, "existingSecrets": {"server": "servers"}}
    other = Release(first, "other", tls=tls, storage={"enabled": False})
    other.set(rbac={"enabled": True, "existingSecret": "password", "existingSecretKey": "key"})
    first.run("helm install other packaging/helm --values values.yaml --wait; helm test other")
    other.etcdctl("put kept yes")
    first.run("helm upgrade other packaging/helm --values values.yaml --set flags.max-txn-ops=256 --wait")
    assert other.etcdctl("get kept --print-value-only") == "yes\n" and "true" in other.etcdctl("auth status")
    say("existing Secrets for TLS and the password, and a restart without volumes")
