# The stages of .ci/run. Of the stages whose inputs have passed, each lane starts the earliest in this file.
#
#   stage NAME TIER LANE DESCRIPTION INPUTS REQUIREMENTS TOOLS
#
# TIER          the first tier that includes the stage: quick, smoke, default or release
# LANE          build: compiles what other stages wait for; idle: needs only CPU time; test: mostly waits;
#               lab: mostly waits too, but copies gigabytes as it boots hosts, so it never runs beside the lane test;
#               alone: judges timing, so no stage of those lanes may run; spare: computes without syncs or timeouts, on
#               the CPU time that all other stages leave
# INPUTS        earlier stages whose files it uses
# REQUIREMENTS  see `unmet` in .ci/run. `offline` gives the stage a network namespace with only loopback
# TOOLS         checked or installed before the first stage
# shellcheck shell=bash
: "${shared:?}" "${cache:?}" "${work:?}" "${tier:?}" # set by .ci/run

# docs/internals/releasing.md says when to change this.
previous_release=9e52c064

rust="cargo cc"
lab="python3 cc curl dbus-daemon ip openssl pgrep systemd-analyze"
go34=$cache/etcd-3.4/bin
go35=$cache/etcd-3.5/bin
go36=$cache/etcd-3.6/bin
go37=$cache/etcd-3.7/bin
# The three binaries under test: the build of `cargo run`, or in the release tier the archive's static binaries.
bin=$work/bin
artifacts=$work/artifacts
[[ $tier != release ]] || artifacts=$PWD/target/artifacts
# The test tools: Rust's from the test build, and the Go commands.
tool=$work/tools
export QUORATE_CLUSTER=$tool/cluster
test_targets=()
[[ $tier != quick ]] || test_targets=(--lib --test=house)

# Without --foreground, the command would leave the stage's process group, which .ci/run stops on exit.
timeout() { command timeout --foreground "$@"; }

# `cargo test` with a name filter succeeds when nothing matches; this fails instead.
filtered_tests() { # ARGUMENT...
  local log passed
  log=$(mktemp -p "$work")
  cargo test --locked "$@" | tee "$log"
  passed=$(awk '/^test result: ok\. [0-9]+ passed/ { sum += $4 } END { print sum + 0 }' "$log")
  ((passed > 0)) || { echo "no test ran: check the filter in 'cargo test $*'"; return 1; }
}

# Puts a program from conda-forge on PATH, unless it is there.
from_conda() { # NAME
  PATH=$PATH:$cache/$1/bin
  command -v "$1" || micromamba create --quiet --yes --prefix "$cache/$1" --channel conda-forge "$1"
}

# Runs one file of tests/lab/scenarios.
scenarios() { # GROUP TIER [OPTION...]
  timeout 3300 "$tool/faults" run --bin "$bin" --clients "$cache/clients" --group "$1" --tier "$2" "${@:3}"
}

# Lints

stage format quick test "rustfmt" "" "" "cargo"
stage_format() { cargo fmt --all --check; }

stage lint quick test "shellcheck, ruff and mypy" "" "" "python3 shellcheck"
stage_lint() { PATH=$cache/lint/bin:$PATH .ci/lint scripts; }

stage mutants-list default test "each listed mutant finds its guard and its test" "" "history" "python3"
stage_mutants_list() { tests/suites/mutants/run --check; }

stage selftest default test "which results a release keeps" "" "" "git"
stage_selftest() { .ci/selftest; }

stage workflow default test "actionlint" "" "conda" "shellcheck"
stage_workflow() {
  from_conda actionlint
  actionlint .github/workflows/*.yml
}

stage deny default test "licences, bans and sources of dependencies" "" "" "$rust"
stage_deny() {
  from_conda cargo-deny || cargo install --locked --quiet --root "$cache/cargo-deny" cargo-deny
  cargo fetch --locked
  cargo deny --offline check --hide-inclusion-graph licenses bans sources
}

# Builds

stage go-tools default build "the test commands that are written in Go" "" "" "go"
stage_go_tools() {
  go -C tests build -o "$tool/" ./bench ./harness/cluster ./suites/{interop/peers,shadow}
  go -C tests test ./bench
}

stage etcd34 release test "Debian 12's etcd 3.4.23" "" "debian" ""
stage_etcd34() { tests/harness/reference/debian "$cache/etcd-3.4" 3.4; }

stage etcd35 default test "Debian's etcd 3.5" "" "debian" ""
stage_etcd35() { tests/harness/reference/debian "$cache/etcd-3.5"; }

stage binaries default build "etcd, etcdctl and etcdutl; in a release, all artifacts" "" "" \
  "$rust python3 dpkg-shlibdeps update-ca-certificates"
stage_binaries() {
  mkdir -p "$bin"
  cargo fetch --locked
  if [[ $tier == release ]]; then
    packaging/release "$artifacts"
    tar --extract --file "$artifacts"/*.tar.gz --directory "$bin" --strip-components 1 --wildcards '*/etcd' '*/etcd?tl'
  else
    QUORATE_COMMIT=$(packaging/commit) cargo build --locked --bin={etcd,etcdctl,etcdutl,manuals}
    cp target/debug/{etcd,etcdctl,etcdutl,manuals} "$bin/"
  fi
}

