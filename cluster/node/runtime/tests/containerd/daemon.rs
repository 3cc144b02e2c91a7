//! Debian's containerd, with all its files in one directory. It is asked as the kubelet asks it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};

use prost::Message;
use runtime::{ImageConfig, RegistryAuth};
use rustix::mount::{MountFlags, UnmountFlags};
use serde_json::Value;
use test_support::wait;

use super::files;
use crate::support::{debian, docker_archive};

#[derive(Message)]
struct ImageSpec {
    #[prost(string, tag = "1")]
    image: String,
}

#[derive(Message)]
struct AuthConfig {
    #[prost(string, tag = "1")]
    username: String,
    #[prost(string, tag = "2")]
    password: String,
}

#[derive(Message)]
struct PullImageRequest {
    #[prost(message, tag = "1")]
    image: Option<ImageSpec>,
    #[prost(message, tag = "2")]
    auth: Option<AuthConfig>,
}

#[derive(Message)]
struct ImageStatusRequest {
    #[prost(message, tag = "1")]
    image: Option<ImageSpec>,
    #[prost(bool, tag = "2")]
    verbose: bool,
}

#[derive(Message)]
struct ImageStatusResponse {
    /// The ID is the first field of an image, too.
    #[prost(message, tag = "1")]
    image: Option<ImageSpec>,
    #[prost(btree_map = "string, string", tag = "2")]
    info: BTreeMap<String, String>,
}

/// Success, or the text of the error.
pub type Verdict = Result<(), String>;

/// An image that containerd has found.
pub struct Found {
    pub id: String,
    pub config: ImageConfig,
    chain_id: String,
}

pub struct Containerd {
    process: Child,
    client: grpc::Client,
    dir: PathBuf,
}

impl Drop for Containerd {
    fn drop(&mut self) {
        self.process.kill().expect("kill");
        self.process.wait().expect("wait");
    }
}

impl Containerd {
    pub async fn start(dir: PathBuf) -> Containerd {
        std::fs::create_dir_all(dir.join("empty")).expect("mkdir");
        let at = dir.display();
        let config = format!(
            "version = 2\nroot = '{at}/root'\nstate = '{at}/state'\ngrpc.address = '{at}/socket'\n\
             disabled_plugins = ['io.containerd.internal.v1.opt', 'io.containerd.snapshotter.v1.aufs']\n\
             [plugins.'io.containerd.grpc.v1.cri']\ncni.conf_dir = '{at}/empty'\nregistry.config_path = '{at}/hosts'\n"
        );
        std::fs::write(dir.join("config.toml"), config).expect("write");
        let log = std::fs::File::create(dir.join("log")).expect("log");
        let mut command = Command::new(debian::program("containerd", "containerd"));
        // No proxy applies, and no installed pigz replaces Go's gzip.
        command.env_clear().arg("--config").arg(dir.join("config.toml")).stderr(log);
        let client = grpc::Client::new(&dir.join("socket"));
        let containerd = Containerd { process: command.spawn().expect("containerd runs"), client, dir };
        let log = || std::fs::read_to_string(containerd.dir.join("log"));
        wait::until_async("containerd serves", async || {
            containerd.status("none").await.map_err(|e| format!("{e}: {:?}", log()))
        })
        .await;
        containerd
    }

    /// Writes the `hosts.toml` of a registry.
    pub fn configure(&self, host: &str, text: &str) {
        let dir = self.dir.join("hosts").join(host);
        std::fs::create_dir_all(&dir).expect("mkdir");
        std::fs::write(dir.join("hosts.toml"), text).expect("write");
    }

    /// Tries the credentials in order, as the kubelet does.
    pub async fn pull(&self, name: &str, credentials: &[RegistryAuth]) -> Verdict {
        let mut last = Ok(());
        for auth in credentials.iter().map(Some).chain(credentials.is_empty().then_some(None)) {
            let auth = auth
                .map(|a| AuthConfig { username: a.username.clone(), password: a.password.expose().clone() });
            let request = PullImageRequest { image: Some(ImageSpec { image: name.into() }), auth };
            last = self.client.call("/runtime.v1.ImageService/PullImage", request, wait::TIMEOUT).await;
            if last.is_ok() {
                break;
            }
        }
        last.map_err(|error| error.message)
    }

    /// Imports an archive, and waits until the CRI plugin has seen its images. It handles their events in order.
    pub async fn import(&self, archive: &Path, seed: u64) -> Verdict {
        let import = |path: &Path| self.ctr(&["images", "import", path.to_str().expect("UTF-8")]);
        let output = import(archive);
        let marker = format!("marker:{seed}");
        std::fs::write(self.dir.join("marker.tar"), docker_archive(&[0; 1024], &marker)).expect("write");
        assert!(import(&self.dir.join("marker.tar")).status.success());
        wait::until_async("containerd lists the image", async || self.find(&marker).await.is_some()).await;
        if output.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    }

    fn ctr(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(debian::program("ctr", "containerd"));
        command.env_clear().arg("--address").arg(self.dir.join("socket")).args(["--namespace", "k8s.io"]);
        command.args(arguments).output().expect("ctr runs")
    }

    async fn status(&self, name: &str) -> Result<ImageStatusResponse, grpc::RpcError> {
        let request = ImageStatusRequest { image: Some(ImageSpec { image: name.into() }), verbose: true };
        self.client.call("/runtime.v1.ImageService/ImageStatus", request, wait::TIMEOUT).await
    }

    pub async fn find(&self, name: &str) -> Option<Found> {
        let status = self.status(name).await.expect("the status of an image");
        let id = status.image?.image;
        let info: Value = serde_json::from_str(&status.info["info"]).expect("JSON");
        let settings = &info["imageSpec"]["config"];
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let list = |key: &str| settings[key].as_array().into_iter().flatten().map(text).collect();
        let entries = |key: &str| settings[key].as_object().into_iter().flatten();
        let config = ImageConfig {
            user: text(&settings["User"]),
            env: list("Env"),
            entrypoint: list("Entrypoint"),
            cmd: list("Cmd"),
            working_dir: text(&settings["WorkingDir"]),
            stop_signal: text(&settings["StopSignal"]),
            volumes: entries("Volumes").map(|(key, _)| key.clone()).collect(),
            exposed_ports: entries("ExposedPorts").map(|(key, _)| key.clone()).collect(),
            labels: entries("Labels").map(|(key, value)| (key.clone(), text(value))).collect(),
        };
        Some(Found { id, config, chain_id: text(&info["chainID"]) })
    }

    /// Mounts the snapshots of an image, and describes their files; `None` if the image is not unpacked.
    pub fn files(&self, image: &Found) -> Option<BTreeMap<PathBuf, String>> {
        let output = self.ctr(&["snapshots", "view", "--mounts", &image.id, &image.chain_id]);
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(error.contains("does not exist"), "{error}");
            return None;
        }
        let mount = &serde_json::from_slice::<Value>(&output.stdout).expect("JSON")[0];
        let options = mount["Options"].as_array().expect("options").iter().filter_map(Value::as_str);
        let lower =
            options.filter_map(|option| option.strip_prefix("lowerdir=")).next().or(mount["Source"].as_str());
        let empty = self.dir.join("empty");
        let options = format!("lowerdir={}:{}", lower.expect("layers"), empty.display());
        let options = std::ffi::CString::new(options).expect("no NUL");
        rustix::mount::mount("overlay", &empty, "overlay", MountFlags::RDONLY, &*options).expect("mount");
        let described = files::describe(&empty);
        rustix::mount::unmount(&empty, UnmountFlags::DETACH).expect("unmount");
        Some(described)
    }
}
