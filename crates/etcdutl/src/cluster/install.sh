#!/bin/sh
# Installs this directory's files for the etcd service. Run it as root, on the host that the directory is named after.
#
# The first run also installs the settings, and starts the member. A later run replaces the certificates and the
# settings of all hosts. It keeps what was added on this host, and restarts nothing.
#
#   --new-cluster    Let this member found an empty cluster, once. Give it only when you first install all hosts.
#   --no-start       At the first run, do not start the member.
#   --data-dir=DIR   At the first run, start on the data in DIR, as after a restore or on a volume that has survived.
#   --new-address    At a later run, also install the URLs that etcdutl cluster move-host has changed.
#   --force          Skip the checks of the certificates, and replace a client.crl that this script has not installed.
set -efu
cd "$(dirname "$0")"
# sudo and su can omit these.
PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin
settings=/etc/etcd/etcd.conf
files="ca.pem peer-ca.pem server-key.pem server.pem peer-key.pem peer.pem"

# etcdutl has derived these from the files.
files_checksum=@CHECKSUM@
valid_from=@VALID_FROM@
valid_until=@VALID_UNTIL@
peer_names=@NAMES@
# It grows whenever the certificates move to a new CA.
generation=@GENERATION@
# The checksums of the CA files and peer keys that this host may have had until now.
known=@KNOWN@
# The serial numbers that client.crl lists.
revoked=@REVOKED@
# The variables of etcd.conf that etcdutl writes for each host.
generated=@GENERATED@
merge="Copy this host's list to client.crl in the cluster's directory, run etcdutl cluster renew, which merges the two, and install again."

fail() {
  printf 'Error: %s\n' "$*" >&2
  exit 1
}

# Prints the last value of the variable $1 in the remaining files. For the lines that check_plain accepts, that is systemd's.
value() {
  variable=$1
  shift
  sed -n "s/^[[:space:]]*${variable}[[:space:]]*=[[:space:]]*//p" "$@" 2>/dev/null | tail -n 1 |
    sed "s/[[:space:]]*\$//; s/^\\([\"']\\)\\(.*\\)\\1\$/\\2/"
}

# The checks below must not judge another value than the member uses.
check_plain() { # FILE...
  names='ETCD_(NAME|DATA_DIR|WAL_DIR|INITIAL_CLUSTER_TOKEN|INITIAL_ADVERTISE_PEER_URLS)[[:space:]]*='
  found=$(LC_ALL=C grep -aHnsE "^[^#;=]*$names" "$@" |
    LC_ALL=C grep -avE "^[^:]*:[0-9]*:[[:space:]]*${names}[[:space:]]*([^\"'\\\\]*|'[^']*'|\"[^\"\\\\]*\")[[:space:]]*\$" | head -n 1)
  [ -z "$found" ] || fail "$found: write this line as NAME=VALUE or NAME='VALUE', without export, a backslash or a byte order mark."
  for file; do
    [ -e "$file" ] || continue
    [ -z "$(tr -cd '\000' <"$file" | od -N1 -An)" ] || fail "$file: save it as UTF-8."
    # Up to version 253, systemd continues a comment after a backslash.
    found=$(LC_ALL=C awk '/^[ \t]*[#;]/ { continues = /\\$/; next }
      /^[^=]*(ETCD|AWS)_/ && (continues || !/^[ \t]*[A-Za-z0-9_]+[ \t]*=/) { print NR; exit }
      { continues = 0 }' "$file")
    [ -z "$found" ] ||
      fail "$file:$found: systemd would skip this line. Write NAME=VALUE, without export, a byte order mark or a comment with a final backslash before it."
  done
}

variables() { sed -n 's/^[[:space:]]*\([A-Za-z_][A-Za-z0-9_]*\)[[:space:]]*=.*/\1/p' "$@" 2>/dev/null | sort -u; }
differing() { awk '{ count[$0] += FILENAME == ARGV[1] ? 1 : -1 } END { for (it in count) if (count[it]) print it }' "$@" 2>/dev/null | variables; }
shared() { sed -n '/# BEGIN the settings of all hosts/,/^# END the settings of all hosts/p' etcd.conf | tr -d '\r'; }
own_lines() { sed '/# BEGIN the settings of all hosts/,/^# END the settings of all hosts/d' "$1"; }
# It tells the shared lines in the settings from this host's own, wherever those are.
last_shared=/etc/etcd/.shared

installed() { value "$1" /etc/default/etcd $settings; }
checksum() { cat "$@" 2>/dev/null | sha256sum | cut -c 1-16; }
is_known() { case " $known " in *" $(checksum "/etc/etcd/$1") "*) true ;; *) is_same "$1" ;; esac; }
is_same() { for it; do [ "$(checksum "$it")" = "$(checksum "/etc/etcd/$it")" ] || return 1; done; }
etcd_can() { chroot --userspec=etcd / test "$@"; }

