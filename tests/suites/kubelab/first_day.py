"""The pages Deploy, TLS certificates, Upgrade and Try Quorate beside etcd, and a site's fence, under a real systemd."""

import contextlib
import os
import re
import threading

from kubernetes import Client, Cluster, Page
from lab import run, say, until

# With RHEL's secure_path, which lacks /usr/local/bin.
SUDO = '#!/bin/sh\nPATH=/sbin:/bin:/usr/sbin:/usr/bin exec "$@"\n'
# The lab has no generator for /etc/fstab.
VOLUME = "[Mount]\nWhat=/root/volume\nWhere=/var/lib/etcd\nOptions=bind\n"


class Operator:
    """The operator's own machine, which is the lab's switch. Its scp and ssh enter the hosts' namespaces."""

    def __init__(self, lab, hosts):
        self.home, self.programs = lab.directory / "operator", lab.shared / "unpacked"
        self.home.mkdir()
        enter = "".join(f"{host.address} | 10.77.0.2{host.number}) init={host.init} root={host.root} ;; " for host in hosts)
        self.functions = f"""
            find_host() {{ case ${{1%:}} in {enter} *) return 1 ;; esac; }}
            scp() {{ if find_host "$3"; then cp -r "$2" "$root/root"; else find_host "${{2%:*}}" && cp -r "$root/root/${{2#*:}}" "$3"; fi; }}
            ssh() {{ find_host "$2" && nsenter -t "$init" -a env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin sh -c "cd /root; ${{*:3}}"; }}
            . prod/clients/admin/etcdctl.env 2>/dev/null || true
        """

    def run(self, script, check=True):
        script = script.replace("192.168.1.", "10.77.0.")
        path = f"{self.programs}:{os.environ['PATH']}"
        return run("bash", "-ec", f"cd {self.home}; {self.functions}\n{script}", check=check, env={"PATH": path})

    def distribute(self, printed):
        self.run("\n".join(re.findall(r"^ +((?:scp|ssh) .*)", printed, re.MULTILINE)))


@contextlib.contextmanager
def writing(operator, etcdctl, procedure, client="admin"):
    """Each write is a new process of etcd's own etcdctl, so each needs a new TLS handshake. None is retried.

    The writer has a copy of the client's files. Call the result to give it the current ones.
    """
    results, is_done, has_files = [], threading.Event(), threading.Lock()
    variables = operator.run('echo "ETCDCTL_ENDPOINTS=$ETCDCTL_ENDPOINTS"').strip()
    variables += " ETCDCTL_CACERT=own/ca.pem ETCDCTL_CERT=own/client.pem ETCDCTL_KEY=own/client-key.pem"

    def hand_over():
        with has_files:
            operator.run(f"cp -rT prod/clients/{client} own")

    def write():
        while not is_done.wait(0.05):
            with has_files:
                results.append(operator.run(f"{variables} {etcdctl} put '{procedure}/{len(results)}' value", check=False))

    hand_over()
    writer = threading.Thread(target=write)
    writer.start()
    try:
        until("a write", lambda: results)
        yield hand_over
        count = len(results)
        until("further writes", lambda: len(results) > count + 5)
    finally:
        is_done.set()
        writer.join()
    failures = [result for result in results if result != "OK\n"]
    assert not failures, f"{procedure}: {len(failures)} writes failed: {failures[0]}"
    assert operator.run(f"etcdctl get '{procedure}/' --prefix --print-value-only").count("value") == len(results)
    say(f"{procedure}: 0 of {len(results)} writes failed, none lost")


def served(host, field):
    fetch = "openssl s_client -connect {}:{} </dev/null 2>/dev/null | openssl x509 -noout -{}"
    return [host.run(fetch.format(host.address, port, field)) for port in (2379, 2380)]


