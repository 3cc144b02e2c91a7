#!/usr/bin/env bash
# Downloads and verifies a release, and starts a cluster. action.yml sets the variables.
set -euo pipefail
case $(uname -sm) in
    'Linux x86_64') architecture=amd64 ;;
    'Linux aarch64') architecture=arm64 ;;
    *) echo "::error::Trireme needs a Linux runner on x86-64 or arm64" && exit 1 ;;
esac
[[ $TAG == v[0-9]*.*.* ]] || { echo "::error::Set the input version to the tag of a release, such as v0.5.0"; exit 1; }
release=trireme-${TAG#v}-$architecture
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
gh release download "$TAG" --dir "$work" --pattern "$release.tar.gz" --pattern SHA256SUMS
(cd "$work" && sha256sum --check --ignore-missing SHA256SUMS && tar -xzf "$release.tar.gz")
sudo install "$work/$release/trireme" /usr/local/bin/
read -ra arguments <<<"${OPTIONS//$'\n'/ }"
# Ubuntu restricts user namespaces, and the limits of pods need cgroups. The context goes to the caller of sudo.
sudo --preserve-env=KUBECONFIG,TRIREME_CACHE_DIR /usr/local/bin/trireme local up --name "$NAME" "${arguments[@]}"
