#!/usr/bin/env bash
# Tests the contract of docs/start/container.md with Podman, as root.
#
#   chaos-tests/container/run.sh IMAGE.oci.tar [OPTION_OF_PODMAN...]
#
# Podman gets its own storage, mount namespace and network namespace, so the machine's containers and firewall do not change.
set -euo pipefail
[ $# -ge 1 ] || { sed -n '2,6s/^# \?//p' "$0" >&2; exit 2; }
[ "${ISOLATED_PROCESS:-}" = $$ ] || ISOLATED_PROCESS=$$ exec unshare --mount --net "$0" "$@"

fail() {
    echo "FAILED: $*" >&2
    exit 1
}
for tool in podman kubectl curl python3 ip nsenter pgrep; do
    command -v $tool >/dev/null || fail "$tool is missing"
done
archive=$(realpath "$1") options=("${@:2}") port=7509 data=/var/lib/trireme/local
cd "$(dirname "$0")"
work=$(mktemp -d "${TMPDIR:-/var/tmp}/trireme-container.XXXXXX")
for directory in /run /var/lib /dev/shm; do mount -t tmpfs tmpfs $directory; done
ip link set lo up
unset http_proxy https_proxy all_proxy HTTP_PROXY HTTPS_PROXY ALL_PROXY

engine() {
    podman --root "$work/storage" --network-config-dir "$work/networks" --cgroup-manager cgroupfs --events-backend file \
        "${options[@]}" "$@"
}

finish() {
    local status=$?
    set +e
    if [ $status -ne 0 ]; then
        engine logs --tail 60 cluster
        tail -n 15 "$work"/storage/volumes/*/_data/local/log/*.log
    fi
    jobs -p | xargs -r kill
    engine rm --all --force --time 0 >/dev/null
    umount --quiet --lazy "$work/storage/overlay"
    rm -rf --one-file-system "$work"
    find /sys/fs/cgroup -depth -type d -path "*/${work##*/}*" -delete
    exit $status
}
trap finish EXIT

# Podman's default limits exceed the hard limits of some machines. The name server is that of a network of Docker.
run() {
    engine run --pull never --log-driver k8s-file --cgroup-parent "/${work##*/}" --dns 127.0.0.11 \
        --ulimit nofile=16384:16384 --ulimit nproc=16384:16384 "$@"
}
inside() { engine exec --interactive cluster trireme "$@"; }
field() { engine inspect --format "{{.$1}}" cluster; }
api() {
    kubectl --kubeconfig "$work/kubeconfig" --cache-dir "$work/cache" --server "https://127.0.0.1:$port" --namespace hello "$@"
}

# Usage: prints PATTERN COMMAND...
prints() {
    local text
    if ! text=$("${@:2}" 2>&1) || ! grep -qE -- "$1" <<<"$text"; then
        echo "expected /$1/ from ${*:2}: $text" >&2 && return 1
    fi
}
fails() { ! "$@"; }
eventually() {
    local deadline=$((SECONDS + ${WAIT_SECONDS:-120}))
    until "$@" >"$work/attempt" 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "$*: $(cat "$work/attempt")"
        [ "$1" = has_exited ] || ! has_exited || fail "the container has exited"
        sleep 0.5
    done
}
has_exited() { [ "$(field State.Running)" = false ]; }
has_started_times() { [ "$(engine logs cluster 2>&1 | grep -cx 'Trireme is ready.')" -eq "$1" ]; }
serves() { prints 'hello-' curl -fsS --max-time 5 -H 'Host: hello.localhost' http://127.0.0.1:18080/; }
# Prints the machine's IDs of those processes of the container that match the options of pgrep.
processes() { pgrep --ns "$(field State.Pid)" --nslist pid "$@"; }

commands_need_no_privileges() {
    prints '^trireme ' run --rm "$image" --version
    run --detach --name cluster --publish "127.0.0.1:$port:6443" "$image" server --tls-san 127.0.0.1
    eventually engine cp cluster:/var/lib/trireme/server/admin.kubeconfig "$work/kubeconfig"
    eventually api get namespace default
    engine rm --force --volumes cluster
}

missing_requirements_are_named() {
    prints --privileged fails run --rm --timeout 60 "$image"
    prints --privileged fails run --rm --timeout 60 --cap-add ALL "$image"
    prints 'invalid --tls-san' fails run --rm --timeout 60 --privileged "$image" local up --foreground --tls-san a:1
    if [ -d "$work/storage/overlay-layers" ]; then
        prints 'on a volume' fails run --rm --timeout 60 --privileged --image-volume ignore "$image"
    fi
}

the_default_command_runs_until_down() {
    run --detach --name cluster --privileged "$image"
    eventually has_started_times 1
    prints node-2 inside status
    # The end of the container may kill the command.
    inside local down || true
    eventually has_exited
    prints '^0$' field State.ExitCode
    engine rm --volumes cluster
}

# Usage: start_cluster CERTIFICATE_NAME OPTION_OF_RUN...
start_cluster() {
    run --detach --name cluster --privileged --volume data:/var/lib/trireme --publish "127.0.0.1:$port:6443" \
        --publish 127.0.0.1:18080:18080 --volume "$(realpath ../../deploy/examples):/etc/trireme/manifests:ro" "${@:2}" \
        "$image" local up --foreground --servers 1 --nodes 1 --tls-san "$1"
    eventually has_started_times 1
    engine cp "cluster:$data/admin.kubeconfig" "$work/kubeconfig"
    prints ' Ready ' api --tls-server-name "$1" get nodes
}

manifests_answer_on_mapped_ports() {
    start_cluster engine.test
    eventually api create ingress hello --rule 'hello.localhost/*=hello:80'
    eventually serves
}

an_imported_image_runs() {
    inside image import - <"$archive"
    api run imported --image "$image" --restart Never -- --version
    eventually prints '^trireme ' api logs imported
}

pods_reach_a_resolver_on_loopback() {
    nsenter --net --target "$(field State.Pid)" python3 name_server.py &
    eventually prints 192.0.2.7 api exec deployment/hello -- nslookup database.example.com.
    kill $!
}

pods_stay_below_the_cgroup_of_the_container() {
    local id groups
    id=$(sed -n 's/.*"id": "\(.*\)".*/\1/p' "$work/storage/volumes/data/_data/local/cluster.json")
    # In a hybrid layout, an engine need not use the unified hierarchy.
    groups=$(find /sys/fs/cgroup -ignore_readdir_race -type d -name "trireme-$id" ! -path '*/unified/*')
    fails grep -v "$(field Id)" <<<"$groups"
}

exited_processes_are_restarted_and_reaped() {
    local pid
    for name in server agent balancer; do
        pid=$(processes --oldest --full "^/usr/bin/trireme $name ")
        kill -KILL "$pid"
        eventually test ! -e "/proc/$pid"
        eventually prints "^Restarted ${name/agent/node}" engine logs cluster
    done
    eventually serves
}

a_second_container_is_refused() {
    prints 'another container' fails run --rm --timeout 60 --privileged --volume data:/var/lib/trireme "$image"
}

a_reset_keeps_the_container() {
    inside local save
    api delete ingress hello
    inside local reset
    eventually serves
}

the_cluster_survives_a_stop_and_a_kill() {
    engine stop --time 60 cluster
    prints '^0$' field State.ExitCode
    engine start cluster
    eventually has_started_times 2
    eventually serves
    engine kill cluster
    engine wait cluster
    engine start cluster
    eventually has_started_times 3
    eventually serves
}

a_new_container_sees_the_cgroups_of_the_host() {
    engine rm --force --time 0 cluster
    start_cluster other.test --cgroupns host
    eventually serves
    pods_stay_below_the_cgroup_of_the_container
}

exec </dev/null
engine load --quiet --input "$archive"
image=$(engine images --format '{{.Repository}}:{{.Tag}}')
[[ $image == localhost/trireme:* ]] || fail "the image is named $image"
for step in commands_need_no_privileges missing_requirements_are_named the_default_command_runs_until_down \
    manifests_answer_on_mapped_ports an_imported_image_runs pods_reach_a_resolver_on_loopback \
    pods_stay_below_the_cgroup_of_the_container exited_processes_are_restarted_and_reaped a_second_container_is_refused \
    a_reset_keeps_the_container the_cluster_survives_a_stop_and_a_kill a_new_container_sees_the_cgroups_of_the_host; do
    echo "+ $step"
    $step
done
echo "All steps passed after $SECONDS s."
