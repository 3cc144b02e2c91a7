//! `trireme admin certs`: shows the certificates of the cluster, and rotates its CAs.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::formats::settings::switch;
use client::{Api, Cache};
use futures::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::jiff::Timestamp;
use pki::rotation::{Kind, NODE_ANNOTATION, NodeReport, Order, Phase, REPORT_PREFIX, STATE_CONFIG_MAP};
use pki::{CertificateInfo, describe};
use serde::Deserialize;
use serde_json::{Value, json};

use super::connect::Target;
use crate::support::release::USER_AGENT;
use terminal::duration;
use terminal::output::{self, OutputFormat};
use terminal::requests::{api_error, request};

const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
/// With a grace period up to this one, the command waits until the rotation has ended.
const MAX_WAIT_SECONDS: u64 = 900;
const START_TIMEOUT: Duration = Duration::from_secs(30);
const START_POLL_INTERVAL: Duration = Duration::from_millis(200);
const DAY_SECONDS: i64 = 86_400;
/// Encryption keys are rotated last: until the old CAs are removed, stolen certificates can fetch the new keys.
const FINISHED: &str = "The rotation has finished; the old keys are invalid. If a server was stolen, now run `trireme admin \
                        encryption rotate`: until then, its encryption keys decrypt the Secrets in new backups.";

#[derive(clap::Subcommand, Debug)]
pub enum Action {
    /// Show all certificates of the cluster, and the progress of a rotation.
    Status {
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
        #[command(flatten)]
        target: Target,
    },
    /// Rotate CAs and keys without downtime: distribute the new one, sign with it, then remove the old one.
    Rotate(Rotate),
}

#[derive(clap::Args, Debug)]
pub struct Rotate {
    /// Rotate the cluster's CA, which signs the certificates of servers, clients and nodes.
    #[arg(long)]
    ca: bool,
    /// Rotate the CA of the Raft peers.
    #[arg(long)]
    peer_ca: bool,
    /// Rotate the key that signs service account tokens.
    #[arg(long)]
    service_account_key: bool,
    /// Rotate the front-proxy CA, with which extension API servers verify that a request comes from an API server.
    #[arg(long)]
    front_proxy_ca: bool,
    /// Rotate all of them. After the theft of a server, end the rotation with --finish, then rotate the encryption
    /// keys of Secrets, too: `trireme admin encryption rotate`.
    #[arg(long)]
    all: bool,
    /// Time to distribute the new CA before it starts signing [default: 24h].
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    distribute: Option<Duration>,
    /// Time to trust the old CA afterwards [default: 366d, longer than any certificate it signed].
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    grace: Option<Duration>,
    /// End the current rotation as soon as all servers and nodes have the new keys. This invalidates kubeconfigs and
    /// tokens that were issued with the old keys.
    #[arg(long, conflicts_with_all = [
        "ca", "peer_ca", "service_account_key", "front_proxy_ca", "all", "distribute", "grace",
    ])]
    finish: bool,
    /// Print the phases until the new keys sign. With `=false`, return immediately; the rotation continues [default: true].
    #[arg(long, value_name = "BOOL", value_parser = switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    wait: Option<bool>,
    #[command(flatten)]
    target: Target,
}

/// Displayed part of the rotation's state.
#[derive(Clone, Debug, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase")]
struct State {
    phase: Phase,
    since: Timestamp,
    number: u64,
    #[serde(default)]
    grace_seconds: u64,
    #[serde(default)]
    waiting: Vec<String>,
}

/// Certificate with its location.
#[derive(Clone, Debug, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct LocatedCertificate {
    #[serde(rename = "where")]
    location: String,
    #[serde(flatten)]
    certificate: CertificateInfo,
    days_left: i64,
}

/// Runs the subcommand.
pub fn run(action: &Action) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        match action {
            Action::Status { output, target } => status(*output, target).await,
            Action::Rotate(options) => rotate(options).await,
        }
    })
}

