//! URLs of the Ingresses, Gateways and LoadBalancer Services that a local cluster publishes on its host. They are derived from
//! the API alone.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Context, Result};
use api::well_known::BUILT_IN_GATEWAY;
use k8s_openapi::api::core::v1::Service;
use rules::published::{self, PublishedPort};
use serde::Serialize;
use serde_json::Value;

use terminal::output;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct PublishedUrl {
    namespace: String,
    kind: &'static str,
    name: String,
    url: String,
    /// Address to connect to, for a host name that resolves to another one.
    address: SocketAddr,
}

pub(super) fn print(urls: &[PublishedUrl]) {
    let mut table = output::table(&["NAMESPACE", "APPLICATION", "URL"]);
    for PublishedUrl { namespace, kind, name, url, .. } in urls {
        table.add_row([namespace, &format!("{}/{name}", kind.to_lowercase()), url]);
    }
    if !urls.is_empty() {
        println!("\n{table}");
    }
}

pub(super) async fn fetch(client: &kube::Client) -> Result<Vec<PublishedUrl>> {
    let (services, ingresses, gateways, routes) = tokio::try_join!(
        list(client, "/api/v1/services?fieldSelector=spec.type%3DLoadBalancer"),
        list(client, "/apis/networking.k8s.io/v1/ingresses"),
        list(client, "/apis/gateway.networking.k8s.io/v1/gateways"),
        list(client, "/apis/gateway.networking.k8s.io/v1/httproutes"),
    )?;
    collect(&services, &ingresses, &gateways, &routes)
}

/// Returns the items of a list; none if its kind is not installed.
async fn list(client: &kube::Client, path: &str) -> Result<Value> {
    match client.request::<Value>(http::Request::get(path).body(Vec::new())?).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(Value::Null),
        result => Ok(result.with_context(|| format!("list {path}"))?["items"].take()),
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn collect(
    services: &Value,
    ingresses: &Value,
    gateways: &Value,
    routes: &Value,
) -> Result<Vec<PublishedUrl>> {
    let typed =
        items(services).iter().cloned().map(serde_json::from_value).collect::<Result<Vec<Service>, _>>()?;
    let ports_at = |entries: &Value, field: &str| {
        let is_listed = |address: &str| items(entries).iter().any(|entry| entry[field] == address);
        let found = typed.iter().filter(|service| published::addresses(service).any(is_listed));
        Vec::from_iter(found.flat_map(published::ports))
    };
    let mut all = BTreeSet::new();
    let mut add = |kind: &'static str, object: &Value, urls: Vec<(String, SocketAddr)>| {
        for (url, address) in urls {
            let [namespace, name] =
                ["namespace", "name"].map(|field| text(&object["metadata"][field]).to_owned());
            all.insert(PublishedUrl { namespace, kind, name, url, address });
        }
    };
    for (object, service) in items(services).iter().zip(&typed) {
        if object["metadata"]["labels"][BUILT_IN_GATEWAY].is_null() {
            let ports = published::ports(service);
            add(
                "Service",
                object,
                ports.iter().map(|port| url(scheme(object, port), "", port, "")).collect(),
            );
        }
    }
    for ingress in items(ingresses) {
        let ports = ports_at(&ingress["status"]["loadBalancer"]["ingress"], "ip");
        add("Ingress", ingress, ingress_urls(&ingress["spec"], &ports));
    }
    for gateway in items(gateways) {
        let ports = ports_at(&gateway["status"]["addresses"], "value");
        add("Gateway", gateway, gateway_urls(gateway, items(routes), &ports));
    }
    Ok(all.into_iter().collect())
}

/// Formats a URL. A wildcard becomes an example, and a path that may be a regular expression is left out.
fn url(scheme: &str, host: &str, port: &PublishedPort, path: &str) -> (String, SocketAddr) {
    let host = if host.is_empty() { port.host.ip().to_string() } else { host.replace('*', "www") };
    let is_plain = path.chars().all(|c| c.is_ascii_alphanumeric() || "/-_.~".contains(c));
    let path = if is_plain && path != "/" { path } else { "" };
    (format!("{scheme}://{host}:{}{path}", port.host.port()), port.host)
}

/// Guesses the protocol of a Service's port from its `appProtocol`, its name and its number.
fn scheme(service: &Value, port: &PublishedPort) -> &'static str {
    let entry = items(&service["spec"]["ports"]).iter().find(|entry| entry["port"] == port.port);
    let name = entry.and_then(|entry| entry["appProtocol"].as_str().or(entry["name"].as_str()));
    match (name.and_then(|name| name.split('-').next()), port.port) {
        _ if port.is_udp => "udp",
        (Some("http" | "web"), _) => "http",
        (Some("https"), _) | (_, 443 | 8443) => "https",
        (_, 80 | 3000 | 8000 | 8080) => "http",
        _ => "tcp",
    }
}

