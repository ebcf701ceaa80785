"""Hosts with systemd as process 1, on a switch without an uplink.

The switch is the network namespace of the test, which is process 1 of a PID namespace: everything ends with it.
"""

import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
SWITCH = "10.77.0.1"
STARTED = time.monotonic()


def say(text):
    print(f"[{time.monotonic() - STARTED:4.0f} s] {text}", flush=True)


def run(*command, check=True, timeout=600, stdin="", env=None):
    """Returns stdout and, if the command fails, stderr."""
    words = [str(word) for word in command]
    try:
        result = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=timeout, check=False, env=env)
    except subprocess.TimeoutExpired as expired:
        printed = b"".join(part[-3000:] for part in (expired.stdout, expired.stderr) if part).decode(errors="replace")
        raise AssertionError(f"no result after {timeout} s: {words[-1]}\n{printed}") from None
    assert not check or result.returncode == 0, f"{' '.join(words)}\n{result.stdout[-3000:]}{result.stderr[-3000:]}"
    return result.stdout if result.returncode == 0 else result.stdout + result.stderr


def until(description, condition, seconds=300):
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"not within {seconds} s: {description}"
        time.sleep(0.5)
    return result


def own_cgroups():
    """The directory of this process's cgroup in each hierarchy."""
    rows = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    return [Path("/sys/fs/cgroup", names.removeprefix("name=") or "unified", path.lstrip("/")) for _, names, path in rows]


def make_cgroup(directory):
    directory.mkdir()
    for name in ("cpuset.cpus", "cpuset.mems"):
        if (directory / name).exists():
            (directory / name).write_text((directory.parent / name).read_text())


def remove_cgroup(directory):
    """Waits for the last processes to exit."""

    def remove():
        run("find", directory, "-depth", "-type", "d", "-exec", "rmdir", "{}", "+", check=False)
        return not directory.exists()

    until(f"the removal of {directory}", remove, 60)


def obstacle(parent):
    """Why this machine cannot run the lab below the directory `parent`, or nothing."""
    if os.geteuid() != 0:
        return "needs root"
    if os.uname().machine != "x86_64":
        return "needs an x86-64 machine"
    if not Path("/sys/fs/cgroup/memory").is_dir():
        return "needs cgroup v1"
    if not all(os.access(directory, os.W_OK) for directory in own_cgroups()):
        return "needs permission to create cgroups"
    if not shutil.which("micromamba") or not shutil.which("apt-get"):
        return "needs micromamba and apt-get"
    with tempfile.TemporaryDirectory(dir=parent) as directory:
        overlay = f"cd {directory}; mkdir up work top; mount -t overlay -o lowerdir=/usr,upperdir=up,workdir=work none top"
        devices = "mount -t proc none top; mount -t sysfs none up; mount -t tmpfs none work; cp -a /dev/null work; : >work/null"
        if shutil.which("ip"):
            devices += "; ip link add br0 type bridge; ip link add v1 type veth"
        spaces = ["--net", "--mount", "--pid", "--uts", "--ipc", "--cgroup", "--fork"]
        refusal = run("unshare", *spaces, "sh", "-ec", f"{overlay}; {devices}", check=False)
    return f"needs namespaces, mounts and devices: {refusal.splitlines()[0]}" if refusal else ""


