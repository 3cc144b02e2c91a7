#!/bin/sh
# Builds the release files of this commit in target/dist. The same commit, toolchain and profile give the same bytes.
#
#   deploy/release/build.sh [amd64[=PROFILE]] [arm64[=PROFILE]]      default: the architecture of this machine
#
# PROFILE is written by train.sh, for profile-guided optimisation. It becomes one of the release files.
set -eu
native=$(dpkg --print-architecture)
[ $# -gt 0 ] || set -- "$native"
amd64_profile='' arm64_profile=''
for argument; do
    case $argument in
        amd64 | arm64) ;;
        amd64=*) amd64_profile=$(realpath -e "${argument#*=}") ;;
        arm64=*) arm64_profile=$(realpath -e "${argument#*=}") ;;
        *) echo "$0: unknown architecture ${argument%%=*}: must be amd64 or arm64" >&2 && exit 1 ;;
    esac
done
cd "$(dirname "$0")/../.."
target_dir=$(realpath -m "${CARGO_TARGET_DIR:-target}")

profile_of() {
    if [ "$1" = amd64 ]; then echo "$amd64_profile"; else echo "$arm64_profile"; fi
}

compile() {
    profile=$(profile_of "$1")
    deploy/release/compile.sh "$1" ${profile:+--profile "$profile"}
}

for profile in "$amd64_profile" "$arm64_profile"; do
    case $profile in
        "$target_dir"/dist/*) echo "$0: move $profile to another directory: this one is emptied" >&2 && exit 1 ;;
    esac
done
# The program for this machine prints the version, the completions and the example configurations.
runnable=$(compile "$native")
rm -rf "$target_dir/dist"
for argument; do
    architecture=${argument%%=*}
    program=$(compile "$architecture")
    PGO_PROFILE=$(profile_of "$architecture") deploy/release/package.sh "$program" "$architecture" "$target_dir/dist" "$runnable"
done
