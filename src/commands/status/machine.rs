//! Status of this machine's server or agent of a real cluster.

use std::path::Path;

use anyhow::{Result, anyhow};
use client::{Api, kube};
use k8s_openapi::api::core::v1::Node;
use why::{Answer, Name};

use super::overview::with_timeout;
use super::rows::{Role, Row, State};
use super::{Overview, Report};
use host::data_dir::{KUBECONFIG_FILE, Kind};
use host::process::Process;
use host::process::record::ProcessRecord;

pub(super) async fn report(dir: &Path, kind: Kind) -> Report {
    let (role, object, unit) = match kind {
        Kind::Agent => (Role::Node, "node", "trireme-agent"),
        Kind::Server | Kind::LocalCluster => (Role::Server, "server", "trireme-server"),
    };
    let path = ProcessRecord::path(dir);
    let help = format!("Read its log: journalctl -u {unit} || tail /var/log/{unit}.log");
    let overview = match ProcessRecord::read(dir) {
        None => {
            let doubt = format!("{} does not exist", path.display());
            Overview::with_answer(Answer::unknown(
                Name::new(object, "", ""),
                doubt,
                "Restart the server or agent to create it.",
            ))
        }
        Some(record) => {
            let mut overview = match role {
                _ if matches!(Process::find(&path), Ok(None)) => {
                    let name = Name::new(object, "", &record.name);
                    Overview::with_answer(Answer::broken(
                        name,
                        "its process has stopped",
                        format!("Start it. {help}"),
                    ))
                }
                Role::Node => {
                    of_node(dir, &record).await.unwrap_or_else(|error| Overview::silent(&error, &help))
                }
                Role::Server | Role::Balancer => Overview::read(server_client(dir), &help).await,
            };
            let row = own_row(&mut overview, role, &record).with_process(&path);
            overview.with_own_rows(vec![row], &help)
        }
    };
    let kubeconfig = (kind == Kind::Server).then(|| dir.join(KUBECONFIG_FILE));
    Report { name: None, data_dir: dir.to_owned(), kubeconfig, overview }
}

fn own_row(overview: &mut Overview, role: Role, record: &ProcessRecord) -> Row {
    let reported = overview.take(|row| row.role == role && (row.has_responded || role == Role::Node));
    let has_members = overview.processes.iter().any(|row| row.role == Role::Server);
    let is_removed = reported.is_none() && has_members;
    let mut row = reported.unwrap_or_else(|| Row::new(role, "", ""));
    row.name.clone_from(&record.name);
    if is_removed {
        row.state = State::NotMember;
    }
    if let (Role::Server, Some(url)) = (role, record.urls.first()) {
        url.trim_start_matches("https://").clone_into(&mut row.address);
    }
    row
}

fn server_client(dir: &Path) -> Result<kube::Client> {
    let keys = crate::commands::admin::connect::server_endpoints(dir)?;
    kubeconfig::Cluster::from_keys(keys)?.client(crate::support::release::USER_AGENT)
}

/// Returns the answers for a node and its parts. The node's own credentials suffice.
pub async fn answers_of_node(client: &kube::Client, node: &Node) -> Result<Vec<Answer>> {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let answer = why::explain(client.clone(), ["node", "", name].map(str::to_owned)).await;
    let mut answers = vec![answer.map_err(|status| anyhow!("{}", status.message))?];
    answers.extend(why::parts_of_node(node, jiff::Timestamp::now()));
    Ok(answers)
}

/// Authenticates as the node, which is allowed to read its own Node object and its pods.
async fn of_node(dir: &Path, record: &ProcessRecord) -> Result<Overview> {
    let client = crate::daemons::agent::node_client(dir, record.urls.clone())?;
    let node = with_timeout(async { Ok(Api::<Node>::all(client.clone()).get(&record.name).await?) }).await?;
    let answers = answers_of_node(&client, &node).await?;
    let note = "The verdict is only on this node. For that on the cluster, run `trireme status` on a server, or with --kubeconfig.";
    Ok(Overview {
        processes: vec![Row::of_node(&node)],
        messages: vec![note.to_owned()],
        urls: Vec::new(),
        verdict: why::Report::new("", &answers),
    })
}