class Host:
    def __init__(self, lab, number):
        self.number, self.name, self.address = number, f"n{number}", f"10.77.0.1{number}"
        self.root = lab.directory / self.name
        self.bin = lab.directory / f"{self.name}.local/bin"
        cgroups = [parent / self.name for parent in lab.cgroups]
        for directory in cgroups:
            make_cgroup(directory)
        enter = "".join(f"echo $$ >{directory}/cgroup.procs; " for directory in cgroups)
        spaces = "--net --mount --pid --uts --ipc --cgroup --fork --kill-child"
        log = (lab.directory / f"{self.name}.log").open("w")
        command = f"{enter}exec unshare {spaces} {HERE}/boot {lab.directory} {number}"
        self.process = subprocess.Popen(["sh", "-ec", command], stdout=log, stderr=log, stdin=subprocess.DEVNULL)
        self.init = until(f"systemd on {self.name}", lambda: self._systemd(Path(log.name)), 120)
        run("ip", "link", "add", f"v{number}", "master", "br0", "up", "type", "veth", "peer", "eth0", "netns", self.init)
        run("ip", "route", "add", f"10.88.{number}.0/24", "via", self.address)
        routes = "".join(f"ip route add 10.88.{n}.0/24 via 10.77.0.1{n}; " for n in range(1, 10) if n != number)
        self.run(f"ip link set lo up; ip addr add {self.address}/24 dev eth0; ip link set eth0 up; {routes}")
        self.run(f"ip route add default via {SWITCH}; echo 1 >/proc/sys/net/ipv4/ip_forward")
        until("systemd's socket", lambda: "active" in self.run("systemctl is-active basic.target", check=False).split())

    def _systemd(self, log):
        assert self.process.poll() is None, f"{self.name} does not boot: {log.read_text()}"
        child = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().strip()
        return child if child and Path(f"/proc/{child}/comm").read_text() == "systemd\n" else None

    def run(self, script, **options):
        variables = ["PATH=/usr/local/bin:/usr/sbin:/usr/bin", "HOME=/root", "KUBECONFIG=/etc/kubernetes/admin.conf"]
        return run("nsenter", "-t", self.init, "-a", "env", "-i", *variables, "bash", "-ec", f"cd; {script}", **options)

    def path(self, name):
        return self.root / name.lstrip("/")

    def power_off(self):
        run("ip", "link", "del", f"v{self.number}")
        self.process.kill()
        self.process.wait()

    def print_logs(self):
        if self.process.poll() is None:
            logs = "tail -n 6 /var/log/pods/*/*/*.log; journalctl -n 12 --no-pager"
            print(f"== {self.name}\n{self.run(f'{{ {logs}; }} 2>&1 | cut -c1-400', check=False)}", flush=True)


class Lab:
    """`directory/extra/usr` is laid over the hosts' /usr, and `directory/shared` is their /lab."""

    def __init__(self, directory, cgroups):
        self.directory, self.cgroups, self.hosts = directory, cgroups, []
        self.shared = directory / "shared"
        run("sh", "-ec", f"ip link set lo up; ip link add br0 address 02:00:00:00:00:01 up type bridge; ip addr add {SWITCH}/24 dev br0")
        resolver = directory / "resolv.conf"
        resolver.write_text(f"nameserver {SWITCH}\n")
        run("mount", "--bind", resolver, "/etc/resolv.conf")

    def add_host(self):
        self.hosts.append(Host(self, len(self.hosts) + 1))
        return self.hosts[-1]

    def serve(self, *command, **variables):
        """Starts a server on the switch."""
        log = (self.directory / f"{Path(command[0]).name}.log").open("w")
        subprocess.Popen(command, stdout=log, stderr=log, stdin=subprocess.DEVNULL, env={"HOME": str(self.directory), **variables})

    def start_object_store(self, minio):
        """Returns the backup URL, and the access key and secret key."""
        (self.directory / "objects/backups").mkdir(parents=True)
        keys = {"MINIO_ROOT_USER": "access", "MINIO_ROOT_PASSWORD": "lab-secret"}
        self.serve(minio, "server", self.directory / "objects", "--address", f"{SWITCH}:9000", MINIO_BROWSER="off", MINIO_UPDATE="off", **keys)
        until("MinIO", lambda: not run("curl", "-sSf", f"http://{SWITCH}:9000/minio/health/cluster", check=False))
        return f"s3://backups/prod?endpoint=http://{SWITCH}:9000", *keys.values()