async fn status(output: OutputFormat, target: &Target) -> Result<()> {
    let cluster = target.cluster()?;
    let client = cluster.client(USER_AGENT)?;
    let maps: Value = client.request(request("GET", CONFIG_MAPS, None)?).await.map_err(api_error)?;
    let nodes: Value = client.request(request("GET", "/api/v1/nodes", None)?).await.map_err(api_error)?;
    let state = rotation_state(&maps)?;
    let now = Timestamp::now();
    let mut certificates = server_certificates(&maps, now);
    certificates.extend(node_certificates(&nodes, now));
    if let Some(admin) = cluster.client_certificate() {
        certificates.push(locate("this command", describe("administrator", admin)?, now));
    }
    if output.is_structured() {
        let rotation = config_map_field(&maps, STATE_CONFIG_MAP, "state").unwrap_or(Value::Null);
        return output.print(&json!({"rotation": rotation, "certificates": certificates}));
    }
    let mut table = output::table(&["WHERE", "USE", "SUBJECT", "ISSUER", "NOT AFTER", "DAYS LEFT"]);
    for LocatedCertificate { location, certificate: c, days_left } in &certificates {
        let not_after = c.not_after.strftime("%Y-%m-%d %H:%M").to_string();
        table.add_row([location, &c.usage, &c.subject, &c.issuer, &not_after, &days_left.to_string()]);
    }
    println!("{table}\n\n{}", describe_rotation(state.as_ref()));
    Ok(())
}

fn config_map_field(maps: &Value, name: &str, field: &str) -> Option<Value> {
    let map = maps["items"].as_array()?.iter().find(|m| m["metadata"]["name"] == name)?;
    serde_json::from_str(map["data"][field].as_str()?).ok()
}

fn rotation_state(maps: &Value) -> Result<Option<State>> {
    let state = config_map_field(maps, STATE_CONFIG_MAP, "state");
    state
        .map(serde_json::from_value)
        .transpose()
        .with_context(|| format!("parse the ConfigMap {STATE_CONFIG_MAP}"))
}

fn locate(location: &str, certificate: CertificateInfo, now: Timestamp) -> LocatedCertificate {
    let days_left = (certificate.not_after.as_second() - now.as_second()).div_euclid(DAY_SECONDS);
    LocatedCertificate { location: location.to_owned(), certificate, days_left }
}

/// Returns the certificates that the servers report. CAs, which are on all servers, are listed once.
fn server_certificates(maps: &Value, now: Timestamp) -> Vec<LocatedCertificate> {
    let mut found: Vec<LocatedCertificate> = Vec::new();
    let list = maps["items"].as_array().into_iter().flatten();
    for map in list {
        let name = map["metadata"]["name"].as_str().unwrap_or_default();
        if !name.starts_with(REPORT_PREFIX) {
            continue;
        }
        let report = map["data"]["report"].as_str().and_then(|r| serde_json::from_str::<Value>(r).ok());
        let Some(report) = report else { continue };
        let server = report["server"].as_str().unwrap_or(name).to_owned();
        let list: Vec<CertificateInfo> =
            serde_json::from_value(report["certificates"].clone()).unwrap_or_default();
        for certificate in list {
            let known = found.iter_mut().find(|f| f.certificate.fingerprint == certificate.fingerprint);
            match known {
                Some(known) => known.location = "all servers".to_owned(),
                None => found.push(locate(&server, certificate, now)),
            }
        }
    }
    found.sort_by_key(|f| (f.location != "all servers", f.location.clone()));
    found
}

fn node_certificates(nodes: &Value, now: Timestamp) -> Vec<LocatedCertificate> {
    let mut found = Vec::new();
    for node in nodes["items"].as_array().into_iter().flatten() {
        let name = node["metadata"]["name"].as_str().unwrap_or_default();
        let report = node["metadata"]["annotations"][NODE_ANNOTATION].as_str();
        let report: NodeReport = report.and_then(|r| serde_json::from_str(r).ok()).unwrap_or_default();
        found.extend(report.certificates.into_iter().map(|c| locate(name, c, now)));
    }
    found
}