append() { # FILE VARIABLE VALUE
  [ -z "$(tail -c 1 "$1" 2>/dev/null)" ] || echo >>"$1"
  printf "%s='%s'\n" "$2" "$3" >>"$1"
}

adopt() { # VARIABLE...
  for it; do
    wanted=$(value "$it" etcd.conf)
    [ -n "$wanted" ] || continue
    [ "$(installed "$it")" != "$wanted" ] || continue
    append $settings "$it" "$wanted"
    echo "Set $it=$wanted in $settings, for the next start."
  done
}

# The settings file would override another value in these places, and conflict with a flag. A variable with the same value
# is no reason to leave a line out, because the operator may be about to delete it.
is_set_elsewhere() { # VARIABLE VALUE
  flag=--$(echo "${1#ETCD_}" | tr '[:upper:]_' '[:lower:]-')
  grep -RhsE --include=etcd --include=etcd.service --include='*.conf' "^[^#;]*(\\b$1=|$flag([^a-z-]|\$))" \
    /etc/default/etcd /etc/systemd/system/etcd.service /etc/systemd/system/etcd.service.d |
    tr -d "\"'\r" | sed 's/$/ /' | grep -qvF "$1=$2 " ||
    grep -qsE "^[[:space:]]*DAEMON_ARGS.*$flag([^a-z-]|\$)" $settings
}

remember_shared() {
  install -m 600 /dev/null $last_shared
  shared >$last_shared
}

# An own line goes when the same setting is first shared, because it would hide the next change. Values can be secret.
install_shared_settings() {
  own=$(sed '1s/^\xef\xbb\xbf//; s/\r$//; /^# [A-Z]* the settings of all hosts/d' $settings 2>/dev/null || true)
  if [ -s $last_shared ]; then
    own=$(printf '%s\n' "$own" | LC_ALL=C awk '
      { line = $0; gsub(/^[ \t]+|[ \t]+$/, "", line); sub(/[ \t]*=[ \t]*/, "=", line) }
      NR == FNR { count[line]++; next }
      count[line]-- <= 0' $last_shared -)
  elif [ -z "$(installed ETCD_AUTO_COMPACTION_RETENTION)" ]; then
    # Whoever has removed that line wants to keep the history.
    own=$(printf '%s\nETCD_AUTO_COMPACTION_RETENTION=' "$own")
  fi
  install -g "$(id -g etcd)" -m 640 /dev/null $settings.new
  shared >$settings.new
  for it in $(variables $settings.new); do
    wanted=$(value "$it" $settings.new)
    if is_set_elsewhere "$it" "$wanted"; then
      sed -i "/^$it=/d" $settings.new
      [ -z "$wanted" ] ||
        echo "The shared $it was not installed, because this host sets it in /etc/default/etcd, its unit or DAEMON_ARGS. If you remove that, run this script again before you restart."
    elif ! grep -qs "^$it=" $last_shared && [ "$(printf '%s\n' "$own" | value "$it")" = "$wanted" ]; then
      own=$(printf '%s\n' "$own" | sed "/^[[:space:]]*${it}[[:space:]]*=/d")
    fi
  done
  printf '%s\n' "$own" >>$settings.new
  for it in $(differing $settings $settings.new); do
    [ "$(installed "$it")" = "$(value "$it" /etc/default/etcd $settings.new)" ] ||
      echo "Changed $it in $settings. It applies after a restart: see etcdctl member ok-to-stop."
  done
  sync $settings.new
  mv -f $settings.new $settings
  remember_shared
}

# The lines that the operator has added to the copy. They replace no line of this host, and move no WAL.
install_added_settings() {
  for it in $(own_lines etcd.conf | variables); do
    case " $generated ETCD_WAL_DIR $(own_lines $settings | variables | tr '\n' ' ')" in *" $it "*) continue ;; esac
    wanted=$(value "$it" etcd.conf)
    if [ "$(installed "$it")" != "$wanted" ] && ! is_set_elsewhere "$it" "$wanted"; then
      line=$(grep -aE "^[[:space:]]*${it}[[:space:]]*=" etcd.conf | tail -n 1 | tr -d '\r')
      case $line in *\\) fail "$PWD/etcd.conf: write $it in one line, and run this script again." ;; esac
      printf '%s\n' "$line" >>$settings
      echo "Added $it to $settings. It applies after a restart: see etcdctl member ok-to-stop."
    fi
  done
}

