//! The ConfigMap `kube-system/extension-apiserver-authentication`, with which backends of APIServices verify front
//! proxies and client certificates. Every server adds its own CAs and header names, so that requests of all servers
//! are accepted while their keys differ. A removed CA is deleted once no server uses it any more; expired
//! certificates are deleted too. No other component writes this ConfigMap.

use super::table::Aggregator;
use crate::health::{Startup, Step};
use crate::peers::key_reports::all_servers_have_same_keys;
use api::well_known::SYSTEM_NAMESPACE;
use pki::rotation::REPORT_PREFIX;
use registry::pipeline::{Decoded, server_write};
use registry::storage::{STORE_BACKOFF, View, WatchItem, WatchRequest};
use registry::write::Stored;
use std::sync::Arc;

use api::json::{Map, Value, json};
use api::{Status, User};
use futures::StreamExt;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::authn::request_header;
use pki::{FRONT_PROXY, Pki};

const NAME: &str = "extension-apiserver-authentication";
const KEY: &str = "/core/configmaps/kube-system/extension-apiserver-authentication";
/// Prefix watched: the ConfigMaps with the servers' key reports are stored there too.
const WATCH_PREFIX: &str = "/core/configmaps/kube-system/";
/// Key of the part of `client-ca-file` that comes from the option of that name.
const EXTERNAL_CAS: &str = "external-client-ca-file";
/// Allowed clock skew: certificates are kept this long after they expire, as in Kubernetes.
const CLOCK_SKEW_SECONDS: i64 = 300;

/// Keeps the ConfigMap up to date.
pub(crate) async fn task(aggregator: Arc<Aggregator>, startup: Startup) {
    startup.wait_for(&[Step::Bootstrap]).await;
    startup.finish(Step::AuthenticationInfo);
    let mut backoff = STORE_BACKOFF;
    loop {
        if let Err(status) = write(&aggregator).await {
            tracing::warn!("{SYSTEM_NAMESPACE}/{NAME}: {status}");
            tokio::time::sleep(backoff.next_delay()).await;
            continue;
        }
        if wait_for_change(&aggregator).await.is_none() {
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}

/// Waits until the ConfigMap has to be written again. None if the store cannot be read or watched.
async fn wait_for_change(aggregator: &Arc<Aggregator>) -> Option<()> {
    let mut keys = aggregator.pki.changes();
    let view = aggregator.writer.store.local_view().await.ok()?;
    let request = WatchRequest { prefix: WATCH_PREFIX.to_owned(), from: view.revision(), field: None };
    let stored = view.get(KEY).and_then(|o| o.parse_value().ok());
    let data = stored.as_ref().and_then(|s| s["data"].as_object()).cloned();
    if data.is_none_or(|data| desired_data(aggregator, &view, &data) != data) {
        return Some(());
    }
    let mut events = aggregator.writer.store.follow(request).ok()?;
    loop {
        tokio::select! {
            item = events.next() => match item? {
                Ok(WatchItem::Event(event)) if is_relevant(&event.object.key) => return Some(()),
                Ok(_) => {}
                Err(_) => return None,
            },
            changed = keys.changed() => return changed.ok(),
        }
    }
}

fn is_relevant(key: &str) -> bool {
    key == KEY || key.strip_prefix(WATCH_PREFIX).is_some_and(|name| name.starts_with(REPORT_PREFIX))
}

/// Returns the new content for the current `data`.
fn desired_data(aggregator: &Aggregator, view: &View, data: &Map) -> Map {
    merge_data(
        data,
        &aggregator.pki,
        all_servers_have_same_keys(&aggregator.pki, &aggregator.writer.store, view),
    )
}

async fn write(aggregator: &Arc<Aggregator>) -> Result<(), Status> {
    let serving = aggregator.writer.served.get();
    let maps = serving.resource_set.get("", "v1", "configmaps").ok_or_else(Status::no_such_path)?;
    let user = User::server();
    let write = &server_write(maps, SYSTEM_NAMESPACE, &user);
    let view = aggregator.writer.store.fresh_view().await?;
    if view.get(KEY).is_none() {
        let object = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME, "namespace": SYSTEM_NAMESPACE},
            "data": desired_data(aggregator, &view, &Map::new()),
        });
        return match aggregator.writer.create(write, object).await {
            Err(status) if status.reason != "AlreadyExists" => Err(status),
            _ => Ok(()),
        };
    }
    aggregator
        .writer
        .attempt(|view| async move {
            let Some(old) = Stored::read(&view, KEY)? else { return Ok(()) };
            let data = old.value["data"].as_object().cloned().unwrap_or_default();
            let wanted = desired_data(aggregator, &view, &data);
            if wanted == data {
                return Ok(());
            }
            let mut next = old.value.clone();
            next["data"] = wanted.into();
            let decoded = Decoded::new(maps, next, Vec::new());
            let valid = aggregator.writer.prepare(decoded, write, &view, Some(&old)).await?;
            valid.update(&aggregator.writer, write, &view, old, false).await.map(|_| ())
        })
        .await
}

