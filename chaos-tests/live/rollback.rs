//! The way back from the cluster version of this release, and history and delete protection across it: the previous release
//! continues both.
//!
//! | namespace | content |
//! |---|---|
//! | `kept` | a changed Secret, and a protected ConfigMap |
//! | `annotated` | a ConfigMap that is protected under the previous release |
//! | `emptied` | a protected ConfigMap that the previous release deletes |
//! | `deleted` | a Secret; the namespace is deleted before the rollback |

use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use store::Version;
use test_support::wait;

use super::cluster::{LiveCluster, SERVERS};
use super::connection::{ApiConnection, ApiRequest, ApiResult};
use super::workload::ClusterEndpoints;

/// A user of its own: the other clients exceed the rate at which the history records one user.
const USER: &str = "jane";
const NAMESPACES: &str = "/api/v1/namespaces";
const SECRET: &str = "/api/v1/namespaces/kept/secrets/password";
const SECRET_VIEWS: &str = "/trireme/v1/namespaces/kept/secrets/password";
const ENCRYPTION: &str = "/trireme/v1/encryption";
/// Values of Secrets, and one of a ConfigMap, in base64.
const OLD: &str = "b2xkLTdmM2E5MWMyZTVkODRi";
const NEW: &str = "bmV3LTJiNmU5MGQ0MTdjZjgz";
const OPEN: &str = "b3Blbi01YzFkOGUzN2E0ZjA5";

/// State in which all servers run the same program.
#[derive(Clone, Copy)]
pub enum Stage {
    Upgraded,
    Back,
    UpgradedAgain,
}

/// Performs the requests of a stage, and checks that no server has stored a Secret's value in plain text.
pub fn check(stage: Stage, cluster: &LiveCluster, endpoints: &ClusterEndpoints) -> Result<(), String> {
    endpoints.run(move |endpoints| async move {
        let server = *endpoints.servers.last().expect("a server");
        let mut client = Client(ApiConnection::new(&endpoints.credentials, server));
        client.0.user = Some(USER);
        match stage {
            Stage::Upgraded => {
                client.change_version("raise", Version::current()).await?;
                prepare(&mut client).await?;
                client.change_version("lower", Version::current().previous()).await
            }
            Stage::Back => use_previous_release(&mut client).await,
            Stage::UpgradedAgain => {
                client.change_version("raise", Version::current()).await?;
                check_protection(&mut client).await.and(check_undo(&mut client).await)
            }
        }
    })??;
    let disks: Vec<PathBuf> = (1..=SERVERS).map(|server| cluster.disk(server)).collect();
    let files_with = |value: &str| {
        let found = Command::new("grep")
            .args(["-rlaF", "--devices=skip", value])
            .args(&disks)
            .env("LC_ALL", "C")
            .output();
        found
            .map(|found| String::from_utf8_lossy(&found.stdout).into_owned())
            .map_err(|error| format!("grep: {error}"))
    };
    expect("the search finds the value of a ConfigMap", !files_with(OPEN)?.is_empty(), true)?;
    expect("files with a Secret in plain text", files_with(OLD)? + &files_with(NEW)?, "")
}

fn expect(what: &str, found: impl Into<Value>, expected: impl Into<Value>) -> Result<(), String> {
    let found = found.into();
    let expected = expected.into();
    if found == expected { Ok(()) } else { Err(format!("{what}: {found} instead of {expected}")) }
}

fn protection() -> Value {
    json!({"metadata": {"annotations": {"trireme.io/delete-protection": "true"}}})
}

fn ledger(namespace: &str) -> String {
    format!("{NAMESPACES}/{namespace}/configmaps/ledger")
}

async fn prepare(client: &mut Client) -> Result<(), String> {
    for name in ["kept", "annotated", "emptied", "deleted"] {
        client.create(NAMESPACES, name, json!({})).await?;
        client
            .create(&format!("{NAMESPACES}/{name}/configmaps"), "ledger", json!({"data": {"word": OPEN}}))
            .await?;
        client
            .create(&format!("{NAMESPACES}/{name}/secrets"), "password", json!({"data": {"word": OLD}}))
            .await?;
    }
    client.patch(SECRET, json!({"data": {"word": NEW}})).await?;
    for name in ["kept", "emptied"] {
        client.patch(&ledger(name), protection()).await?;
        client.delete(&format!("{NAMESPACES}/{name}"), 403).await?;
    }
    let deleted = format!("{NAMESPACES}/deleted");
    client.delete(&deleted, 200).await?;
    client.until(&deleted, |code, _| code == 404).await;
    Ok(())
}

async fn use_previous_release(client: &mut Client) -> Result<(), String> {
    let groups = client.get("/apis").await?;
    let versions = items(&groups["groups"])
        .map(|group| format!("/apis/{}", text(&group["preferredVersion"]["groupVersion"])));
    for version in versions.chain(["/api/v1".to_owned()]) {
        let served = client.get(&version).await?;
        for resource in
            items(&served["resources"]).filter(|found| items(&found["verbs"]).any(|verb| verb == "list"))
        {
            client.get(&format!("{version}/{}", text(&resource["name"]))).await?;
        }
    }
    expect("the Secret", client.get(SECRET).await?["data"]["word"].take(), NEW)?;
    client.patch(SECRET, json!({"data": {"added": ""}})).await?;
    client.patch(&ledger("annotated"), protection()).await?;
    client.delete(&ledger("emptied"), 403).await?;
    client.patch(&ledger("emptied"), json!({"metadata": {"annotations": null}})).await?;
    client.delete(&ledger("emptied"), 200).await?;
    // After a rotation, the storage migration visits all keys of the store. Entries must stay readable.
    let before = client.get(ENCRYPTION).await?;
    client.send("POST", &format!("{ENCRYPTION}/rotate"), None, &[200]).await?;
    let active = |status: &Value| {
        items(&status["keys"]).find(|key| key["state"] == "active").map(|key| key["id"].clone())
    };
    client
        .until(ENCRYPTION, |code, now| {
            code == 200 && active(now) != active(&before) && now["toBeRewritten"] == 0
        })
        .await;
    client.send("POST", &format!("{ENCRYPTION}/prune"), None, &[200]).await.map(drop)
}