report_differences() {
  for it in $(differing etcd.conf $settings); do
    [ "$(installed "$it")" = "$(value "$it" etcd.conf)" ] || echo "The $it of $PWD/etcd.conf was not installed, because it differs on this host."
  done
  if [ -n "$revoked" ] && [ "$(installed ETCD_CLIENT_CRL_FILE)" != /etc/etcd/client.crl ]; then
    echo "Warning: this member does not read /etc/etcd/client.crl, so it accepts the certificates that it revokes. $merge Then remove this host's own setting."
  fi
}

check_files() {
  # shellcheck disable=SC2086 # It is a list.
  [ "$(checksum $files)" = "$files_checksum" ] ||
    fail "the .pem files in $PWD do not belong to this script. Copy the directory again. If you have changed them yourself, add --force."
  ! is_same server.pem peer.pem || return 0
  [ "$(date +%s)" -ge "$valid_from" ] ||
    fail "these certificates are valid only from $(date -u -d "@$valid_from"). Correct this host's clock, or correct the other machine's and run etcdutl cluster renew."
  [ "$(date +%s)" -lt "$valid_until" ] ||
    fail "these certificates expired on $(date -u -d "@$valid_until"). If this host's clock is right, run etcdutl cluster renew."
}

check_not_outdated() {
  advice="Use the current directory. If it is lost, see etcdutl cluster rebuild --help. To replace the installed files anyway, add --force."
  for file in ca.pem peer-ca.pem; do
    [ ! -s /etc/etcd/$file ] || is_known $file ||
      fail "/etc/etcd/$file is from a later CA rotation than these files, or was changed by hand. $advice"
  done
  if is_same ca.pem peer-ca.pem && [ "0$(value GENERATION /etc/etcd/rotation)" -gt "$generation" ]; then
    fail "this host is at a later step of the CA rotation than these files. $advice"
  fi
  if is_same ca.pem peer-ca.pem && [ "$(value GENERATION /etc/etcd/rotation)" = "$generation" ] &&
    [ "0$(value VALID_FROM /etc/etcd/rotation)" -gt "$valid_from" ]; then
    fail "this host has certificates from a later renewal than these, or from a machine whose clock was ahead. $advice"
  fi
}

check_address() {
  address=$(installed ETCD_INITIAL_ADVERTISE_PEER_URLS | sed 's|,.*||; s|^.*://||; s|:[0-9]*$||' | tr -d '[]' | tr '[:upper:]' '[:lower:]')
  [ -n "$address" ] || return 0
  for pattern in $peer_names; do
    # shellcheck disable=SC2254 # A name can be a wildcard.
    case ${address%.} in $pattern) return 0 ;; esac
  done
  fail "these certificates are not valid for $address, this member's address. Use the current directory, or if the host is moving, add --new-address."
}

# Without its volume, a member with data looks empty.
check_mounted() { # DIRECTORY
  point=$(realpath -m "$1")
  while [ "$point" != / ]; do
    if findmnt --fstab --mountpoint "$point" >/dev/null 2>&1 && ! mountpoint -q "$point"; then
      fail "/etc/fstab has a volume for $point, which is not mounted. Mount it, and run this script again."
    fi
    point=$(dirname "$point")
  done
}

# A directory with other contents may be shared, so its owner stays.
give_to_etcd() { # DIRECTORY
  [ -d "$1" ] || install -d -m 700 "$1"
  if [ -d "$1/member" ] || [ -z "$(find "$1/" -mindepth 1 -maxdepth 1 ! -name lost+found ! -name '*.wal' ! -name '*.tmp')" ]; then
    chown etcd: "$1"
    find "$1/" -mindepth 1 -maxdepth 1 \( -name member -o -name '*.wal' -o -name '*.tmp' \) -exec chown -R etcd: {} +
  fi
  etcd_can -w "$1" || fail "the user etcd cannot write to $1. Check the owners and modes with: namei -l $1"
}

