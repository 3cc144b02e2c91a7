//! Writes to etcd through the JSON form of its API.

use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

/// Limits of one transaction, within etcd's defaults of 128 operations and 1.5 MiB.
const BATCH_ROWS: usize = 100;
const BATCH_BYTES: usize = 1 << 20;
const RESPONSE_BYTES: usize = 1 << 20;
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

pub struct Etcd {
    client: https::Client,
    origin: String,
}

impl Etcd {
    /// Uses the CA and the client certificate that kubeadm has made for kube-apiserver in `cert_dir`.
    pub fn new(url: &https::Url, cert_dir: &Path) -> Result<Etcd> {
        ensure!(
            url.scheme() == "https",
            "--etcd-server must begin with https://, because Secrets are sent to it"
        );
        let read = |name: &str| {
            let path = cert_dir.join(name);
            std::fs::read(&path).with_context(|| {
                format!(
                    "read {}: first run this command with --keys-only, then `kubeadm init phase certs all`",
                    path.display()
                )
            })
        };
        let roots =
            https::Roots::from_pem(&read("etcd/ca.crt")?).map_err(|why| anyhow!("etcd/ca.crt: {why}"))?;
        let (certificate, key) = (read("apiserver-etcd-client.crt")?, read("apiserver-etcd-client.key")?);
        let tls = https::with_identity(https::config_with_roots(roots), Some((&certificate, &key)));
        let tls = tls.map_err(|why| anyhow!("apiserver-etcd-client.crt: {why}"))?;
        let name = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let client = https::Client::with_server_name(tls, name, https::CONNECT_TIMEOUT);
        Ok(Etcd { client, origin: url.origin().ascii_serialization() })
    }

    /// Fails if etcd has any key.
    pub async fn require_empty(&self) -> Result<()> {
        let all = STANDARD.encode([0]);
        let found = self.call("range", &json!({"key": all, "range_end": all, "count_only": true})).await?;
        // The number is a string, and is left out if it is zero.
        let count = found["count"].as_str().unwrap_or("0");
        ensure!(
            count == "0",
            "etcd at {} has {count} keys, and must be empty: stop kube-apiserver, and start etcd with a new data directory",
            self.origin
        );
        Ok(())
    }

    pub async fn put_all(&self, mut rows: &[(String, String)]) -> Result<()> {
        while !rows.is_empty() {
            let (batch, rest) = rows.split_at(batch_length(rows));
            let put = |(key, value): &(String, String)| json!({"request_put": {"key": STANDARD.encode(key), "value": STANDARD.encode(value)}});
            let written = self.call("txn", &json!({"success": Vec::from_iter(batch.iter().map(put))})).await;
            written.with_context(|| format!("write {}", batch[0].0))?;
            rows = rest;
        }
        Ok(())
    }

    async fn call(&self, method: &str, body: &Value) -> Result<Value> {
        let request =
            http::Request::post(format!("{}/v3/kv/{method}", self.origin)).body(body.to_string().into())?;
        let response = tokio::time::timeout(TIMEOUT, self.client.send(request, RESPONSE_BYTES)).await;
        let context = || format!("request to etcd at {}", self.origin);
        let response = response.with_context(context)?.with_context(context)?;
        let text = String::from_utf8_lossy(response.body());
        ensure!(response.status().is_success(), "{}: {}: {:.300}", context(), response.status(), text.trim());
        serde_json::from_str(&text).with_context(context)
    }
}

/// Returns how many of the first rows fit into a transaction. A large row goes alone.
fn batch_length(rows: &[(String, String)]) -> usize {
    let mut bytes = 0;
    let fitting = rows.iter().take(BATCH_ROWS).take_while(|(key, value)| {
        bytes += key.len() + value.len();
        bytes <= BATCH_BYTES
    });
    fitting.count().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_limited_by_its_rows_and_its_bytes() {
        for (count, bytes, expected) in [(3, 1, 3), (500, 1, 100), (5, 400_000, 2), (2, 1_400_000, 1)] {
            assert_eq!(batch_length(&vec![("k".to_owned(), "v".repeat(bytes)); count]), expected);
        }
    }
}
