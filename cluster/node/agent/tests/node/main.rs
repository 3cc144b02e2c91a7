//! Complete node with real containers and an in-memory API: its pods and its kubelet API.

mod cgroups;
mod contact;
mod cri;
mod devices;
mod handlers;
mod images;
mod iscsi;
mod logs;
mod mounts;
mod node;
mod pods;
mod pressure;
mod rootless;
mod serving;
mod shutdown;
mod support;
mod survival;
mod trials;
mod volume_jobs;
mod volumes;

test_support::sandbox!(
    "cgroups::" => "create cgroups",
    "contact::a_boot_without" => "simulate a reboot through cgroups",
    "cri::security_agents" => "set limits",
    "devices::a_claim_" => "create a device",
    "handlers::" => "run gVisor",
    "images::images_needed_by_pods" => "simulate a reboot through cgroups",
    "iscsi::" => "create loop devices",
    "mounts::a_hung_server" => "mount NFS volumes",
    "mounts::after_a_reboot" => "mount NFS volumes",
    "mounts::lost_mounts" => "mount NFS volumes",
    "pods::the_process_limit" => "set limits",
    "survival::a_completed_pod" => "simulate a reboot through cgroups",
    "survival::pods_and_their_volumes" => "simulate a reboot through cgroups",
    "volumes::blank_local_devices" => "create loop devices",
    "volumes::block_volumes" => "create a device",
    "volumes::local_devices_in_use" => "create loop devices";
    rootless: [""]
);
