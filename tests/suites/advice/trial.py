"""Tries one state on Quorate or on etcd, and judges the result against the model."""

import contextlib
from enum import StrEnum
from pathlib import Path

import model
from follower import DeadEnd, Operator, Story
from hosts import Cluster, Topology, wait_for
from states import State

# In seconds, for members that may hang without failing the test: etcd's, and the rest of a damaged majority.
OPTIONAL_TIMEOUT = 15


class Outcome(StrEnum):
    ALL = "serves all"
    ALL_AFTER_COMMANDS = "serves all after printed commands"
    REPORTED_LOSS = "serves with reported loss"
    LOSS_WITHOUT_EVIDENCE = "serves with a loss that left no evidence"
    NO_DATA = "says that no data is left"
    SILENT_LOSS = "serves with silent loss"
    DOWN = "does not serve"


def _is_complete(served: dict[str, model.Keys], acknowledged: int) -> bool:
    return all(model.writes_in(keys, acknowledged, set()) == acknowledged for keys in served.values())


def _judge_data(story: Story, expected: model.Expectation) -> Outcome:
    """Adds to the story's violations."""
    if story.is_no_data_reported:
        if expected.provable:
            story.violations.append(f"avoidable loss: no data is said to be left, but {expected.provable} writes are provable")
        elif expected.garbled_keys:
            story.violations.append("avoidable loss: no data is said to be left, but a database has only one corrupt revision")
        return Outcome.NO_DATA
    if not story.served:
        return Outcome.DOWN
    if _is_complete(story.served, expected.acknowledged):
        return Outcome.ALL_AFTER_COMMANDS if story.commands else Outcome.ALL

    is_reported = story.is_loss_reported or story.has_accepted_damage
    outcome = Outcome.REPORTED_LOSS if is_reported else Outcome.LOSS_WITHOUT_EVIDENCE
    # A recovery sees all copies. Members that start without evidence of a loss have no reason to look for them.
    required = expected.provable if story.is_recovered else min(expected.provable, expected.evident)
    for name, keys in story.served.items():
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
        operator = Operator(binaries, cluster, list(disks), timeout)
        story = operator.story
        story.transcript.append(f"model: {expected}")
        try:
            operator.restore_service()
            if sum(bool(disk.faults) for disk in state.disks) >= state.topology.quorum:
                operator.read_other_members(OPTIONAL_TIMEOUT)
            elif story.commands:
                story.violations.append("outage: an intact quorum did not serve without commands")
            else:
                operator.bring_back_members()
        except DeadEnd as error:
            story.violations.append(f"dead end: {error}")
        operator.finish()
    for host, disk in disks.items():
        contents = {file.data for file in host.files().values()}
        lost = [name for name, file in model.originals_to_keep(disk).items() if file.data not in contents]
        story.violations += [f"original not kept: {host.name} has no copy of {name}" for name in lost]
    return _judge_data(story, expected), story


def start_etcd(binaries: Path, root: Path, state: State) -> Outcome:
    """Only starts the members, because etcd prints no commands."""
    served: dict[str, model.Keys] = {}
    topology = Topology(state.topology.size, auto_join=False, backup=False)
    with contextlib.closing(Cluster(root, topology, state.has_wal_dir)) as cluster:
        state.install(cluster)
        hosts = [host for host, disk in zip(cluster.hosts, state.disks, strict=True) if not disk.is_host_lost]

        def is_decided() -> bool:
            served.update({host.name: keys for host in hosts if host.name not in served and (keys := host.served_keys()) is not None})
            running = [host for host in hosts if host.is_running()]
            return len(running) < topology.quorum or all(host.name in served for host in running)

        for host in hosts:
            host.start(binaries)
        wait_for(is_decided, OPTIONAL_TIMEOUT)
    if not served:
        return Outcome.DOWN
    return Outcome.ALL if _is_complete(served, state.acknowledged) else Outcome.SILENT_LOSS
