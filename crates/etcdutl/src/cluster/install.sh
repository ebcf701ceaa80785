#!/bin/sh
# Installs this directory's files for the etcd service. Run it as root, on the host that the directory is named after.
#
# The first run also installs the settings, and starts the member unless the argument is --no-start. A later run replaces
# only the certificates, and restarts nothing.
set -eu
cd "$(dirname "$0")"
settings=/etc/etcd/etcd.conf

fail() {
  echo "Error: $*" >&2
  exit 1
}

# Prints the last value of the variable $1 in the remaining files.
value() {
  variable=$1
  shift
  cat "$@" 2>/dev/null | sed -n "s/^[[:space:]]*$variable=//p" | tail -n 1 | tr -d "\"'\r"
}

installed() { value "$1" /etc/default/etcd $settings; }

# Replaces a file in one step, because a running member may read it at any time.
replace() { # FILE OWNER MODE
  install -o "$2" -g "$(id -g etcd)" -m "$3" "$1" "/etc/etcd/$1.new"
  mv -f "/etc/etcd/$1.new" "/etc/etcd/$1"
}

[ $# = 0 ] || [ "$*" = --no-start ] || fail "the only option is --no-start."
[ "$(id -u)" = 0 ] || fail "run this script as root."
[ -d /run/systemd/system ] || fail "this host does not run systemd. Copy the .pem files to /etc/etcd, and start etcd with the variables of etcd.conf."
for file in etcd.conf ca.pem peer-ca.pem server.pem server-key.pem peer.pem peer-key.pem; do
  [ -s $file ] || fail "$PWD/$file is missing or empty. Copy the directory again."
done
name=$(value ETCD_NAME etcd.conf)

install_certificates() {
  for file in server-key.pem peer-key.pem; do replace $file etcd 600; done
  for file in ca.pem peer-ca.pem server.pem peer.pem; do replace $file root 644; done
}

if grep -qsE '^[[:space:]]*(ETCD_[A-Z0-9_]+|DAEMON_ARGS)=' /etc/default/etcd $settings; then
  # A restore can change the token, and a host can get new keys, but not both at once.
  if ! cmp -s peer-key.pem /etc/etcd/peer-key.pem; then
    [ "$(installed ETCD_INITIAL_CLUSTER_TOKEN)" = "$(value ETCD_INITIAL_CLUSTER_TOKEN etcd.conf)" ] ||
      fail "$settings or /etc/default/etcd has the settings of another cluster. If that member is obsolete, stop it, and move its settings and its data away."
    [ "$(installed ETCD_NAME)" = "$name" ] || fail "these files are for $name, but this host is $(installed ETCD_NAME)."
  fi
  install_certificates
  echo "Installed the certificates of $name. Quorate uses them at once; etcd needs a restart to trust another CA."
  cmp -s etcd.conf $settings || echo "$settings differs from the one here, and was kept."
  systemctl is-active --quiet etcd || echo "The member is not running, or not ready. To start it: systemctl enable --now etcd"
  exit
fi

# A member can also be configured by a drop-in or a YAML file.
! systemctl is-active --quiet etcd || fail "another member runs on this host. If it is obsolete, stop it, and move its files away."
for file in *.pem; do
  [ ! -e "/etc/etcd/$file" ] || cmp -s "$file" "/etc/etcd/$file" || fail "/etc/etcd/$file belongs to another member. If it is obsolete, move it away."
done
data=$(value ETCD_DATA_DIR etcd.conf)
[ ! -e "$data/member" ] || fail "$data holds another member's data. If it is obsolete, stop the service, and move that directory away."

unit=
for directory in /usr/lib /lib /etc; do
  [ ! -e $directory/systemd/system/etcd.service ] || unit=$directory/systemd/system/etcd.service
done
if [ -z "$unit" ]; then
  [ -x /usr/local/bin/etcd ] || fail "etcd is not installed. Install the package, or the archive's binaries in /usr/local/bin."
elif ! grep -qs "^EnvironmentFile=-\{0,1\}$settings" "$unit" /etc/systemd/system/etcd.service.d/*.conf; then
  fail "$unit does not read $settings. Install Quorate's package, or replace that unit with $PWD/etcd.service."
fi

getent passwd etcd >/dev/null || useradd --system --user-group --home-dir /var/lib/etcd --shell /usr/sbin/nologin etcd
[ -d /var/lib/etcd ] || install -d -o etcd -g "$(id -g etcd)" -m 700 /var/lib/etcd
[ -d /etc/etcd ] || install -d -m 755 /etc/etcd
install_certificates
[ -n "$unit" ] || install -m 644 etcd.service /etc/systemd/system/etcd.service
systemctl daemon-reload
replace etcd.conf root 640
if [ $# != 0 ]; then
  echo "Installed the files of $name. To start it: systemctl enable --now etcd"
  exit
fi
systemctl enable --quiet etcd
# A member is ready only once its cluster has a quorum.
systemctl start --no-block etcd
echo "Started $name. It is ready once most members run. Its log: journalctl -u etcd"
