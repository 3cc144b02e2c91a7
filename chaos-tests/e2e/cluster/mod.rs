//! Local clusters, started by `trireme local up`. Each file has the steps of one topic.
//!
//! The steps of [`STEPS`] share a cluster of three servers and two nodes. A second cluster shows what faults do to running
//! applications (`outages/`), a third one has IPv6 (`networking/dual_stack.rs`), and a fourth one is watched with Prometheus and the
//! console (`observability/`). Nodes with kubelets join a fifth one (`kubelet/`). Most tests of `undo/`, and those of `volume_data/`, `rehearse/`, `verdict/` and `soak/`, have clusters of their own.

mod admin;
mod clients;
mod commands;
mod failover;
mod images;
mod kubelet;
mod laptop;
mod networking;
mod nodes;
mod observability;
mod outages;
mod rehearse;
mod security;
mod soak;
pub(crate) mod support;
mod undo;
mod verdict;
mod volume_data;
mod why;
mod workloads;

use libtest_mimic::Trial;

use crate::steps::{self, Group};
use support::local::Cluster;

type Step = fn(&Cluster);

const STEPS: &[(&str, Step)] = &[
    ("invalid_arguments", commands::errors::invalid_arguments),
    ("get_and_describe", workloads::hello::inspect),
    ("invalid_manifests", commands::errors::invalid_manifests),
    ("services", networking::network::services),
    ("closed_firewall", why::closed_firewall),
    ("network_policies", networking::network::policies),
    ("custom_dns", networking::network::custom_dns),
    ("load_balancers", networking::network::load_balancers),
    ("images", images::import_and_pull),
    ("ingress_and_gateway", networking::gateways::all),
    ("drains", workloads::drains::fail_no_request),
    ("configuration_changes", workloads::configuration_changes::roll_once),
    ("rollouts_fail_no_request", workloads::rollouts::fail_no_request),
    ("exec_logs_and_port_forward", workloads::containers::streams),
    ("open_files", workloads::containers::open_files),
    ("container_restarts", workloads::containers::restarts),
    ("pod_features", workloads::containers::features),
    ("volumes", workloads::storage::keeps_data),
    ("undo_changes", undo::manual::changes),
    ("undo_deletions", undo::manual::deletions),
    ("delete_protection", security::protection::refuses_deletions),
    ("kept_volumes", security::protection::data_comes_back),
    ("autoscaler", workloads::autoscaling::under_load),
    ("preemption", workloads::scheduling::preemption),
    ("resource_claims", workloads::scheduling::resource_claims),
    ("gang_scheduling", workloads::scheduling::gang),
    ("controller_threads", workloads::scheduling::own_threads),
    ("why", why::broken_objects),
    ("why_connection", why::connection::agrees_with_connections),
    ("why_drain", why::drain::agrees_with_a_drain),
    ("context_namespace", commands::contexts::select_the_namespace),
    ("kubectl_commands", workloads::verbs::all),
    ("authentication", security::identity::all),
    ("admission", security::admission::all),
    ("self_signed_webhook", |cluster| security::webhook::is_called_on(cluster, "node-1")),
    ("fairness_and_rotation", security::governance::all),
    ("secret_encryption", security::secrets::all),
    ("python_client", clients::python),
    ("kill_leader", failover::leader),
    ("kill_agent", failover::agent),
    ("kill_shim", workloads::survival::shim),
    ("pod_certificates", security::pod_certificates::all),
    ("remove_node", nodes::remove),
    ("kill_all", failover::up_restarts_all),
    ("members_and_snapshots", admin::members_and_snapshots),
    ("lost_data_directory", admin::lost_data_dir),
    ("lost_quorum", admin::lost_quorum),
];

/// Starts a cluster with what all steps may use: the example application, the image [`images::BUSYBOX`], the namespace `box`.
fn start(options: &[&str]) -> Cluster {
    // Without these, each step would start a cluster in vain.
    let image = support::oci::busybox();
    support::tools::kubectl();
    let cluster = Cluster::up_with(options);
    images::import(&cluster, &image);
    cluster.k("create namespace box");
    workloads::hello::deploy(&cluster);
    cluster
}

pub fn tests() -> Vec<Trial> {
    let group = Group::new("cluster", || start(&[]));
    let mut tests: Vec<_> = STEPS.iter().map(|(name, step)| group.step(name, step)).collect();
    tests.extend(workloads::rollouts::SLOW_STEPS.map(|(name, step)| group.step(name, step)));
    tests.push(group.end("down_leaves_no_trace", Cluster::down_leaves_no_trace));
    tests.push(steps::test(
        "sandbox::an_interrupted_run_leaves_no_trace",
        commands::interruption::leaves_no_trace,
    ));
    tests.push(steps::test("kind_file::nodes_and_their_files", commands::kind_file::nodes_and_their_files));
    tests.push(steps::test("own_images::load_and_push", commands::own_images::load_and_push));
    tests.push(steps::test("rootless::a_user_runs_a_cluster", commands::rootless::all));
    tests.push(steps::test("rootless::one_rule_selects_the_cluster", commands::selection::all));
    tests.extend(undo::tests());
    tests.extend(volume_data::tests());
    tests.extend(rehearse::tests());
    tests.extend(verdict::tests());
    tests.extend(soak::tests());
    tests.push(steps::test("names::a_named_cluster_has_a_context_and_shrinks", commands::names::all));
    tests.extend(outages::tests());
    tests.push(steps::test("saved::reset_clone_and_copy", commands::saved::reset_clone_and_copy));
    tests
        .push(steps::test("foreground::restarts_processes_and_stops_at_a_signal", commands::foreground::all));
    // These enter other namespaces.
    let on_own_thread = |test: fn()| {
        move || std::thread::spawn(test).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    };
    tests.push(steps::test(
        "dual_stack::the_host_reaches_the_cluster",
        on_own_thread(networking::dual_stack::all),
    ));
    tests.push(steps::test("laptop::a_cluster_follows_the_network_of_its_host", on_own_thread(laptop::all)));
    tests.push(steps::test("sites::nodes_behind_nat_need_only_outgoing_connections", networking::sites::all));
    tests.extend(observability::tests());
    tests.extend(kubelet::tests());
    tests.push(steps::test("files::are_read_as_people_write_them", commands::files::all));
    tests.push(steps::test(
        "files::a_process_names_the_directory_of_the_node",
        commands::kubelet_process::all,
    ));
    tests
}
