"""Three members with certificates of their own authority, and what makes them suffer."""
import base64
import http.client
import json
import ssl
import sys
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "harness/cluster"))
import launcher

QUOTA = 24 << 20
SETTLED = 60  # seconds after which an answer must have come


class Member:
    def __init__(self, etcd, process):
        self.etcd, self.process = etcd, process
        self.client = process.address
        self.failpoints = f"127.0.0.1:{process.cluster.reserve_port()}"

    def start(self):
        # Patient, so that a slow disk or link alone costs nobody the leadership.
        flags = [f"--quota-backend-bytes={QUOTA}", "--heartbeat-interval=300", "--election-timeout=3000"]
        self.process.start(self.etcd, *flags, env={"GOFAIL_HTTP": self.failpoints})

    def kill(self):
        self.process.kill()

    def failpoint(self, name, terms):
        connection = http.client.HTTPConnection(self.failpoints, timeout=10)
        connection.request("PUT" if terms else "DELETE", f"/{name}", terms)
        assert connection.getresponse().status < 300, name


class Writer:
    """A client that writes all the time, whatever it is answered."""

    def __init__(self, cluster):
        self.running = True
        self.cluster = cluster
        self.thread = threading.Thread(target=self.write, daemon=True)
        self.thread.start()

    def write(self):
        while self.running:
            for member in self.cluster.members:
                try:
                    self.cluster.post(member, "/v3/kv/put", {"key": encoded("k"), "value": encoded("v")}, timeout=1)
                except (OSError, http.client.HTTPException, Refused):
                    pass
            time.sleep(0.05)

    def stop(self):
        self.running = False
        self.thread.join()


class Refused(Exception):
    pass


def encoded(text):
    return base64.b64encode(text.encode()).decode()


class Cluster:
    def __init__(self, etcd, folder):
        self.processes = launcher.Cluster(3, folder, tls=True, relays=True)
        self.members = [Member(etcd, process) for process in self.processes.members]
        self.tls = ssl.create_default_context(cafile=folder / "ca.pem")
        self.tls.load_cert_chain(folder / "cert.pem", folder / "key.pem")
        for member in self.members:
            member.start()

    def post(self, member, path, body, timeout=10):
        connection = http.client.HTTPSConnection(member.client, context=self.tls, timeout=timeout)
        try:
            connection.request("POST", path, json.dumps(body))
            answer = connection.getresponse()
            text = answer.read()
        finally:
            connection.close()
        if answer.status != 200:
            raise Refused(f"{path}: {text}")
        return json.loads(text)

    def ask(self, path, body):
        """Asks one after the other until somebody does it."""
        begun, number = time.monotonic(), 0
        while True:
            try:
                return self.post(self.members[number % 3], path, body)
            except (OSError, http.client.HTTPException, Refused) as error:
                if time.monotonic() - begun > SETTLED:
                    raise
                number += 1
                time.sleep(0.1 if isinstance(error, Refused) else 0.5)

    def put(self, key, value):
        self.ask("/v3/kv/put", {"key": encoded(key), "value": encoded(value)})

    def keep_writing(self):
        return Writer(self)

    def move_leader(self):
        """Has the leader hand over to another one. Only the leader does it: all are asked."""
        status = self.ask("/v3/maintenance/status", {})
        others = [member["ID"] for member in self.ask("/v3/cluster/member/list", {})["members"] if member["ID"] != status["leader"]]
        self.ask("/v3/maintenance/transfer-leadership", {"targetID": others[0]})

    def size(self, member):
        return int(self.post(member, "/v3/maintenance/status", {})["dbSize"])

    def fill(self, share):
        """Writes until the database takes this share of its quota, and not much more: at all of it an alarm would be raised."""
        while max(self.size(member) for member in self.members) < share * QUOTA:
            self.put("large", "x" * 500_000)
            # Its size is known when it has committed, which it does ten times a second.
            time.sleep(0.15)

    def make_room(self):
        """Gives back what old revisions took."""
        revision = self.ask("/v3/kv/range", {"key": encoded("k")})["header"]["revision"]
        self.ask("/v3/kv/compaction", {"revision": revision, "physical": True})
        for member in self.members:
            # The others compact when they hear of it.
            while self.size(member) > QUOTA / 2:
                self.post(member, "/v3/maintenance/defragment", {}, timeout=SETTLED)

    def stop(self):
        self.processes.close()
