"""Runs a second cluster at a source's addresses, and captures its files. All but a founding descend from the source."""

import contextlib
import functools
import shutil
import subprocess
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

from files import Tree, read_tree, write_file
from hosts import Cluster, Host, RequestError, Served, Topology, encode, wait_for
from sources import DATABASE, TIMEOUT, Source

# The descendants lack the source's writes after this moment.
PARENT_MOMENT = 2
# With these, every other birth has a longer Raft log than the source.
WRITES = 125


class Kind(StrEnum):
    FOUNDING = "a founding with the same flags"
    RESTORE = "a restore from a file"
    RECOVERY = "a recovery"
    FORCE = "a force"


@dataclass(frozen=True)
class Origin:
    kind: Kind
    size: int  # after a recovery or a force, the survivor m0 may still be alone


@dataclass(frozen=True)
class Birth:
    origin: Origin
    members: list[Tree]  # of the first `origin.size` hosts, relative to `member`
    first: Served
    last: Served


def _served(host: Host) -> Served:
    seen: list[Served | None] = []

    def serves() -> bool:
        seen.append(host.probe())
        return seen[-1] is not None

    wait_for(serves, TIMEOUT)
    if not seen[-1]:
        raise TimeoutError(f"the member in {host.directory} does not serve")
    return seen[-1]


def _put(host: Host, key: bytes) -> bool:
    with contextlib.suppress(RequestError):
        return bool(host.call("kv/put", key=encode(key), value=encode(b"other")))
    return False


def _found(binaries: Path, cluster: Cluster, parent: Tree, kind: Kind) -> list[Host]:
    """Prepares the first members of the new cluster, and returns them."""

    def etcdutl(*arguments: str) -> None:
        subprocess.run([binaries / "etcdutl", *arguments], check=True, capture_output=True)

    survivor = cluster.hosts[0]
    if kind == Kind.FOUNDING:
        return cluster.hosts
    if kind == Kind.RESTORE:
        write_file(snapshot := cluster.root / "snapshot", parent[DATABASE])
        for host in cluster.hosts:
            flags = [f"--{name}={host.flags[name]}" for name in ("name", "data-dir", "initial-cluster", "initial-advertise-peer-urls")]
            etcdutl("snapshot", "restore", str(snapshot), "--skip-hash-check", *flags)
        return cluster.hosts
    for name, file in parent.items():
        if name != "backup.json":
            write_file(survivor.path(name), file)
    if kind == Kind.FORCE:
        survivor.flags["force-new-cluster"] = "true"
    else:
        if cluster.topology.size == 1:
            shutil.rmtree(survivor.path("wal"))  # An intact cluster cannot be recovered.
        etcdutl("recover", f"--data-dir={survivor.data_dir}", f"--name={survivor.name}", f"--output-dir={cluster.root / 'recovered'}")
        shutil.rmtree(survivor.data_dir)
        (cluster.root / "recovered").rename(survivor.data_dir)
    return [survivor]


def record(binaries: Path, root: Path, topology: Topology, source: Source, origin: Origin) -> Birth:
    with contextlib.closing(Cluster(root, Topology(topology.size, topology.auto_join, backup=False))) as cluster:
        for host in cluster.hosts:
            host.flags |= {"snapshot-count": 33, "strict-reconfig-check": "false"}
        hosts = _found(binaries, cluster, source.moments[PARENT_MOMENT].members[0], origin.kind)
        for host in hosts:
            host.start(binaries)
        first = _served(hosts[0])
        for host in cluster.hosts[len(hosts) : origin.size]:
            hosts[0].call("cluster/member/add", TIMEOUT, peerURLs=[host.peer_url])
            hosts.append(host)
            initial = ",".join(f"{member.name}={member.peer_url}" for member in hosts)
            host.flags |= {"initial-cluster": initial, "initial-cluster-state": "existing"}
            host.start(binaries)
            _served(host)
        for number in range(WRITES):
            if not wait_for(functools.partial(_put, hosts[0], b"other-%03d" % number), TIMEOUT):
                raise TimeoutError(f"the cluster in {root} accepts no write")
        last = [_served(host) for host in hosts][-1]
        cluster.stop(TIMEOUT)
        return Birth(origin, [read_tree(host.data_dir / "member") for host in hosts], first, last)
