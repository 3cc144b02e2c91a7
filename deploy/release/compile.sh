#!/bin/sh
# Compiles a statically linked program without symbols, and without paths or times of this machine. Prints its path.
#
#   deploy/release/compile.sh ARCHITECTURE [--instrument DIRECTORY | --profile FILE]
#
# --instrument: the program writes counters for a profile to DIRECTORY. --profile: it is optimised for the profile in FILE.
# Both paths are absolute.
set -eu
case $#:${2:-} in
    1: | 3:--instrument | 3:--profile) ;;
    *) sed -n '2,7s/^# \{0,1\}//p' "$0" >&2 && exit 2 ;;
esac
cd "$(dirname "$0")/../.."
target_dir=$(realpath -m "${CARGO_TARGET_DIR:-target}")
cargo_home=${CARGO_HOME:-$HOME/.cargo}
flags="-C target-feature=+crt-static --remap-path-prefix=$cargo_home=/cargo --remap-path-prefix=$target_dir=/target"
link_flags="-C strip=symbols"
case $1 in
    amd64)
        target=x86_64-unknown-linux-gnu
        # Merges identical functions, and packs the relocations of the position-independent program.
        link_flags="$link_flags -C link-arg=-Wl,--icf=all -C link-arg=-Wl,-z,pack-relative-relocs"
        ;;
    arm64)
        target=aarch64-unknown-linux-gnu
        # Static programs for arm64 are not position-independent. Code that is could overflow glibc's offset table.
        flags="$flags -C relocation-model=static"
        ;;
    *) echo "$0: unknown architecture $1: must be amd64 or arm64" >&2 && exit 1 ;;
esac
if [ "${2:-}" = --instrument ]; then
    flags="$flags -C profile-generate=$3"
    # The counters are in the crates already. Optimising the whole program would take longer than it saves.
    link_flags="$link_flags -C opt-level=0"
elif [ "${2:-}" = --profile ]; then
    # Named by its content: cargo would not notice that a file was replaced by an older one.
    profile=$target_dir/pgo/$(sha256sum <"$3" | cut -d' ' -f1)
    mkdir -p "$profile"
    tar --no-same-owner -xzf "$3" -C "$profile" counts.profdata
    flags="$flags -C profile-use=$profile/counts.profdata"
fi
if [ "$1" != "$(dpkg --print-architecture)" ]; then
    # The variable is for the program of the built-in images.
    export RUSTC_LINKER="${target%%-*}-linux-gnu-gcc"
    link_flags="$link_flags -C linker=$RUSTC_LINKER"
fi
# shellcheck disable=SC2086
SOURCE_DATE_EPOCH=0 CFLAGS="-ffile-prefix-map=$cargo_home=/cargo" RUSTFLAGS="$flags" \
    cargo rustc --profile distribution --locked --target "$target" --package trireme --bin trireme -- $link_flags
echo "$target_dir/$target/distribution/trireme"
