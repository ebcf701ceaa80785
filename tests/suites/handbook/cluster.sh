# A cluster on the hosts of hosts.sh: certificates, the members' commands, and a client that writes all the time and judges.
# shellcheck shell=bash

# Where members hear each other.
declare -A peer
for n in 1 2 3 4; do peer[$n]=https://192.168.1.1$n:2380; done
cluster() { local n all=; for n; do all+=,etcd$n=${peer[$n]}; done; echo "${all#,}"; }

member() { # NUMBER STATE MEMBERS...: how the handbook starts a member
  local name=etcd$1 ip=192.168.1.1$1
  echo "etcd --name=$name --data-dir=/var/lib/etcd" \
    "--listen-client-urls=https://$ip:2379,https://127.0.0.1:2379 --advertise-client-urls=https://$ip:2379" \
    "--listen-peer-urls=${peer[$1]} --initial-advertise-peer-urls=${peer[$1]}" \
    "--initial-cluster=$(cluster "${@:3}") --initial-cluster-token=etcd-cluster --initial-cluster-state=$2" \
    "--client-cert-auth --trusted-ca-file=/etc/etcd/ssl/ca.pem --cert-file=/etc/etcd/ssl/$name.pem --key-file=/etc/etcd/ssl/$name-key.pem" \
    "--peer-client-cert-auth --peer-trusted-ca-file=/etc/etcd/ssl/ca.pem --peer-cert-file=/etc/etcd/ssl/$name.pem --peer-key-file=/etc/etcd/ssl/$name-key.pem"
}

certificate() { # NAME ALTERNATIVE-NAMES
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -subj "/CN=$1" -CA ca.pem -CAkey ca-key.pem \
    -addext "subjectAltName=$2" -addext "basicConstraints=critical,CA:FALSE" -addext "extendedKeyUsage=serverAuth,clientAuth" \
    -keyout "$1-key.pem" -out "$1.pem" 2>/dev/null
}

certify_hosts() { # NUMBER...: certificates, and what `etcdctl` needs there
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -subj /CN=etcd-ca -keyout ca-key.pem -out ca.pem 2>/dev/null
  certificate client DNS:client
  local n
  for n; do
    certificate "etcd$n" "IP:192.168.1.1$n,IP:127.0.0.1,DNS:localhost,DNS:etcd$n.example.com,DNS:example.com"
    inside "etcd$n" mkdir -p /etc/etcd/ssl /var/lib/etcd
    inside "etcd$n" cp "$PWD"/{ca,client,client-key,"etcd$n","etcd$n-key"}.pem /etc/etcd/ssl
    inside "etcd$n" tee /etc/etcd/client.env >client.env <<END
export ETCDCTL_API=3
export ETCDCTL_ENDPOINTS=https://192.168.1.1$n:2379
export ETCDCTL_CACERT=/etc/etcd/ssl/ca.pem
export ETCDCTL_CERT=/etc/etcd/ssl/client.pem
export ETCDCTL_KEY=/etc/etcd/ssl/client-key.pem
END
  done
}

write_all_the_time() { # [URL...]: a client that begins now, by default on the first three hosts; `faults` is the binary of tests/lab
  (($#)) || set -- https://192.168.1.1{1,2,3}:2379
  # shellcheck disable=SC2154
  coproc writer { exec "$faults" writer --cacert ca.pem --cert client.pem --key client-key.pem "$@" 2>>writer.log; }
}
write_no_more() {
  local pid=$writer_PID
  exec {writer[1]}>&-
  wait "$pid" || fail "the client that writes is not content"
}
judge() { # ORDER: what the client that writes all the time has to say
  local verdict
  echo "$1" >&"${writer[1]}"
  read -r verdict <&"${writer[0]}" || fail "the client that writes has ended"
  tell "The client that writes all the time: $verdict"
  [[ $verdict == kept:* ]] || fail "the cluster did not keep its word"
}
id_of() { # HOST NAME: a member's id
  await "$1" "etcdctl member list" ", $2, " | awk -F', ' -v name="$2" '$3 == name { print $1 }'
}