fn covers(pattern: &str, host: &str) -> bool {
    pattern == host || pattern.strip_prefix('*').is_some_and(|suffix| host.ends_with(suffix))
}

/// Returns the URL of the first path of each rule.
fn ingress_urls(spec: &Value, ports: &[PublishedPort]) -> Vec<(String, SocketAddr)> {
    let of_rule = |rule: &Value| {
        let host = text(&rule["host"]);
        let mut secured = items(&spec["tls"]).iter().flat_map(|tls| items(&tls["hosts"]));
        let (scheme, number) =
            if secured.any(|name| covers(text(name), host)) { ("https", 443) } else { ("http", 80) };
        let port = ports.iter().find(|port| port.port == number && !port.is_udp)?;
        Some(url(scheme, host, port, text(&rule["http"]["paths"][0]["path"])))
    };
    match items(&spec["rules"]) {
        [] => Vec::from_iter(of_rule(&Value::Null)),
        all => all.iter().filter_map(of_rule).collect(),
    }
}

/// Returns a URL for each host name of the routes of each listener, or else for that of the listener.
fn gateway_urls(gateway: &Value, routes: &[Value], ports: &[PublishedPort]) -> Vec<(String, SocketAddr)> {
    let mut urls = Vec::new();
    for listener in items(&gateway["spec"]["listeners"]) {
        let scheme = text(&listener["protocol"]).to_lowercase();
        let port =
            ports.iter().find(|port| listener["port"] == port.port && port.is_udp == (scheme == "udp"));
        let Some(port) = port else { continue };
        let own = text(&listener["hostname"]);
        let attached =
            routes.iter().filter(|route| scheme.starts_with("http") && refers_to(route, gateway, listener));
        let hosts = attached.flat_map(|route| items(&route["spec"]["hostnames"])).map(text);
        let mut hosts: Vec<&str> = hosts.filter(|host| own.is_empty() || covers(own, host)).collect();
        if hosts.is_empty() {
            hosts.push(own);
        }
        urls.extend(hosts.into_iter().map(|host| url(&scheme, host, port, "")));
    }
    urls
}

fn refers_to(route: &Value, gateway: &Value, listener: &Value) -> bool {
    items(&route["spec"]["parentRefs"]).iter().any(|parent| {
        parent["name"] == gateway["metadata"]["name"]
            && *parent.get("namespace").unwrap_or(&route["metadata"]["namespace"])
                == gateway["metadata"]["namespace"]
            && parent.get("sectionName").is_none_or(|name| *name == listener["name"])
            && parent.get("port").is_none_or(|port| *port == listener["port"])
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn urls_have_the_host_ports_of_the_service_with_the_same_address() {
        let metadata = json!({"namespace": "a", "name": "b"});
        let condition = json!({
            "type": published::CONDITION, "status": "True", "reason": "", "lastTransitionTime": "2026-01-01T00:00:00Z",
            "message": "53/UDP at 127.0.0.1:18053, 80/TCP at 127.0.0.1:18080, 443/TCP at 127.0.0.1:18443",
        });
        let status = json!({"loadBalancer": {"ingress": [{"ip": "fd00::1"}]}, "conditions": [condition]});
        let hosts =
            json!([{"host": "a.localhost", "http": {"paths": [{"path": "/shop"}]}}, {"host": "b.localhost"}]);
        let spec = json!({"rules": hosts, "tls": [{"hosts": ["b.localhost"]}]});
        let gateway = json!({
            "metadata": metadata, "spec": {"listeners": [{"port": 80, "protocol": "HTTP"}]},
            "status": {"addresses": [{"value": "fd00::1"}]},
        });
        let found = collect(
            &json!([{"metadata": metadata, "status": status}]),
            &json!([{"metadata": metadata, "spec": spec, "status": status}, {"spec": spec}]),
            &json!([gateway]),
            &json!([{"metadata": metadata, "spec": {"parentRefs": [{"name": "b"}], "hostnames": ["*.c.localhost"]}}]),
        );
        let expected = [
            "http://www.c.localhost:18080",
            "http://a.localhost:18080/shop",
            "https://b.localhost:18443",
            "http://127.0.0.1:18080",
            "https://127.0.0.1:18443",
            "udp://127.0.0.1:18053",
        ];
        assert_eq!(Vec::from_iter(found.unwrap().into_iter().map(|found| found.url)), expected);
    }
}
