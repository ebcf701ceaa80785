"""Runs a real cluster through a fixed list of writes, and captures its files at several moments."""

import contextlib
import hashlib
import re
from dataclasses import dataclass
from pathlib import Path

import bolt
import wal
from files import Tree, read_tree, with_suffix
from hosts import Cluster, Topology, encode, wait_for

DATABASE = "snap/db"
# The number of acknowledged writes at each capture. A last capture follows a clean stop.
MOMENTS = (9, 42, 75, 104, 117)
# In seconds. It only ends a test that would hang.
TIMEOUT = 120
FLAGS = {
    "snapshot-count": 33,
    # Only then does a member record a clean stop.
    "unsafe-no-fsync": "false",
    # Commits follow the number of writes instead of the clock, so the database lags its WAL on every machine.
    "backend-batch-interval": "1h",
    "backend-batch-limit": 10,
    # A change of leader could fail a write.
    "election-timeout": 3000,
}


def write(number: int) -> tuple[bytes, bytes | None]:
    """A key and its value, or None for a deletion. Some writes replace earlier ones, and no two lead to the same keyspace."""
    if number % 10 == 7:
        return b"key-%03d" % (number - 5), None
    key = b"key-%03d" % (number - 3 if number % 10 == 4 else number)
    return key, b"value-" + hashlib.sha512(b"%d" % number).hexdigest().encode()


@dataclass(frozen=True)
class Moment:
    writes: int
    members: list[Tree]  # relative to `member`
    backup: Tree


@dataclass(frozen=True)
class Source:
    moments: list[Moment]
    indexes: list[int]  # the Raft index of each write
    backup_url: str
    members: frozenset[str]  # IDs


def backup_end(backup: Tree) -> int:
    """The Raft index that a restore reaches."""
    snapshots = [int(match[1], 16) for name in backup if (match := re.search(r"/snapshot-(\w{16})-[^.]*\.db$", name))]
    segments = [int(match[1], 16) for name in backup if (match := re.search(r"/log-\w{16}-(\w{16})-[^.]*$", name))]
    return max(snapshots + segments) if snapshots else 0


def _segment(member: Tree) -> wal.Segment:
    (name,) = with_suffix(member, ".wal")
    return wal.parse(member[name])


def _write_indexes(member: Tree) -> list[int]:
    return [record.index for record in _segment(member).records if record.kind == wal.ENTRY and b"key-" in record.data]


def _is_at_rest(member: Tree, writes: int) -> bool:
    """Whether the member has all writes, and is in the middle of neither a commit nor a disk snapshot."""
    indexes = _write_indexes(member)
    commits = bolt.commits(member[DATABASE])
    snapshots = [wal.name_numbers(name)[1] for name in with_suffix(member, ".snap")]
    return (
        len(indexes) == writes
        and _segment(member).indexes(wal.SNAPSHOT) == [0, *snapshots]
        and all(len(commit.revisions) == sum(index <= commit.index for index in indexes) for commit in commits)
    )


def _capture(cluster: Cluster, writes: int) -> Moment:
    seen: list[Moment] = []

    def is_stable() -> bool:
        members = [read_tree(host.data_dir / "member") for host in cluster.hosts]
        members = [{name: file for name, file in member.items() if "tmp" not in name} for member in members]
        now = Moment(writes, members, read_tree(cluster.backup_dir))
        seen.append(now)
        if seen[-3:] != [now] * 3:
            return False
        try:
            if not all(_is_at_rest(member, writes) for member in members):
                return False
        except bolt.IncompleteCommit:
            return False
        if not cluster.topology.backup:
            return True
        return backup_end(now.backup) >= _write_indexes(members[0])[-1] and all("backup.json" in member for member in members)

    if not wait_for(is_stable, TIMEOUT):
        raise TimeoutError(f"the files in {cluster.root} did not settle after {writes} writes")
    return seen[-1]


def record(binaries: Path, root: Path, topology: Topology) -> Source:
    with contextlib.closing(Cluster(root, topology)) as cluster:
        for host in cluster.hosts:
            host.flags.update(FLAGS)
            host.start(binaries)
        if not wait_for(lambda: all(host.is_ready() for host in cluster.hosts), TIMEOUT):
            raise TimeoutError(f"the cluster in {root} did not start")
        moments = []
        for number in range(MOMENTS[-1]):
            key, value = write(number)
            if value is None:
                cluster.hosts[0].call("kv/deleterange", TIMEOUT, key=encode(key))
            else:
                cluster.hosts[0].call("kv/put", TIMEOUT, key=encode(key), value=encode(value))
            if number + 1 in MOMENTS:
                moments.append(_capture(cluster, number + 1))
        members = frozenset(member["ID"] for member in cluster.hosts[0].call("cluster/member/list", TIMEOUT)["members"])
        cluster.stop(TIMEOUT)
        moments.append(_capture(cluster, MOMENTS[-1]))
        return Source(moments, _write_indexes(moments[-1].members[0]), cluster.backup_dir.as_uri(), members)
