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
mod serving;
mod shutdown;
mod support;
mod survival;
mod trials;
mod volumes;

test_support::sandbox!("" => "run pods");
