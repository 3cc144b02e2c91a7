//! Collects the facts for a choice: it reads the target, and asks all nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use client::Api;
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt;
use kube::api::ListParams;
use rules::volume_transfer::{Place, Transfer, is_ready, place_of};

use crate::agents::{self, CallError};
use crate::backups::{self, ServerState};
use crate::choice::{Facts, NodeReport, Plan, Question, Subject, choose};
use crate::error::VolumeError;
use crate::identity::{Origin, Owner};
use crate::kinds::Backup;
use crate::protocol::{DataState, KeptDirectory};
use crate::records::Records;

/// Time limit for reading the target, and its addition for each volume.
const TARGET_TIMEOUT: Duration = Duration::from_secs(20);
const VOLUME_TIMEOUT: Duration = Duration::from_secs(1);
const CONCURRENCY: usize = 32;

/// Answers a question on a server.
pub async fn plan(state: &ServerState, question: &Question) -> Result<Plan, VolumeError> {
    let limit = TARGET_TIMEOUT + VOLUME_TIMEOUT * question.subjects.len() as u32;
    let refreshed = tokio::time::timeout(limit, refresh(state, question)).await;
    let mut facts = gather(&state.client, question).await?;
    match refreshed {
        Ok(Ok(id)) => (facts.is_target_unused, facts.target_id) = (id.is_none(), id.unwrap_or_default()),
        Ok(Err(error)) => facts.target_problem = Some(format!("cannot read the backup target: {error}")),
        Err(_) => facts.target_problem = Some("the backup target does not answer".to_owned()),
    }
    if !state.is_shared() {
        let running = Vec::from_iter(state.servers().await?.into_iter().map(|server| server.name));
        let servers = BTreeSet::from_iter(
            facts.records.iter().flat_map(|record| &record.backups).map(|backup| &backup.server),
        );
        let is_stopped = |name: &&String| !running.contains(name) && **name != state.options.server;
        // Another server may have all backups.
        facts.is_target_unused &= servers.iter().all(|name| **name == state.options.server);
        facts.stopped_servers = servers.into_iter().filter(is_stopped).cloned().collect();
    }
    facts.was_restored = (state.membership)().was_restored;
    let verdicts = question.subjects.iter().map(|subject| choose(question, subject, &facts)).collect();
    Ok(Plan { now: Timestamp::now(), verdicts })
}

/// Compares the records of the subjects with the target. Returns its ID, if it exists.
async fn refresh(state: &ServerState, question: &Question) -> Result<Option<String>, VolumeError> {
    backups::discover(state).await?;
    let mut names = Vec::from_iter(volumes(question).map(|volume| volume.name_any()));
    for subject in &question.subjects {
        let Subject::Claim { namespace, name } = subject else { continue };
        let is_named = |backup: &Backup| (&backup.owner.namespace, &backup.owner.claim) == (namespace, name);
        let records = state.records.cached().into_iter().filter(|record| record.backups.iter().any(is_named));
        names.extend(records.map(|record| record.volume.clone()));
    }
    backups::refresh(state, &names).await
}

fn volumes(question: &Question) -> impl Iterator<Item = &PersistentVolume> {
    question.subjects.iter().filter_map(|subject| match subject {
        Subject::Volume(volume) => Some(&**volume),
        Subject::Claim { .. } => None,
    })
}

/// Returns the facts that the API has. No cache is used.
async fn gather(client: &kube::Client, question: &Question) -> Result<Facts, VolumeError> {
    let mut facts = Facts { records: Records::new(client).list().await?, ..Facts::default() };
    let reads =
        Vec::from_iter(volumes(question).map(|volume| read_claim(client, Owner::from_volume(volume))));
    let claims: Vec<_> = stream::iter(reads).buffered(CONCURRENCY).try_collect().await?;
    for (claim, namespace) in claims.into_iter().flatten() {
        facts.claims.insert(claim.uid().unwrap_or_default(), (Arc::new(claim), namespace.map(Arc::new)));
    }
    let nodes = Api::<Node>::all(client.clone()).list(&ListParams::default()).await?;
    for (name, answer) in agents::list_all(client, nodes.iter().map(Node::name_any).collect()).await {
        let report = match answer {
            Ok(list) => NodeReport::Listed(list),
            Err(CallError::Failed { .. }) => NodeReport::Silent {
                is_ready: nodes.iter().any(|node| node.name_any() == name && is_ready(node)),
            },
            Err(CallError::Kubelet { .. }) => NodeReport::Unsupported,
        };
        facts.nodes.insert(name, report);
    }
    let known = volumes(question).flat_map(|volume| {
        let former = Transfer::read(volume).and_then(|last| last.from);
        [place_of(volume), former, Origin::from_volume(volume).and_then(|origin| origin.replaced())]
    });
    ask_older_agents(client, known.flatten().collect(), &mut facts).await;
    Ok(facts)
}

/// Adds kept directories to the lists of release 0.5, whose agents report only those that a server names.
async fn ask_older_agents(client: &kube::Client, mut places: BTreeSet<Place>, facts: &mut Facts) {
    places.retain(|place| {
        matches!(facts.nodes.get(&place.node), Some(NodeReport::Listed(list))
            if !list.lists_kept && !list.directories.contains(&place.directory))
    });
    let ask = |place: Place| async move { (agents::report(client, &place).await, place) };
    let reports: Vec<_> = stream::iter(places).map(ask).buffered(CONCURRENCY).collect().await;
    for (report, Place { node, directory }) in reports {
        match (report.map(|report| report.state), facts.nodes.get_mut(&node)) {
            (Ok(DataState::Missing), _) => {}
            (Ok(DataState::Kept), Some(NodeReport::Listed(list))) => {
                list.kept.insert(directory, KeptDirectory::default());
            }
            _ => _ = facts.nodes.insert(node, NodeReport::Silent { is_ready: true }),
        }
    }
}

/// The claim is read last, which proves that the namespace is not a later one.
async fn read_claim(
    client: &kube::Client,
    owner: Owner,
) -> kube::Result<Option<(PersistentVolumeClaim, Option<Namespace>)>> {
    if [&owner.namespace, &owner.claim].iter().any(|name| !api::formats::names::subdomain(name).is_empty()) {
        return Ok(None);
    }
    let namespace = Api::<Namespace>::all(client.clone()).get_opt(&owner.namespace).await?;
    let claim = Api::<PersistentVolumeClaim>::namespaced(client.clone(), &owner.namespace)
        .get_opt(&owner.claim)
        .await?;
    Ok(claim.filter(|claim| claim.uid() == Some(owner.claim_uid)).map(|claim| (claim, namespace)))
}
