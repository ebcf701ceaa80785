# Describes the architecture to pack for: $QUORATE_ARCH, or this machine's. Only arm64 can be built on another one.
# shellcheck shell=bash disable=SC2034
architecture=${QUORATE_ARCH:-$(dpkg --print-architecture)}
triple=$(rustc -vV | sed -n 's/^host: //p')
# The prefix of the compiler and binutils, and the command that runs the binaries.
cross='' emulator=()
if [[ $architecture != "$(dpkg --print-architecture)" ]]; then
  [[ $architecture == arm64 ]] || { echo "cannot build for $architecture on this machine"; exit 1; }
  triple=aarch64-unknown-linux-gnu cross=aarch64-linux-gnu- emulator=(qemu-aarch64)
  for program in "${cross}gcc" "${emulator[0]}"; do
    command -v "$program" >/dev/null || { echo "arm64 needs the packages gcc-aarch64-linux-gnu, libc6-dev-arm64-cross and qemu-user"; exit 1; }
  done
  export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=${cross}gcc
fi

version_of() { "${emulator[@]}" "$1/etcd" --version | sed -n "s/^$2: //p"; } # DIRECTORY LABEL
