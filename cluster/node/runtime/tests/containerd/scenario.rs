//! Pulls or imports the image of one seed with containerd and with the runtime, and compares the results.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::join_all;
use parking_lot::Mutex;
use runtime::*;

use super::archives::Archive;
use super::daemon::{Containerd, Verdict};
use super::dice::Dice;
use super::documents::{digest_of, gzip};
use super::files;
use super::registry::{PASSWORD, Registry, USER};
use crate::support::{config, unique};

/// Result of a comparison.
#[derive(Debug, PartialEq)]
pub enum Outcome {
    Equal,
    BothRefuse(String),
    /// Only containerd accepts the image.
    Stricter(String),
    /// Only the runtime accepts it.
    Laxer(String),
    /// Both accept it, with different results.
    Different(String),
}

/// The parts that all seeds share.
pub struct Bench {
    pub containerd: Containerd,
    /// The registry that the servers show.
    pub registry: Arc<Mutex<Registry>>,
    /// Directory with the certificates.
    pub dir: PathBuf,
}

/// A runtime with an empty store. Dropping it removes everything.
struct Node(Arc<Runtime>);

impl Drop for Node {
    fn drop(&mut self) {
        Runtime::purge(self.0.root(), &unique("containerd")).expect("purge");
    }
}

impl Bench {
    async fn node(&self, dice: &Dice, registries: RegistryConfig) -> Node {
        let cfg = config(&self.dir.join(dice.seed.to_string()), &unique("containerd"));
        Node(Runtime::open(RuntimeConfig { registries, ..cfg }).await.expect("open"))
    }

    pub async fn import(&self, dice: &mut Dice) -> Outcome {
        let archive = Archive::generate(dice);
        let bytes = archive.write(dice);
        let path = self.dir.join("archive");
        std::fs::write(&path, &bytes).expect("write");
        let theirs = self.containerd.import(&path, dice.seed).await;
        // k3s decompresses an archive for containerd.
        match dice.one_of(&["", "archive in gzip", "archive in zstd"]) {
            "archive in gzip" => std::fs::write(&path, gzip(&bytes)).expect("write"),
            "archive in zstd" => {
                std::fs::write(&path, zstd::encode_all(&bytes[..], 1).expect("zstd")).expect("write")
            }
            _ => {}
        }
        let node = self.node(dice, RegistryConfig::default()).await;
        let imports = (0..dice.pick(&[1, 3])).map(|_| node.0.import_archive(&path));
        let ours = join_all(imports)
            .await
            .into_iter()
            .try_for_each(|done| done.map(drop).map_err(|e| e.to_string()));
        self.compare(&node.0, ours, theirs, &archive.references).await
    }

    pub async fn pull(&self, dice: &mut Dice) -> Outcome {
        let mut registry = Registry::generate(dice);
        let is_alone = !["token", "anonymous token", "object store"].iter().any(|habit| dice.has(habit));
        let is_local = is_alone && dice.has("private CA") && dice.habit("TLS on localhost", 3);
        let host = format!("127.0.0.{}:{}", if is_local { 1 } else { 2 }, registry.port);
        let credentials = credentials(dice);
        let mut settings = self.configure(dice, &registry, &host);
        let mut of_pod = &credentials[..];
        if credentials.len() == 1 && dice.habit("credentials of the node", 3) {
            settings.hosts.values_mut().for_each(|host| host.auth = credentials.first().cloned());
            of_pod = &[];
        }
        let repository = format!("{host}/{}", registry.repository);
        let [top, manifest, id] =
            [&registry.image.top, &registry.image.manifest, &registry.image.config].map(digest_of);
        let all = [":v1", ":stable", "", &format!("@{top}"), &format!(":v2@{top}"), &format!("@{manifest}")];
        let all = all.map(|ending| format!("{repository}{ending}"));
        // The first requests of parallel pulls would take each other's tokens.
        let count = if dice.has("token for one use") { 1 } else { dice.pick(&[1, 1, 2, 4]) };
        let names: BTreeSet<String> = (0..count).map(|_| dice.pick(&all)).collect();
        let references = all.into_iter().chain([format!("{repository}:v2"), id.to_owned()]);
        let references: Vec<_> = references.map(|name| (name.clone(), name)).collect();
        registry.habits = dice.habits.clone();
        *self.registry.lock() = registry.clone();
        let mut theirs = Ok(());
        for name in &names {
            theirs = theirs.and(self.containerd.pull(name, &credentials).await);
        }
        *self.registry.lock() = registry;
        let node = self.node(dice, settings).await;
        let pulls = join_all(names.iter().map(|name| node.0.pull(name, of_pod))).await;
        let ours = pulls.into_iter().try_for_each(|done| done.map(drop).map_err(|e| e.to_string()));
        self.compare(&node.0, ours, theirs, &references).await
    }