stage etcd37 default build "etcd 3.7" "" "" "go"
stage_etcd37() { tests/harness/reference/build "$cache/etcd-3.7"; }

# With --workspace, these reuse the crates of `cargo run`. With --package, they would select other features.
# This precedes test-build, so that it replaces no binary while a Rust test runs.
stage tools default build "the simulator, the fuzzer, the lab and etcd-client's users" "" "" "$rust protoc"
stage_tools() {
  mkdir -p "$tool"
  cargo build --locked --bin=etcd
  cp target/debug/etcd "$tool/etcd-development"
  cargo build --locked --workspace --exclude=xtask --bins --features=gofail
  cp target/debug/{sim,fuzz,faults,production,embedded,etcd-failpoints} "$tool/"
  cp target/debug/interop "$tool/rust-client"
}

stage etcd36 default idle "etcd 3.6" "" "" "go"
stage_etcd36() { tests/harness/reference/build "$cache/etcd-3.6" 3.6; }

stage kine release build "kine, the store of k3s" "" "" "go cc"
stage_kine() { CGO_ENABLED=1 GOBIN=$cache/kine/bin go install github.com/k3s-io/kine@v0.17.6; }

stage test-build quick build "the build of cargo test" "" "" "$rust"
stage_test_build() {
  local executable
  cargo test --locked --no-run "${test_targets[@]}" 2>&1 | tee "$work/test-build"
  [[ $tier != quick ]] || return 0
  # A stage in the lane `spare` must not run Cargo: it would hold this build's lock while it waits for the CPU.
  executable=$(grep -o 'target/debug/[^ ]*/integration-[0-9a-f]*' "$work/test-build")
  install -D "$executable" "$tool/integration"
}

stage client-libraries release idle "the lab's clients in Go, Java, Python and Node" "go-tools" "root mount netns tun" \
  "go python3 node npm javac mvn"
stage_client_libraries() { tests/lab/clients/install "$cache/clients" clientv3 etcdctl python node jetcd; }

# Checks of the Rust source

# These three share a target directory of their own, so that no build waits for Cargo's lock while they wait for the CPU.
stage clippy quick spare "clippy, with warnings as errors" "test-build" "" "$rust protoc"
stage_clippy() {
  # With the test build's macros and build scripts, it does not compile those or the C libraries again.
  if [[ ! -d $cache/check ]]; then
    mkdir -p "$cache/check"
    (cd target && cp --archive --parents debug/build "$cache/check")
  fi
  CARGO_TARGET_DIR=$cache/check cargo clippy --workspace --all-targets --locked -- -D warnings
}

# The other stages build with debug assertions, and with the features that the tests enable.
stage clippy-shipped release spare "clippy, with the features of the shipped binaries" "clippy" "" "$rust"
stage_clippy_shipped() {
  CARGO_TARGET_DIR=$cache/check CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false \
    cargo clippy --locked --package={etcd,etcdctl,etcdutl} -- -D warnings
}

# Rust tests

# Their clusters elect a leader after a second of silence, which other stages' compilers and syncs can cause.
# They mostly wait, so they get more threads than there are cores.
test_threads=$(($(nproc) + 3))
stage test quick alone "cargo test, as in the README; in the quick tier, only the unit tests" "test-build" "" "$rust openssl"
stage_test() { RUST_TEST_THREADS=$test_threads cargo test --locked --no-fail-fast "${test_targets[@]}"; }

stage long-tests default alone "Rust tests that are marked as long" "test-build" "offline" "$rust openssl"
stage_long_tests() { RUST_TEST_THREADS=$test_threads filtered_tests --tests --no-fail-fast -- --ignored --skip needs_ --skip sim::; }

stage sim-tests default spare "the simulator's tests that are marked as long; in a release, also its injected bugs" "test-build" "" ""
stage_sim_tests() {
  local skipped=(--skip injected_bugs::)
  [[ $tier != release ]] || skipped=()
  "$tool/integration" --ignored sim:: "${skipped[@]}" | tee "$work/sim-tests"
  grep -q '^test result: ok\. [1-9]' "$work/sim-tests"
}

