"""The Helm chart with a root password: the move from Bitnami and back, the loss of all volumes, and tokens under Argo CD."""

import json
from pathlib import Path

from chart_parents import make_secret, sync
from lab import HERE, run, say, until
from releases import Release, make_cluster

PASSWORD = {"enabled": True, "rootPassword": "secret"}
MOVE = "Move from the Bitnami chart"


def post(ordinal, path, token="", **fields):
    """Through the headless Service, which also publishes pods that are not ready. Returns None without a response."""
    url = f"http://store-{ordinal}.store-members.default.svc.cluster.local:2379/v3/{path}"
    return json.loads(run("curl", "-s", "-m", "5", "-H", f"Authorization: {token}", "-d", json.dumps(fields), url, check=False) or "null")


def check_token_survives(store, restart):
    token = until("a login", lambda: post(0, "auth/authenticate", name="root", password="secret"))["token"]
    pods = store.pods()
    restart()
    assert not set(pods.values()) & set(store.pods().values())
    assert "header" in until("a response", lambda: post(0, "kv/put", token, key="YQ=="))


def run_forwarded(store, pod, commands):
    store.host.run(f"kubectl port-forward {pod} 12379:2379 >forwarded 2>&1 & echo $! >forwarder")
    until("the forwarded port", lambda: "Forwarding" in store.host.run("cat forwarded"))
    printed = store.host.run(f"export PATH=/lab/unpacked:$PATH ETCDCTL_USER=root:secret ETCDCTL_ENDPOINTS=localhost:12379; {commands}")
    store.host.run("kill $(cat forwarder)", check=False)
    return printed


def copy_snapshot(store, pod):
    assert "Both copies are verified" in run_forwarded(store, pod, store.page.blocks[MOVE][0])


def password(lab, cache, references):
    images = {
        "docker.io/library/busybox:1.37": [Path("/usr/bin", it) for it in ("sleep", "dd", "cat")],
        "localhost/bitnami:1": [references / it for it in ("etcd-3.6/bin/etcd", "etcd-3.7/bin/etcdctl", "etcd-3.7/bin/etcdutl")],
    }
    first = make_cluster(lab, cache, images)
    run("cp", "-R", HERE / "bitnami", first.path("/root"))
    first.run("echo {} >old-values.yaml; helm install old bitnami --wait")
    for words in ("put /before 1", "user add root:secret", "auth enable"):
        first.run(f"kubectl exec old-etcd-0 -- etcdctl {words}")
    store = Release(first, tls={"clients": False}, rbac=PASSWORD, flags={"max-cluster-version": "3.6"}, safety={"stopWaitSeconds": 0})
    copy_snapshot(store, "old-etcd-0")
    first.run("kubectl delete statefulset old-etcd --cascade=foreground")
    until("the end of the old claim", lambda: list(store.claims()) == ["etcd-snapshot"])
    store.follow(MOVE, 1)
    store.voters(3)
    store.etcdctl("put /later 2")
    copy_snapshot(store, "store-0")
    store.follow("Return to the Bitnami chart", bitnami="bitnami")
    update = store.page.blocks["Return to the Bitnami chart"][1]
    assert "back-etcd-headless" in run_forwarded(store, "back-etcd-0", f"{update}\netcdctl member list")
    assert first.run("kubectl exec back-etcd-0 -c etcd -- etcdctl --user=root:secret get --prefix / --print-value-only").split() == ["1", "2"]
    say("the data has moved from etcd 3.6 and back")

    token = until("a login", lambda: post(0, "auth/authenticate", name="root", password="secret"))["token"]
    store.uninstall()
    first.run("helm uninstall back --wait=legacy")
    store.delete_data()
    store.follow("Install a cluster")
    ids = store.voters(3)
    assert "invalid auth token" in until("a response", lambda: post(0, "kv/put", token, key="YQ=="))["message"]
    first.run("kubectl delete pvc --all --wait=false; kubectl delete pod store-{0..2}")
    until("new claims", lambda: len(store.pods()) == len(store.claims()) == 3)
    store.follow("Begin again with an empty cluster", claims=" ".join(store.claims()))
    for ordinal in range(3):
        assert until("a response", lambda n=ordinal: post(n, "kv/put", key="YQ=="))["message"] == "etcdserver: user name is empty"
    assert not set(ids.values()) & set(store.voters(3).values())
    say("after a second founding, the first response of each member demands a login")
    imported = run_forwarded(store, "store-0", "etcdctl snapshot import final.db --prefix=/; etcdctl get /later --print-value-only")
    assert imported.endswith("\n2\n"), imported
    check_token_survives(store, lambda: store.upgrade(podAnnotations={"restart": "1"}))
    token = until("a login", lambda: post(0, "auth/authenticate", name="root", password="secret"))["token"]
    refusal = first.run("kubectl delete secret store-peer-ca store-token-key; helm upgrade store packaging/helm --values values.yaml 2>&1", check=False)
    (deployed,) = (it["revision"] for it in json.loads(first.run("helm history store -o json")) if it["status"] == "deployed")
    put_back = refusal.split("and run: ")[1].splitlines()[0].replace("DEPLOYED", str(deployed))
    assert first.run(put_back) == "secret/store-peer-ca serverside-applied\n"
    store.refused_upgrade("", "change podAnnotations")
    first.run("helm upgrade store packaging/helm --values values.yaml --set safety.force=true")
    store.upgrade(podAnnotations={"restart": "new key"})
    for ordinal in range(3):
        assert "invalid auth token" in until("a response", lambda n=ordinal: post(n, "kv/put", token, key="YQ=="))["message"]
    first.run("kubectl delete statefulset store --cascade=foreground")
    without_login = "rbac.enabled=false,rbac.rootPassword=,storage.claimName=second"
    store.refused_upgrade(f"--set recover.claim=data-store-0,{without_login}", "earlier cluster had authentication on")

    store.uninstall()
    first.run("kubectl delete pod store-test")
    first.run("kubectl create secret generic password --from-literal=etcd-root-password=secret")
    store.delete_data()
    make_secret(first, "peers", "peer-ca", "peer")
    tls = {"clients": False, "existingSecrets": {"peer": "peers"}, "secretKeys": {"cert": "cert.pem", "key": "key.pem", "ca": "ca.pem"}}
    store.set(tls=tls, replicas=1, rbac={"enabled": True, "existingSecret": "password"})
    assert not sync(store)
    store.set(podAnnotations={"restart": "2"})
    check_token_survives(store, lambda: sync(store))
    say("a token survives an upgrade, and a sync")
