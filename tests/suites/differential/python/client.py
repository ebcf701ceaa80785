"""The differential test's client for Python's etcd3. tests/suites/differential/library.go describes the protocol.

etcd3 0.12.0 takes one host and port. It has no election, no option to require a leader, and no automatic keep-alive.
"""

import sys
import threading
from collections.abc import Callable
from typing import Any

import etcd3  # type: ignore[import-not-found]

TIMEOUT_SECONDS = 5
LEASE_SECONDS = 10
VALUE = "x" * 2000

output = threading.Lock()


def spawn(function: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=function, args=arguments, daemon=True).start()


class Session:
    def __init__(self, name: str, endpoint: str) -> None:
        host, port = endpoint.split(":")
        self.name = name
        self.client = etcd3.client(host=host, port=int(port), timeout=TIMEOUT_SECONDS)
        self.closed = threading.Event()

    def report(self, *words: object) -> None:
        with output:
            print(self.name, *(str(word).replace("\n", " ") for word in words), flush=True)

    def open(self) -> None:
        try:
            self.watch("plain", "tick")
            self.watch("quiet", "quiet")
            lease = self.client.lease(LEASE_SECONDS)
        except Exception as error:  # noqa: BLE001
            self.report("opened", repr(error))
            return
        self.report("lease", lease.id)
        self.report("opened")
        self.keep_alive(lease)

    def watch(self, stream: str, key: str) -> None:
        def receive(response: Any) -> None:
            if isinstance(response, Exception):
                self.report("ended", stream, repr(response))
            elif not response.events:
                self.report("empty", stream)
            else:
                for event in response.events:
                    self.report("event", stream, event.version)

        self.report("stream", stream, key)
        self.client.add_watch_callback(key, receive)

    def keep_alive(self, lease: Any) -> None:
        delay = LEASE_SECONDS / 3
        while not self.closed.wait(delay):
            try:
                if any(response.TTL <= 0 for response in lease.refresh()):
                    self.report("lost", lease.id)
                    return
                delay = LEASE_SECONDS / 3
            except Exception:  # noqa: BLE001
                delay = 0.5

    def call(self, method: str, number: str) -> None:
        try:
            if method == "put":
                self.client.put("load", VALUE)
            else:
                self.client.get("load")
            self.report("done", number)
        except Exception as error:  # noqa: BLE001
            self.report("done", number, repr(error))

    def close(self) -> None:
        self.closed.set()
        self.client.close()


def main() -> None:
    sessions: dict[str, Session] = {}
    for line in sys.stdin:
        name, command, *arguments = line.split()
        if command == "open":
            sessions[name] = Session(name, arguments[1])
            spawn(sessions[name].open)
        elif command == "close":
            sessions.pop(name).close()
        else:
            spawn(sessions[name].call, command, arguments[0])


main()
