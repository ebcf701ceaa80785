"""Runs members at fixed ports.

A data directory contains its cluster's peer URLs, so every copy needs the same ports, and each job has a network namespace.
That rules out tests/harness/cluster, which chooses free ports.
"""

import base64
import contextlib
import http.client
import json
import subprocess
import time
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from files import Tree, read_tree

OPENED = '"starting etcd server"'


class RequestError(Exception):
    """A member did not respond, or responded with an error."""


@dataclass(frozen=True)
class Topology:
    size: int
    auto_join: bool
    backup: bool

    @property
    def quorum(self) -> int:
        return self.size // 2 + 1


@dataclass(frozen=True)
class Served:
    keys: dict[bytes, bytes]
    revision: int  # of a new write
    members: frozenset[str]  # IDs


@dataclass(frozen=True)
class Membership:
    cluster: str | None
    birth: str | None
    voters: int = field(compare=False)


def wait_for(condition: Callable[[], object], seconds: float, interval: float = 0.1) -> bool:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval)
    return True


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


class Host:
    def __init__(self, root: Path, number: int, has_wal_dir: bool) -> None:
        self.name = f"m{number}"
        self.directory = root / self.name
        # The spaces test the quoting of printed commands.
        self.data_dir = self.directory / "data dir"
        self.wal_dir = self.directory / "wal dir" if has_wal_dir else None
        self.port = 2400 + number
        self.client_url, self.peer_url = f"http://127.0.0.1:{self.port}", f"http://127.0.0.1:{2500 + number}"
        self.flags: dict[str, object] = {
            "name": self.name,
            "data-dir": self.data_dir,
            "listen-client-urls": self.client_url,
            "advertise-client-urls": self.client_url,
            "listen-peer-urls": self.peer_url,
            "initial-advertise-peer-urls": self.peer_url,
        }
        if self.wal_dir:
            self.flags["wal-dir"] = self.wal_dir
        self.process: subprocess.Popen[bytes] | None = None
        # How often a supervisor starts the member again after an exit, for each start by the operator.
        self.retries = 0
        self.retried_logs: list[str] = []
        self._starts = self._retries_left = 0
        self._command: list[str] = []

    def path(self, name: str) -> Path:
        """Resolves a path that is relative to `member`."""
        if self.wal_dir and name.startswith("wal/"):
            return self.wal_dir / name.removeprefix("wal/")
        return self.data_dir / "member" / name

    def files(self) -> Tree:
        return read_tree(self.directory)

    @property
    def _log_file(self) -> Path:
        return self.directory.with_suffix(f".{self._starts}.log")

    def arguments(self) -> list[str]:
        return [f"--{name}={value}" for name, value in self.flags.items()]

    def start(self, binaries: Path) -> None:
        self._command = [str(binaries / "etcd"), *self.arguments()]
        self._retries_left, self.retried_logs = self.retries, []
        self._spawn()

    def _spawn(self) -> None:
        self._starts += 1
        with self._log_file.open("wb") as log:
            self.process = subprocess.Popen(self._command, env={}, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def is_running(self) -> bool:
        """Also acts as the supervisor, so that no caller sees a member between two of its attempts."""
        if not self.process:
            return False
        status = self.process.poll()
        # A crash is not retried, so that it is reported.
        if status is None or status < 0 or not self._retries_left:
            return status is None
        self._retries_left -= 1
        self.retried_logs.append(self.log())
        self._spawn()
        return True

    def terminate(self) -> None:
        self._retries_left = 0
        if self.process:
            self.process.terminate()

    def kill(self) -> None:
        self._retries_left = 0
        if self.process:
            self.process.kill()
            self.process.wait()

    def log(self) -> str:
        """The complete lines since the last start."""
        return self._log_file.read_text(errors="replace").rpartition("\n")[0]

    def has_opened_data(self) -> bool:
        return OPENED in self.log()

    def is_ready(self) -> bool:
        """Until then, a request would block."""
        return self.is_running() and '"ready to serve client requests"' in self.log()

    def membership(self) -> Membership | None:
        """What the member tells its peers, also without a leader."""
        try:
            with contextlib.closing(http.client.HTTPConnection(self.peer_url.removeprefix("http://"), timeout=3)) as connection:
                connection.request("GET", "/members")
                response = connection.getresponse()
                voters = sum(not member.get("isLearner") for member in json.load(response))
        except (OSError, http.client.HTTPException, ValueError):
            return None
        return Membership(response.getheader("X-Etcd-Cluster-ID"), response.getheader("Quorate-Birth"), voters)

    def call(self, path: str, seconds: float = 3, **request: object) -> dict[str, Any]:
        try:
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=seconds)) as connection:
                connection.request("POST", f"/v3/{path}", json.dumps(request))
                response = connection.getresponse()
                body = response.read()
        except (OSError, http.client.HTTPException) as error:
            raise RequestError(f"{self.name}: {path}: {error}") from error
        if response.status != 200:
            raise RequestError(f"{self.name}: {path}: {body.decode(errors='replace')}")
        return dict(json.loads(body))

    def probe(self) -> Served | None:
        """None unless the member serves both a linearizable read and a write."""
        if not self.is_ready():
            return None
        try:
            pairs = self.call("kv/range", key=encode(b"a"), range_end=encode(b"\0")).get("kvs", [])
            revision = int(self.call("kv/put", key=encode(b"/probe"))["header"]["revision"])
            members = frozenset(member["ID"] for member in self.call("cluster/member/list")["members"])
        except RequestError:
            return None
        return Served({base64.b64decode(pair["key"]): base64.b64decode(pair.get("value", "")) for pair in pairs}, revision, members)


class Cluster:
    def __init__(self, root: Path, topology: Topology, has_wal_dir: bool = False) -> None:
        root.mkdir()
        self.root, self.topology = root, topology
        self.backup_dir = root / "backup"
        self.hosts = [Host(root, number, has_wal_dir) for number in range(topology.size)]
        initial = ",".join(f"{host.name}={host.peer_url}" for host in self.hosts)
        for host in self.hosts:
            host.flags |= {"initial-cluster": initial, "heartbeat-interval": 100, "election-timeout": 500}
            # Dozens of members share a disk, where a sync can outlast an election. No power fails in this test.
            host.flags["unsafe-no-fsync"] = "true"
            if topology.auto_join:
                host.flags |= {"auto-join": "true", "auto-join-insecure": "true"}
            if topology.backup:
                host.flags["backup-to"] = self.backup_dir.as_uri()
        self.backup_dir.mkdir()

    def count_serving_clusters(self) -> int:
        """A member that accepts a write, but does not see an earlier one, belongs to a further cluster."""
        key, count = encode(b"/" + uuid.uuid4().bytes), 0
        for host in filter(Host.is_ready, self.hosts):
            with contextlib.suppress(RequestError):
                count += "prev_kv" not in host.call("kv/put", key=key, prev_kv=True)
        return count

    def stop(self, seconds: float) -> None:
        for host in self.hosts:
            host.terminate()
        if not wait_for(lambda: not any(host.is_running() for host in self.hosts), seconds):
            raise TimeoutError(f"the cluster in {self.root} did not stop")

    def close(self) -> None:
        for host in self.hosts:
            host.kill()
