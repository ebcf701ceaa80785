#!/usr/bin/env bash
# nightly.sh FOLDER: what an operator's cron job does with etcd. Needs etcdctl, etcdutl and jq, and ETCDCTL_ENDPOINTS.
# shellcheck disable=SC2016 # what runs under a lock or a watch expands its variables itself
set -euo pipefail
backups=$1/backups events=$1/events keep=3
trap 'echo "stopped at line $LINENO with status $?"' ERR
mkdir -p "$backups"
until etcdctl endpoint health >/dev/null 2>&1; do sleep 0.1; done

echo "== settings, one a line, from a file with comments"
while IFS='=' read -r name value; do
  [[ -z $name || $name == \#* ]] && continue
  printf '%s' "$value" | etcdctl put "/app/settings/$name"
done <<'END'
# name=value
database=postgres://db:5432/app?sslmode=off
greeting=  "Grüße", $HOME \n

replicas=3
END
etcdctl get --prefix /app/settings/ -w json | jq -r '.kvs[] | [(.key | @base64d), (.value | @base64d), .version] | @tsv'
for name in $(etcdctl get --prefix --keys-only /app/settings/); do echo "${name##*/}: $(etcdctl get --print-value-only "$name" | wc -c)"; done

echo "== hosts that are up as long as their lease is"
for host in a b c; do
  lease=$(etcdctl lease grant 600 | awk '{ print $2 }')
  etcdctl put --lease="$lease" "/app/hosts/$host" "$((${#lease} > 8))" | tr '\n' ' '
done
etcdctl lease revoke "$lease" | sed "s/$lease/LEASE/"
etcdctl get /app/hosts/ --prefix --sort-by=MODIFY --order=DESCEND | paste - -

echo "== one migration at a time, and only if nobody was faster"
printf 'one\ntwo\n' | while read -r step; do
  etcdctl lock /app/migration -- bash -c 'echo "$0: $(wc -c) bytes of input"; exit 3' "$step" || echo "status $?"
done
for try in first second; do
  printf 'version("/app/schema") = "0"\n\nput /app/schema "7 %s"\n\nget /app/schema\n\n' "$try" | etcdctl txn | grep -v '^$'
done

echo "== a handler for each change"
from=$(etcdctl endpoint status -w json | jq '.[0].Status.header.revision + 1')
handler='while read -r left; do echo "never: $left"; done; echo "$ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE"'
etcdctl watch --prefix --rev="$from" /app/settings/ -- bash -c "$handler" >"$events" 2>&1 < <(yes) & watcher=$!
handled() { until [[ $(grep -c '^"' "$events") == "$1" ]]; do sleep 0.1; done; }
# One after the other: changes that arrive together are printed before they are handled.
etcdctl put /app/settings/replicas 5 && handled 1
etcdctl del --prefix /app/settings/g && handled 2
kill $watcher; wait $watcher || echo "the watch ended with $?"
cat "$events"

echo "== a backup a night, the last $keep kept"
for night in 1 2 3 4 5; do
  etcdctl snapshot save "$backups/night-$night.db" 2>/dev/null | grep -c 'Snapshot saved'
  find "$backups" -name '*.db' | sort -r | tail -n +$((keep + 1)) | xargs -r rm
done
for file in "$backups"/*; do echo "${file##*/} $(etcdutl snapshot status "$file" -w json | jq .revision)"; done
etcdctl compact "$from" && { etcdctl compact "$from" || echo "status $?"; }
etcdctl get /app/schema --rev=2 2>&1 | tail -n 1 || echo "status $?"
ETCDCTL_ENDPOINTS=127.0.0.1:1 etcdctl get k --command-timeout=200ms >/dev/null 2>&1 || echo "nobody there: status $?"
etcdctl defrag | sed 's/\[.*//'
etcdctl lease revoke "$lease"
echo "never: the line before has failed"
