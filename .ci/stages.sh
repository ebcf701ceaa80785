# The stages of .ci/run, in the order in which they run. Each stage builds or fetches its own inputs, so it can run alone.
#
#   stage NAME DESCRIPTION REQUIREMENTS TOOLS
#
# An unmet requirement (see `unmet` in .ci/run) skips the stage. Tools are checked or installed before the first stage.
# shellcheck shell=bash
: "${shared:?}" "${cache:?}" # set by .ci/run, as is $work

rust="cargo cc"
go35=$cache/etcd-3.5/bin
go36=$cache/etcd-3.6/bin
go37=$cache/etcd-3.7/bin

# Inputs of the stages

# One build, so that no crate is compiled once per feature set. The monitoring stage needs target/debug/etcd to have failpoints.
build_debug() { cargo build --locked --workspace --bin etcd --bin fuzz --bin sim --bin xtask --features etcd/failpoints; }

# These tools generate load, so they are optimized. Without fuzz and xtask, they share nearly all crates with the release build.
build_load_tools() { cargo build --release --locked --workspace --exclude fuzz --exclude xtask --bin bench --bin faults --bin production; }

# Sets $bin to a directory that holds only the three binaries.
build_release() {
  cargo build --release --locked --bin etcd --bin etcdctl --bin etcdutl
  bin=${work:?}/bin
  mkdir "$bin"
  cp target/release/{etcd,etcdctl,etcdutl} "$bin/"
}

build_deb() {
  once build_release
  QUORATE_PROFILE=release packaging/deb "$work"
}

job_etcd35() { tests/reference/debian "$cache/etcd-3.5"; }
job_etcd36() { tests/reference/build "$cache/etcd-3.6" 3.6; }
job_etcd37() { tests/reference/build "$cache/etcd-3.7"; }
job_vet() { .ci/lint go; }

# The build that tests/interop/run would otherwise start with.
job_rust_client() {
  cd tests/interop/rust && CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$cache/..}/interop cargo build --quiet
}

embedded() { # COMMAND ARGUMENT...
  cargo "$1" --quiet --manifest-path examples/embedded/Cargo.toml --target-dir "$cache/embedded" "${@:2}"
}

job_cargo_deny() {
  PATH=$PATH:$cache/deny/bin command -v cargo-deny && return
  command -v micromamba >/dev/null && micromamba create --quiet --yes --prefix "$cache/deny" --channel conda-forge cargo-deny && return
  cargo install --locked --quiet --root "$cache/deny" cargo-deny
}

start_background_jobs() {
  if will_run interop || will_run mixed || will_run clients || will_run migrate || will_run faults-mixed; then start_job etcd35; fi
  if will_run mixed || will_run faults-mixed || will_run failover || will_run doctor; then start_job etcd37; fi
  if will_run encodings; then start_job etcd35 && start_job etcd36; fi
  if will_run clients; then start_job rust-client; fi
  if will_run vet; then start_job vet; fi
  if will_run deny; then start_job cargo-deny; fi
}

# `cargo test` with a name filter succeeds when nothing matches; this fails instead.
filtered_tests() { # ARGUMENT...
  local passed
  cargo test --locked "$@" | tee "$work/tests.log"
  passed=$(awk '/^test result: ok\. [0-9]+ passed/ { sum += $4 } END { print sum + 0 }' "$work/tests.log")
  ((passed > 0)) || { echo "no test ran: check the filter in 'cargo test $*'"; return 1; }
}

# Stages

stage format "rustfmt" "" "cargo"
stage_format() { cargo fmt --all --check; }

stage lint "shellcheck, ruff and mypy" "" "python3 shellcheck"
stage_lint() { PATH=$cache/lint/bin:$PATH .ci/lint scripts; }

stage clippy "clippy, with warnings as errors" "" "$rust"
stage_clippy() { cargo clippy --workspace --all-targets --locked -- -D warnings; }

stage test "cargo test, as in the README" "" "$rust openssl"
stage_test() { cargo test --locked; }

stage shared-tests "Rust tests that read the shared directory" "shared" "$rust"
stage_shared_tests() {
  QUORATE_SHARED=$shared filtered_tests -- --ignored needs_shared_
  # With the variable set, these open every recorded data directory, not only the selection in tests/data.
  QUORATE_SHARED=$shared filtered_tests --test it -- data_dirs:: sets::
}

