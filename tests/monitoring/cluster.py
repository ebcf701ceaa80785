"""Three members with certificates of their own authority, and what makes them suffer."""
import asyncio
import base64
import http.client
import json
import ssl
import subprocess
import threading
import time

QUOTA = 24 << 20
SETTLED = 60  # seconds after which an answer must have come


def certificates(folder):
    """An authority, and a certificate that members and clients alike show."""
    extensions = "subjectAltName=IP:127.0.0.1\nextendedKeyUsage=serverAuth,clientAuth\n"
    (folder / "extensions").write_text(extensions)
    new_key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    commands = [
        ["req", "-x509", *new_key, "-keyout", "ca.key", "-out", "ca.pem", "-subj", "/CN=authority", "-days", "90"],
        ["req", *new_key, "-keyout", "member.key", "-out", "member.csr", "-subj", "/CN=member"],
        ["x509", "-req", "-in", "member.csr", "-CA", "ca.pem", "-CAkey", "ca.key", "-CAcreateserial", "-days", "90"]
        + ["-extfile", "extensions", "-out", "member.pem"],
    ]
    for command in commands:
        subprocess.run(["openssl", *command], cwd=folder, check=True, capture_output=True)


class SlowLink:
    """Hands bytes on from one port to another, `delay` seconds later in each direction."""

    def __init__(self, port, target):
        self.delay = 0
        self.port, self.target = port, target
        ready = threading.Event()
        threading.Thread(target=lambda: asyncio.run(self.serve(ready)), daemon=True).start()
        assert ready.wait(SETTLED)

    async def serve(self, ready):
        server = await asyncio.start_server(self.connected, "127.0.0.1", self.port)
        ready.set()
        await server.serve_forever()

    async def connected(self, reader, writer):
        try:
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self.target)
        except OSError:
            writer.close()
            return
        await asyncio.gather(self.hand_on(reader, far_writer), self.hand_on(far_reader, writer))

    async def hand_on(self, reader, writer):
        waiting = asyncio.Queue()

        async def deliver():
            while (item := await waiting.get()) is not None:
                due, data = item
                await asyncio.sleep(max(0, due - time.monotonic()))
                writer.write(data)
                await writer.drain()

        delivering = asyncio.create_task(deliver())
        try:
            while data := await reader.read(1 << 16):
                waiting.put_nowait((time.monotonic() + self.delay, data))
            waiting.put_nowait(None)
            await delivering
        except OSError:
            delivering.cancel()
        writer.close()


class Member:
    """One member as a process. Others reach its peer port through `advertised`."""

    def __init__(self, etcd, folder, number):
        self.etcd, self.folder, self.name = etcd, folder, f"m{number}"
        self.client = f"127.0.0.1:{2379 + 100 * number}"
        self.listening = 2380 + 100 * number
        self.advertised = self.listening
        self.failpoints = f"127.0.0.1:{2381 + 100 * number}"
        self.process = None

    def told(self, initial):
        peer = f"https://127.0.0.1:{self.advertised}"
        certificate = ["--{}cert-file=member.pem", "--{}key-file=member.key", "--{}trusted-ca-file=ca.pem", "--{}client-cert-auth"]
        self.arguments = [
            f"--name={self.name}",
            f"--data-dir={self.name}",
            f"--listen-client-urls=https://{self.client}",
            f"--advertise-client-urls=https://{self.client}",
            f"--listen-peer-urls=https://127.0.0.1:{self.listening}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster={initial}",
            f"--quota-backend-bytes={QUOTA}",
            # Patient, so that a slow disk or link alone costs nobody the leadership.
            "--heartbeat-interval=300",
            "--election-timeout=3000",
            *(flag.format(of) for of in ["", "peer-"] for flag in certificate),
        ]

    def start(self):
        log = open(self.folder / f"{self.name}.log", "a")
        self.process = subprocess.Popen(
            [self.etcd, *self.arguments], cwd=self.folder, stderr=log, env={"GOFAIL_HTTP": self.failpoints}
        )

    def kill(self):
        self.process.kill()
        self.process.wait()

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
        certificates(folder)
        self.members = [Member(etcd, folder, number) for number in range(3)]
        self.members[0].advertised = 2480 + 900
        self.slow_link = SlowLink(self.members[0].advertised, self.members[0].listening)
        initial = ",".join(f"{member.name}=https://127.0.0.1:{member.advertised}" for member in self.members)
        self.tls = ssl.create_default_context(cafile=folder / "ca.pem")
        self.tls.load_cert_chain(folder / "member.pem", folder / "member.key")
        for member in self.members:
            member.told(initial)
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
        for member in self.members:
            member.kill()
