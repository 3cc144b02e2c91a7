#!/usr/bin/env bash
# Runs a program of another project against a local cluster, as root.
#
#   chaos-tests/add-ons/run.sh TRIREME argocd
#   chaos-tests/add-ons/run.sh TRIREME kr8s [OPTION_OF_PYTEST...]
#
# It installs packages into the tests' cache first. All else runs in a network namespace without a route out.
set -euo pipefail
[[ ${2:-} =~ ^(argocd|kr8s)$ ]] || { sed -n '2,7s/^# \?//p' "$0" >&2; exit 2; }
here=$(dirname "$(realpath "$0")")
argocd=${XDG_CACHE_HOME:-$HOME/.cache}/trireme-tests/argocd-3.4.3
kr8s=${XDG_CACHE_HOME:-$HOME/.cache}/trireme-tests/kr8s-0.20.15

require() {
    for tool in "$@"; do
        command -v "$tool" >/dev/null || { echo "$0: $tool is missing" >&2; exit 1; }
    done
}

install_argocd() {
    require git micromamba
    [ -x "$argocd/bin/argocd" ] || micromamba create --quiet --yes --prefix "$argocd" --channel conda-forge argocd-cli=3.4.3 redis-server
}

install_kr8s() {
    require busybox
    [ ! -d "$kr8s/kr8s-0.20.15" ] || return 0
    python3 -m venv --clear "$kr8s"
    # Tests fail with later versions of httpx-ws and kubernetes. The other clients are for the tests of conversions.
    "$kr8s/bin/pip" install --quiet kr8s==0.20.15 'httpx-ws<0.8' pytest pytest-asyncio pytest-timeout pytest-rerunfailures trio \
        'kubernetes<36' kubernetes-asyncio kubernetes-validate lightkube pykube-ng
    "$kr8s/bin/pip" download --quiet --no-deps --no-binary kr8s --dest "$kr8s" kr8s==0.20.15
    tar -xzf "$kr8s/kr8s-0.20.15.tar.gz" -C "$kr8s"
}

run_argocd() {
    PATH=$argocd/bin:$PATH python3 "$here/argocd.py"
}

run_kr8s() {
    cd "$kr8s/kr8s-0.20.15"
    PYTHONPATH=$here "$kr8s/bin/python" -m pytest -p pytest_kind -p no:cacheprovider --override-ini addopts= --quiet -rfEs kr8s/tests "$@"
}

if [ "${ISOLATED_PROCESS:-}" != $$ ]; then
    require kubectl python3 ip
    "install_$2"
    ISOLATED_PROCESS=$$ exec unshare --mount --net "$0" "$@"
fi
ip link set lo up
unset http_proxy https_proxy all_proxy HTTP_PROXY HTTPS_PROXY ALL_PROXY
work=$(mktemp -d "${TMPDIR:-/var/tmp}/trireme-add-ons.XXXXXX")
chmod 755 "$work"
TRIREME=$(realpath "$1")
export TRIREME TRIREME_EGRESS=false TMPDIR=$work KUBECONFIG=$work/cluster/admin.kubeconfig TRIREME_DATA=$work/cluster TRIREME_CACHE_DIR=$work/cache PYTHONDONTWRITEBYTECODE=1
trap '"$TRIREME" local down --purge --data-dir "$TRIREME_DATA"; rm -rf --one-file-system "$work"' EXIT
"$TRIREME" local up --data-dir "$TRIREME_DATA"
"run_$2" "${@:3}"