def deploy(lab, references, install):
    hosts = [lab.add_host() for _ in range(3)]
    for host in hosts:
        (host.bin / "sudo").write_text(SUDO)
        host.run("mkdir -p /root/volume/lost+found; cat >/etc/systemd/system/var-lib-etcd.mount; systemctl start var-lib-etcd.mount", stdin=VOLUME)
        host.run(f"chmod +x /usr/local/bin/sudo; ln -s /lab/release/* .; systemctl start dbus; {install}")
    operator, etcdctl = Operator(lab, hosts), references / "etcd-3.7/bin/etcdctl"
    init, distribute, check = Page("deploy.md").blocks["Create the cluster"]
    printed = operator.run(init)
    # The commands that it prints start the cluster, and those of the page distribute later files.
    operator.distribute(printed)

    def healthy():
        report = operator.run(check, check=False)
        return "(3 of 3 voters working)" in report and report

    say(until("three working voters", healthy, 60).splitlines()[0])
    for host in hosts:
        assert host.run("systemctl is-enabled etcd; stat -c '%U %a' /etc/etcd/*-key.pem") == "enabled\n" + "etcd 600\n" * 2
    processes = [host.run("systemctl show etcd -p MainPID") for host in hosts]
    wrong = operator.run("scp -r prod/hosts/etcd1 10.77.0.12:; ssh -t 10.77.0.12 sh etcd1/install.sh", check=False)
    assert "these files are for etcd1" in wrong, wrong
    other = "etcdutl cluster init etcd2=10.77.0.12 --output=other; scp -r other/hosts/etcd2 10.77.0.12:"
    wrong = operator.run(f"{other}; ssh -t 10.77.0.12 sh etcd2/install.sh", check=False)
    assert "another cluster" in wrong, wrong

    certificates = Page("../operating/certificates.md").blocks
    with writing(operator, etcdctl, "renewal"):
        before = [served(host, "serial") for host in hosts]
        operator.run(certificates["Rotate certificates"][0] + distribute)
    assert all(set(served(host, "serial")).isdisjoint(old) for host, old in zip(hosts, before, strict=True))
    operator.run("cp -r prod/clients/admin old")
    with writing(operator, etcdctl, "CA rotation") as hand_over:
        for step in ("trust", "switch", "finish"):
            command = certificates["Rotate a CA"][0].replace("trust", step)
            operator.run(f"{command}{command}{distribute}")
            hand_over()
    assert all("CA 2" in issuer for host in hosts for issuer in served(host, "issuer"))
    assert operator.run("ETCDCTL_CERT=old/client.pem ETCDCTL_KEY=old/client-key.pem etcdctl put old certificate || echo rejected").endswith("rejected\n")
    assert processes == [host.run("systemctl show etcd -p MainPID") for host in hosts], "a member has restarted"

    with writing(operator, etcdctl, "rolling restart"):
        restart = Page("../operating/upgrade.md").blocks["Restart the cluster"][0]
        assert operator.run(restart, check=False).count("OK to stop") == 3
    assert all(host.run("systemctl show etcd -p MainPID") != old for host, old in zip(hosts, processes, strict=True))
    say(until("three working voters", healthy, 60).splitlines()[0])

    second_day(operator, hosts, etcdctl, lambda: until("three working voters", healthy, 60))

    hosts[0].run(Page("../operating/sites.md").blocks["Fence the old site"][0])
    # A renewal of the certificates must not lift the fence.
    operator.run(distribute)
    state = hosts[0].run("systemctl show etcd --property=ActiveState,UnitFileState").split()
    assert sorted(state) == ["ActiveState=inactive", "UnitFileState=disabled"], state
    say("a fenced member stays stopped")


