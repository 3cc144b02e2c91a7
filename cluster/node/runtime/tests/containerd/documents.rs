//! Generates images: configurations, manifests and indexes, with the habits of their builders.

use std::collections::BTreeMap;
use std::io::Write;

use serde_json::{Value, json};

use super::dice::Dice;
use super::layers;
use crate::support::sha256;

pub const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
/// Place of the layers that name their own location.
pub const FOREIGN: &str = "http://127.0.0.4:5000/store";
/// Spellings of this machine's architecture, and another architecture.
const ARCHITECTURES: ([&str; 3], &str) = if cfg!(target_arch = "aarch64") {
    (["arm64", "aarch64", "ARM64"], "amd64")
} else {
    (["amd64", "x86_64", "AMD64"], "arm64")
};

/// An image with all its blobs.
#[derive(Clone, Default)]
pub struct Image {
    /// Media type and content, by digest.
    pub blobs: BTreeMap<String, (String, Vec<u8>)>,
    /// Descriptors of the uppermost document, and of the parts for this machine.
    pub top: Value,
    pub manifest: Value,
    pub config: Value,
    pub layers: Vec<Value>,
    /// The uncompressed layers.
    pub tars: Vec<Vec<u8>>,
}

pub fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", sha256(bytes))
}

pub fn digest_of(descriptor: &Value) -> &str {
    descriptor["digest"].as_str().expect("a digest")
}

pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder =
        flate2::GzBuilder::new().filename("layer.tar").write(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).expect("gzip");
    encoder.finish().expect("gzip")
}

/// Encodes a document in one of the ways that Go's reader accepts.
pub fn encode(dice: &mut Dice, document: &Value) -> Vec<u8> {
    let mut text = if dice.below(3) == 0 { format!("{document:#}\n") } else { document.to_string() };
    if dice.habit("keys in another case", 8) {
        let keys = [
            "config", "Env", "Cmd", "rootfs", "diff_ids", "layers", "Layers", "digest", "platform",
            "RepoTags",
        ];
        let change = dice.pick(&[str::to_lowercase, str::to_uppercase]);
        for key in keys.map(|key| format!("\"{key}\":")) {
            text = text.replace(&key, &change(&key));
        }
    }
    if dice.habit("repeated keys", 12) {
        text = text
            .replace("\"size\":", "\"size\":1,\"size\":")
            .replace("\"User\":", "\"User\":\"first\",\"User\":");
    }
    // Text in Latin-1, as it is and as Python escapes it.
    let latin = dice.pick(&[&b"\\u00e9"[..], b"\xe9", b"\\udce9"]);
    text.split('\u{e9}').map(str::as_bytes).collect::<Vec<_>>().join(latin)
}

impl Image {
    pub fn generate(dice: &mut Dice) -> Image {
        let mut image = Image::default();
        let is_docker = dice.habit("Docker's media types", 2);
        image.tars = (0..=dice.below(4)).map(|number| layers::generate(dice, number == 0)).collect();
        if dice.habit("repeated layer", 10) {
            image.tars.push(dice.pick(&image.tars));
        }
        image.layers = image.tars.clone().iter().map(|tar| image.add_layer(dice, tar, is_docker)).collect();
        let config = configuration(dice, &image.tars);
        let (config_type, kind, list) = match is_docker {
            true => (
                "application/vnd.docker.container.image.v1+json",
                "application/vnd.docker.distribution.manifest.v2+json",
                "application/vnd.docker.distribution.manifest.list.v2+json",
            ),
            false => ("application/vnd.oci.image.config.v1+json", MANIFEST, INDEX),
        };
        image.config = image.add(config_type, encode(dice, &config));
        let mut manifest = json!({"config": image.config, "layers": image.layers});
        if dice.habit("null annotations", 6) {
            manifest["config"]["annotations"] = Value::Null;
            manifest["layers"][0]["urls"] = Value::Null;
            manifest["layers"][0]["annotations"] = json!({"built by": null});
        }
        image.manifest = image.add_document(dice, kind, manifest);
        image.top = image.manifest.clone();
        if dice.habit("index", 2) {
            image.add_index(dice, list);
        }
        image
    }

    pub fn add(&mut self, kind: &str, bytes: Vec<u8>) -> Value {
        let descriptor = json!({"mediaType": kind, "digest": digest(&bytes), "size": bytes.len()});
        self.blobs.insert(digest(&bytes), (kind.to_owned(), bytes));
        descriptor
    }

    fn add_document(&mut self, dice: &mut Dice, kind: &str, mut document: Value) -> Value {
        if !dice.habit("no media type", 5) {
            document["mediaType"] = kind.into();
        }
        if !dice.habit("no schema version", 15) {
            document["schemaVersion"] = 2.into();
        }
        self.add(kind, encode(dice, &document))
    }

