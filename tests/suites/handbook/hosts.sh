# Four hosts for the story: network namespaces with 192.168.1.11 to .14 on one switch, each with an /etc and a /var/lib of its own.
# shellcheck shell=bash
#
# Everything lives in namespaces of this run (network, mounts, processes) and ends with it, however it ends. What the story does to
# /var/lib/etcd or /etc/etcd never reaches the machine's own.

enter_sandbox() { # starts the calling script again, inside
  if [[ -n ${HANDBOOK_FOLDER:-} ]]; then return; fi
  [[ $(id -u) == 0 ]] || { echo "the story makes network namespaces: it must be told as root"; exit 1; }
  folder=$(mktemp -d)
  trap 'rm -rf "$folder"' EXIT
  TZ=UTC LC_ALL=C.UTF-8 HANDBOOK_FOLDER=$folder setpriv --pdeathsig KILL -- unshare --net --mount --pid --fork --kill-child=KILL --mount-proc -- "$0" "$@"
  exit
}

declare -A host_pid member_pid
make_hosts() { # NAME...
  ip link set lo up
  ip link add switch type bridge
  ip addr add 192.168.1.1/24 dev switch
  ip link set switch up
  mount -t tmpfs none /mnt # what all hosts see
  local name number=10
  for name; do
    number=$((number + 1))
    cp -a /etc "$HANDBOOK_FOLDER/$name.etc"
    unshare --net --mount --uts -- sleep infinity &
    host_pid[$name]=$!
    # Until then it has no network of its own to put a cable in.
    until [[ $(cat "/proc/$!/comm") == sleep ]]; do sleep 0.01; done
    ip link add "$name" type veth peer name eth0 netns $!
    ip link set "$name" master switch up
    inside "$name" bash -ec "
      hostname $name
      ip link set lo up; ip addr add 192.168.1.$number/24 dev eth0; ip link set eth0 up
      mount --bind $HANDBOOK_FOLDER/$name.etc /etc
      mount -t tmpfs none /var/lib"
  done
}

inside() { nsenter -t "${host_pid[$1]}" --net --mount --uts -- "${@:2}"; } # HOST COMMAND ARGS...

fail() {
  printf '\nFAILED: %s\n' "$*"
  local log
  for log in "$HANDBOOK_FOLDER"/*.log; do printf '\n-- %s\n' "${log##*/}"; tail -n 15 "$log" | cut -c 1-600; done
  exit 1
}

chapter() { printf '\n\n== %s (at %d s)\n' "$*" "$SECONDS"; }
tell() { printf '\n%s\n' "$*"; }

try() { inside "$1" bash -c "[[ ! -e /etc/etcd/client.env ]] || . /etc/etcd/client.env; $2" 2>&1; }

on() { # HOST COMMAND [EXPECTED...]: types a command there, which must succeed and print all that is expected (regular expressions)
  printf '\n[%s] $ %s\n' "$1" "$2"
  local code=0 said expected
  said=$(try "$1" "$2") || code=$?
  [[ -z $said ]] || printf '%s\n' "$said" | tee -a "${transcript:-/dev/null}"
  ((code == 0)) || fail "it ended with $code"
  for expected in "${@:3}"; do grep -qE -- "$expected" <<<"$said" || fail "it did not say: $expected"; done
}

await() { # HOST COMMAND [EXPECTED]: the same, typed again until it is so, for a minute at most
  local until=$((SECONDS + 60)) said
  until said=$(try "$1" "$2") && grep -qE -- "${3:-}" <<<"$said"; do
    ((SECONDS < until)) || { printf '\n[%s] $ %s\n%s\n' "$1" "$2" "$said"; fail "for a minute it did not say: ${3:-that it succeeded}"; }
    sleep 0.2
  done
  printf '\n[%s] $ %s\n' "$1" "$2"
  printf '%s\n' "$said" | tee -a "${transcript:-/dev/null}"
}

start() { # HOST COMMAND: starts a member there
  printf '\n[%s] $ %s &\n' "$1" "$2"
  # Not by inside(), whose shell would stand between us and the member.
  nsenter -t "${host_pid[$1]}" --net --mount --uts -- bash -c "exec $2" >>"$HANDBOOK_FOLDER/$1.log" 2>&1 &
  member_pid[$1]=$!
}

lose() { # HOST: its member dies without a word
  kill -KILL "${member_pid[$1]}"
  wait "${member_pid[$1]}" 2>/dev/null || true
}

stop() { # HOST: as `systemctl stop etcd` does
  kill -TERM "${member_pid[$1]}"
  ended "$1"
}

ended() { # HOST: its member ends by itself, well
  local until=$((SECONDS + 60))
  while kill -0 "${member_pid[$1]}" 2>/dev/null; do ((SECONDS < until)) || fail "etcd on $1 still runs"; sleep 0.1; done
  wait "${member_pid[$1]}" || fail "etcd on $1 ended with $?"
}

