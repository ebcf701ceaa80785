"""Mock servers, member clients and checks for the backup tests. Everything listens on loopback."""

import base64
import contextlib
import http.client
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "harness/cluster"))
import launcher

# In seconds. It only ends a test that would hang.
TIMEOUT = 120
MIB = 1 << 20
KEYS = {"AWS_ACCESS_KEY_ID": "environment-id", "AWS_SECRET_ACCESS_KEY": "environment-secret"}


class Failure(Exception):
    """A check failed."""


def expect(condition, message):
    if not condition:
        raise Failure(message)


def equal(actual, expected, what):
    expect(actual == expected, f"{what}: expected {expected!r}, got {actual!r}")


def wait_for(what, condition):
    """Polls until the condition returns a true value. A connection error counts as false."""
    deadline, error = time.monotonic() + TIMEOUT, ""
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except (OSError, http.client.HTTPException) as caught:
            error = f": {caught}"
        time.sleep(0.1)
    raise Failure(f"timed out waiting for {what}{error}")


def fetch(port, method, path, body=None, headers=None):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as connection:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return response.status, response.headers, response.read()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def serve(self):
        length = int(self.headers.get("content-length", 0))
        body = self.rfile.read(length)
        if len(body) < length:
            raise ConnectionError("the client left during its request")
        status, headers, body = self.server.respond(self.command, self.path, self.headers, body)
        self.send_response_only(status)
        for name, value in {"content-length": len(body), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = do_CONNECT = serve


class Server(ThreadingHTTPServer):
    """Serves `respond(method, target, headers, body)`, which returns the status, headers and body."""

    request_queue_size = 128

    def __init__(self, respond, tls=None):
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.respond = respond
        self.address = f"127.0.0.1:{self.server_port}"
        self.url = f"{'https' if tls else 'http'}://{self.address}"
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def server_bind(self):
        # The inherited method also looks up the host's name.
        self.socket.bind(self.server_address)
        self.server_port = self.socket.getsockname()[1]

    def handle_error(self, request, client_address):
        # Killed members drop their connections.
        if not isinstance(sys.exc_info()[1], OSError):
            super().handle_error(request, client_address)

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class Metadata:
    """The instance metadata services of AWS, Google Cloud and Azure."""

    def __init__(self):
        self.requests = []

    def respond(self, method, target, headers, _body):
        path = target.split("?")[0]
        self.requests.append((method, path))
        roles = "/latest/meta-data/iam/security-credentials/"
        has_session = headers["x-aws-ec2-metadata-token"] == "imds-session"
        if (method, path) == ("PUT", "/latest/api/token") and headers["x-aws-ec2-metadata-token-ttl-seconds"]:
            reply = "imds-session"
        elif path == roles and has_session:
            reply = "role"
        elif path == roles + "role" and has_session:
            reply = json.dumps(temporary_keys("instance"))
        elif path.endswith("/service-accounts/default/token") and headers["metadata-flavor"] == "Google":
            reply = json.dumps({"access_token": "google-instance", "expires_in": 3600})
        elif path == "/msi" and headers["metadata"] == "true":
            reply = json.dumps({"access_token": "azure-instance", "expires_on": str(int(time.time()) + 3600)})
        else:
            return 400, {}, b"not a valid metadata request"
        return 200, {}, reply.encode()


def temporary_keys(name, token_field="Token"):
    return {
        "AccessKeyId": f"{name}-id",
        "SecretAccessKey": f"{name}-secret",
        token_field: f"{name}-token",
        "Expiration": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 3600)),
    }


class Sandbox(contextlib.ExitStack):
    """One test's directory, environment, servers and processes."""

    def __init__(self, binaries):
        super().__init__()
        self.binaries = binaries
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="backup-")))
        self.logs = []
        self.metadata = Metadata()
        metadata = self.serve(self.metadata.respond)
        # Only PATH is inherited: no credentials and no proxy. No process can fall back to a real metadata address.
        self.env = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.directory),
            "TMPDIR": str(self.directory),
            "AWS_EC2_METADATA_SERVICE_ENDPOINT": metadata.url,
            "GCE_METADATA_HOST": metadata.address,
            "GCE_METADATA_IP": metadata.address,
            "AZURE_MSI_ENDPOINT": f"{metadata.url}/msi",
        }

    def serve(self, respond, tls=None):
        return self.enter_context(Server(respond, tls))

    def free_port(self):
        return self.enter_context(launcher.Cluster(0)).reserve_port()

    def write(self, name, text):
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        # Replaced atomically, because a member may be reading it.
        path.with_suffix(".new").write_text(text)
        return str(path.with_suffix(".new").replace(path))

    def spawn(self, name, *command, env=None):
        """Starts an object store."""
        log = self.directory / f"{name}.log"
        self.logs.append(log)
        with log.open("ab") as out:
            options = {"cwd": self.directory, "env": self.env | (env or {}), "stdin": subprocess.DEVNULL}
            process = subprocess.Popen(command, stdout=out, stderr=out, **options)
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def run(self, *command, succeeds=True):
        """Returns standard output, then standard error."""
        options = {"cwd": self.directory, "env": self.env, "stdin": subprocess.DEVNULL, "timeout": 5 * TIMEOUT}
        result = subprocess.run(command, capture_output=True, text=True, check=False, **options)
        output = result.stdout + result.stderr
        shown = " ".join(map(str, command))
        expect((result.returncode == 0) == succeeds, f"{shown}: exit status {result.returncode}\n{output}")
        return output

    def etcdutl(self, *arguments, succeeds=True):
        return self.run(self.binaries / "etcdutl", *arguments, succeeds=succeeds)