/// Merges the current content with this server's. `all_servers_agree`: all servers use the same CAs, so others are
/// removed.
fn merge_data(data: &Map, pki: &Pki, all_servers_agree: bool) -> Map {
    let mut all = Map::new();
    let now = jiff::Timestamp::now().as_second();
    // Servers may differ in `--client-ca-file`, so these CAs stay until they expire, as in Kubernetes.
    let stored = data.get(EXTERNAL_CAS).and_then(Value::as_str).unwrap_or_default();
    let external = certificates(&[stored, &pki.external_client_ca_pem()], now);
    if !external.is_empty() {
        all.insert(EXTERNAL_CAS.to_owned(), external.as_str().into());
    }
    for (key, ours) in [
        ("client-ca-file", pki.ca_pem() + &external),
        ("requestheader-client-ca-file", pki.front_proxy_ca_pem()),
    ] {
        let ours = ours.as_str();
        let stored = data.get(key).and_then(Value::as_str).filter(|_| !all_servers_agree).unwrap_or_default();
        all.insert(key.to_owned(), certificates(&[stored, ours], now).into());
    }
    for (key, ours) in [
        ("requestheader-allowed-names", FRONT_PROXY),
        ("requestheader-username-headers", request_header::HEADER_NAMES[0]),
        ("requestheader-uid-headers", request_header::HEADER_NAMES[1]),
        ("requestheader-group-headers", request_header::HEADER_NAMES[2]),
        ("requestheader-extra-headers-prefix", request_header::HEADER_NAMES[3]),
    ] {
        let stored = data.get(key).and_then(Value::as_str).unwrap_or_default();
        let mut names: Vec<String> = serde_json::from_str(stored).unwrap_or_default();
        if !names.iter().any(|name| name == ours) {
            names.push(ours.to_owned());
        }
        all.insert(key.to_owned(), json!(names).to_string().into());
    }
    all
}

/// Concatenates certificate bundles without duplicates, expired and invalid certificates.
fn certificates(bundles: &[&str], now: i64) -> String {
    let mut found: Vec<CertificateDer<'static>> = Vec::new();
    for bundle in bundles {
        for certificate in CertificateDer::pem_slice_iter(bundle.as_bytes()).flatten() {
            let lasts = X509Certificate::from_der(&certificate)
                .is_ok_and(|(_, parsed)| parsed.validity().not_after.timestamp() > now - CLOCK_SKEW_SECONDS);
            if lasts && !found.contains(&certificate) {
                found.push(certificate);
            }
        }
    }
    found.iter().map(|certificate| pki::pem("CERTIFICATE", certificate)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pki() -> (tempfile::TempDir, Pki) {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::create(dir.path()).unwrap();
        (dir, pki)
    }

    #[test]
    fn servers_add_their_data_and_keep_that_of_others() {
        let ((_a, ours), (_b, others)) = (pki(), pki());
        let first = merge_data(&Map::new(), &ours, false);
        assert_eq!(first["requestheader-allowed-names"], r#"["front-proxy-client"]"#);
        assert_eq!(first["requestheader-username-headers"], r#"["X-Remote-User"]"#);
        assert_eq!(first["requestheader-extra-headers-prefix"], r#"["X-Remote-Extra-"]"#);
        assert_eq!(merge_data(&first, &ours, false), first);
        let both = merge_data(&first, &others, false);
        let text = both["requestheader-client-ca-file"].as_str().unwrap();
        assert_eq!(text.matches("BEGIN").count(), 2);
        assert!(text.starts_with(first["requestheader-client-ca-file"].as_str().unwrap()));
        assert_eq!(merge_data(&both, &ours, false), both);
        assert_eq!(merge_data(&both, &ours, true), first, "the CA of the others was removed");
        let mut odd = both.clone();
        odd.insert("client-ca-file".into(), "nonsense".into());
        odd.insert("requestheader-allowed-names".into(), r#"["mine"]"#.into());
        let mended = merge_data(&odd, &ours, false);
        assert_eq!(mended["client-ca-file"], first["client-ca-file"]);
        assert_eq!(mended["requestheader-allowed-names"], r#"["mine","front-proxy-client"]"#);
    }

    #[test]
    fn expired_certificates_are_removed() {
        let (_dir, pki) = pki();
        let now = jiff::Timestamp::now().as_second();
        assert_eq!(certificates(&[&pki.ca_pem()], now).matches("BEGIN").count(), 1);
        assert_eq!(certificates(&[&pki.ca_pem()], now + 20 * 365 * 86_400), "");
    }
}
