#!/bin/bash
# Process 1 of a machine that consists of namespaces. Arguments: its directory, host name and cgroup.
# It does what systemd and the packages of containerd and the kubelet would do.
set -euo pipefail
dir=$1 cgroup=$3
hostname "$2"
for path in /etc /opt /usr/libexec; do
    mkdir -p "$dir/upper$path" "$dir/work$path"
    mount -t overlay overlay -o "lowerdir=$path,upperdir=$dir/upper$path,workdir=$dir/work$path" "$path"
done
for path in /var/lib /var/log; do
    mkdir -p "$dir$path"
    mount --bind "$dir$path" "$path"
done
mount -t tmpfs tmpfs /run
rm -rf /etc/kubernetes /etc/cni /etc/containerd /etc/trireme /etc/resolv.conf /opt/cni
echo "nameserver 192.0.2.53" >/etc/resolv.conf
# The kubelet would change these settings of the real kernel.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
done
mount --make-rshared /
echo 1 >/proc/sys/net/ipv4/ip_forward
while read -r _ root type _; do
    case $type in cgroup | cgroup2) mkdir -p "$root/$cgroup" ;; esac
done </proc/mounts

mkdir -p /etc/containerd /etc/kubernetes/patches
cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:e2e"
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/opt/cni/bin"
[plugins."io.containerd.grpc.v1.cri".registry]
config_path = "/etc/containerd/certs.d"
END
cat >/etc/kubernetes/patches/kubeletconfiguration+merge.yaml <<END
cgroupDriver: cgroupfs
cgroupRoot: /$cgroup
failCgroupV1: false
failSwapOn: false
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 100Mi}
END
echo booted

while sleep 0.5; do
    [ -f /var/lib/kubelet/config.yaml ] || continue
    # shellcheck disable=SC2046
    kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf \
        --config=/var/lib/kubelet/config.yaml $(cut -d'"' -f2 /var/lib/kubelet/kubeadm-flags.env) >>"$dir/kubelet.log" 2>&1 || true
done