def key_value(key, value):
    return {"key": base64.b64encode(key.encode()).decode(), "value": base64.b64encode(value).decode()}


class Member:
    def __init__(self, box, process):
        self.box, self.process = box, process
        self.name, self.url, self.port = process.name, process.client_url, int(process.address.split(":")[1])

    def call(self, path, **request):
        status, _, body = fetch(self.port, "POST", f"/v3/{path}", json.dumps(request))
        expect(status == 200, f"{self.name}: {path}: {status} {body.decode()}")
        return json.loads(body)

    def put(self, key, value):
        """Returns the revision."""
        return int(self.call("kv/put", **key_value(key, value))["header"]["revision"])

    def put_mebibyte(self, number):
        """Writes incompressible values, to the same keys for the same number. Returns the revision."""
        # With values of 1 MiB, page rewrites alone can exhaust a small quota.
        puts = [{"requestPut": key_value(f"data/{number}/{key}", os.urandom(MIB // 64))} for key in range(64)]
        return int(self.call("kv/txn", success=puts)["header"]["revision"])

    def fill(self, mebibytes):
        return max(map(self.put_mebibyte, range(mebibytes)))

    def hash(self):
        # A linearizable read waits until the member has applied every acknowledged write.
        self.call("kv/range", key="AA==")
        reply = self.call("maintenance/hashkv")
        return {"revision": reply["header"]["revision"], "hash": reply["hash"]}

    def etcdctl(self, *arguments, succeeds=True):
        command = [self.box.binaries / "etcdctl", f"--endpoints={self.url}", f"--command-timeout={TIMEOUT}s"]
        return self.box.run(*command, *arguments, succeeds=succeeds)

    def log(self):
        return self.process.log_file.read_text()

    def metrics(self):
        return fetch(self.port, "GET", "/metrics")[2].decode()

    def metric(self, name):
        lines = [line for line in self.metrics().splitlines() if line.startswith((f"{name} ", f"{name}{{"))]
        expect(lines, f"{self.name} exports no {name}")
        return float(lines[0].split()[-1])


class Cluster:
    def __init__(self, box, size=1):
        self.box = box
        self.processes = box.enter_context(launcher.Cluster(size, box.directory))
        self.members = [Member(box, process) for process in self.processes.members]
        self.first = self.members[0]

    def start(self, *flags, env=None):
        for process in self.processes.members:
            process.start(self.box.binaries / "etcd", *flags, env=self.box.env | (env or {}))
            if process.log_file not in self.box.logs:
                self.box.logs.append(process.log_file)
        self.processes.await_ready()
        return self

    def stop(self):
        for process in self.processes.members:
            process.stop()

    def destroy(self):
        for process in self.processes.members:
            process.kill()
        for process in self.processes.members:
            shutil.rmtree(process.data_dir)

    def restore_and_compare(self, url, expected):
        for process in self.processes.members:
            flags = [f"--name={process.name}", f"--data-dir={process.data_dir}", f"--initial-advertise-peer-urls={process.peer_url}"]
            self.box.etcdutl("snapshot", "restore", url, "--bump-revision=0", f"--initial-cluster={self.processes.initial_cluster}", *flags)
        self.start()
        for member in self.members:
            equal(member.hash(), expected, f"HashKV of {member.name} after the restore")

    def lose_and_restore(self, url):
        expected = self.first.hash()
        self.destroy()
        self.box.etcdutl("backup", "verify", url)
        self.restore_and_compare(url, expected)


def run_test(binaries, name, test):
    with Sandbox(binaries) as box:
        try:
            test(box)
        except Exception as error:  # noqa: BLE001 - any error fails this test, and the others still run
            lines = [f"FAILED {name}: {error if isinstance(error, Failure) else traceback.format_exc()}"]
            for log in box.logs:
                lines += [f"    {log.name}: {line[:600]}" for line in log.read_text(errors="replace").splitlines()[-6:]]
            print("\n".join(lines), flush=True)
            return False
    print(f"ok {name}\n", end="", flush=True)
    return True


def finish(results):
    failed = results.count(False)
    print(f"{len(results) - failed} passed, {failed} failed")
    sys.exit(1 if failed or not results else 0)
