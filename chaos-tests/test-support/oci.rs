//! Builds an OCI image from a static busybox, runs a registry, and pushes images to it over its HTTP API.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use sha2::{Digest, Sha256};

use crate::{debian, wait};

/// Image with one layer.
pub struct Image {
    layer: Vec<u8>,
    config: Vec<u8>,
    manifest: Vec<u8>,
}

const APPLETS: &[&str] = &[
    "sh", "ls", "cat", "echo", "sleep", "tar", "wget", "nc", "id", "env", "true", "false", "ps", "mkdir",
    "touch", "rm", "hostname", "date", "head", "tail", "grep", "vi", "test", "stat", "df", "mount", "seq",
    "wc",
];

/// Builds an image with busybox and links for its applets.
pub fn busybox() -> Image {
    with_command(&["sh"])
}

/// Like [`busybox`], with another default command.
pub fn with_command(command: &[&str]) -> Image {
    build(command, None, false)
}

/// Like [`busybox`], with the content of a directory.
pub fn with_files(dir: &Path) -> Image {
    build(&["sh"], Some(dir), false)
}

/// Like [`with_files`], with a layer in gzip.
pub fn compressed_with_files(dir: &Path) -> Image {
    build(&["sh"], Some(dir), true)
}

fn build(command: &[&str], files: Option<&Path>, is_compressed: bool) -> Image {
    let mut layer = layer(&debian::busybox(), files);
    let config = serde_json::json!({
        "architecture": "amd64",
        "os": "linux",
        "config": {"Env": ["PATH=/bin"], "Cmd": command},
        "rootfs": {"type": "layers", "diff_ids": [digest(&layer)]},
    });
    let config = config.to_string().into_bytes();
    let mut kind = "application/vnd.oci.image.layer.v1.tar";
    if is_compressed {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::new(2));
        layer = encoder.write_all(&layer).and_then(|()| encoder.finish()).expect("gzip");
        kind = "application/vnd.oci.image.layer.v1.tar+gzip";
    }
    let manifest = serde_json::json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": {"mediaType": "application/vnd.oci.image.config.v1+json", "digest": digest(&config), "size": config.len()},
        "layers": [{"mediaType": kind, "digest": digest(&layer), "size": layer.len()}],
    });
    Image { layer, config, manifest: manifest.to_string().into_bytes() }
}

fn layer(busybox: &Path, files: Option<&Path>) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    let program = std::fs::read(busybox).expect("busybox");
    let mut header = tar::Header::new_gnu();
    for (dir, mode) in [("bin/", 0o755), ("tmp/", 0o1777), ("etc/", 0o755)] {
        header.set_entry_type(tar::EntryType::Directory);
        header.set_mode(mode);
        header.set_size(0);
        archive.append_data(&mut header, dir, std::io::empty()).expect("tar");
    }
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o755);
    header.set_size(program.len() as u64);
    archive.append_data(&mut header, "bin/busybox", program.as_slice()).expect("tar");
    for applet in APPLETS {
        let mut link = tar::Header::new_gnu();
        link.set_entry_type(tar::EntryType::Symlink);
        link.set_size(0);
        link.set_mode(0o777);
        archive.append_link(&mut link, format!("bin/{applet}"), "busybox").expect("tar");
    }
    if let Some(dir) = files {
        archive.follow_symlinks(false);
        archive.sparse(false);
        archive.append_dir_all("", dir).expect("tar");
    }
    archive.into_inner().expect("tar")
}

impl Image {
    /// Writes the image as an OCI layout archive, with the name annotations of `docker save` and `skopeo`.
    pub fn write_archive(&self, path: &Path, name: &str) {
        let index = serde_json::json!({
            "schemaVersion": 2,
            "manifests": [{
                "mediaType": "application/vnd.oci.image.manifest.v1+json",
                "digest": digest(&self.manifest),
                "size": self.manifest.len(),
                "annotations": {"io.containerd.image.name": name, "org.opencontainers.image.ref.name": name},
            }],
        });
        let mut archive = tar::Builder::new(std::fs::File::create(path).expect("a file"));
        let mut put = |name: &str, bytes: &[u8]| {
            let mut header = tar::Header::new_gnu();
            header.set_size(bytes.len() as u64);
            header.set_mode(0o644);
            archive.append_data(&mut header, name, bytes).expect("tar");
        };
        put("oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#);
        put("index.json", index.to_string().as_bytes());
        for blob in [&self.layer, &self.config, &self.manifest] {
            put(&format!("blobs/sha256/{}", &digest(blob)[7..]), blob);
        }
        archive.finish().expect("tar");
    }

    /// Pushes the image to a registry (OCI distribution specification, "Pushing").
    pub fn push(&self, registry: &str, repository: &str, tag: &str) {
        for blob in [&self.layer, &self.config] {
            let (status, head) = http(registry, "POST", &format!("/v2/{repository}/blobs/uploads/"), "", &[]);
            assert_eq!(status, 202, "{head}");
            let location = head
                .lines()
                .find_map(|line| line.strip_prefix("Location: ").or(line.strip_prefix("location: ")))
                .expect("a location")
                .trim();
            let path = location.split_once(registry).map_or(location, |(_, path)| path);
            let separator = if path.contains('?') { '&' } else { '?' };
            let (status, head) = http(
                registry,
                "PUT",
                &format!("{path}{separator}digest={}", digest(blob)),
                "application/octet-stream",
                blob,
            );
            assert_eq!(status, 201, "{head}");
        }
        let kind = "application/vnd.oci.image.manifest.v1+json";
        let (status, head) =
            http(registry, "PUT", &format!("/v2/{repository}/manifests/{tag}"), kind, &self.manifest);
        assert_eq!(status, 201, "{head}");
    }

    /// Digest of the manifest.
    pub fn digest(&self) -> String {
        digest(&self.manifest)
    }
}

/// Running registry. Killed when dropped.
pub struct Registry {
    process: Child,
}

impl Registry {
    /// Serves the images in `folder`; `extra` is added to the configuration.
    pub fn start(folder: &Path, port: u16, extra: &str) -> Registry {
        Registry::start_on(folder, ([127, 0, 0, 1], port).into(), extra)
    }

    /// Like [`Registry::start`], on any address. Indented lines of `extra` continue the section `http`.
    pub fn start_on(folder: &Path, address: std::net::SocketAddr, extra: &str) -> Registry {
        let configuration = folder.join(format!("{}.yml", address.port()));
        let text = format!(
            "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp:\n  addr: {address}\n{extra}",
            folder.display()
        );
        std::fs::write(&configuration, text).expect("a file");
        let process = Command::new(debian::program("docker-registry", "docker-registry"))
            .arg("serve")
            .arg(&configuration)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("the registry runs");
        wait::until("the registry listens", || std::net::TcpStream::connect(address));
        Registry { process }
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

/// Sends an HTTP/1.0 request. Returns the status code and the whole response as text.
pub fn http(host: &str, method: &str, path: &str, kind: &str, body: &[u8]) -> (u16, String) {
    let mut stream = TcpStream::connect(host).expect("the registry answers");
    let head = format!(
        "{method} {path} HTTP/1.0\r\nHost: {host}\r\nContent-Type: {kind}\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(body)).expect("the registry reads");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("the registry writes");
    let answer = String::from_utf8_lossy(&answer).into_owned();
    let status = answer.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    (status, answer)
}
