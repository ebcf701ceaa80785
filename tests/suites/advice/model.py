"""Says which acknowledged writes had to survive. It uses only a state's construction and files, never the product's view.

All members have prefixes of one Raft log, so an amount of data is a number of writes. Files of another birth count as missing.
"""

import bisect
import dataclasses
import functools
from dataclasses import dataclass

import bolt
import wal
from faults import Disk
from files import Tree, with_suffix
from sources import DATABASE, backup_end, write
from states import State

Keys = dict[bytes, bytes]


@dataclass(frozen=True)
class Expectation:
    acknowledged: int
    # These writes follow from the backup, or from an intact or empty database and one readable run of a WAL.
    provable: int
    # A quorum of members can hold only these writes, without any evidence that it ever had more.
    evident: int
    garbled_keys: set[bytes]
    # No checksums cover these garbled keys.
    undetectable_keys: set[bytes]


@functools.cache
def _keys_after(writes: int) -> Keys:
    latest = dict(map(write, range(writes)))
    return {key: value for key, value in latest.items() if value is not None}


def writes_in(served: Keys, acknowledged: int, ignored: set[bytes]) -> int | None:
    """The number of writes that leads to these keys, or None if the cluster never had them."""
    for writes in range(acknowledged, -1, -1):
        if all(key in ignored for key, _ in served.items() ^ _keys_after(writes).items()):
            return writes
    return None


def _intact_commits(disk: Disk) -> list[bolt.Commit]:
    original, damaged = disk.database_origin[DATABASE], disk.files.get(DATABASE)
    return [commit for commit in bolt.commits(original) if damaged and commit.is_intact(original, damaged)]


def _wal_runs(disk: Disk) -> list[range]:
    """The ranges of Raft indexes that are readable from the beginning of a segment up to the next damage."""
    runs: list[range] = []
    is_unbroken = False
    for name in with_suffix(disk.files, ".wal"):
        segment = wal.parse(disk.files[name])
        if indexes := segment.indexes():
            start = runs.pop().start if is_unbroken and runs[-1].stop == indexes[0] else indexes[0]
            runs.append(range(start, indexes[-1] + 1))
        is_unbroken = bool(indexes) and segment.ending == "clean"
    return runs


def _apparent_end(disk: Disk) -> int | None:
    """The last index in the WAL, or None if the member's own files show that it may have had more."""
    segments = [wal.parse(disk.files[name]) for name in with_suffix(disk.files, ".wal")]
    if not segments:
        return None
    end = max((run[-1] for run in _wal_runs(disk)), default=0)
    if segments[-1].ending == "corrupt" or any(commit.index > end for commit in _intact_commits(disk)):
        return None
    return end


def expect(state: State) -> Expectation:
    def writes_up_to(index: int) -> int:
        return bisect.bisect_right(state.source.indexes, index)

    bases = [0] + [commit.index for disk in state.disks for commit in _intact_commits(disk)]
    bases += [backup_end(state.backup.backup)] if state.backup else []
    continued = [run[-1] for disk in state.disks for run in _wal_runs(disk) if any(base + 1 in run for base in bases)]
    ends = sorted(end for end in map(_apparent_end, state.disks) if end is not None)
    quorum = state.topology.quorum
    unchecked = [disk for disk in state.disks if disk.files.get("checksums") != disk.database_origin["checksums"]]
    return Expectation(
        acknowledged=state.acknowledged,
        provable=max(writes_up_to(max(bases + continued)), state.backup.writes if state.backup else 0),
        # The members with the shortest WALs can elect the best among themselves.
        evident=writes_up_to(ends[quorum - 1]) if len(ends) >= quorum else state.acknowledged,
        garbled_keys={key for disk in state.disks for key in disk.garbled_keys},
        undetectable_keys={key for disk in unchecked for key in disk.garbled_keys},
    )


def own_writes(state: State, disk: Disk) -> int:
    """The writes that a member has without its peers and the backup."""
    return expect(dataclasses.replace(state, disks=[disk], backup=None)).provable


def originals_to_keep(disk: Disk) -> Tree:
    """The files that no member can continue as they are. Whatever replaces them is a salvage."""
    if disk.foreign and disk.files:
        return {name: file for name, file in (disk.files | disk.foreign).items() if name == DATABASE or name.endswith(".wal")}
    segments = {name: wal.parse(disk.files[name]) for name in with_suffix(disk.files, ".wal")}
    names = [name for name, segment in segments.items() if segment.ending != "clean"]
    if database := disk.files.get(DATABASE):
        original = disk.database_origin[DATABASE]
        # bbolt opens the last commit that has a valid meta page.
        valid = [commit for commit in bolt.commits(original) if original.read(*commit.pages[0]) == database.read(*commit.pages[0])]
        is_broken = not valid or not (disk.garbled_keys or valid[0].is_intact(original, database))
        recorded = {index for segment in segments.values() for index in segment.indexes(wal.SNAPSHOT)}
        stored = {wal.name_numbers(name)[1] for name in with_suffix(disk.files, ".snap") if disk.is_undamaged(name)}
        if database.data and (is_broken or valid[0].index < max(recorded & stored, default=0)):
            names.append(DATABASE)
    return {name: disk.files[name] for name in names}
