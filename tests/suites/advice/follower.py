"""An operator who starts and stops members, and otherwise runs only the commands that the binaries print.

The operator knows the members' flags and directories, which hosts and disks are gone, which cluster is wanted, and whether it serves.
"""

import contextlib
import functools
import os
import re
import shlex
import shutil
import signal
import subprocess
import textwrap
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import printed
from files import Tree, differences
from hosts import OPENED, Cluster, Host, RequestError, Served, wait_for

MAX_COMMANDS = 3


class DeadEnd(Exception):
    """The advice does not lead to a member that serves."""


@dataclass
class Story:
    transcript: list[str] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)
    served: dict[str, Served] = field(default_factory=dict)  # by member, unless it was superseded since
    probes: list[Served] = field(default_factory=list)
    commands: int = 0  # until the cluster served
    is_recovered: bool = False
    has_accepted_damage: bool = False
    is_loss_reported: bool = False
    is_no_data_reported: bool = False
    has_old_cluster_served: bool = False


def _advice(host: Host, containing: str = "") -> str | None:
    return next((command for command in printed.logged_commands(host.log()) if containing in command), None)


def _advice_in_prose(host: Host) -> str | None:
    """The shell commands for steps that a log only describes."""
    if "The flag is now spent, so the next start is an ordinary one" in host.log():
        return ": start again"
    if re.search("move its data and WAL directories aside, and add it again|To let it join again, move its data and WAL", host.log()):
        return " && ".join(shlex.join(["mv", "-T", str(path), f"{path}.old"]) for path in (host.data_dir, host.wal_dir) if path)
    return None


def _is_superseded(host: Host) -> bool:
    return _advice(host, "/superseded") is not None


