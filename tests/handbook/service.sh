# What the pages expect of a host with etcd as a service: `sudo` and `systemctl`, and the commands that a page has.
# shellcheck shell=bash

block() { # PAGE HEADING NUMBER: a block of commands below a heading
  awk -v heading="$2" -v wanted="$3" '
    /^```/ { inside = /^```sh$/; if (inside && here) count++; next }
    !inside && /^#+ / { sub(/^#+ /, ""); here = $0 == heading }
    inside && here && count == wanted' "$1" | grep . || fail "$1 has no commands number $3 below '$2'"
}

own() { # NUMBER: the first host's words as another one has them; who is in the cluster is the same everywhere
  sed "s|etcd1=https://192\.168\.1\.11|FIRST|g; s/192\.168\.1\.11/192.168.1.1$1/g; s/=etcd1\b/=etcd$1/g; s|FIRST|etcd1=https://192.168.1.11|g"
}

add_user_etcd() { # HOST
  inside "$1" bash -ec '
    grep -q ^etcd: /etc/passwd || { echo etcd:x:990:990::/var/lib/etcd:/usr/sbin/nologin >>/etc/passwd; echo etcd:x:990: >>/etc/group; }'
}

serve_as_systemd() { # HOST FOLDER: /usr/local/bin is that folder there, with what stands for systemd
  inside "$1" mount --bind "$2" /usr/local/bin
  printf '%s' "$systemctl" >"$2/systemctl"
  # shellcheck disable=SC2016
  printf '#!/bin/sh\nexec "$@"\n' >"$2/sudo"
  chmod +x "$2"/{systemctl,sudo}
}

install_package() { # BIN HOST...: the binaries, paths, user and service of the Debian package
  local host bin=$HANDBOOK_FOLDER/bin
  mkdir "$bin"
  install "$1"/{etcd,etcdctl,etcdutl} "$bin"
  # What the unit does.
  printf '#!/bin/bash\nset -a; ETCD_DATA_DIR=/var/lib/etcd/default\n. /etc/etcd/etcd.conf\nexec setpriv --reuid etcd --regid etcd --clear-groups etcd\n' \
    >"$bin/serve"
  chmod +x "$bin/serve"
  for host in "${@:2}"; do
    serve_as_systemd "$host" "$bin"
    add_user_etcd "$host"
    inside "$host" bash -ec '
      mkdir -p /etc/etcd; install -d -o etcd -g etcd -m 700 /var/lib/etcd; echo serve >/etc/etcd/command'
    ln -s "$host.etc/etcd/log" "$HANDBOOK_FOLDER/$host.log"
  done
}

# Starts the command in /etc/etcd/command, and comes back when the member says that it serves, as for a unit of `Type=notify`.
systemctl='#!/usr/bin/env python3
import os, signal, socket, subprocess, sys, time

def stop():
    try:
        pid = int(open("/var/lib/etcd.pid").read())
        os.kill(pid, signal.SIGTERM)
    except (FileNotFoundError, ProcessLookupError):
        return
    while os.path.exists(f"/proc/{pid}"): time.sleep(0.01)

def mask(): open("/etc/etcd/masked", "w").close()
def unmask():
    if os.path.exists("/etc/etcd/masked"): os.remove("/etc/etcd/masked")

def start():
    if os.path.exists("/etc/etcd/masked"): sys.exit("Unit etcd.service is masked.")
    ear = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    ear.bind("\0etcd")
    ear.settimeout(60)
    words = open("/etc/etcd/command").read().split()
    log = open("/etc/etcd/log", "a")
    # Of nobody: whoever ends it need not be who started it.
    if os.fork():
        assert b"READY=1" in ear.recv(4096)
        return
    os.setsid()
    ear.close()
    for stream in (1, 2): os.dup2(log.fileno(), stream)
    member = subprocess.Popen(words, env={**os.environ, "NOTIFY_SOCKET": "@etcd"}, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    open("/var/lib/etcd.pid", "w").write(str(member.pid))
    member.wait()

deeds = {"stop": [stop], "start": [start], "restart": [stop, start], "mask --now": [mask, stop], "unmask": [unmask]}
verb = " ".join(sys.argv[1:-1])
if verb not in deeds or sys.argv[-1] != "etcd":
    sys.exit(f"no such command here: {sys.argv}")
for deed in deeds[verb]: deed()
'
