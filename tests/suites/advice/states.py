"""Generates the state of a cluster after a disaster from a seed and a number, and writes it to disk."""

import random
from dataclasses import dataclass

import wal
from faults import Disk
from files import File, Tree, with_suffix, write_file
from hosts import Cluster, Topology
from sources import MOMENTS, Moment, Source

# The Raft indexes at which further WAL segments begin.
CUTS = (28, 60, 97)


@dataclass(frozen=True)
class State:
    topology: Topology
    source: Source
    has_wal_dir: bool
    acknowledged: int  # the number of writes
    disks: list[Disk]
    backup: Moment | None
    description: str

    def install(self, cluster: Cluster) -> None:
        for host, disk in zip(cluster.hosts, self.disks, strict=True):
            for mount_point in filter(None, (host.data_dir, host.wal_dir)):
                mount_point.mkdir(parents=True)
            for name, file in disk.files.items():
                if name == "backup.json":
                    moved = file.read(0, file.size).replace(self.source.backup_url.encode(), cluster.backup_dir.as_uri().encode())
                    file = File.of(moved)
                write_file(host.path(name), file)
        if self.backup:
            for name, file in self.backup.backup.items():
                write_file(cluster.backup_dir / name, file)


def topology_of(seed: int, number: int) -> Topology:
    rng = random.Random(f"topology {seed} {number}")
    return Topology(size=rng.choices((1, 3, 5), weights=(9, 8, 3))[0], auto_join=rng.random() < 0.4, backup=rng.random() < 0.35)


def _with_layout(member: Tree, layout: str, segment_size: int) -> Tree:
    (name,) = with_suffix(member, ".wal")
    segments = wal.split(member[name], () if layout == "one segment" else CUTS, segment_size)
    tree = member | segments
    snaps = with_suffix(tree, ".snap")
    if layout == "purged segments" and snaps:
        # As with --max-snapshots=2 and --max-wals=1.
        oldest_kept = wal.name_numbers(snaps[-2:][0])[1]
        obsolete = [name for name in segments if wal.name_numbers(name)[1] <= oldest_kept][:-1]
        for name in snaps[:-2] + obsolete:
            del tree[name]
    return tree


def _max_empty_disks(topology: Topology) -> int:
    """More empty members cannot tell that they had a cluster, and form a new one."""
    if not topology.auto_join:
        return topology.quorum - 1
    return topology.size if topology.backup else topology.size - 1


def generate(seed: int, number: int, source: Source) -> State:
    topology = topology_of(seed, number)
    rng = random.Random(f"state {seed} {number}")
    moments = source.moments[: len(MOMENTS) + rng.choice((-1, 0, 0, 1))]
    has_wal_dir = rng.random() < 0.35
    layout = rng.choice(("one segment", "several segments", "purged segments"))
    # Reading the zeros of a full segment takes most of a startup's time.
    segment_size = 64_000_000 if rng.random() < 0.1 else 1 << 20
    backup = rng.choice((moments[-1], moments[-1], moments[-2], moments[1])) if topology.backup else None
    disks = []
    for member in range(topology.size):
        versions = [_with_layout(moment.members[member], layout, segment_size) for moment in moments]
        disks.append(Disk(versions, random.Random(f"disk {seed} {number} {member}")))

    minority = rng.randint(1, max(1, topology.quorum - 1))
    # A few states have no fault, to show that the rewritten WALs are valid.
    (count,) = rng.choices((0, minority, topology.quorum, topology.size), weights=(1, 14, 15, 20))
    loss_rate = 0.03 if topology.size == 1 else rng.choice((0, 0.2, 0.6))
    for position, disk in enumerate(rng.sample(disks, count)):
        if rng.random() >= loss_rate:
            disk.damage()
        else:
            disk.erase(is_host_lost=position >= _max_empty_disks(topology) or rng.random() < 0.6)

    ending = "clean stop" if len(moments) > len(MOMENTS) else "crash"
    settings = [f"cluster of {topology.size}", layout, f"{ending} after {moments[-1].writes} writes"]
    settings += ["--auto-join"] * topology.auto_join + ["--wal-dir"] * has_wal_dir
    settings += [f"backup of {backup.writes} writes"] if backup else []
    faults = [f"m{member}: {'; '.join(disk.faults)}" for member, disk in enumerate(disks) if disk.faults]
    return State(topology, source, has_wal_dir, moments[-1].writes, disks, backup, "\n".join([", ".join(settings), *faults]))