    /// Returns the settings of a `registries.yaml`, and gives containerd the `hosts.toml` that k3s makes of them.
    fn configure(&self, dice: &mut Dice, registry: &Registry, host: &str) -> RegistryConfig {
        if dice.has("TLS on localhost") {
            // This is the default of containerd 2.
            self.containerd
                .configure(host, &format!("server = 'https://{host}'\nskip_verify = true\n[host]"));
            return RegistryConfig {
                hosts: [("127.0.0.1".into(), HostConfig::default())].into(),
                ..RegistryConfig::default()
            };
        }
        let Registry { scheme, port, .. } = registry;
        let mut mirrors =
            match dice.one_of(&["", "", "", "dead mirror", "empty mirror", "only the mirror has it"]) {
                "dead mirror" => vec![format!("{scheme}://127.0.0.5:1")],
                "" => Vec::new(),
                _ => vec![format!("{scheme}://127.0.0.5:{port}{}", dice.pick(&["/v2", "/cache/v2"]))],
            };
        mirrors.extend((*scheme == "http").then(|| format!("http://{host}/v2")));
        let file = |name: &str| self.dir.join(name);
        let skip_verify = *scheme == "https" && dice.habit("no verification", 6);
        let ca_file = (!skip_verify && !dice.habit("unknown CA", 30)).then(|| file("ca.pem"));
        let identity = dice.has("client certificate").then(|| (file("cert.pem"), file("key.pem")));
        let mut tls = format!("skip_verify = {skip_verify}\n");
        tls.extend(ca_file.iter().map(|path| format!("ca = {path:?}\n")));
        tls.extend(identity.iter().map(|(chain, key)| format!("client = [[{chain:?}, {key:?}]]\n")));
        let sections: String =
            mirrors.iter().map(|url| format!("[host.{url:?}]\noverride_path = true\n{tls}")).collect();
        self.containerd.configure(host, &format!("server = 'https://{host}'\n{tls}[host]\n{sections}"));
        let settings = HostConfig { auth: None, ca_file, identity, skip_verify };
        RegistryConfig {
            mirrors: [(
                host.into(),
                mirrors.into_iter().map(|url| Mirror { url, rewrites: Vec::new() }).collect(),
            )]
            .into(),
            hosts: [host.to_owned(), format!("127.0.0.5:{port}")].map(|host| (host, settings.clone())).into(),
            ..RegistryConfig::default()
        }
    }

    async fn compare(
        &self,
        runtime: &Runtime,
        ours: Verdict,
        theirs: Verdict,
        references: &[(String, String)],
    ) -> Outcome {
        match (ours, theirs) {
            (Err(ours), Err(theirs)) => {
                return Outcome::BothRefuse(format!("{ours}; in containerd: {theirs}"));
            }
            (Err(error), Ok(())) => return Outcome::Stricter(error),
            (Ok(()), Err(error)) => return Outcome::Laxer(error),
            (Ok(()), Ok(())) => {}
        }
        let mut compared = BTreeSet::new();
        for (own, other) in references {
            let difference = match (runtime.image(own), self.containerd.find(other).await) {
                (None, None) => None,
                (None, Some(_)) => return Outcome::Stricter(format!("{own} is not found")),
                (Some(_), None) => return Outcome::Laxer(format!("{other} is not found")),
                (Some(ours), Some(theirs)) if (&ours.id, &ours.config) != (&theirs.id, &theirs.config) => {
                    Some(format!(
                        "{} {:?}, in containerd {} {:?}",
                        ours.id, ours.config, theirs.id, theirs.config
                    ))
                }
                (_, Some(image)) if compared.insert(image.id.clone()) => {
                    let Some(theirs) = self.containerd.files(&image) else {
                        return Outcome::Laxer(format!("{other} is not unpacked"));
                    };
                    compare_files(runtime, &image.id, &theirs).await
                }
                _ => None,
            };
            if let Some(text) = difference {
                return Outcome::Different(format!("{own}: {text}"));
            }
        }
        Outcome::Equal
    }
}

/// Returns the first file that differs. A container shows ours, as a volume.
async fn compare_files(runtime: &Runtime, image: &str, theirs: &BTreeMap<PathBuf, String>) -> Option<String> {
    let log_dir = runtime.root().join("logs");
    let sandbox = &image[7..19];
    let container = ContainerSpec {
        name: "files".into(),
        image_id: "trireme/pause".into(),
        mounts: vec![Mount { image: image.into(), container_path: "/image".into(), ..Mount::default() }],
        log_path: log_dir.join("files.log"),
        ..ContainerSpec::default()
    };
    runtime
        .create_sandbox(SandboxSpec { id: sandbox.into(), log_dir, ..SandboxSpec::default() })
        .await
        .expect("a sandbox");
    let id = runtime.create_container(sandbox, container).await.expect("create");
    runtime.start_container(&id).await.expect("start");
    let pid = runtime.container(&id).expect("the status").pid;
    let ours = files::describe(Path::new(&format!("/proc/{pid}/root/image")));
    assert!(theirs.contains_key(Path::new("noise")), "every image has this file");
    let path = ours.keys().chain(theirs.keys()).find(|path| ours.get(*path) != theirs.get(*path))?;
    Some(format!("{path:?} is {:?}, in containerd {:?}", ours.get(path), theirs.get(path)))
}

fn credentials(dice: &mut Dice) -> Vec<RegistryAuth> {
    let auth =
        |password: &str| RegistryAuth { username: USER.into(), password: password.into(), token: None };
    if !dice.has("basic") && !dice.has("token") {
        return Vec::new();
    }
    if dice.habit("only wrong credentials", 20) {
        return vec![auth("expired")];
    }
    match dice.one_of(&["", "", "wrong credentials first", "404 for wrong credentials"]) {
        "" => vec![auth(PASSWORD)],
        _ => vec![auth("expired"), auth(PASSWORD)],
    }
}
