"""The Helm chart founds a cluster once, and again only on purpose."""

import time

from chart_parents import make_secret
from lab import say, until
from releases import Release, make_cluster


def lose_all_volumes(store):
    store.host.run("kubectl delete pvc --all --wait=false; kubectl delete pods -l app.kubernetes.io/component=member")
    check_members_wait(store)


def check_members_wait(store):
    for ordinal in range(store.values.get("replicas", 3)):
        logs = f"kubectl logs store-{ordinal} -c etcd"
        until("a waiting member", lambda logs=logs: "state is existing" in store.host.run(logs, check=False), 120)
    time.sleep(5)
    assert not store.ready()


def founding(lab, cache, _):
    first = make_cluster(lab, cache)
    store = Release(first, safety={"stopWaitSeconds": 0})
    first.run("kubectl cordon n3; helm install store packaging/helm --values values.yaml")
    logs = "kubectl logs -l app.kubernetes.io/component=member -c founding"
    until("the step's log", lambda: "Waiting until" in first.run(logs, check=False))
    assert "store-founded" not in store.objects("configmaps")
    first.run("kubectl uncordon n3")
    ids, record = store.voters(3), store.await_record()
    as_step = "kubectl --as=system:serviceaccount:default:store-founding"
    other = first.run("kubectl create configmap other --dry-run=client -o yaml")
    for verb in ("create", "apply --server-side"):
        assert "forbidden" in first.run(f"{as_step} {verb} -f -", stdin=other, check=False)
    say("an installation without --wait records its late founding")

    store.etcdctl("put kept value")
    store.uninstall()
    store.follow("Install a cluster")
    assert (store.voters(3), store.await_record()) == (ids, record) and store.etcdctl("get kept") == "kept\nvalue\n"
    lose_all_volumes(store)
    say("a reinstallation keeps the data and the record, and members without volumes wait")

    store.follow("Begin again with an empty cluster", claims=" ".join(store.claims()))
    assert store.voters(3) != ids and store.etcdctl("get kept") == "" and store.await_record() != record
    say("the manual's command begins again, and that founding is recorded too")

    store.uninstall()
    first.run("kubectl delete pvc --all")
    store.set(replicas=1)
    refusal = first.run("helm install store packaging/helm --values values.yaml --wait", check=False)
    first.run("helm install store packaging/helm --values values.yaml --set safety.force=true")
    check_members_wait(store)
    store.uninstall()
    first.run("kubectl delete pvc --all")
    first.run(refusal.split("empty cluster, run: ")[1].splitlines()[0])
    store.follow("Install a cluster")
    store.await_record()
    say("a reinstallation without claims is refused, waits if it is forced, and works after the printed command")

    store.uninstall()
    store.delete_data()
    make_secret(first, "peers", "peer-ca", "peer")
    keys = {"cert": "cert.pem", "key": "key.pem", "ca": "ca.pem"}
    store.set(tls={"clients": False, "existingSecrets": {"peer": "peers"}, "secretKeys": keys})
    apply = "helm template store packaging/helm --values values.yaml --no-hooks | kubectl apply -f -"
    first.run(apply)
    store.await_record()
    first.run(apply)
    lose_all_volumes(store)
    say("kubectl apply founds a single member once")