# They belong to root on a new volume, and to a former user ID after a reinstallation.
prepare_directories() {
  etcd_can -w /var/lib/etcd || install -d -o etcd -g "$(id -g etcd)" -m 700 /var/lib/etcd
  for directory in "$data" ${wal:+"$wal"}; do give_to_etcd "$directory"; done
}

# It is on the data volume, and the member deletes it at its first start. So a host without its volume founds nothing.
leave_ticket() {
  [ ! -e "$data/member/snap/db" ] || return 0
  install -d -o etcd -g "$(id -g etcd)" -m 700 "$data/member"
  install -o etcd -g "$(id -g etcd)" -m 600 /dev/null "$data/member/ticket"
  sync "$data/member"
}

await_mounts() {
  directories=$(installed ETCD_DATA_DIR && echo && installed ETCD_WAL_DIR)
  install -d -m 755 /etc/systemd/system/etcd.service.d
  printf '[Unit]\n%s\n' "$(echo "$directories" | sed -n 's|%|%%|g; s|^/.*|RequiresMountsFor="&"|p')" >/etc/systemd/system/etcd.service.d/quorate-mounts.conf
  systemctl daemon-reload
}

install_certificates() {
  rm -rf /etc/etcd/.staged
  install -d -m 755 /etc/etcd/.staged
  for file in $files; do
    case $file in *-key.pem) owner=etcd mode=600 ;; *) owner=root mode=644 ;; esac
    install -o $owner -g "$(id -g etcd)" -m $mode "$file" /etc/etcd/.staged
    etcd_can -r "/etc/etcd/.staged/$file" || fail "the user etcd cannot read files in /etc/etcd. Check the owners and modes with: namei -l /etc/etcd"
  done
  # Neither an older copy of this directory nor its first list may undo a revocation.
  list=client.crl serials=$revoked last=$(checksum client.crl)
  if [ -s /etc/etcd/$list ] && ! is_same $list; then
    reason=
    for it in $(value REVOKED /etc/etcd/rotation); do
      case " $revoked " in *" $it "*) ;; *) reason="it revokes certificates that the one here lacks. $merge" ;; esac
    done
    [ "$(checksum /etc/etcd/$list)" = "$(value CRL /etc/etcd/rotation)" ] || [ $is_forced = yes ] ||
      reason="it is this host's own, so remove-client has no effect here. $merge Add --force to replace it then."
    if [ -n "$reason" ]; then
      list=/etc/etcd/$list serials=$(value REVOKED /etc/etcd/rotation) last=$(value CRL /etc/etcd/rotation)
      echo "Warning: $list was kept, because $reason"
    fi
  fi
  install -m 644 $list /etc/etcd/.staged
  printf 'FORMAT=1\nGENERATION=%s\nVALID_FROM=%s\nREVOKED=%s\nCRL=%s\n' "$generation" "$valid_from" "$serials" "$last" >/etc/etcd/.staged/rotation
  # shellcheck disable=SC2086 # It is a list.
  if [ -e /etc/etcd/peer.pem ] && ! is_same $files; then
    install -d -m 700 /etc/etcd/previous
    for file in $files; do [ ! -e "/etc/etcd/$file" ] || cp -p "/etc/etcd/$file" /etc/etcd/previous; done
    echo "The previous certificates are in /etc/etcd/previous."
  fi
  # One process moves them all, because a handshake fails while a key does not match its certificate.
  # shellcheck disable=SC2086
  (cd /etc/etcd/.staged && sync $files client.crl && mv -f $files client.crl rotation .. && sync ..)
  rmdir /etc/etcd/.staged
}

# A member is active only once its cluster has a quorum.
has_process() { systemctl is-active --quiet etcd || [ "0$(systemctl show --property=MainPID --value etcd 2>/dev/null)" -gt 0 ]; }

# After a crash, the service has no process for five seconds.
stays_up() {
  seconds=0
  for _ in $(seq 15); do
    sleep 1
    if has_process; then
      seconds=$((seconds + 1))
      [ $seconds -lt 3 ] || return 0
    else
      seconds=0
    fi
  done
  return 1
}

