//! `/metrics/targets`: what Prometheus should scrape, in the format of its HTTP service discovery. Unlike its Kubernetes
//! discovery, that is part of every build of Prometheus.

use std::net::{IpAddr, SocketAddr};

use api::Status;
use api::json::{Value, int, items, json, text};
use http::StatusCode;
use registry::storage::{Store, View};

use crate::reply::{self, Reply};
use crate::request::Request;

const SCRAPE: &str = "prometheus.io/scrape";

pub(crate) async fn targets(store: &Store, request: &Request) -> Result<Reply, Status> {
    let find = match request.query.get("role") {
        "server" => servers,
        "node" => nodes,
        "pod" => pods,
        other => {
            return Err(Status::bad_request(format!("invalid role {other:?}: must be server, node or pod")));
        }
    };
    let view = store.local_view().await?;
    let groups = registry::request::offload::run_blocking_if(true, || find(&view))?;
    Ok(reply::bytes(StatusCode::OK, "application/json", Value::from(groups).to_string()))
}

fn group(ip: &str, port: Option<i64>, labels: &Value) -> Option<Value> {
    let address = SocketAddr::new(ip.parse::<IpAddr>().ok()?, port?.try_into().ok()?);
    Some(json!({"targets": [address], "labels": labels}))
}

fn servers(view: &View) -> Result<Vec<Value>, Status> {
    let Some(endpoints) = view.get("/core/endpoints/default/kubernetes") else { return Ok(Vec::new()) };
    let mut groups = Vec::new();
    for subset in items(&endpoints.parse()?, "subsets") {
        let port = subset["ports"][0]["port"].as_i64();
        groups.extend(
            items(subset, "addresses")
                .iter()
                .filter_map(|address| group(text(address, "ip"), port, &json!({}))),
        );
    }
    Ok(groups)
}

fn nodes(view: &View) -> Result<Vec<Value>, Status> {
    view.range("/core/nodes/", None)
        .filter_map(|node| node.parse().map(|node| of_node(&node)).map_err(Status::from).transpose())
        .collect()
}

fn pods(view: &View) -> Result<Vec<Value>, Status> {
    let mut groups = Vec::new();
    for pod in view.range("/core/pods/", None) {
        if pod.contains_text(SCRAPE)? {
            groups.extend(of_pod(&pod.parse()?));
        }
    }
    Ok(groups)
}

fn of_node(node: &Value) -> Option<Value> {
    let address = items(node, "status.addresses").iter().find(|address| address["type"] == "InternalIP")?;
    let port = int(node, "status.daemonEndpoints.kubeletEndpoint.Port");
    let name = text(node, "metadata.name");
    let mut labels = json!({"node": name});
    if node["metadata"]["labels"][rules::nodes::TUNNELED_LABEL] == "true" {
        labels["__meta_trireme_api_path"] = format!("/api/v1/nodes/{name}").into();
    }
    group(text(address, "address"), port, &labels)
}

fn of_pod(pod: &Value) -> Option<Value> {
    let annotation = |key: &str| pod["metadata"]["annotations"][key].as_str();
    if annotation(SCRAPE) != Some("true") || text(pod, "status.phase") != "Running" {
        return None;
    }
    let declared = || {
        items(pod, "spec.containers")
            .iter()
            .find_map(|container| container["ports"][0]["containerPort"].as_i64())
    };
    let port = annotation("prometheus.io/port").map_or_else(declared, |port| port.parse().ok());
    let path = annotation("prometheus.io/path").unwrap_or("/metrics");
    let labels = json!({"namespace": pod["metadata"]["namespace"], "pod": pod["metadata"]["name"], "__metrics_path__": path});
    group(text(pod, "status.podIP"), port, &labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_pods_are_scraped_as_their_annotations_say() {
        for (annotations, phase, expected) in [
            (json!({SCRAPE: "true"}), "Running", Some("[fd00::1]:80")),
            (json!({SCRAPE: "true", "prometheus.io/port": "9090"}), "Running", Some("[fd00::1]:9090")),
            (json!({SCRAPE: "true", "prometheus.io/port": "70000"}), "Running", None),
            (json!({SCRAPE: "true"}), "Succeeded", None),
            (json!({SCRAPE: "false"}), "Running", None),
        ] {
            let pod = json!({"metadata": {"annotations": annotations}, "status": {"phase": phase, "podIP": "fd00::1"},
                "spec": {"containers": [{}, {"ports": [{"containerPort": 80}]}]}});
            assert_eq!(
                of_pod(&pod).as_ref().and_then(|group| group["targets"][0].as_str()),
                expected,
                "{annotations}"
            );
        }
    }
}