def second_day(operator, hosts, etcdctl, await_health):
    members, certificates = (Page(f"../operating/{name}.md").blocks for name in ("members", "certificates"))
    hosts[0].run("systemctl stop etcd; umount /var/lib/etcd; timeout 60 systemctl start etcd; mountpoint /var/lib/etcd")
    await_health()
    say("the service has mounted its volume first")

    hosts[1].run("systemctl disable --now etcd; rm -r /etc/etcd /var/lib/etcd/default /etc/systemd/system/etcd.service.d; chown root: /var/lib/etcd")
    # The directory lists this host already.
    operator.run(members["Prepare a host"][0].partition("\n")[2].replace("etcd4", "etcd2").replace(".14", ".12"))
    assert "has replaced it" in operator.run(members["Replace a member"][1])
    await_health()
    say("a reinstalled host has replaced its member")

    operator.run("etcdutl cluster add-client app --dir=prod")
    with writing(operator, etcdctl, "a lost directory", "app") as hand_over:
        operator.distribute(operator.run("rm -r prod; " + certificates["Replace a lost directory"][0]))
        for words in ("add-client app", "rotate-ca switch", "rotate-ca finish"):
            operator.distribute(operator.run(f"etcdutl cluster {words} --dir=prod"))
            hand_over()
    assert "cas-differ" not in await_health()

    printed = operator.run(members["Move a member"][0])
    operator.run("\n".join(re.findall(r"^ +(etcdctl member .*)", printed, re.MULTILINE)))
    hosts[2].run("ip address delete 10.77.0.13/24 dev eth0; ip address add 10.77.0.23/24 dev eth0")
    operator.distribute(printed)
    await_health()
    say("a host has moved to another address")


def from_package(lab, _, references):
    deploy(lab, references, "dpkg --install etcd-server_*.deb")


def from_archive(lab, _, references):
    deploy(lab, references, Page("install.md").blocks["Archive"][0])


def shadow(lab, cache, references):
    cluster, page = Cluster(lab, cache, ["1.34.3"], references / "etcd-3.6/bin"), Page("shadow.md")
    first, spare = cluster.create(is_stock=True), lab.add_host()
    client = Client(first)
    (spare.bin / "sudo").write_text(SUDO)
    spare.run("chmod +x /usr/local/bin/sudo; dpkg --install /lab/release/etcd-server_*.deb; install -d -o etcd /lab/backups")
    pki = "/etc/kubernetes/pki/etcd"
    variables = {"address": spare.address, "backup": "file:///lab/backups", "ca": f"{pki}/ca.crt", "key": f"{pki}/ca.key"}

    def compared():
        revision = client.await_write()
        first.run(f". /etc/kubernetes/quorate.sh; etcdctl compaction {revision} --physical")
        report = page.run(first, "Read the result", check=False, **variables)
        return re.search(r"([3-9]) of \1 comparisons.*", report)

    def add():
        page.run(first, "Add the shadow", **variables)
        first.run("cp -r trial/hosts/shadow /lab")
        spare.run("mv /lab/shadow .")
        page.run(spare, "Add the shadow", 1)
        say(until("three comparisons", compared, 120)[0])

    def remove():
        page.run(first, "Remove the shadow")
        until("the shadow's exit", lambda: spare.run("systemctl show etcd --value -p SubState") == "dead\n", 60)
        spare.run("systemctl disable etcd; rm -r shadow /etc/etcd /var/lib/etcd/default")

    with client.watching("a shadow under kubeadm"):
        page.run(first, "Check the cluster")
        add()
        first.run("kubectl create secret generic precious --from-literal=a=b; kubectl delete secret precious")
        deleted = {"deleted": "/registry/secrets/default/precious", "prefix": "/registry/secrets/"}
        until("the backup", lambda: "DELETE" in first.run(f"etcdutl backup history file:///lab/backups {deleted['deleted']}"))
        plan = page.run(first, "Recover deleted keys", **variables, **deleted)
        first.run(f". /etc/kubernetes/quorate.sh; {plan.splitlines()[-1]}")
        assert first.run("kubectl get secret precious -o jsonpath={.data.a}") == "Yg=="
        say("a deleted secret is back")
        remove()
    with client.watching("kubeadm join"):
        cluster.join()
    with client.watching("a second shadow"):
        add()
        remove()