async fn check_protection(client: &mut Client) -> Result<(), String> {
    for name in ["kept", "annotated"] {
        client.delete(&ledger(name), 403).await?;
        client.delete(&format!("{NAMESPACES}/{name}"), 403).await?;
    }
    client.delete(&format!("{NAMESPACES}/emptied"), 200).await
}

async fn check_undo(client: &mut Client) -> Result<(), String> {
    let history = client.get(&format!("{SECRET_VIEWS}/history")).await?;
    let entries =
        items(&history["items"]).map(|entry| json!([entry["verb"], entry["user"], entry["before"]["data"]]));
    // The previous release has recorded the added key. An entry shows only the values that changed.
    let expected = json!([["update", USER, {}], ["update", USER, {"word": OLD}], ["create", USER, null]]);
    expect("the history", Vec::from_iter(entries), expected)?;
    let first_update = &history["items"][1];
    let request = json!({"revision": first_update["revision"]});
    expect("a gap follows the change", first_update["gapAfter"].is_string(), false)?;
    client.send("POST", &format!("{SECRET_VIEWS}/undo"), Some(request), &[200]).await?;
    // The undo also takes back the later change.
    expect("the Secret after the undo", client.get(SECRET).await?["data"].take(), json!({"word": OLD}))?;
    let history = client.get(&format!("{SECRET_VIEWS}/history")).await?;
    expect("entries after the undo", items(&history["items"]).count(), 4)?;
    let mut outcome =
        client.send("POST", "/trireme/v1/namespaces/deleted/undo", Some(json!({})), &[200]).await?;
    for list in ["failed", "blocked", "needs"] {
        expect(&format!("`{list}` of the restore"), outcome[list].take(), json!([]))?;
    }
    let mut restored = client.get(&format!("{NAMESPACES}/deleted/secrets/password")).await?;
    expect("the restored Secret", restored["data"]["word"].take(), OLD)?;
    // This release encrypts the entries with the new key, which frees the old one.
    let is_unused = |key: &Value| key["state"] == "active" || key["objects"] == 0;
    client.until(ENCRYPTION, |code, now| code == 200 && items(&now["keys"]).all(is_unused)).await;
    Ok(())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Repeats requests that get no clear response.
struct Client(ApiConnection);

impl Client {
    async fn get(&mut self, path: &str) -> Result<Value, String> {
        self.send("GET", path, None, &[200]).await
    }

    /// Repeats the change until all servers are connected.
    async fn change_version(&mut self, verb: &str, expected: Version) -> Result<(), String> {
        let path = format!("/trireme/v1/cluster-version/{verb}");
        let (_, mut status) = self.repeat("POST", &path, None, |code, _| code == 200).await;
        expect("the cluster version", status["clusterVersion"].take(), expected.to_string())
    }

    async fn create(&mut self, collection: &str, name: &str, mut object: Value) -> Result<(), String> {
        object["metadata"]["name"] = name.into();
        self.send("POST", collection, Some(object), &[201, 409]).await.map(drop)
    }

    async fn patch(&mut self, path: &str, patch: Value) -> Result<(), String> {
        self.send("PATCH", path, Some(patch), &[200]).await.map(drop)
    }

    /// Expects `code`. A repeated deletion that succeeds finds nothing.
    async fn delete(&mut self, path: &str, code: u16) -> Result<(), String> {
        self.send("DELETE", path, None, &[code, if code == 200 { 404 } else { code }]).await.map(drop)
    }

    async fn send(
        &mut self,
        method: &'static str,
        path: &str,
        body: Option<Value>,
        codes: &[u16],
    ) -> Result<Value, String> {
        match self.repeat(method, path, body, |code, _| code < 500 && code != 429).await {
            (code, body) if codes.contains(&code) => Ok(body),
            (code, body) => Err(format!("{method} {path}: status {code} instead of {codes:?}: {body}")),
        }
    }

    /// Reads an object until the response is as wanted.
    async fn until(&mut self, path: &str, is_wanted: impl Fn(u16, &Value) -> bool) {
        self.repeat("GET", path, None, is_wanted).await;
    }

    async fn repeat(
        &mut self,
        method: &'static str,
        path: &str,
        body: Option<Value>,
        is_final: impl Fn(u16, &Value) -> bool,
    ) -> (u16, Value) {
        let content_type =
            if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        let attempt = async || match self
            .0
            .send(ApiRequest { method, path: path.to_owned(), content_type, body: body.clone() })
            .await
        {
            ApiResult::Response(code, body) if is_final(code, &body) => Ok((code, body)),
            other => Err(format!("{other:?}")),
        };
        wait::until_async(&format!("{method} {path}"), attempt).await
    }
}