stage faults-tests default build "the lab's own tests, and that every scenario has a stage" "tools" "" "$rust"
stage_faults_tests() { filtered_tests --workspace --exclude=xtask --bin=faults; }

# Early in its lane, because it is one of the longest.
stage bench release test "the benchmark's scenarios, briefly" "binaries tools go-tools" "offline" ""
stage_bench() {
  # Both sides are ours: this checks results and leases, and compares no time.
  timeout 600 "$tool/bench" -go "$bin" -ours "$bin" -production "$tool/production" -rounds 1 \
    kubernetes,production,verify,rate=100,seconds=12 small,seconds=1 latency restart,megabytes=10 etcdctl,tls,calls=2 \
    replace,megabytes=20 backup,megabytes=20 growth,scale=0.1,seconds=1,settle=1,events=2000
  timeout 600 "$tool/bench" -ours "$bin" -production "$tool/production" -rounds 1 \
    nodes,production,nodes=100,seconds=6,compact=2,ttl=2 outages,tls,nodes=100,seconds=5,compact=10,ttl=10
  timeout 600 "$tool/bench" -ours "$bin" -production "$tool/production" -rounds 1 \
    quiet,seconds=1 slow-follower,fsync,seconds=1 churn,mixed,objects=50,cycles=2 compaction-rate,objects=200,seconds=1 \
    {rpcs,routes,commands},times=1
  timeout 600 "$tool/bench" -go "$bin" -ours "$bin" -rounds 1 -chart "$work/compaction.svg" compaction,nodes=100,seconds=5,compact=20,ttl=10
  grep -q 'compaction: ' "$work/compaction.svg"
}

stage faults default test "histories under single faults, also in mixed clusters and migrations" "binaries tools etcd35 etcd36 etcd37" \
  "root mount netns tun loop" "ip mkfs.ext4"
stage_faults() {
  scenarios faults default --etcd "$go37" --etcd36 "$go36" --etcd35 "$go35" --parallel 2
  [[ $tier != release ]] || scenarios faults release
}

stage monitoring default test "alerts and dashboard on a real Prometheus" "tools go-tools" "root netns" "python3 prometheus ip"
stage_monitoring() { tests/suites/monitoring/run "$tool/etcd-failpoints"; }

stage raft-scripts default idle "Go raft's test scripts and bbolt's check, from their modules" "test-build" "" "$rust go"
stage_raft_scripts() { filtered_tests --test integration -- --ignored needs_go_; }

stage shared-tests release idle "Rust tests that read the shared directory" "test-build" "shared" "$rust"
stage_shared_tests() {
  # With the variable set, these open every recorded data directory, not only the selection in tests/data.
  QUORATE_SHARED=$shared filtered_tests --test integration -- data_dirs:: sets::
}

stage mount-tests default test "Rust tests that mount file systems" "test-build" "root mount netns offline" "$rust ip"
stage_mount_tests() { filtered_tests --test process -- --ignored needs_mount_; }

stage loop-tests default test "Rust tests on a disk image that fails syncs" "test-build" "root mount loop offline" "$rust mkfs.ext4"
stage_loop_tests() { filtered_tests --test process -- --ignored needs_loop_; }

stage strace-tests default test "Rust tests of the real binaries' syncs, by their system calls" "tools test-build" "ptrace offline" "$rust strace"
stage_strace_tests() { filtered_tests --test process -- --ignored needs_strace_; }

stage ipv6-tests default test "Rust tests that need IPv6" "test-build" "ipv6" "$rust"
stage_ipv6_tests() { filtered_tests --lib -- --ignored needs_ipv6_; }

stage kills default test "50 kills of a member, or 200 in a release" "test-build" "offline" "$rust"
stage_kills() {
  local count=50
  [[ $tier != release ]] || count=200
  QUORATE_KILLS=$count filtered_tests --test process kill -- --nocapture
}

stage embed default test "the embedding example" "tools" "offline" ""
stage_embed() { "$tool/embedded"; }

stage sim default spare "simulated clusters and backups" "tools" "" ""
stage_sim() {
  "$tool/sim" --seeds 330 --from 100000
  "$tool/sim" --backups --seeds 300 --from 100000
}

stage model release spare "the model of replication, in Spin" "" "" "spin cc"
stage_model() { tests/suites/model/check; }

