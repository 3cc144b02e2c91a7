//! `trireme admin encryption`: manages the keys with which Secrets are encrypted in the store.

use anyhow::{Context, Result};
use serde::Deserialize;
use serde_json::{Value, json};
use terminal::plural::counted;

use super::connect::Target;
use terminal::output::{self, OutputFormat};
use terminal::requests::{api_error, request};

const ENCRYPTION: &str = "/trireme/v1/encryption";

#[derive(clap::Subcommand, Debug)]
pub enum Action {
    /// Show the encryption keys, the number of objects encrypted with each, and pending work.
    Status(Common),
    /// Replace the cluster's own encryption key. When every server has the new one, the objects of the old one are re-encrypted.
    Rotate(Common),
    /// Delete keys that no object uses. Older snapshots without keys cannot be read without a copy of them; backups
    /// contain them.
    Prune(Common),
}

#[derive(clap::Args, Debug)]
pub struct Common {
    #[command(flatten)]
    target: Target,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

/// Response of a server.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct EncryptionStatus {
    keys: Vec<Key>,
    in_the_clear: u64,
    to_be_rewritten: u64,
    without_key: u64,
    #[serde(default)]
    plugins: Vec<Plugin>,
    problem: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Key {
    id: String,
    provider: String,
    kek: String,
    created: String,
    state: String,
    objects: u64,
    missing_on: Vec<String>,
    /// The encryption configuration lacks the key that wraps it.
    #[serde(default)]
    removed: bool,
    problem: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Plugin {
    name: String,
    problem: Option<String>,
}

/// Runs the subcommand.
pub fn run(action: &Action) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(execute(action))
}

async fn execute(action: &Action) -> Result<()> {
    match action {
        Action::Status(common) => print(common, &send(common, "GET", ENCRYPTION).await?),
        Action::Rotate(common) => {
            let status = send(common, "POST", &format!("{ENCRYPTION}/rotate")).await;
            print(common, &status.context("rotate the encryption key")?)
        }
        Action::Prune(common) => {
            let status = send(common, "POST", &format!("{ENCRYPTION}/prune")).await;
            print(common, &status.context("delete unused encryption keys")?)
        }
    }
}

async fn send(common: &Common, method: &str, path: &str) -> Result<Value> {
    let client = common.target.client()?;
    let body = (method == "POST").then(|| json!({}));
    client.request(request(method, path, body.as_ref())?).await.map_err(api_error)
}

fn print(common: &Common, status: &Value) -> Result<()> {
    match common.output {
        OutputFormat::Json | OutputFormat::Yaml => common.output.print(status)?,
        OutputFormat::Table | OutputFormat::Wide => {
            let status: EncryptionStatus =
                serde_json::from_value(status.clone()).context("parse the server's response")?;
            let mut table =
                output::table(&["DATA KEY", "PROVIDER", "WRAPPED BY", "CREATED", "STATE", "OBJECTS"]);
            status.keys.iter().for_each(|key| {
                table.add_row(row(key));
            });
            println!("{table}");
            notes(&status).iter().for_each(|note| println!("{note}"));
        }
    }
    Ok(())
}

fn row(key: &Key) -> [String; 6] {
    let created = key.created.split('.').next().unwrap_or_default().to_owned();
    let texts = [&key.id, &key.provider, &key.kek, &created, &key.state].map(String::clone);
    let [id, provider, kek, created, state] = texts;
    [id, provider, kek, created, state, key.objects.to_string()]
}

/// Returns warnings about keys with problems and about pending work.
fn notes(status: &EncryptionStatus) -> Vec<String> {
    let mut notes = Vec::new();
    for key in &status.keys {
        if key.state == "waiting" && !key.missing_on.is_empty() {
            notes.push(format!("Key {} is waiting for {}.", key.id, key.missing_on.join(", ")));
        }
        if let Some(problem) = &key.problem {
            notes.push(format!("Key {} cannot be used on this server: {problem}.", key.id));
        } else if key.removed && key.objects > 0 {
            notes.push(format!(
                "Key {} has objects that will be unreadable after a restart: put its secret or plugin ({}) back into the \
                 encryption configuration.",
                key.id, key.provider
            ));
        }
    }
    for plugin in &status.plugins {
        if let Some(problem) = &plugin.problem {
            notes.push(format!("KMS plugin {}: {problem}.", plugin.name));
        }
    }
    if status.in_the_clear > 0 {
        notes.push(format!("{} not encrypted.", counted(status.in_the_clear, "object is", "objects are")));
    }
    if status.to_be_rewritten > 0 {
        notes.push(format!(
            "{} waiting for re-encryption.",
            counted(status.to_be_rewritten, "object is", "objects are")
        ));
    }
    if status.without_key > 0 {
        notes.push(format!(
            "{} cannot be decrypted: keys are missing.",
            counted(status.without_key, "object", "objects")
        ));
    }
    notes.extend(status.problem.iter().map(|problem| format!("{problem}.")));
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_work_is_reported() {
        let status = json!({
            "keys": [{
                "id": "a1", "provider": "cluster", "kek": "k1", "created": "2026-01-01T00:00:00.5Z",
                "state": "waiting", "objects": 3, "missingOn": ["server-2"], "problem": null,
            }],
            "inTheClear": 2, "toBeRewritten": 0, "withoutKey": 0, "problem": null,
        });
        let status: EncryptionStatus = serde_json::from_value(status).unwrap();
        assert_eq!(row(&status.keys[0]), ["a1", "cluster", "k1", "2026-01-01T00:00:00", "waiting", "3"]);
        let notes = notes(&status);
        assert_eq!(notes, ["Key a1 is waiting for server-2.", "2 objects are not encrypted."]);
    }

    #[test]
    fn a_removed_key_is_reported_while_it_has_objects() {
        for objects in [0, 1] {
            let key = json!({
                "id": "a1", "provider": "aesgcm:k1", "kek": "k1", "created": "", "state": "active",
                "objects": objects, "missingOn": [], "removed": true,
            });
            let status = json!({"keys": [key], "inTheClear": 0, "toBeRewritten": 0, "withoutKey": 0});
            assert_eq!(notes(&serde_json::from_value(status).unwrap()).len(), objects);
        }
    }
}
