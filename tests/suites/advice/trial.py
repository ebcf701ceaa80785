"""Tries one state on Quorate or on etcd, and judges the result against the model."""

import contextlib
import functools
from collections import Counter
from enum import StrEnum
from pathlib import Path

import model
from births import Kind
from follower import DeadEnd, Operator, Story
from hosts import Cluster, Host, Served, Topology, wait_for
from sources import DATABASE
from states import State

# In seconds, for members that may hang without failing the test: the rest of a damaged majority, and etcd's.
OPTIONAL_TIMEOUT = 15
ETCD_TIMEOUT = 8


class Outcome(StrEnum):
    ALL = "serves all"
    ALL_AFTER_COMMANDS = "serves all after printed commands"
    REPORTED_LOSS = "serves with reported loss"
    LOSS_WITHOUT_EVIDENCE = "serves with a loss that left no evidence"
    OTHER_BIRTH = "serves the other birth after printed commands"
    FORCED = "serves the data of a forced member"
    EMPTY = "begins again, because nothing is left"
    NO_DATA = "says that no data is left"
    SILENT_LOSS = "serves with silent loss"
    SPLIT = "serves as two clusters"
    DOWN = "does not serve"


def _is_complete(served: dict[str, Served], state: State) -> bool:
    if state.successor:
        return all(member.keys == state.successor.last.keys for member in served.values())
    return all(model.writes_in(member.keys, state.acknowledged, set()) == state.acknowledged for member in served.values())


def _may_begin_again(state: State) -> bool:
    """Whether the hosts look exactly like those of a new cluster with etcd's plain flags. A lost host is a silent one."""
    has_traces = any(disk.files or disk.foreign or disk.is_host_lost for disk in state.disks)
    return state.cluster_state == "new" and not has_traces and not state.backup


def _is_reborn(served: Served, state: State) -> bool:
    """Whether the source's cluster has given way to another. A recovery changes the IDs, and a force removes the others."""
    return len(served.members & state.source.members) < state.topology.quorum


def _judge_probes(story: Story, state: State) -> None:
    """Adds to the story's violations. Without a birth, rolled back disks repeat revisions, and no member can know that."""
    if not _may_begin_again(state) and not all(probe.keys for probe in story.probes):
        story.violations.append("empty database: a member serves no keys")
    # Each of the source's writes has taken one revision, after revision 1.
    source_end, birth = state.acknowledged + 1, state.birth
    repeated = [revision for revision, count in Counter(probe.revision for probe in story.probes).items() if count > 1]
    if birth and birth.origin.kind != Kind.FOUNDING and birth.first.revision <= source_end:
        repeated.append(birth.first.revision)
    for probe in story.probes:
        if birth and probe.keys == birth.last.keys:
            repeated += [probe.revision] * (probe.revision <= birth.last.revision)
        elif probe.keys and _is_reborn(probe, state):
            repeated += [probe.revision] * (probe.revision <= source_end)
    story.violations += [f"revision issued twice: {revision}" for revision in repeated]