# A fixed number of inputs, so that every machine checks the same ones. The fuzzer reports a slow input as a hang, so it
# cannot run at a low priority.
stage fuzz default test "fuzzing of parsers" "tools" "" ""
stage_fuzz() { "$tool/fuzz" all --seed 1 --iterations 300; }

# With its own target directory, it keeps no test waiting for Cargo's lock.
stage codegen release spare "generated code matches proto/" "" "" "$rust"
stage_codegen() { cargo run --locked --quiet --package xtask --target-dir "$cache/xtask" -- codegen --check; }

stage vet default idle "go vet" "go-tools" "" "go"
stage_vet() { .ci/lint go; }

# Real clusters

mixed_tests() { # GO_BIN
  tests/suites/interop/hashes "$bin" "$1"
  tests/suites/interop/mixed "$bin" "$1"
  tests/suites/interop/certificates "$bin" "$1"
}

stage mixed35 release test "mixed clusters with etcd 3.5" "binaries go-tools etcd35" "offline" "python3 openssl"
stage_mixed35() { mixed_tests "$go35"; }

stage mixed37 default test "mixed clusters with etcd 3.7" "binaries go-tools etcd37" "offline" "python3 openssl"
stage_mixed37() {
  mixed_tests "$go37"
  tests/suites/interop/births "$bin" "$go37"
}

stage shadow release test "faults of a shadow beside etcd 3.5, 3.6 and 3.7" "binaries go-tools etcd35 etcd36 etcd37" "root mount offline" ""
stage_shadow() {
  local reference
  # No request may fail, and etcd's time out if three of its clusters share two cores.
  for reference in "$go35" "$go36" "$go37"; do timeout 450 "$tool/shadow" -ours "$bin" -etcd "$reference"; done
}

stage hosts release test "signals, locks, networks, forms of a host and seccomp filters, compared with etcd" "binaries etcd37" \
  "root mount netns ipv6" "python3 ip openssl systemd-analyze"
stage_hosts() { timeout 900 tests/suites/hosts/run "$bin" "$go37"; }

stage tools-matrix release test "etcdctl and the gRPC proxy under faults, against Quorate, etcd 3.4 and 3.7" \
  "binaries go-tools etcd34 etcd37" "offline" "python3"
stage_tools_matrix() { tests/suites/tools/run "$bin" "$go37" --etcd34 "$go34"; }

stage tools-matrix-all release test "the same against every server, and compared with etcd's tools in every cell" \
  "binaries go-tools etcd34 etcd35 etcd36 etcd37 kine" "offline" "python3"
stage_tools_matrix_all() {
  tests/suites/tools/run "$bin" "$go37" --all --etcd34 "$go34" --etcd35 "$go35" --etcd36 "$go36" --kine "$cache/kine/bin"
}

# The recordings have Raft terms, and a stall of a second causes an election.
stage golden default alone "golden files of etcd 3.7.4" "binaries" "offline" "python3 openssl"
stage_golden() {
  tests/suites/golden/gateway "$bin" &
  tests/suites/golden/etcdctl "$bin"
  wait $!
}

stage backup default test "backups to mocks of object stores and credential services" "binaries go-tools" "offline" "python3 openssl"
stage_backup() { timeout 600 tests/suites/backup/mocks "$bin"; }

stage advice default test "damaged clusters serve again after the commands that they print" "binaries" "root mount netns" "python3 ip"
stage_advice() {
  local states=30
  [[ $tier != release ]] || states=500
  tests/suites/advice/run "$bin" --seed 1 --states "$states"
}

stage packages default test "the archive, the image, the Debian package and their checksums" "binaries" "debian root" "$rust python3"
stage_packages() {
  if [[ $tier == release ]]; then
    tests/suites/packaging/release "$artifacts"
  else
    DPKG_DEB_COMPRESSOR_LEVEL=0 QUORATE_GZIP_LEVEL=1 BINARIES=$bin packaging/release "$artifacts"
    tests/suites/packaging/release --dynamic "$artifacts"
  fi
}

stage failpoints default test "cargo run and the packages ignore GOFAIL_*" "packages tools go-tools" "offline" "python3"
stage_failpoints() {
  dpkg-deb --extract "$artifacts"/etcd-server_*.deb "$work/deb"
  tests/suites/packaging/failpoints "$tool/etcd-failpoints" "$tool/etcd-development" "$bin/etcd" "$work/deb/usr/bin/etcd"
}

stage deb-install default test "install the package over Debian's etcd" "packages" "root mount netns" "groff ip curl systemd-analyze"
stage_deb_install() { tests/suites/packaging/run "$artifacts"/etcd-server_*.deb; }

