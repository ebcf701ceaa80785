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
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from files import Tree, read_tree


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


def wait_for(condition: Callable[[], object], seconds: float) -> bool:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.1)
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
        self._starts = 0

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

    def start(self, binaries: Path) -> None:
        self._starts += 1
        command = [str(binaries / "etcd"), *(f"--{name}={value}" for name, value in self.flags.items())]
        with self._log_file.open("wb") as log:
            self.process = subprocess.Popen(command, env={}, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def terminate(self) -> None:
        if self.process:
            self.process.terminate()

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def log(self) -> str:
        """The complete lines since the last start."""
        return self._log_file.read_text(errors="replace").rpartition("\n")[0]

    def has_opened_data(self) -> bool:
        return '"starting etcd server"' in self.log()

    def is_ready(self) -> bool:
        """Until then, a request would block."""
        return self.is_running() and '"ready to serve client requests"' in self.log()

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

    def served_keys(self) -> dict[bytes, bytes] | None:
        """All keys, if the member serves both a linearizable read and a write."""
        if not self.is_ready():
            return None
        try:
            pairs = self.call("kv/range", key=encode(b"a"), range_end=encode(b"\0")).get("kvs", [])
            self.call("kv/put", key=encode(b"/probe"))
        except RequestError:
            return None
        return {base64.b64decode(pair["key"]): base64.b64decode(pair.get("value", "")) for pair in pairs}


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

    def close(self) -> None:
        for host in self.hosts:
            host.kill()