class Operator:
    def __init__(self, binaries: Path, cluster: Cluster, hosts: list[Host], unwanted: dict[Host, str], timeout: float) -> None:
        """`hosts` are those that still exist. Where a database and a WAL do not match, `unwanted` has a part of the wrong one's name."""
        self._unwanted = unwanted
        self.story = Story()
        self._binaries, self._cluster, self._hosts, self._timeout = binaries, cluster, hosts, timeout
        self._with_data = [host for host in hosts if any(name.endswith(("/db", ".wal")) for name in host.files())]
        self._files_at_start: dict[Host, Tree] = {}
        self._path = cluster.root / "bin"
        self._path.mkdir()
        for tool in printed.TOOLS:
            (self._path / tool).symlink_to(binaries / tool)
        for utility in printed.UTILITIES:
            (self._path / utility).symlink_to(str(shutil.which(utility)))

    def restore_service(self, late: list[Host]) -> None:
        """Returns once the cluster serves, or a tool has said that no data is left. At first, `late` start after the others."""
        hosts = self._hosts
        if late:
            self._start_cluster([host for host in hosts if host not in late])
        while not self._start_cluster(hosts):
            self._stop(hosts)
            hosts = self._follow_cluster_advice(hosts)
            if self.story.is_no_data_reported:
                return

    def bring_back_members(self) -> None:
        """Makes every member serve, given that the cluster does."""
        pending: list[Host] = []
        commands = dict.fromkeys(self._hosts, 0)

        def has_given_up(host: Host) -> bool:
            if not host.is_running() or _is_superseded(host):
                return True
            waits_to_be_added = "waiting to join" in host.log() and not self._cluster.topology.auto_join
            return _advice(host, "etcdctl member") is not None and (waits_to_be_added or self._is_stranger(host))

        def needs_operator() -> bool:
            self._forget_superseded()
            pending[:] = [host for host in self._hosts if host.name not in self.story.served and not self._serves(host)]
            return any(map(has_given_up, pending)) if pending else self._cluster.count_serving_clusters() == 1

        while True:
            # A member that runs may still repair or replace itself.
            if not wait_for(needs_operator, self._timeout):
                self._note_timeout(pending)
            if not pending:
                return
            host = min(pending, key=lambda host: (not has_given_up(host), commands[host]))
            self._stop([host])
            command = _advice(host, "etcdctl member") or _advice_in_prose(host)
            if not command:
                raise DeadEnd(f"{host.name} does not return to the serving cluster, and prints no command for that")
            commands[host] += 1
            if commands[host] > MAX_COMMANDS:
                raise DeadEnd(f"{host.name} has not returned after {MAX_COMMANDS} commands")
            self._rejoin(host, command)

    def _is_stranger(self, host: Host) -> bool:
        """Whether the member belongs to another birth than those that serve. Both sides print the same advice."""
        serving = {other.membership() for other in self._hosts if other.name in self.story.served} - {None}
        return bool(serving) and host.membership() not in {None, *serving}

    def _rejoin(self, host: Host, command: str) -> None:
        outputs: list[str] = []

        def is_accepted() -> bool:
            outputs.append(self._run(command, joining=host)[1])
            # As in etcd, `member add` fails for 5 s after the last member has connected.
            return not (command.startswith("etcdctl member add") and "unhealthy cluster" in outputs[-1])

        wait_for(is_accepted, self._timeout, interval=1)
        if host not in self._files_at_start:
            self._start(host)
        if learner := printed.added_learner(outputs[-1]):
            wait_for(functools.partial(self._promote, learner), self._timeout)

    def _promote(self, learner: int) -> bool:
        """docs/operating/members.md gives this step after `member add --learner`."""
        for host in self._hosts:
            with contextlib.suppress(RequestError):
                if host.name in self.story.served:
                    return bool(host.call("cluster/member/promote", ID=learner))
        return False

    def read_other_members(self, seconds: float) -> None:
        """The first member to serve may be the only one with correct data. The others need not serve."""

        def is_done(host: Host) -> bool:
            if host.name in self.story.served or not host.is_running() or _is_superseded(host):
                return True
            return self._serves(host) if host.has_opened_data() else self._is_waiting(host)

        wait_for(lambda: not [host for host in self._files_at_start if not is_done(host)], seconds)

    def check_one_cluster(self) -> None:
        """Old members serve until their next check finds the successor, so only a second cluster that stays is a violation."""
        if not wait_for(lambda: self._cluster.count_serving_clusters() <= 1, self._timeout):
            self.story.violations.append("second cluster: members that reach each other accept writes separately")
        self._forget_superseded()

    def _forget_superseded(self) -> None:
        for host in self._hosts:
            if host.name in self.story.served and _is_superseded(host):
                del self.story.served[host.name]
                self.story.has_old_cluster_served = True

    def finish(self) -> None:
        for host in list(self._files_at_start):
            # A member that is killed in the middle of a startup has not refused it.
            has_exited = not host.is_running()
            host.kill()
            self._review(host, has_refused=has_exited)

    def _start(self, host: Host) -> None:
        self.story.transcript.append(f"start {host.name}")
        self._files_at_start[host] = host.files()
        host.start(self._binaries)

    def _stop(self, hosts: list[Host]) -> None:
        for host in hosts:
            host.terminate()
        if not wait_for(lambda: not any(host.is_running() for host in hosts), self._timeout):
            raise DeadEnd("a member ignores SIGTERM")
        for host in hosts:
            self._review(host, has_refused=True)

    def _review(self, host: Host, *, has_refused: bool) -> None:
        """Records a process that has ended."""
        assert host.process
        before, status = self._files_at_start.pop(host), host.process.returncode
        log = "\n".join([*host.retried_logs, host.log()])
        self.story.transcript += [f"{host.name} logged: {line}" for line in printed.complaints(log)]
        if host.retried_logs:
            self.story.transcript.append(f"{host.name} was retried {len(host.retried_logs)} times")
        if status > 0:
            self.story.transcript.append(f"{host.name} exited with status {status}")
        if status < 0 and -status not in (signal.SIGTERM, signal.SIGKILL):
            self.story.violations.append(f"crash: {host.name} ended with signal {-status}")
        # A refusal may record itself, so that a retry does not succeed.
        changes = [change for change in differences(before, host.files()) if not change.endswith(("/force", "/predecessor.refused"))]
        if has_refused and OPENED not in log and changes:
            self.story.violations.append(f"refusal changed files: the start of {host.name} {', '.join(changes)}")

    def _note_timeout(self, hosts: list[Host]) -> None:
        for host in filter(Host.is_running, hosts):
            last_line = host.log().rpartition("\n")[2]
            self.story.transcript.append(f"{host.name} does not serve after {self._timeout} s; its log ends with {last_line}")

    def _serves(self, host: Host) -> bool:
        if served := host.probe():
            self.story.served[host.name] = served
            self.story.probes.append(served)
            self.story.transcript.append(f"{host.name} serves {len(served.keys)} keys, and issues revision {served.revision}")
        return served is not None

    def _start_cluster(self, hosts: list[Host]) -> bool:
        def is_decided() -> bool:
            processes = [host.process for host in hosts]
            # In this order, a member that becomes ready in between gets its chance to serve.
            is_stuck = self._is_stuck(hosts)
            serving = [host for host in hosts if host.name in self.story.served or self._serves(host)]
            # A member that was just retried has not printed its advice yet.
            return bool(serving) or (is_stuck and processes == [host.process for host in hosts])

        for host in hosts:
            if host not in self._files_at_start:
                self._start(host)
        if not wait_for(is_decided, self._timeout):
            self._note_timeout(hosts)
        return bool(self.story.served)

    def _is_waiting(self, host: Host) -> bool:
        return _advice(host) is not None or (host not in self._with_data and "waiting to join" in host.log())

    def _is_stuck(self, hosts: list[Host]) -> bool:
        """Whether waiting cannot help: all members have finished starting, and no birth has enough voters, or all ask for help."""
        running = [host for host in hosts if host.is_running()]
        opened = [host for host in running if host.has_opened_data()]
        if not all(host in opened or self._is_waiting(host) for host in running):
            return False
        if self.story.is_recovered:
            return all(_advice(host) and (host.is_ready() or host not in opened) for host in running)
        voters = [host for host in opened if host in self._with_data]
        views = {host: host.membership() for host in voters}
        has_strangers = len(set(views.values()) - {None}) > 1
        if has_strangers and not any(map(_advice, voters)):
            return False
        if not has_strangers and all(_advice(host) and host.is_ready() for host in voters):
            return True
        if any(view is None and not _advice(host) for host, view in views.items()):
            return False
        counts = Counter(views.values())
        # A member that does not tell its birth may belong to any.
        unknown = counts[None]
        has_quorum = any(count + unknown > view.voters // 2 for view, count in counts.items() if view)
        return not has_quorum and unknown < self._cluster.topology.quorum

    def _follow_cluster_advice(self, hosts: list[Host]) -> list[Host]:
        """Returns the members to start next."""
        acceptance = next(filter(None, (_advice(host, "rm -f ") for host in hosts)), None)
        if recovery := self._recovery_command(hosts):
            try:
                return self._recover(*recovery)
            except DeadEnd:
                if not acceptance:
                    raise
        if not acceptance:
            raise DeadEnd("the cluster does not serve, and no member prints a command for that")
        self._run_counted(acceptance)
        return hosts

    def _recovery_command(self, hosts: list[Host]) -> tuple[Host, str] | None:
        for host in sorted(hosts, key=lambda host: host not in self._with_data):
            if command := _advice(host, "etcdutl recover "):
                return host, command
        if len(self._with_data) >= self._cluster.topology.quorum:
            return None
        # Members cannot know that the others are gone for good. This is the command of docs/operating/recover.md.
        host = (self._with_data or self._cluster.hosts)[0]
        flags = {"data-dir": host.data_dir, "wal-dir": host.wal_dir, "name": host.name, "backup": host.flags.get("backup-to")}
        return host, shlex.join(["etcdutl", "recover", *(f"--{name}={value}" for name, value in flags.items() if value)])

    def _recover(self, host: Host, command: str) -> list[Host]:
        if "--in-place" in command:
            return self._recover_in_place(host, command)
        while self._unwanted:
            # Only the operator can make this choice on each host, so it does not count as a command.
            mixed, name = self._unwanted.popitem()
            moves_away = [text for text in printed.logged_commands(mixed.log()) if text.startswith(("mv ", "mkdir ")) and name in text]
            if moves_away:
                self._run(moves_away[0])
        for other in self._with_data:
            if other is not host and not self.story.is_recovered:
                command += f" --compare={shlex.quote(str(other.data_dir))}"
                command += f" --compare-wal-dir={shlex.quote(str(other.wal_dir))}" if other.wal_dir else ""
        while True:
            has_succeeded, output = self._run_counted(command)
            if has_succeeded and ("etcdutl recover" not in command or "--from-backup" in command):
                if "mv " not in command:
                    return self._hosts
                self.story.is_recovered = True
                moves = command.partition("mv ")[2]
                return [next((other for other in self._with_data if str(other.data_dir) in moves), host)]
            if block := printed.next_block(output):
                command = block
            elif "Start the members with these directories as usual" in output:
                return self._hosts
            elif "no data is left" in output.lower():
                self.story.is_no_data_reported = True
                return []
            else:
                raise DeadEnd(f"{' '.join(command.split()[:2])} prints no next command")

    def _recover_in_place(self, first: Host, command: str) -> list[Host]:
        has_succeeded, output = self._run_with_flags(first, command, self._run_counted)
        if not has_succeeded:
            raise DeadEnd("etcdutl recover --in-place fails")
        self.story.is_recovered = True
        rejoin = printed.next_block(output)
        for host in self._hosts:
            if host is not first and not (rejoin and self._run_with_flags(host, rejoin, self._run)[0]):
                raise DeadEnd(f"{host.name} cannot rejoin")
        return self._hosts

    def _run_with_flags(self, host: Host, command: str, run: Callable[[str], tuple[bool, str]]) -> tuple[bool, str]:
        """These hosts have no package, so a command that reads the settings asks for them."""
        has_succeeded, output = run(f"{command} -- {shlex.join(host.arguments())}")
        if "settings have --force-new-cluster\nRemove it, and repeat" in output:
            del host.flags["force-new-cluster"]
            return self._run_with_flags(host, command, run)
        return has_succeeded, output

    def _run_counted(self, command: str) -> tuple[bool, str]:
        """Runs a command while all members are stopped, and checks what it does to their files."""
        if self.story.commands == MAX_COMMANDS:
            raise DeadEnd(f"the cluster does not serve after {MAX_COMMANDS} commands")
        self.story.commands += 1
        before = {host: host.files() for host in self._cluster.hosts}
        has_succeeded, output = self._run(command)
        self.story.is_loss_reported |= "Possible data loss" in output
        accepts_damage = "rm -f " in command and "checksums" in command
        self.story.has_accepted_damage |= accepts_damage
        for host, files in before.items():
            after = host.files()
            if accepts_damage:
                files = {name: file for name, file in files.items() if name in after or not name.endswith(("/checksums", "/quarantine"))}
            if not has_succeeded and (changes := differences(files, after)):
                self.story.violations.append(f"refusal changed files: on {host.name}, a command {', '.join(changes)}")
            for name, file in files.items():
                if name.endswith(("/db", ".wal", ".snap")) and file not in after.values():
                    self.story.violations.append(f"original not kept: a command destroyed {host.name}/{name}")
        return has_succeeded, output

    def _run(self, command: str, joining: Host | None = None) -> tuple[bool, str]:
        """Starts `joining` as soon as the command prints its settings, because `member replace` then waits for it."""
        self.story.transcript.append(f"$ {command.strip()}")
        env = {"PATH": str(self._path), "ETCDCTL_ENDPOINTS": ",".join(host.client_url for host in self._cluster.hosts)}
        output = self._cluster.root / "output"
        with output.open("wb") as out:
            arguments, root = ["/bin/sh", "-ec", command], self._cluster.root
            shell = subprocess.Popen(arguments, cwd=root, env=env, stdin=subprocess.DEVNULL, stdout=out, stderr=out, process_group=0)

        def is_over() -> bool:
            has_exited = shell.poll() is not None
            if joining and "initial-cluster-state" in (settings := printed.settings(output.read_text())):
                if joining not in self._files_at_start:
                    joining.flags.update(settings)
                    self._start(joining)
                return has_exited or not joining.is_running()
            return has_exited

        wait_for(is_over, self._timeout)
        self.story.transcript.append(textwrap.indent(output.read_text().rstrip(), "| "))
        if shell.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
            shell.wait()
            raise DeadEnd("a command does not finish")
        return shell.returncode == 0, output.read_text()
