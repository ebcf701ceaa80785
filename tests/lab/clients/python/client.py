"""The lab's client for Python's etcd3. tests/lab/src/clients/library.rs describes the protocol.

etcd3 0.12.0 takes one host and port. It has no election, no option to require a leader, and no automatic keep-alive.
"""

import sys
import threading
import time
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
        while True:
            time.sleep(delay)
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


def main() -> None:
    sessions: dict[str, Session] = {}
    for line in sys.stdin:
        name, command, *arguments = line.split()
        if command == "open":
            sessions[name] = Session(name, arguments[1])
            spawn(sessions[name].open)
        else:
            spawn(sessions[name].call, command, arguments[0])


main()