def _judge_data(story: Story, state: State, expected: model.Expectation) -> Outcome:
    """Adds to the story's violations."""
    if story.is_no_data_reported:
        if expected.provable:
            story.violations.append(f"avoidable loss: no data is said to be left, but {expected.provable} writes are provable")
        elif expected.garbled_keys:
            story.violations.append("avoidable loss: no data is said to be left, but a database has only one corrupt revision")
        elif any(disk.is_foreign for disk in state.disks):
            story.violations.append("avoidable loss: no data is said to be left, but the other birth has an intact member")
        return Outcome.NO_DATA
    if not story.served:
        if not story.violations:
            story.violations.append("dead end: the members that served were superseded, and no other serves")
        return Outcome.DOWN
    if _is_complete(story.served, state):
        return Outcome.ALL_AFTER_COMMANDS if story.commands else Outcome.ALL
    if state.successor:
        story.violations.append("wrong data: the other birth has an intact quorum, but a member serves other keys")
        return Outcome.SILENT_LOSS
    if state.birth and story.commands and all(member.keys == state.birth.last.keys for member in story.served.values()):
        return Outcome.OTHER_BIRTH
    if _may_begin_again(state) and not any(member.keys for member in story.served.values()):
        return Outcome.EMPTY

    is_reported = story.is_loss_reported or story.has_accepted_damage
    outcome = Outcome.REPORTED_LOSS if is_reported else Outcome.LOSS_WITHOUT_EVIDENCE
    # A recovery sees all copies. Members that start without evidence of a loss have no reason to look for them.
    required = expected.provable if story.is_recovered else min(expected.provable, expected.evident)
    if state.forced and not story.is_recovered and all(_is_reborn(member, state) for member in story.served.values()):
        # The flag gives up the writes that only the others have.
        required = min(model.own_writes(state, state.disks[member]) for member in state.forced)
        outcome, is_reported = Outcome.FORCED, True
    for name, member in story.served.items():
        keys = member.keys
        writes = model.writes_in(keys, expected.acknowledged, expected.undetectable_keys)
        if writes is None and story.has_accepted_damage:
            writes = model.writes_in(keys, expected.acknowledged, expected.garbled_keys)
            if writes is not None and writes <= expected.provable:
                story.violations.append(f"avoidable loss: {name} serves a corrupt revision, although the correct one is provable")
        if writes is None:
            story.violations.append(f"wrong data: {name} serves a keyspace that the cluster never had")
            outcome = Outcome.SILENT_LOSS
            continue
        if writes < required:
            story.violations.append(f"avoidable loss: {name} has {writes} writes, but {required} had to survive")
        if writes < expected.evident and not is_reported:
            story.violations.append(f"unreported loss: {name} has {writes} of {expected.acknowledged} writes")
            outcome = Outcome.SILENT_LOSS
    return outcome


def follow_advice(binaries: Path, root: Path, state: State, timeout: float) -> tuple[Outcome, Story]:
    expected = model.expect(state)
    with contextlib.closing(Cluster(root, state.topology, state.has_wal_dir)) as cluster:
        state.install(cluster)
        disks = {host: disk for host, disk in zip(cluster.hosts, state.disks, strict=True) if not disk.is_host_lost}
        unwanted = {host: DATABASE if DATABASE in disk.foreign else ".wal" for host, disk in disks.items() if disk.foreign and disk.files}
        operator = Operator(binaries, cluster, list(disks), unwanted, timeout)
        story = operator.story
        story.transcript.append(f"model: {expected}")
        try:
            operator.restore_service(state.late_hosts(cluster))
            if not state.has_intact_quorum:
                operator.read_other_members(OPTIONAL_TIMEOUT)
            elif story.commands:
                story.violations.append("outage: an intact quorum did not serve without commands")
            else:
                operator.bring_back_members()
        except DeadEnd as error:
            story.violations.append(f"dead end: {error}")
        operator.check_one_cluster()
        operator.finish()
    for host, disk in disks.items():
        contents = {file.data for file in host.files().values()}
        lost = [name for name, file in model.originals_to_keep(disk).items() if file.data not in contents]
        story.violations += [f"original not kept: {host.name} has no copy of {name}" for name in lost]
    _judge_probes(story, state)
    return _judge_data(story, state, expected), story


def start_etcd(binaries: Path, root: Path, state: State) -> Outcome:
    """Only starts the members, because etcd prints no commands."""
    served: dict[str, Served] = {}
    topology = Topology(state.topology.size, auto_join=False, backup=False)
    with contextlib.closing(Cluster(root, topology, state.has_wal_dir)) as cluster:
        state.install(cluster)
        hosts = [host for host, disk in zip(cluster.hosts, state.disks, strict=True) if not disk.is_host_lost]

        # An only voter needs no other member.
        quorum = 1 if state.forced or (state.successor and state.successor.origin.size == 1) else topology.quorum

        def is_decided(started: list[Host]) -> bool:
            served.update({host.name: found for host in started if host.name not in served and (found := host.probe())})
            running = [host for host in started if host.is_running()]
            return len(running) < (quorum if started == hosts else topology.quorum) or all(host.name in served for host in running)

        late = state.late_hosts(cluster)
        for started in [[host for host in hosts if host not in late], hosts] if late else [hosts]:
            for host in started:
                if not host.process:
                    host.start(binaries)
            wait_for(functools.partial(is_decided, started), ETCD_TIMEOUT)
        if cluster.count_serving_clusters() > 1:
            return Outcome.SPLIT
    if not served:
        return Outcome.DOWN
    return Outcome.ALL if _is_complete(served, state) else Outcome.SILENT_LOSS
