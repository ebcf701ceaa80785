# What the pages expect of a host with etcd as a service: `sudo` and `systemctl`, and the commands that a page has.
# shellcheck shell=bash

handbook=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)

block() { # PAGE HEADING NUMBER: a block of commands below a heading
  awk -v heading="$2" -v wanted="$3" '
    /^```/ { inside = /^```sh$/; if (inside && here) count++; next }
    !inside && /^#+ / { sub(/^#+ /, ""); here = $0 == heading }
    inside && here && count == wanted' "$1" | grep . && return
  # Most callers run this function's output, and do not see its status.
  echo "exit 1"
  fail "$1 has no commands number $3 below '$2'" >&2
}

guide() { find "$handbook"/../../../docs/{getting-started,operating} -name "$1.md"; } # NAME
steps() { block "$(guide "$1")" "$2" "$3"; }                                          # GUIDE HEADING NUMBER
setting() { grep -m 1 "^$2=" "$(guide "$1")"; }                                       # GUIDE VARIABLE

# Runs COMMAND. What its calls of `on` and `await` print must match the sample that follows this block of the guide.
shows() { # GUIDE HEADING NUMBER COMMAND...
  local transcript
  transcript=$(mktemp -p "$HANDBOOK_FOLDER")
  "${@:4}"
  "$handbook/samples" compare "$1" "$2" "$3" <"$transcript" || fail "the output differs from the guide"
}

# Runs a block of a guide, and compares the output with its sample. With EXPECTED, it first repeats the block until that appears.
follow() { # HOST GUIDE HEADING NUMBER [EXPECTED]
  local commands run=on
  commands=$(steps "$2" "$3" "$4")
  (($# == 4)) || run=await
  shows "$2" "$3" "$4" "$run" "$1" "set -e; $commands" "${@:5}"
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
  install "$handbook/systemctl" "$2"
  # shellcheck disable=SC2016
  printf '#!/bin/sh\nexec "$@"\n' >"$2/sudo"
  printf '#!/bin/sh\nexec cat /etc/etcd/log\n' >"$2/journalctl"
  cat >"$2/systemd-run" <<'END'
#!/bin/sh
set -a
for option; do
  case $option in
    -pEnvironmentFile=-*) [ ! -e "${option#*=-}" ] || . "${option#*=-}" ;;
    -pEnvironmentFile=*) . "${option#*=}" ;;
    -E*) export "${option#-E}" ;;
    -*) ;;
    *) exec "$@" ;;
  esac
  shift
done
END
  chmod +x "$2"/{sudo,journalctl,systemd-run}
}

# Gives the host a private layer over each directory that apt and dpkg write to, and makes it look as if systemd ran there.
prepare_for_packages() { # HOST
  [[ -L /lib ]] || fail "/lib must be a link into /usr, or the package's unit would be installed on this machine"
  mkdir "$HANDBOOK_FOLDER/$1".{layers,bin}
  # shellcheck disable=SC2016 # The inner shell expands these.
  inside "$1" bash -ec '
    mount -t tmpfs none "$1"
    cd "$1"
    # The host has an empty /var/lib, which a bind mount of /var leaves out.
    mkdir var
    mount --bind /var var
    for lower in /usr var/lib/dpkg var/cache var/log; do
      name=${lower##*/} target=/${lower#/}
      mkdir -p "$name".{upper,work} "$target"
      mount -t overlay -o "lowerdir=$lower,upperdir=$name.upper,workdir=$name.work" overlay "$target"
    done
    mount -t tmpfs none /run
    mkdir -p /run/systemd/system /var/lib/apt/lists/partial
    # apt runs maintainer scripts without /usr/local/bin in PATH.
    install "$2" /usr/bin/systemctl
    # A container image forbids packages to start services.
    rm -f /usr/sbin/policy-rc.d
    # This machine may have an etcd of its own.
    dpkg --purge etcd-server etcd-client >/dev/null 2>&1
    rm -rf /etc/etcd /etc/default/etcd' prepare "$HANDBOOK_FOLDER/$1.layers" "$handbook/systemctl" || fail "cannot prepare $1"
  serve_as_systemd "$1" "$HANDBOOK_FOLDER/$1.bin"
  ln -s "$1.etc/etcd/log" "$HANDBOOK_FOLDER/$1.log"
}

install_package() { # RELEASE HOST...: follows Install with the files of packaging/release, and then does what a reboot would
  local host pid pids=() verify install
  verify=$(steps install Install 1)
  install=$(steps install "Debian package" 1)
  mkdir /mnt/release
  cp "$1"/{SHA256SUMS,etcd-server_*.deb} /mnt/release
  for host in "${@:2}"; do
    {
      prepare_for_packages "$host"
      shows install "Debian package" 1 on "$host" "set -e; cd /mnt/release; $verify; $install" "Setting up etcd-server"
    } &
    pids+=($!)
  done
  for pid in "${pids[@]}"; do wait "$pid" || fail "the installation"; done
  # The package starts services in the background, and an operator is slower than that.
  while pgrep -f 'etcd-server[.]postinst|deb-systemd-invoke' >/dev/null; do sleep 0.1; done
  for host in "${@:2}"; do on "$host" "if systemctl is-enabled etcd; then systemctl start etcd; fi"; done
}

deploy_step() { steps deploy "Create the cluster" "$1"; } # NUMBER

use_admin_certificate() { # HOST...
  local host
  for host; do inside "$host" tee /etc/etcd/client.env <<<"cd /mnt; . prod/clients/admin/etcdctl.env" >/dev/null; done
}

# Runs a page's commands in /mnt, as the operator's own machine would. /mnt/home is the home directory on every host.
# shellcheck disable=SC2317 # The commands call these functions.
as_operator() ( # COMMANDS
  scp() { cp -r "$2" home; }
  ssh() { on "etcd${2: -1}" "cd /mnt/home; ${*:3}"; }
  etcdutl() { on etcd1 "cd /mnt; etcdutl $*"; }
  etcdctl() { await etcd1 "etcdctl $*"; }
  mkdir -p /mnt/home
  cd /mnt && eval "$1"
)

expect_equal_hashes() { # of the three voters
  await etcd1 "etcdctl endpoint hashkv -w json | jq -c '[length, ([.[].HashKV.hash] | unique | length)]'" '^\[3,1\]$'
}

expect_one_cluster() { # of the first three hosts
  local n from
  on etcd1 "etcdctl endpoint status -w json | jq -c '{
    members: [.[].Status.header.member_id] | unique | length,
    leaders: map(select(.Status.leader == .Status.header.member_id)) | length}'" '^\{"members":3,"leaders":1\}$'
  for from in 1 2 3; do
    on "etcd$from" "ETCDCTL_ENDPOINTS=https://192.168.1.1$from:2379 etcdctl put written-at etcd$from" OK
    for n in 1 2 3; do
      on "etcd$n" "ETCDCTL_ENDPOINTS=https://192.168.1.1$n:2379 etcdctl get written-at --print-value-only" "^etcd$from$"
    done
  done
}