renew() {
  # A restore can change the token, and a host can get new keys.
  if ! is_known peer-key.pem; then
    [ "$(installed ETCD_INITIAL_CLUSTER_TOKEN)" = "$(value ETCD_INITIAL_CLUSTER_TOKEN etcd.conf)" ] ||
      fail "$settings or /etc/default/etcd has the settings of another cluster. If etcdutl cluster created it, and that directory is lost, see etcdutl cluster rebuild --help. A migrated cluster keeps its own certificates and settings, and needs no such files. If that member is obsolete, stop it, and move its settings and its data away."
    [ "$(installed ETCD_NAME)" = "$name" ] || fail "these files are for $name, but this host is $(installed ETCD_NAME)."
  fi
  [ -z "$chosen_data" ] || [ "$chosen_data" = "$(installed ETCD_DATA_DIR)" ] ||
    fail "this host is already set up. Give $chosen_data to the user etcd, and set ETCD_DATA_DIR in $settings."
  if [ $is_forced = no ]; then
    check_files
    check_not_outdated
    [ $is_moving = yes ] || check_address
  fi
  data=$(installed ETCD_DATA_DIR) wal=$(installed ETCD_WAL_DIR)
  # A member that is being replaced may have new disks.
  if [ "${data#/}" != "$data" ] && [ ! -e "$data/member" ]; then
    for directory in "$data" ${wal:+"$wal"}; do check_mounted "$directory"; done
    prepare_directories
  fi
  if [ $founds = yes ]; then
    [ "${data#/}" != "$data" ] || fail "--new-cluster needs an absolute ETCD_DATA_DIR in $settings."
    leave_ticket
  fi
  install_certificates
  echo "Installed the certificates of $name. Quorate uses them at once; etcd needs a restart to trust another CA."
  install_shared_settings
  install_added_settings
  # These act only if the member loses its data, and then make it find its cluster instead of forming another.
  [ -n "$(installed ETCD_STRICT_BOOTSTRAP)" ] || adopt ETCD_STRICT_BOOTSTRAP
  [ "$(value ETCD_INITIAL_CLUSTER_STATE etcd.conf)" != existing ] || adopt ETCD_INITIAL_CLUSTER ETCD_INITIAL_CLUSTER_STATE
  [ $is_moving = no ] ||
    adopt ETCD_LISTEN_CLIENT_URLS ETCD_ADVERTISE_CLIENT_URLS ETCD_LISTEN_PEER_URLS ETCD_INITIAL_ADVERTISE_PEER_URLS ETCD_INITIAL_CLUSTER
  await_mounts
  report_differences
  [ ! -d "$data/member" ] || etcd_can -w "$data/member" ||
    echo "Warning: the user etcd cannot write to its data, so the member cannot start. Run: chown -R etcd: /var/lib/etcd '$data'"
  systemctl is-active --quiet etcd || echo "The member is not running, or not ready. To start it: systemctl enable --now etcd"
}

# A restore or a recovery leaves the earlier cluster's data beside the new one's, and two such hosts would revive that cluster.
check_newest() {
  found=$(find /var/lib/etcd/ "$(dirname "$data")/" -maxdepth 4 -path '*/member/snap/db' -newer "$data/member/snap/db" 2>/dev/null | head -n 1)
  [ -z "$found" ] ||
    fail "${found%/member/snap/db} was written later than $data. Name the member's current data with --data-dir, or move the obsolete data to another place."
}

check_unused() {
  # A member can also be configured by a drop-in or a YAML file.
  ! has_process || fail "another member runs on this host. If it is obsolete, stop it, and move its files away."
  for file in $files; do
    [ ! -e "/etc/etcd/$file" ] || is_same "$file" || fail "/etc/etcd/$file belongs to another member. If it is obsolete, move it away."
  done
  if [ -n "$chosen_data" ] && [ -d "$data/member/snap" ]; then
    check_newest
    return
  fi
  # After a restore, the data is not in the directory of etcd.conf, and new settings could form an empty cluster beside it.
  beside=/var/lib/etcd
  [ -e "$data/member" ] || [ "$(value ETCD_INITIAL_CLUSTER_STATE etcd.conf)" != existing ] || [ $founds = yes ] || beside=$data
  found=$(find "$data/" "$beside/" -maxdepth 3 -path '*/member/snap' 2>/dev/null | sed 's|/*member/snap$||' | sort -u | tr '\n' ' ')
  [ -z "$found" ] ||
    fail "this host holds a member's data in: ${found% }. To start $name on its current data, add --data-dir=DIR. If all of it is obsolete, move it out of /var/lib/etcd."
  [ -z "$chosen_data" ] || fail "$data holds no member's data. For a member without data, set ETCD_DATA_DIR in $PWD/etcd.conf instead."
}