stage notices default test "SBOM, third-party notices and features" "binaries" "" "$rust python3"
stage_notices() {
  if [[ $tier == release ]]; then tests/suites/packaging/parts "$bin"; else tests/suites/packaging/parts "$bin" --development; fi
}

stage image default test "the container image" "binaries" "root mount netns" "$rust python3 ip jq openssl"
stage_image() { QUORATE_GZIP_LEVEL=1 timeout 300 tests/suites/packaging/image "$bin"; }

stage interop default test "etcd 3.5's tools against our files and server" "binaries go-tools etcd35" "offline" "python3 jq"
stage_interop() {
  tests/suites/interop/files "$bin" "$go35"
  tests/suites/interop/shell/run "$bin" "$go35"
  tests/suites/interop/etcdctl "$bin" "$go35"
}

stage encodings release test "non-canonical requests and fenced proposals in mixed clusters" "binaries go-tools etcd35 etcd36 etcd37" \
  "offline" ""
stage_encodings() {
  local dir
  for dir in "$go35" "$go36"; do timeout 600 "$tool/peers" encodings "$bin/etcd" "$bin/etcd" "$dir/etcd"; done
  for dir in "$bin" "$go37"; do timeout 600 "$tool/peers" fence "$dir/etcd" "$dir/etcd" "$dir/etcd"; done
}

stage manual default test "the commands of the manual" "binaries packages" "root mount netns" \
  "python3 ip jq openssl curl pgrep"
stage_manual() {
  tests/suites/handbook/samples coverage
  timeout 1200 tests/suites/handbook/operate "$artifacts"
}

# The samples show the doctor without findings, and it would report the load of other stages.
stage guides release alone "the README, the other guides, and their sample output" "packages" "root mount netns ptrace" \
  "python3 ip jq curl openssl pgrep strace"
stage_guides() {
  timeout 120 tests/suites/handbook/readme "$bin"
  timeout 600 tests/suites/handbook/guides "$artifacts"
}

stage console default test "the web console in Chromium" "binaries go-tools etcd37" "" "node npm chromium"
stage_console() { timeout 300 tests/suites/console/run "$bin" --etcd "$go37/etcd"; }

stage handbook default test "operator procedures under load" "binaries tools" "root mount netns" "python3 ip jq openssl curl"
stage_handbook() {
  timeout 600 tests/suites/handbook/play "$bin" "$tool/faults"
  timeout 300 tests/suites/handbook/logins "$bin"
}

stage careless release test "a careless operator installs, renews and rotates at random" "binaries" "root mount netns" "python3 ip jq curl faketime"
stage_careless() {
  { printf '0 %s\n' "refusals new_disks remove_and_add reinstall_two" "lose_directory leak restore keep_volume" "expire lose_directory renumber"; seq 40; } |
    xargs -L 1 -P 4 timeout --foreground 900 tests/suites/handbook/careless "$bin"
}

stage sites release test "failover, failback and switchover between two sites" "packages tools" "root mount netns" \
  "python3 ip jq openssl curl pgrep"
stage_sites() { timeout 600 tests/suites/handbook/sites "$artifacts" "$tool/faults"; }

stage migrate default test "a shadow, and a migration from etcd 3.6 and back; in a release, also 3.5" "packages etcd35 etcd36" "root mount netns" \
  "python3 ip jq pgrep"
stage_migrate() {
  timeout 600 tests/suites/handbook/trial "$artifacts" "$go36"
  [[ $tier != release ]] || timeout 600 tests/suites/handbook/trial "$artifacts" "$go35"
}

stage migrated release test "the procedures on a cluster that etcd has founded" "packages etcd36" "root mount netns" \
  "python3 ip jq openssl curl pgrep"
stage_migrated() { timeout 600 tests/suites/handbook/migrated "$artifacts" "$go36"; }

stage clients default test "Go, Python, Node and Rust clients, and h2spec" "binaries tools go-tools etcd35" "" "go python3 node npm"
stage_clients() { tests/suites/interop/run "$bin" "$go35" "$tool/rust-client"; }

stage harm release alone "failover, members that half work, and hiccups compared with etcd" "binaries tools client-libraries etcd37" \
  "root mount netns tun" "nginx haproxy ip"
stage_harm() { scenarios harm default --etcd "$go37"; }