stage mount-tests "Rust tests that mount file systems" "root mount netns" "$rust ip"
stage_mount_tests() { filtered_tests --test process -- --ignored needs_mount_; }

stage loop-tests "Rust tests on a disk image that fails syncs" "root mount loop" "$rust mkfs.ext4"
stage_loop_tests() { filtered_tests --test process -- --ignored needs_loop_; }

stage kills "200 kills of a member" "" "$rust"
stage_kills() { QUORATE_KILLS=200 filtered_tests --test process kill -- --nocapture; }

stage debug-build "debug build of the member and the tools" "" "$rust"
stage_debug_build() { once build_debug; }

stage codegen "generated code matches proto/" "" "$rust"
stage_codegen() {
  once build_debug
  target/debug/xtask codegen --check
}

stage sim "simulated clusters and backups" "" "$rust"
stage_sim() {
  once build_debug
  timeout 300 target/debug/sim --seeds 330 --from 100000
  timeout 300 target/debug/sim --backups --seeds 300 --from 100000
}

stage fuzz "fuzzing of every parser" "" "$rust"
stage_fuzz() {
  once build_debug
  # A fixed number of inputs, so that every machine checks the same ones.
  target/debug/fuzz all --seed 1 --iterations 300
}

stage monitoring "alerts and dashboard on a real Prometheus" "root netns" "$rust python3 prometheus ip openssl"
stage_monitoring() {
  once build_debug
  tests/monitoring/run target/debug/etcd
}

stage release-build "release build of etcd, etcdctl and etcdutl" "" "$rust"
stage_release_build() { once build_release; }

stage backup "backups to mocks of object stores and credential services" "" "$rust python3 openssl"
stage_backup() {
  once build_release
  timeout 600 tests/backup/mocks target/release
}

stage deb "build the Debian package" "debian" "$rust python3 dpkg-shlibdeps"
stage_deb() { once build_deb; }

stage deb-install "install the package over Debian's etcd" "debian root mount netns" \
  "$rust python3 dpkg-shlibdeps groff ip curl systemd-analyze"
stage_deb_install() {
  once build_deb
  tests/packaging/run "$work"/etcd-server_*.deb
}

stage notices "SBOM and third-party notices" "" "$rust python3"
stage_notices() {
  once build_release
  once cargo fetch --locked
  tests/packaging/parts target/release
}

stage image "the container image" "root mount netns" "$rust python3 ip jq openssl update-ca-certificates"
stage_image() {
  once build_release
  once cargo fetch --locked
  timeout 300 tests/packaging/image target/release
}

stage golden "golden files of etcd 3.7.4" "shared" "$rust python3 openssl"
stage_golden() {
  once build_release
  tests/golden/etcdctl "$bin" "$shared/golden"
  tests/golden/gateway "$bin" "$shared/golden"
}

stage deny "licences, bans and sources of dependencies" "" "$rust"
stage_deny() {
  await_job cargo-deny
  once cargo fetch --locked
  PATH=$PATH:$cache/deny/bin cargo deny --offline check licenses bans sources
}

stage interop "etcd 3.5's tools against our files and server" "debian" "$rust python3 jq"
stage_interop() {
  once build_release
  await_job etcd35
  tests/interop/files "$bin" "$go35"
  tests/interop/shell/run "$bin" "$go35"
  tests/interop/etcdctl "$bin" "$go35"
}

stage mixed "mixed clusters with etcd 3.5 and 3.7" "debian" "$rust go python3 openssl"
stage_mixed() {
  once build_release
  await_job etcd35
  await_job etcd37
  # Both versions at once, because these tests mostly wait for elections and restarts.
  start_job mixed37 0
  mixed_tests "$go35"
  await_job mixed37
}
job_mixed37() { mixed_tests "$go37"; }
mixed_tests() { # GO_BIN
  "$1/etcd" --version | sed -n 1p
  tests/interop/hashes "$bin" "$1"
  tests/interop/mixed "$bin" "$1"
  tests/interop/certificates "$bin" "$1"
}

stage encodings "non-canonical requests beside etcd 3.5 and 3.6" "debian" "$rust go"
stage_encodings() {
  local reference
  once build_release
  await_job etcd35
  await_job etcd36
  go -C tests/failover build -o "$work/failover"
  for reference in "$go35" "$go36"; do
    timeout 200 "$work/failover" -members "$bin/etcd,$bin/etcd,$reference/etcd" -rtt 0 -rounds 3 encodings
  done
}

