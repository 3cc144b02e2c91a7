//! Status of this machine's server or agent of a real cluster.

use std::path::Path;

use anyhow::Result;
use client::Api;
use k8s_openapi::api::core::v1::Node;

use super::{Report, State, backups, row, unfenced, volume_lines, with_timeout};
use host::data_dir::{KUBECONFIG_FILE, Kind};
use host::process::Process;
use host::process::record::ProcessRecord;

/// Returns one row, and a hint if the API does not respond.
pub(super) fn report(dir: &Path, kind: Kind, runtime: &tokio::runtime::Runtime) -> Report {
    let path = ProcessRecord::path(dir);
    let Some(record) = ProcessRecord::read(dir) else {
        let message = format!("{} does not exist: restart the server or agent to create it.", path.display());
        return Report { data_dir: dir.to_owned(), messages: vec![message], ..Report::default() };
    };
    let is_running = !matches!(Process::find(&path), Ok(None));
    let state = match kind {
        _ if !is_running => Ok(State::default()),
        Kind::Agent => with_timeout(runtime, node_state(dir, &record)),
        Kind::Server | Kind::LocalCluster => with_timeout(runtime, server_state(dir)),
    };
    // A separate request: without a quorum, a server still reports the members.
    let backups = match kind {
        Kind::Server if is_running && state.is_ok() => with_timeout(runtime, backup_lines(dir)),
        _ => Ok(Vec::new()),
    };
    let address = match kind {
        Kind::Agent => "",
        Kind::Server | Kind::LocalCluster => {
            record.urls.first().map_or("", |url| url.trim_start_matches("https://"))
        }
    };
    let unknown = State { state: "unknown", release: String::new() };
    let processes = vec![row(&path, &record.name, address, state.as_ref().unwrap_or(&unknown))];
    let mut messages = backups.as_ref().cloned().unwrap_or_default();
    if is_running && state.is_ok() && backups.is_ok() {
        if kind == Kind::Server {
            messages.extend(volume_lines(runtime, || server_client(dir)));
        }
        messages.extend(match kind {
            Kind::Agent => unfenced::lines(runtime, Some(record.name.as_str()), || {
                crate::daemons::agent::node_client(dir, record.urls.clone())
            }),
            Kind::Server | Kind::LocalCluster => unfenced::lines(runtime, None, || server_client(dir)),
        });
    }
    messages.extend(state.err().or(backups.err()).map(|error| format!("The API does not respond: {error}.")));
    let kubeconfig = (kind == Kind::Server).then(|| dir.join(KUBECONFIG_FILE));
    Report { name: None, data_dir: dir.to_owned(), processes, urls: Vec::new(), kubeconfig, messages }
}

fn server_client(dir: &Path) -> Result<client::kube::Client> {
    let keys = crate::commands::admin::connect::server_endpoints(dir)?;
    kubeconfig::Cluster::from_keys(keys)?.client(crate::support::release::USER_AGENT)
}

async fn backup_lines(dir: &Path) -> Result<Vec<String>> {
    backups::lines(&server_client(dir)?).await
}

async fn server_state(dir: &Path) -> Result<State> {
    let client = server_client(dir)?;
    let response = super::members(&client).await?;
    let member = response.members.iter().find(|member| member.id == response.id);
    Ok(member.map_or(State { state: "not a member", release: String::new() }, State::of_server))
}

/// Authenticates as the node, which is allowed to read its own Node object.
async fn node_state(dir: &Path, record: &ProcessRecord) -> Result<State> {
    let client = crate::daemons::agent::node_client(dir, record.urls.clone())?;
    Ok(State::of_node(&Api::<Node>::all(client).get(&record.name).await?))
}