fn describe_rotation(state: Option<&State>) -> String {
    let Some(state) = state else { return "No server has reported its certificates yet.".to_owned() };
    let since = state.since.strftime("%Y-%m-%d %H:%M");
    let phase = match state.phase {
        Phase::Stable => {
            return format!(
                "No rotation is in progress (since {since}). Certificates are renewed automatically."
            );
        }
        Phase::Distributing => "distributing the new keys; the old keys still sign",
        Phase::Overlapping => "the new keys sign; the old keys are still trusted",
    };
    let waiting = match state.waiting.is_empty() {
        true => String::new(),
        false => format!("\nWaiting for {}.", state.waiting.join(", ")),
    };
    format!("Rotation {}: {phase} (since {since}).{waiting}", state.number)
}

fn rotation_order(options: &Rotate) -> Result<Order> {
    let seconds = |d: Duration| d.as_secs();
    if options.finish {
        return Ok(Order { kinds: Vec::new(), distribute_seconds: Some(0), grace_seconds: Some(0) });
    }
    let flags = [
        (options.ca, Kind::Ca),
        (options.peer_ca, Kind::PeerCa),
        (options.service_account_key, Kind::ServiceAccount),
        (options.front_proxy_ca, Kind::FrontProxyCa),
    ];
    let kinds: Vec<Kind> = flags.iter().filter(|(given, _)| *given || options.all).map(|(_, k)| *k).collect();
    if kinds.is_empty() {
        bail!(
            "set --ca, --peer-ca, --service-account-key, --front-proxy-ca or --all (other certificates are renewed \
             automatically)"
        );
    }
    Ok(Order {
        kinds,
        distribute_seconds: options.distribute.map(seconds),
        grace_seconds: options.grace.map(seconds),
    })
}

async fn rotate(options: &Rotate) -> Result<()> {
    let order = rotation_order(options)?;
    let client = options.target.client()?;
    let maps: Value = client.request(request("GET", CONFIG_MAPS, None)?).await.map_err(api_error)?;
    let before = rotation_state(&maps)?
        .context("no server has reported its certificates yet: wait until a server is ready")?;
    match (before.phase, options.finish) {
        (Phase::Stable, true) => bail!("no rotation is in progress"),
        (Phase::Distributing | Phase::Overlapping, false) => {
            bail!(
                "{}\nFinish it first: `trireme admin certs rotate --finish`",
                describe_rotation(Some(&before))
            )
        }
        _ => {}
    }
    let kubelets = format!("/api/v1/nodes?limit=1&labelSelector={}", rules::nodes::KUBELET_LABEL);
    let kubelets: Value = client.request(request("GET", &kubelets, None)?).await.map_err(api_error)?;
    if !kubelets["items"][0].is_null() {
        eprintln!(
            "Warning: kubelets do not follow a change of the cluster's CA. Join them again before the old one is removed."
        );
    }
    let body = json!({"data": {"order": serde_json::to_string(&order)?}});
    let mut patch = request("PATCH", &format!("{CONFIG_MAPS}/{STATE_CONFIG_MAP}"), Some(&body))?;
    patch
        .headers_mut()
        .insert("content-type", http::HeaderValue::from_static("application/merge-patch+json"));
    let _: Value = client.request(patch).await.map_err(api_error)?;
    if options.wait == Some(false) {
        if !options.finish {
            wait_for_start(&client, &before).await?;
        }
        println!("The rotation has started. `trireme admin certs status` shows its progress.");
        return Ok(());
    }
    follow(client, &before, options.finish).await
}

