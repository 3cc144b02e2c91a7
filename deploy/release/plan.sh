#!/bin/sh
# Prints the Plans for system-upgrade-controller that upgrade a cluster to an image.
#
#   deploy/release/plan.sh VERSION NAME@sha256:DIGEST
set -eu
case $#:${2:-} in
    2:*@sha256:*) ;;
    *) sed -n '2,4s/^# \{0,1\}//p' "$0" >&2 && exit 2 ;;
esac
# The controller runs a Plan again when its version changes, but not when only its image does.
version=$1-$(printf %.12s "${2#*@sha256:}")
sed "s|@VERSION@|$version|; s|@IMAGE@|$2|" "$(dirname "$0")/plan.yaml"