stage handbook "the README, the handbooks and the Kubernetes manifest" "root mount netns" "$rust python3 ip jq openssl curl"
stage_handbook() {
  once build_release
  once build_load_tools
  timeout 120 tests/handbook/readme "$bin"
  timeout 600 tests/handbook/play target/release target/release/faults
  timeout 300 tests/handbook/operate target/release
  timeout 300 tests/packaging/kubernetes "$bin"
}

stage migrate "migration from etcd 3.5 and back" "debian root mount netns" "$rust python3 ip jq openssl"
stage_migrate() {
  once build_release
  once build_load_tools
  await_job etcd35
  timeout 600 tests/handbook/migrate "$bin" "$go35" target/release/faults
}

stage clients "Go, Python, Node and Rust clients, and h2spec" "debian" "$rust go python3 node npm protoc"
stage_clients() {
  once build_release
  await_job etcd35
  await_job rust-client
  tests/interop/run "$bin" "$go35"
}

stage embed "the embedding example, from outside the workspace" "" "$rust protoc"
stage_embed() {
  cargo fmt --manifest-path examples/embedded/Cargo.toml --check
  embedded clippy -- -D warnings
  embedded run
}

stage faults "fault injection, also in the production profile" "root mount netns tun" "$rust ip"
stage_faults() {
  once build_release
  once build_load_tools
  # The full set is --faults all --rounds 100.
  target/release/faults --etcd "$bin/etcd" --tls --members ours,ours,ours --faults smoke --rounds 2
  target/release/faults --etcd "$bin/etcd" --tls --production --faults kill-leader,kill-follower --rounds 10
}

stage faults-mixed "fault injection in mixed clusters with etcd 3.5 and 3.7" "debian root mount netns tun" "$rust go ip"
stage_faults_mixed() {
  local reference
  once build_release
  once build_load_tools
  await_job etcd35
  await_job etcd37
  for reference in "$go35" "$go37"; do
    "$reference/etcd" --version | sed -n 1p
    # In three rounds, each member leads once.
    target/release/faults --etcd "$bin/etcd" --go "$reference/etcd" --tls --members ours,go,ours --faults kill-either --rotate-leader --rounds 3
  done
}

stage failover "failover with etcd's Go client, also in a mixed cluster" "" "$rust go openssl"
stage_failover() {
  once build_release
  await_job etcd37
  go -C tests/failover build -o "$work/failover"
  local ours=$bin/etcd,$bin/etcd,$bin/etcd
  timeout 200 "$work/failover" -members "$ours" -tls -faults kill,freeze -rounds 2 -strict gap
  timeout 200 "$work/failover" -members "$ours" -rounds 12 stable
  timeout 200 "$work/failover" -members "$ours" fence
  timeout 200 "$work/failover" -members "$go37/etcd,$go37/etcd,$go37/etcd" fence
  timeout 200 "$work/failover" -members "$bin/etcd,$bin/etcd,$go37/etcd" -faults kill,freeze,partition -rounds 6 once
}

stage doctor "etcdctl doctor on clusters with injected faults" "root ptrace cgroup" "$rust go openssl strace faketime"
stage_doctor() {
  once build_release
  await_job etcd37
  go -C tests/doctor build -o "$work/doctor"
  # A busy machine can add a real fault of its own, so each fault gets up to three clusters.
  timeout 400 "$work/doctor" -ours "$bin" -go "$go37" -any -runs 3 -parallel 8
  timeout 200 "$work/doctor" -ours "$bin" -go "$go37" -any -runs 3 -on-etcd slow-disk one-way-link dead-member unequal-flags
}

stage console "the web console in Chromium" "" "$rust node npm chromium"
stage_console() {
  once build_release
  timeout 300 tests/console/run "$bin"
}

stage bench "the benchmarks' scenarios, briefly" "" "$rust go openssl"
stage_bench() {
  once build_release
  once build_load_tools
  # Both sides are ours: this checks results and leases, and compares no time.
  target/release/bench --go "$bin" --ours "$bin" --tls --rounds 1 --seconds 12 production
  go -C bench/goclient build -o "$work/goclient"
  timeout 200 "$work/goclient" -go "$bin" -ours "$bin" -production target/release/production -rounds 1 \
    kubernetes,production,rate=100,seconds=4 small,seconds=1 restart,megabytes=10 etcdctl,tls,calls=2
}

# Last, because its background job compiles the Kubernetes client libraries.
stage vet "go vet" "" "go"
stage_vet() { await_job vet; }