/// Returns when the controller has accepted the order: `--finish` would be refused before that.
async fn wait_for_start(client: &kube::Client, before: &State) -> Result<()> {
    let deadline = std::time::Instant::now() + START_TIMEOUT;
    while std::time::Instant::now() < deadline {
        let maps: Value = client.request(request("GET", CONFIG_MAPS, None)?).await.map_err(api_error)?;
        if rotation_state(&maps)?.is_some_and(|state| state.number > before.number) {
            return Ok(());
        }
        tokio::time::sleep(START_POLL_INTERVAL).await;
    }
    eprintln!("No controller has accepted the order yet. It stays in force.");
    Ok(())
}

/// Prints each phase until the new keys sign, or, with a short grace period, until the old keys are removed.
async fn follow(client: kube::Client, before: &State, finish: bool) -> Result<()> {
    let maps: Api<ConfigMap> = Api::namespaced(client, "kube-system");
    let cache = Cache::builder(maps).named(STATE_CONFIG_MAP).consistent().start();
    let mut changes = cache.changes();
    let mut last = before.clone();
    loop {
        let change = changes.next().await.context("the watch ended")?;
        let Some(map) = change.new else { continue };
        let text = map.data.as_ref().and_then(|data| data.get("state")).cloned().unwrap_or_default();
        let state: State =
            serde_json::from_str(&text).with_context(|| format!("parse the ConfigMap {STATE_CONFIG_MAP}"))?;
        if state != last {
            println!("{}", describe_rotation(Some(&state)));
            last = state.clone();
        }
        let started = finish || state.number > before.number;
        match state.phase {
            Phase::Stable if started => {
                println!("{FINISHED}");
                return Ok(());
            }
            Phase::Overlapping if started && !finish && state.grace_seconds > MAX_WAIT_SECONDS => {
                let grace = duration::format(Duration::from_secs(state.grace_seconds));
                println!(
                    "The new keys sign. Certificates and tokens of the old keys remain valid for {grace}: renew kubeconfigs \
                     until then. `trireme admin certs rotate --finish` ends the rotation earlier."
                );
                return Ok(());
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(ca: bool, all: bool, finish: bool) -> Rotate {
        #[derive(clap::Parser)]
        struct Program {
            #[command(flatten)]
            rotate: Rotate,
        }
        let flags = [(ca, "--ca"), (all, "--all"), (finish, "--finish")];
        let given = flags.iter().filter(|(given, _)| *given).map(|(_, flag)| *flag);
        <Program as clap::Parser>::parse_from(std::iter::once("x").chain(given)).rotate
    }

    #[test]
    fn the_order_contains_the_selected_keys() {
        assert_eq!(rotation_order(&options(true, false, false)).unwrap().kinds, [Kind::Ca]);
        assert_eq!(rotation_order(&options(false, true, false)).unwrap().kinds.len(), 4);
        let finish = rotation_order(&options(false, false, true)).unwrap();
        assert!(finish.kinds.is_empty() && finish.grace_seconds == Some(0));
        assert!(rotation_order(&options(false, false, false)).unwrap_err().to_string().contains("--ca"));
    }

    #[test]
    fn certificates_on_all_servers_are_listed_once() {
        let certificate = |subject: &str, print: &str| {
            json!({"usage": "x", "subject": subject, "issuer": "i", "fingerprint": print,
                "notBefore": "2026-01-01T00:00:00Z", "notAfter": "2026-01-11T00:00:00Z"})
        };
        let map = |id: u64| {
            let server = format!("s{id}");
            let report = json!({"server": server, "certificates": [certificate("ca", "0"), certificate(&server, &server)]});
            json!({"metadata": {"name": format!("trireme-server-{id}")}, "data": {"report": report.to_string()}})
        };
        let found =
            server_certificates(&json!({"items": [map(1), map(2)]}), "2026-01-01T12:00:00Z".parse().unwrap());
        let shown: Vec<_> = found
            .iter()
            .map(|f| (f.location.as_str(), f.certificate.subject.as_str(), f.days_left))
            .collect();
        assert_eq!(shown, [("all servers", "ca", 9), ("s1", "s1", 9), ("s2", "s2", 9)]);
    }
}
