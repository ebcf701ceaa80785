"""The Debian package under a real systemd."""

from lab import say, until


def unit(host, *properties):
    return host.run(f"systemctl show etcd --value {' '.join(f'-p {name}' for name in properties)}").split()


def check_process_one(host):
    """Each command has a handler for SIGTERM before it opens a socket, and then exits with 143."""
    for command in [
        "etcdctl watch key",
        "etcdctl lease keep-alive $(etcdctl lease grant 60 | cut -d' ' -f2)",
        "etcdctl snapshot save --endpoints=127.0.0.1:1 --dial-timeout=1h file",
        "etcd gateway start",
    ]:
        script = f"""unshare --pid --fork {command} >/dev/null 2>&1 & outer=$!
            until inner=$(pgrep -P $outer -x 'etcd|etcdctl') && ls -l /proc/$inner/fd | grep -q socket; do sleep 0.1; done
            kill $inner; wait $outer || echo $?"""
        assert host.run(script, timeout=60) == "143\n", command


def install(host):
    """Also waits for the job that the package starts in the background."""
    host.run("dpkg --install /lab/release/etcd-server_*.deb")
    # While a process replaces its program, it has no command line, and pgrep matches the first 15 characters of its name.
    until("the package's job", lambda: not host.run("pgrep -f 'etcd-server[.]pos|deb-systemd-[i]nv|[s]ystemctl'", check=False))


def check_unconfigured(host):
    for _ in ("first installation", "upgrade"):
        install(host)
        assert unit(host, "ActiveState") == ["inactive"], "an unconfigured member runs"
        assert unit(host, "UnitFileState") == ["disabled"], "an unconfigured member would start at the next boot"
        assert not host.run("ls /var/lib/etcd"), "an unconfigured member has written data"


def check_upgrade_and_removal(host):
    """The host's member is enabled and running, before and after."""
    before = unit(host, "MainPID")
    install(host)
    until("an upgrade restarts a running member", lambda: unit(host, "MainPID") != before and unit(host, "ActiveState") == ["active"], 60)
    host.run("systemctl stop etcd")
    install(host)
    assert unit(host, "ActiveState") == ["inactive"], "an upgrade leaves a stopped member stopped"
    host.run("systemctl start etcd; dpkg --remove etcd-server")
    assert not host.run("pgrep -x etcd", check=False), "a removal stops the member"
    install(host)
    until("an installation after a removal starts an enabled member", lambda: unit(host, "ActiveState") == ["active"], 60)


def check_failed_upgrade(host):
    """Also moves the data to a volume that only the settings name."""
    host.run("echo ETCD_LOG_LEVEL=unknown >>/etc/default/etcd")
    said = host.run("dpkg --install /lab/release/etcd-server_*.deb 2>&1 || echo has failed")
    assert "does not stay up" in said and "has failed" in said, said
    repeat = said.split("Then run: ")[1].splitlines()[0]
    assert "does not stay up" in host.run(f"! {repeat} 2>&1")
    host.run("systemctl stop etcd; systemctl reset-failed etcd; mkdir /data; mv /var/lib/etcd/default /root/volume")
    host.path("/etc/systemd/system/data.mount").write_text("[Mount]\nWhat=/root/volume\nWhere=/data\nOptions=bind\n")
    host.run("sed -i 's|^ETCD_LOG_LEVEL=.*|ETCD_DATA_DIR=/data|' /etc/default/etcd")
    host.run(f"{repeat}; timeout 60 systemctl start etcd; mountpoint /data")
    assert host.run("etcdctl get key --print-value-only") == "value\n"
    say("an upgrade fails if the member no longer stays up, and the service mounts the volume of its settings first")


def package(lab, *_):
    hosts = [lab.add_host() for _ in range(3)]
    # The first host is configured after the installation, and the others before it.
    check_unconfigured(hosts[0])
    members = ",".join(f"{host.name}=http://{host.address}:2380" for host in hosts)
    for host in hosts:
        client, peer = (f"http://{host.address}:{port}" for port in (2379, 2380))
        host.path("/etc/default").mkdir(exist_ok=True)
        host.path("/etc/default/etcd").write_text(
            f"ETCD_LISTEN_CLIENT_URLS={client},http://127.0.0.1:2379\nETCD_ADVERTISE_CLIENT_URLS={client}\n"
            f"ETCD_LISTEN_PEER_URLS={peer}\nETCD_INITIAL_ADVERTISE_PEER_URLS={peer}\nETCD_INITIAL_CLUSTER={members}\n"
            # As Kubespray sets them.
            "ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK=True\nETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=5s\n"
        )
    hosts[0].run("systemctl enable --now --no-block etcd")
    for host in hosts[1:]:
        host.run("dpkg --install /lab/release/etcd-server_*.deb")
    until("three ready units", lambda: all(unit(host, "ActiveState") == ["active"] for host in hosts))
    assert 'name="InitialCorruptCheck",stage="ALPHA"} 1' in hosts[0].run("curl -sf 127.0.0.1:2379/metrics")
    assert all(unit(host, "UnitFileState") == ["enabled"] for host in hosts)
    hosts[0].run("etcdctl put key value")
    check_upgrade_and_removal(hosts[0])
    check_failed_upgrade(hosts[0])

    hosts[1].run("systemctl kill --signal=KILL etcd")
    until("a restart", lambda: unit(hosts[1], "NRestarts") == ["1"] and unit(hosts[1], "ActiveState") == ["active"])
    assert hosts[1].run("etcdctl get key --print-value-only") == "value\n"

    urls = " ".join(f"http://{host.address}:2380" for host in hosts)
    assert "no voter would remain" in hosts[0].run(f"etcdctl member prune {urls}", check=False)
    assert "only 2 would remain" in hosts[0].run(f"etcdctl member prune --min-voters=3 {urls.split()[2]}", check=False)
    # The member that is down must go first, and learns of that only from its peer.
    hosts[2].run("systemctl stop etcd")
    for _ in range(2):
        hosts[0].run(f"etcdctl member prune {urls.split(maxsplit=1)[1]}")
    for host in hosts[1:]:
        until("the removed member's exit", lambda host=host: unit(host, "SubState") == ["dead"])
        host.run("systemctl start etcd", check=False)
        # A unit that is going to restart is in the state auto-restart.
        until("a final state", lambda host=host: unit(host, "SubState") in (["dead"], ["failed"]), 30)
        assert unit(host, "ExecMainStatus") == ["0"] and "removed" in host.run("journalctl -u etcd")
    assert hosts[0].run("etcdctl get key --print-value-only") == "value\n"
    check_process_one(hosts[0])
    say("the package starts only a configured member, restarts it after an upgrade or a kill, and leaves it stopped after its removal")
