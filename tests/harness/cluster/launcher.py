"""Runs clusters through main.go. The Go package tests/harness/go documents the operations.

QUORATE_CLUSTER names the built command. Without it, the first cluster builds the command, which needs Go.
"""

import atexit
import functools
import json
import os
import shutil
import subprocess
import tempfile
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, Self


class HarnessError(Exception):
    """An operation failed, for example because a member exited during startup."""


@functools.cache
def _command() -> str:
    if built := os.environ.get("QUORATE_CLUSTER"):
        return built
    directory = tempfile.mkdtemp(prefix="launcher")
    atexit.register(shutil.rmtree, directory)
    subprocess.run(["go", "build", "-o", directory, "."], cwd=Path(__file__).parent, check=True)
    return f"{directory}/cluster"


@dataclass
class Member:
    cluster: Cluster
    index: int
    name: str
    client_url: str
    peer_url: str
    data_dir: str

    @property
    def address(self) -> str:
        """The client listener, as host:port."""
        return self.client_url.partition("://")[2]

    @property
    def log_file(self) -> Path:
        return self.cluster.directory / f"{self.name}.log"

    def start(
        self, binary: str | Path, *flags: str, env: Mapping[str, str] | None = None, wrapper: Sequence[str] = ()
    ) -> None:
        """Does not wait for readiness. The member inherits only PATH."""
        self.cluster.request("start", member=self.index, binary=os.path.abspath(binary), flags=flags, env=env, wrapper=wrapper)

    def await_ready(self) -> None:
        self.cluster.request("ready", member=self.index)

    def stop(self) -> int:
        """Sends SIGTERM, and returns the exit status, or -1 if a signal ended the process."""
        return int(self.cluster.request("stop", member=self.index)["status"])

    def kill(self) -> None:
        self.cluster.request("kill", member=self.index)

    def inject(self, fault: Literal["freeze", "thaw", "partition", "heal"]) -> None:
        self.cluster.request(fault, member=self.index)

    def impair(self, *, delay_seconds: float = 0, cut: bool = False) -> None:
        """Delays or cuts the peer connections to this member. The defaults restore the link. Needs relays."""
        self.cluster.request("impair", member=self.index, delay_seconds=delay_seconds, cut=cut)


class Cluster:
    """Members that are not started yet. None outlives `close`, or this process."""

    def __init__(self, size: int, directory: str | Path = "", *, tls: bool = False, relays: bool = False) -> None:
        self._lock = threading.Lock()
        self._process = subprocess.Popen([_command()], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        created = self.request("create", size=size, dir=str(directory), tls=tls, relays=relays)
        self.directory = Path(created["dir"])
        self.initial_cluster: str = created["initial_cluster"]
        self.members = [Member(self, index, **fields) for index, fields in enumerate(created["members"])]

    def request(self, op: str, **fields: object) -> dict[str, Any]:
        assert self._process.stdin and self._process.stdout
        with self._lock:
            print(json.dumps({"op": op, **fields}), file=self._process.stdin, flush=True)
            line = self._process.stdout.readline()
        response: dict[str, Any] = json.loads(line) if line else {"error": "the cluster command has exited"}
        if "error" in response:
            raise HarnessError(f"{op}: {response['error']}")
        return response

    def reserve_port(self) -> int:
        """Returns a port on 127.0.0.1 that stays free until `close`, for a server that sets SO_REUSEADDR."""
        return int(self.request("reserve")["address"].rpartition(":")[2])

    def await_ready(self) -> None:
        for member in self.members:
            member.await_ready()

    def close(self) -> None:
        """Raises if a member has crashed. The command has then printed its log."""
        self._process.communicate()
        if self._process.returncode != 0:
            raise HarnessError(f"the cluster command exited with status {self._process.returncode}")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