    fn add_layer(&mut self, dice: &mut Dice, tar: &[u8], is_docker: bool) -> Value {
        let (first, second) = tar.split_at(tar.len() / 3);
        let zstd = |bytes: &[u8]| zstd::encode_all(bytes, 1).expect("zstd");
        let (ending, bytes) = match dice.one_of(&["", "", "", "plain", "zstd", "zstd:chunked", "eStargz"]) {
            "plain" if !tar.is_empty() => ("", tar.to_vec()),
            "zstd" if !is_docker => ("+zstd", zstd(tar)),
            "zstd:chunked" if !is_docker => {
                ("+zstd", [zstd(first), zstd(second), b"\x50\x2a\x4d\x18\x01\0\0\0x".into()].concat())
            }
            "eStargz" => ("+gzip", [gzip(first), gzip(second), gzip(b"")].concat()),
            _ => ("+gzip", gzip(tar)),
        };
        let mut descriptor = match is_docker {
            // Docker's type may be wrong about the compression.
            true => self.add("application/vnd.docker.image.rootfs.diff.tar.gzip", bytes),
            false => self.add(&format!("application/vnd.oci.image.layer.v1.tar{ending}"), bytes),
        };
        if dice.habit("layer with its own location", 25) {
            descriptor["urls"] = json!([format!("{FOREIGN}/{}", digest_of(&descriptor))]);
        }
        descriptor
    }

    /// Lists the manifest among those of other platforms, and BuildKit's attestations.
    fn add_index(&mut self, dice: &mut Dice, kind: &str) {
        let (own, other) = ARCHITECTURES;
        let mut entry = self.manifest.clone();
        entry["platform"] = match dice.one_of(&[
            "",
            "",
            "",
            "",
            "other spelling",
            "null variant",
            "no platform",
            "no system",
        ]) {
            "other spelling" => json!({"os": "Linux", "architecture": dice.pick(&own)}),
            "null variant" => {
                json!({"os": "linux", "architecture": own[0], "variant": null, "os.features": null})
            }
            "no platform" => Value::Null,
            "no system" => json!({"os": "", "architecture": own[0]}),
            _ => json!({"os": "linux", "architecture": own[0]}),
        };
        let mut entries = if dice.habit("no image for this platform", 25) { Vec::new() } else { vec![entry] };
        for (os, architecture) in [("linux", other), ("windows", own[0]), ("unknown", "unknown")] {
            let layer =
                self.add("application/vnd.in-toto+json", format!("{{\"{os}\":{}}}", dice.seed).into());
            let config = json!({"os": os, "architecture": architecture, "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]}});
            let config = self.add("application/vnd.oci.image.config.v1+json", config.to_string().into());
            let mut entry = self.add_document(dice, MANIFEST, json!({"config": config, "layers": [layer]}));
            entry["platform"] = json!({"os": os, "architecture": architecture});
            if dice.habit("absent platform", 4) {
                self.blobs.remove(digest_of(&entry));
            }
            entries.insert(dice.below(entries.len() + 1), entry);
        }
        self.top = self.add_document(dice, kind, json!({"manifests": entries}));
        if dice.habit("nested index", 8) {
            self.top = self.add_document(dice, INDEX, json!({"manifests": [self.top]}));
        }
    }
}

fn configuration(dice: &mut Dice, tars: &[Vec<u8>]) -> Value {
    let mut diff_ids: Vec<String> = tars.iter().map(|tar| digest(tar)).collect();
    if dice.habit("wrong digest of a layer", 60) {
        diff_ids[0] = digest(format!("seed {}", dice.seed).as_bytes());
    }
    let settings = match dice.one_of(&["", "", "null settings", "no settings", "nulls in settings"]) {
        "null settings" => {
            json!({"User": "", "Env": null, "Cmd": null, "Volumes": null, "Labels": null, "OnBuild": null})
        }
        "no settings" => Value::Null,
        "nulls in settings" => {
            json!({"Cmd": ["run", null], "Labels": {"empty": null}, "Volumes": {"/data": null}})
        }
        _ => {
            json!({"User": dice.pick(&["65532", "app:app"]), "Env": ["PATH=/bin", "AUTHOR=Ren\u{e9}"], "Entrypoint": ["/app"],
            "Cmd": ["--flag"], "WorkingDir": "/srv", "StopSignal": "SIGQUIT", "ExposedPorts": {"80/tcp": {}},
            "Labels": {"author": "Ren\u{e9}"}, "Healthcheck": {"Interval": 30_000_000_000_u64}, "ArgsEscaped": true})
        }
    };
    let (own, other) = ARCHITECTURES;
    let architecture = if dice.habit("wrong architecture", 8) { other } else { dice.pick(&own[..2]) };
    json!({"architecture": architecture, "os": "linux", "config": settings, "created": "0001-01-01T00:00:00Z",
        "history": [{"created_by": format!("seed {}", dice.seed)}], "rootfs": {"type": "layers", "diff_ids": diff_ids}})
}
