#!/bin/sh
# Replaces `mount` for NFS. The exports are directories beside this script's directory: `NAME.down` refuses mounts,
# and `NAME.hung` never answers.
eval "source=\${$(($# - 1))} target=\${$#}"
# shellcheck disable=SC2154
export=$(dirname "$0")/..${source#*:}
[ ! -e "$export.hung" ] || { echo $$ >>"$export.hung" && exec sleep 1000; }
[ ! -e "$export.down" ] || { echo "Connection refused" && exit 32; }
# shellcheck disable=SC2154
PATH=${PATH#*:} exec mount --bind "$export" "$target"
