"""The programs and images of the lab. Only `fetch` needs a network."""

import fcntl
import hashlib
import io
import json
import re
import tarfile
from pathlib import Path

from lab import HERE, run

# From conda-forge, by the directory that they are installed in.
PROGRAMS = {
    "1.33.4": ["kubernetes-server=1.33.4", "kubernetes-client=1.33.4"],
    "1.34.3": ["kubernetes-server=1.34.3", "kubernetes-client=1.34.3"],
    "helm": ["kubernetes-helm"],
    "coredns": ["coredns"],
    # Debian builds it without the discovery of Kubernetes.
    "prometheus": ["prometheus"],
    "minio": ["minio-server"],
}
# conda-forge lacks this version, so it is built from the Go module that tests/suites/kubernetes pins.
BUILT_KUBERNETES = "1.37.3"
PACKAGES = ["containerd", "runc", "containernetworking-plugins"]
# kubeadm checks that a job which runs `pause -v` completes.
PAUSE = """#include <signal.h>
#include <unistd.h>
static void end(int signal) { _exit(0); }
int main(int count, char **_) { if (count > 1) return 0; signal(SIGTERM, end); signal(SIGCHLD, SIG_IGN); for (;;) pause(); }"""


def build_kubernetes(directory):
    module = HERE / "../kubernetes"
    version = run("go", "-C", module, "list", "-m", "-f", "{{.Version}}", "k8s.io/kubernetes").strip()
    assert version == f"v{BUILT_KUBERNETES}", f"tests/suites/kubernetes pins {version}: change BUILT_KUBERNETES"
    settings = {"gitVersion": version, "gitMajor": "1", "gitMinor": version.split(".")[1]}
    flags = " ".join(f"-X k8s.io/component-base/version.{name}={value}" for name, value in settings.items())
    run("env", "CGO_ENABLED=0", "go", "-C", module, "build", f"-ldflags=-s -w {flags}", "-o", f"{directory}/bin/", "tool", timeout=3000)


def fetch(cache, names):
    """Installs nothing outside `cache`, which several labs can share."""
    cache.mkdir(exist_ok=True)
    with (cache / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        install(cache, names)


def install(cache, names):
    for name in names:
        if name == BUILT_KUBERNETES:
            build_kubernetes(cache / name)
        elif not (cache / name / "complete").exists():
            # An interrupted installation leaves an environment without its programs.
            run("rm", "-rf", cache / name)
            run("micromamba", "create", "--quiet", "--yes", "--prefix", cache / name, "--channel", "conda-forge", *PROGRAMS[name])
            (cache / name / "complete").touch()
    if not (cache / "extra").exists():
        run("rm", "-rf", cache / "debs")
        (cache / "debs").mkdir(parents=True)
        run("sh", "-ec", f"cd {cache}/debs; apt-get download {' '.join(PACKAGES)}; for it in *.deb; do dpkg -x $it root; done")
        (cache / "debs/root").rename(cache / "extra")
    # Another lab may be reading the program.
    run("cc", "-static", "-o", cache / "pause.new", "-x", "c", "-", stdin=PAUSE)
    (cache / "pause.new").replace(cache / "pause")


def libraries(programs):
    """The shared libraries of the programs, by their paths in an image."""
    found = {"/lib64/ld-linux-x86-64.so.2"}
    for program in programs:
        found |= set(re.findall(r"(/\S+) \(0x", run("ldd", program, check=False)))
    return {path[1:] if "ld-linux" in path else f"lib/x86_64-linux-gnu/{Path(path).name}": Path(path) for path in found}


def add(archive, name, data):
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = len(data), 0o755
    archive.addfile(entry, io.BytesIO(data))


def write_image(file, names, config, layers, files):
    """Writes an archive for `ctr images import`, with `files` as a last layer."""
    last = io.BytesIO()
    with tarfile.open(fileobj=last, mode="w") as layer:
        for name, source in files.items():
            add(layer, name, source.read_bytes())
    config["rootfs"]["diff_ids"].append("sha256:" + hashlib.sha256(last.getvalue()).hexdigest())
    layers = {f"layer{number}": data for number, data in enumerate([*layers, last.getvalue()])}
    manifest = [{"Config": "config.json", "RepoTags": names, "Layers": list(layers)}]
    with tarfile.open(file, "w") as image:
        for name, data in {**layers, "config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}.items():
            add(image, name, data)


def image(file, names, *programs):
    settings = {"Env": ["PATH=/usr/local/bin"], "Entrypoint": [programs[0].name], "WorkingDir": "/"}
    config = {"architecture": "amd64", "os": "linux", "config": settings, "rootfs": {"type": "layers", "diff_ids": []}}
    write_image(file, names, config, [], {f"usr/local/bin/{it.name}": it for it in programs} | libraries(programs))


def release(source, target):
    """Copies the release files. If they were packed from dynamically linked binaries, the image gains their libraries."""
    target.mkdir()
    run("cp", *source.glob("*amd64*"), target)
    run("tar", "--extract", "--file", *target.glob("*.tar.gz"), "--directory", target.parent, "--transform=s|^[^/]*|unpacked|")
    programs = [target.parent / "unpacked" / name for name in ("etcd", "etcdctl", "etcdutl")]
    if "NEEDED" in run("readelf", "--dynamic", programs[0]):
        (file,) = target.glob("*-oci.tar")
        with tarfile.open(file) as shipped:
            (manifest,) = json.load(shipped.extractfile("./manifest.json"))
            config = json.load(shipped.extractfile(f"./{manifest['Config']}"))
            layers = [shipped.extractfile(f"./{name}").read() for name in manifest["Layers"]]
        write_image(file, manifest["RepoTags"], config, layers, libraries(programs))
