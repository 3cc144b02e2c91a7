//! Checks that the gateway pods send to the current endpoints. They start with the saved table, and are ready before that.

use anyhow::{Context, Result, ensure};
use api::accessors::Conditions;
use api::well_known::BUILT_IN_GATEWAY;
use client::Api;
use futures::future::try_join_all;
use gateway::config::ADMIN_PORT;
use gateway_controller::backends::Backends;
use k8s_openapi::api::core::v1::{Pod, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt;
use kube::api::ListParams;

use terminal::requests::request;

/// Fails unless each ready gateway pod has all endpoints of its routes.
pub async fn check(client: &kube::Client) -> Result<()> {
    let all = ListParams::default();
    let labelled = ListParams::default().labels(BUILT_IN_GATEWAY);
    let mut pods = Api::<Pod>::all(client.clone()).list(&labelled).await?.items;
    pods.retain(is_serving);
    if pods.is_empty() {
        return Ok(());
    }
    let backends = Backends::new(
        Api::<Service>::all(client.clone()).list(&all).await?.items,
        Api::<EndpointSlice>::all(client.clone()).list(&all).await?.items,
    );
    let secrets = Api::<Secret>::all(client.clone()).list(&labelled).await?.items;
    try_join_all(pods.iter().map(|pod| check_pod(client, pod, &backends, &secrets))).await?;
    Ok(())
}

fn is_serving(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none() && pod.is_true("Ready")
}

async fn check_pod(client: &kube::Client, pod: &Pod, backends: &Backends, secrets: &[Secret]) -> Result<()> {
    let (namespace, name) = (pod.namespace().unwrap_or_default(), pod.name_any());
    let own = Vec::from_iter(secrets.iter().filter(|secret| {
        secret.metadata.namespace == pod.metadata.namespace
            && secret.labels().get(BUILT_IN_GATEWAY) == pod.labels().get(BUILT_IN_GATEWAY)
    }));
    let expected = backends
        .of_proxy(&own)?
        .with_context(|| format!("the table of pod {namespace}/{name} has outdated endpoints"))?;
    if expected.is_empty() {
        return Ok(());
    }
    let path = format!("/api/v1/namespaces/{namespace}/pods/{name}:{ADMIN_PORT}/proxy/endpoints-in-use");
    let question = request("POST", &path, Some(&serde_json::to_value(&expected)?))?;
    let in_use: Vec<bool> =
        client.request(question).await.with_context(|| format!("ask pod {namespace}/{name}"))?;
    for ((service, address), is_used) in expected.iter().zip(in_use) {
        ensure!(is_used, "pod {namespace}/{name} lacks the endpoint {address} of Service {service}");
    }
    Ok(())
}