stage doctor release alone "etcdctl doctor on clusters with injected faults" "binaries tools etcd37" "root mount netns tun cgroup" "ip faketime"
stage_doctor() {
  local options=(--etcd "$go37" --faketime /usr/lib/*/faketime/libfaketimeMT.so.1)
  # faketime is a preloaded library, which static binaries ignore. These are the Debian package's.
  if [[ $tier == release ]]; then
    dpkg-deb --extract "$artifacts"/etcd-server_*.deb "$work/dynamic"
    options+=(--bin "$work/dynamic/usr/bin" --set runs=3)
  fi
  scenarios doctor default "${options[@]}"

  # A control: the lab must notice a doctor that crashes.
  mkdir -p "$work/crashing"
  ln -sf "$bin"/{etcd,etcdutl} "$work/crashing/"
  printf '#!/bin/sh\ncase " $* " in *" doctor "*) exit 101 ;; esac\nexec "%s" "$@"\n' "$bin/etcdctl" >"$work/crashing/etcdctl"
  chmod +x "$work/crashing/etcdctl"
  [[ $("$tool/faults" run --bin "$work/crashing" doctor-healthy) == *"FAILED doctor-healthy/"*": the doctor: "* ]] ||
    { echo "the lab did not report a doctor that crashes"; return 1; }
}

stage endurance release alone "three minutes of overlapping faults and procedures" "binaries tools etcd37" "root mount netns tun loop" \
  "ip mkfs.ext4"
stage_endurance() {
  local seed=${QUORATE_SEED:-} commit
  if [[ -z $seed ]]; then
    # A source archive has no commit.
    if commit=$(git rev-parse HEAD 2>/dev/null); then seed=$((16#${commit:0:8})); else seed=$SRANDOM; fi
  fi
  echo "to repeat this schedule: QUORATE_SEED=$seed .ci/run $([[ $tier != release ]] || echo "release ")endurance"
  # Window 2 is about healing, and 1 and 3 mix all faults.
  scenarios endurance default --etcd "$go37" --seed "$seed" --set random.from-window=$((seed % 3 + 1))
}

stage chart default test "the Helm chart renders, and refuses wrong values" "" "helm" "python3 openssl"
stage_chart() {
  PATH=$PATH:$cache/kubernetes-helm/bin
  command -v helm || from_conda kubernetes-helm
  tests/suites/packaging/chart
}

stage chart-steps default test "the chart's steps in etcdctl, on real members" "binaries go-tools" "offline" "python3 openssl"
stage_chart_steps() { timeout 400 tests/suites/packaging/chart-steps "$bin"; }

stage chart-restore release test "the Helm guide's restore, on a real API server" "binaries go-tools" "micromamba history" "python3 openssl"
stage_chart_restore() {
  local tools=$cache/chart-restore
  [[ -x $tools/bin/kube-apiserver ]] ||
    micromamba create --quiet --yes --prefix "$tools" --channel conda-forge kubernetes-{server,client,helm}
  PATH=$tools/bin:$PATH timeout 400 tests/suites/packaging/chart-restore "$bin" "$previous_release"
}

# Only before a release

# In a build of the workspace, other crates can enable a feature that this one forgets.
stage library release spare "quorate builds alone" "clippy-shipped" "" "$rust"
stage_library() { cargo check --locked --package quorate --target-dir "$cache/check"; }

stage mutants-build release build "one build with all mutants" "test-build" "history" "$rust python3"
stage_mutants_build() { tests/suites/mutants/run --build; }

stage mutants release alone "a test fails for each guard that is removed" "mutants-build" "root mount netns loop ptrace offline" \
  "openssl strace ip mkfs.ext4"
stage_mutants() { tests/suites/mutants/run; }

# --debug is the harder case, because that build contains the failpoints.
stage cargo-install release build "the server from cargo install serves a put, and ignores failpoints" "tools go-tools" "" "$rust python3"
stage_cargo_install() {
  # This reuses the crates that the other builds have compiled with the same features, and replaces none of their binaries.
  CARGO_BUILD_BUILD_DIR=$CARGO_TARGET_DIR \
    cargo install --force --locked --debug --path crates/server --root "$work/installed" --target-dir "$cache/install"
  tests/suites/packaging/failpoints "$tool/etcd-failpoints" "$work/installed/bin/etcd"
}

stage previous release build "the previous release" "" "history" "$rust git"
stage_previous() {
  local source=$cache/$previous_release
  [[ -d $source ]] || git archive --prefix="$previous_release/" "$previous_release" | tar --extract --directory "$cache"
  ! command -v rustup >/dev/null || (cd "$source" && rustup toolchain install)
  # The test needs its behaviour, not its speed.
  (cd "$source" && QUORATE_COMMIT=$previous_release CARGO_TARGET_DIR=target CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false \
    cargo build --locked --package={etcd,etcdctl,etcdutl})
  ln -sfn "$previous_release" "$cache/previous"
}

stage upgrade release test "rolling upgrade from the previous release, and back" "binaries go-tools previous" "offline" "python3"
stage_upgrade() {
  timeout 600 tests/suites/interop/upgrade "$bin" "$cache/previous/target/debug"
  timeout 600 tests/suites/interop/births "$bin" "$cache/previous/target/debug"
}

stage upgrade-files release test "the previous release's cluster directory" "binaries previous" "root mount netns" "python3 ip jq curl"
stage_upgrade_files() {
  FIRST_BIN=$cache/previous/target/debug timeout 600 tests/suites/handbook/careless "$bin" 0 protect rotate rotate rotate
}

stage endurance-long release alone "five members from the previous release, with a new seed" "binaries tools etcd37 previous" \
  "root mount netns tun loop" "ip mkfs.ext4"
stage_endurance_long() { scenarios endurance release --etcd "$go37" --previous "$cache/previous/target/debug" --seed "$SRANDOM"; }

stage harm-long release alone "all faults under all clients, compared with etcd" "binaries tools client-libraries etcd37" \
  "root mount netns tun" "nginx haproxy ip"
stage_harm_long() { scenarios harm release --etcd "$go37"; }

stage calm release alone "no member acts on a condition that all share" "binaries tools client-libraries" "root mount netns tun" "ip"
stage_calm() { scenarios calm release --parallel 1; }

stage guided-build release build "the fuzzer with coverage counters" "" "" "$rust"
stage_guided_build() { fuzz/guided list; }

stage fuzz-guided release test "fuzzing with coverage guidance" "guided-build" "" "$rust"
stage_fuzz_guided() { fuzz/guided all --seed "$SRANDOM" --seconds 30; }

stage fresh-fuzz release test "fuzzing with a new seed" "tools" "" ""
stage_fresh_fuzz() {
  local seed=$SRANDOM
  echo "seed: $seed"
  "$tool/fuzz" all --seed "$seed" --iterations 1000
}

stage fresh-seeds release spare "simulation with new seeds" "tools" "" ""
stage_fresh_seeds() {
  local seed=$SRANDOM
  echo "first seed: $seed"
  "$tool/sim" --seeds 2000 --from "$seed"
  "$tool/sim" --gray --seeds 500 --from "$seed"
  "$tool/sim" --damage --seeds 500 --from "$seed"
  "$tool/sim" --backups --seeds 1000 --from "$seed"
}

# This only fills Go's build cache, so that the stages that need Kubernetes do not compile it at a high priority. In the
# lane `idle`, the other builds would starve it past that lane's time limit.
stage kubernetes-build release build "Kubernetes, from its Go module" "" "" "go"
stage_kubernetes_build() { CGO_ENABLED=0 go -C tests/suites/kubernetes build tool .; }

stage kubernetes-vet release spare "go vet of the API server's story" "kubernetes-build" "" "go"
stage_kubernetes_vet() { CGO_ENABLED=0 go -C tests/suites/kubernetes vet ./...; }

stage kubernetes-tests release build "the programs of the stage kubernetes" "kubernetes-build" "" "go"
stage_kubernetes_tests() { tests/suites/kubernetes/run --build "$cache/kubernetes"; }

stage kubernetes release alone "a Kubernetes API server, and its storage tests" "binaries kubernetes-tests" "" "go openssl"
stage_kubernetes() { tests/suites/kubernetes/run "$bin" "$cache/kubernetes"; }

stage kubernetes-soak release alone "an API server through leader kills, a full quota, and ten minutes of load" \
  "binaries tools kubernetes-tests" "root helm" "go"
stage_kubernetes_soak() {
  local run=(tests/suites/kubernetes/run "$bin" "$cache/kubernetes")
  PATH=$PATH:$cache/kubernetes-client/bin
  command -v kubectl || from_conda kubernetes-client
  FAILOVER=1 "${run[@]}"
  QUOTA=1 "${run[@]}"
  PRODUCTION=$tool/production "${run[@]}"
}

stage kubernetes-faults release alone "an API server while a member half works" "binaries tools kubernetes-tests" "root mount netns tun" "ip"
stage_kubernetes_faults() { scenarios kubernetes release --clients "$cache/kubernetes" --parallel 1; }

stage robustness-build release build "etcd's robustness suite, from its Go module" "" "" "go python3"
stage_robustness_build() { tests/suites/robustness/run --build "$work/failpoints" "$cache/robustness"; }

stage robustness release alone "etcd's robustness suite, on the build with failpoints" "binaries tools robustness-build" "" "go python3"
stage_robustness() {
  mkdir -p "$work/failpoints"
  cp "$tool/etcd-failpoints" "$work/failpoints/etcd"
  cp "$bin/etcdctl" "$work/failpoints/"
  # The exploratory scenarios draw their faults at random, so each pass tests other failpoints.
  tests/suites/robustness/run "$work/failpoints" "$cache/robustness" 2
}

stage arm64-build release spare "the release files for arm64, and one image for both architectures" "binaries" "amd64" \
  "$rust rustup aarch64-linux-gnu-gcc qemu-aarch64"
stage_arm64_build() {
  rustup target add aarch64-unknown-linux-gnu
  QUORATE_ARCH=arm64 packaging/release "$artifacts-arm64"
  local own=("$artifacts"/*-oci.tar)
  rm -rf "$artifacts-image" && mkdir "$artifacts-image"
  packaging/combine "$artifacts-image/$(basename "${own[0]/amd64/multi}")" "${own[0]}" "$artifacts-arm64"/*-oci.tar
}

stage arm64 release test "a cluster of both architectures, under emulation" "arm64-build go-tools" "offline" "python3 cc"
stage_arm64() { timeout 1200 tests/suites/packaging/arm64 "$bin" "$artifacts-arm64" "$artifacts-image"/*.tar; }

stage arm64-tests release idle "the core crates' unit tests for arm64, under emulation" "arm64-build" "" "$rust"
stage_arm64_tests() {
  local tests=(filtered_tests --target aarch64-unknown-linux-gnu --lib)
  export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
  export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER="qemu-aarch64 -L /usr/aarch64-linux-gnu"
  # QEMU 7 keeps a record of every address that was ever mapped, and each simulated file reserves 2 GiB. The limit makes
  # it reuse addresses, but has room for the files of only a few tests at a time.
  QEMU_RESERVED_VA=256G RUST_TEST_THREADS=2 "${tests[@]}" --package={raft,wal,bolt,backend,mvcc,member,lifecycle}
  # Under that limit, QEMU would report a wrong address with SIGBUS. The skipped test reserves terabytes.
  "${tests[@]}" --package=world -- --skip address_space_
}

# The longest stories come first.
for story in migrate35 migrate37 operate operate37 migrate36 chart chart-{quorum,upgrade,recovery,founding,parents,password,argo} shadow; do
  story_inputs="packages etcd35 etcd36 etcd37"
  [[ $story != chart-upgrade ]] || story_inputs+=" previous"
  [[ $story != *37 ]] || story_inputs+=" kubernetes-build"
  stage "lab-$story" release lab "the story $story under kubeadm, in the lab" "$story_inputs" "kubelab" "$lab go"
  eval "stage_lab_${story//-/_}() { tests/suites/kubelab/run \"\$cache\" \"\$artifacts\" $story; }"
done

stage lab release lab "the package under systemd, and the image under kubeadm" "packages" "kubelab" "$lab"
stage_lab() { tests/suites/kubelab/run "$cache" "$artifacts" package single; }

stage lab-deploy release lab "a deployment, its rotations and a rolling restart under systemd" "packages etcd37" "kubelab" "$lab"
stage_lab_deploy() { tests/suites/kubelab/run "$cache" "$artifacts" deploy-package deploy-archive; }

# The parts of a release, which can run one after another, or after `build` on machines of their own. Each also runs the
# inputs of its stages. They are sized for an hour on two cores.
part build binaries
part checks format lint mutants-list selftest workflow deny library vet codegen model chart cargo-install
part rust test long-tests sim-tests faults-tests raft-scripts {shared,mount,loop,strace,ipv6}-tests kills embed sim fuzz
part clusters bench faults monitoring mixed35 mixed37 shadow golden backup interop encodings clients chart-{steps,restore}
part tools-matrix hosts tools-matrix tools-matrix-all
part timing harm calm doctor endurance
part harm harm-long
part manual failpoints deb-install notices image manual guides console handbook sites migrate migrated
part operators advice careless
part upgrade upgrade upgrade-files endurance-long
part seeds fresh-seeds fresh-fuzz
part fuzz fuzz-guided
part mutants mutants
part kubernetes kubernetes kubernetes-vet
part kubernetes-faults kubernetes-faults kubernetes-soak
part robustness robustness
part arm64 arm64 arm64-tests
part lab-hosts lab lab-deploy lab-shadow lab-migrate{35,36} lab-operate
part lab-kubernetes37 lab-migrate37 lab-operate37
part lab-chart lab-chart lab-chart-{quorum,upgrade,recovery,founding,parents,password,argo}