set_up() {
  data=${chosen_data:-$(value ETCD_DATA_DIR etcd.conf)}
  data=${data:-/var/lib/etcd/default}
  wal=$(value ETCD_WAL_DIR etcd.conf)
  for directory in "$data" ${wal:+"$wal"}; do check_mounted "$directory"; done
  check_unused
  [ -z "$wal" ] || [ ! -d "$data/member/wal" ] || fail "$data has its own WAL. Remove ETCD_WAL_DIR from $PWD/etcd.conf."
  [ $is_forced = yes ] || check_files
  unit=
  for directory in /usr/lib /lib /etc; do
    [ ! -e $directory/systemd/system/etcd.service ] || unit=$directory/systemd/system/etcd.service
  done
  if [ -z "$unit" ]; then
    [ -x /usr/local/bin/etcd ] || fail "etcd is not installed. Install the package, or the archive's binaries in /usr/local/bin."
  elif ! grep -Rqs "^EnvironmentFile=-\{0,1\}$settings" "$unit" /etc/systemd/system/etcd.service.d; then
    fail "$unit does not read $settings. Install Quorate's package, or replace that unit with $PWD/etcd.service."
  fi

  getent passwd etcd >/dev/null || useradd --system --user-group --home-dir /var/lib/etcd --shell /usr/sbin/nologin etcd
  prepare_directories
  [ $founds = no ] || leave_ticket
  [ -d /etc/etcd ] || install -d -m 755 /etc/etcd
  install_certificates
  [ -n "$unit" ] || install -m 644 etcd.service /etc/systemd/system/etcd.service
  install -g "$(id -g etcd)" -m 640 etcd.conf $settings.new
  # Such as a store's credentials, which were added before this run.
  [ -z "$(variables $settings)" ] || { echo && grep -av '^#' $settings; } >>$settings.new
  [ -z "$chosen_data" ] || append $settings.new ETCD_DATA_DIR "$chosen_data"
  mv -f $settings.new $settings
  remember_shared
  await_mounts
  if [ $starts = no ]; then
    echo "Installed the files of $name. To start it: systemctl enable --now etcd"
    return
  fi
  systemctl enable --quiet etcd
  systemctl start --no-block etcd
  if ! stays_up; then
    journalctl --unit=etcd --lines=5 --no-pager >&2 || true
    fail "$name is installed, but does not stay up on $data. Read journalctl -u etcd, correct $settings, and run: systemctl restart etcd"
  fi
  echo "Started $name. It is ready once it reaches the other members. Its log: journalctl -u etcd"
}

founds=no starts=yes is_forced=no is_moving=no chosen_data=
for argument; do
  case $argument in
    --new-cluster) founds=yes ;;
    --no-start) starts=no ;;
    --force) is_forced=yes ;;
    --new-address) is_moving=yes ;;
    --data-dir=*[\'\"\\]*) fail "--data-dir must have no quote or backslash." ;;
    --data-dir=/?*) chosen_data=${argument#*=} ;;
    *) fail "the options are --new-cluster, --no-start, --data-dir=ABSOLUTE-PATH, --new-address and --force." ;;
  esac
done
[ "$(id -u)" = 0 ] || fail "run this script as root."
[ -d /run/systemd/system ] || fail "this host does not run systemd. Copy the .pem files and client.crl to /etc/etcd, and start etcd with the variables of etcd.conf."
for file in etcd.conf client.crl $files; do
  [ -s "$file" ] || fail "$PWD/$file is missing or empty. Copy the directory again."
done
check_plain etcd.conf /etc/default/etcd $settings
name=$(value ETCD_NAME etcd.conf)
if grep -qsE '^[[:space:]]*(ETCD_[A-Z0-9_]+|DAEMON_ARGS)[[:space:]]*=' /etc/default/etcd $settings; then renew; else set_up; fi
