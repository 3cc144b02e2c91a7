//! Pulls from a real registry, imports, and removal of images. Needs root, busybox-static and docker-registry.

use std::io::Write;
use std::sync::atomic::Ordering;

use crate::support::registry::{Gateway, Registry};
use crate::support::*;
use runtime::*;

/// Only containers use images.
static NO_PODS: NeededImages = NeededImages::new();
const GZIP: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
const ZSTD: &str = "application/vnd.oci.image.layer.v1.tar+zstd";
const PLAIN: &str = "application/vnd.oci.image.layer.v1.tar";

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).expect("gzip");
    encoder.finish().expect("gzip")
}

/// Three layers with three compressions; the second one hides parts of the first.
fn layers() -> Vec<(&'static str, Vec<u8>, String)> {
    let file = tar::EntryType::Regular;
    let dir = tar::EntryType::Directory;
    let base = busybox_layer();
    let second = tar_of(&[
        ("etc/.wh.group", file, 0o644, "", b""),
        ("data/", dir, 0o755, "", b""),
        ("data/a", file, 0o644, "", b"second\n"),
        ("data/gone", file, 0o644, "", b"x"),
    ]);
    let third = tar_of(&[
        ("data/", dir, 0o755, "", b""),
        ("data/.wh..wh..opq", file, 0o644, "", b""),
        ("data/b", file, 0o644, "", b"third\n"),
    ]);
    let id = |bytes: &[u8]| format!("sha256:{}", sha256(bytes));
    vec![
        (GZIP, gzip(&base), id(&base)),
        (ZSTD, zstd::stream::encode_all(&second[..], 3).expect("zstd"), id(&second)),
        (PLAIN, third.clone(), id(&third)),
    ]
}

fn mirror(url: &str) -> Mirror {
    Mirror { url: url.to_owned(), rewrites: Vec::new() }
}

/// Directory and cgroup of a runtime, which are removed when this is dropped.
struct Root {
    dir: tempfile::TempDir,
    cgroup: String,
}

impl Root {
    fn path(&self) -> &std::path::Path {
        self.dir.path()
    }
}

impl Drop for Root {
    fn drop(&mut self) {
        Runtime::purge(self.dir.path(), &self.cgroup).expect("purge");
    }
}

async fn open(registries: RegistryConfig, name: &str) -> (std::sync::Arc<Runtime>, Root) {
    let dir = Root { dir: tempfile::tempdir().expect("tempdir"), cgroup: unique(name) };
    let cfg = RuntimeConfig { registries, ..config(dir.path(), &dir.cgroup) };
    (Runtime::open(cfg).await.expect("open"), dir)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_is_pulled_and_runs() {
    let registry = Registry::start("").await;
    let (digest, size) = registry.push_image("team/demo", "v1", &layers()).await;
    let other = serde_json::json!({"mediaType": "application/vnd.oci.image.manifest.v1+json", "size": size,
        "digest": format!("sha256:{}", "0".repeat(64)), "platform": {"os": "linux", "architecture": "mips"}});
    let arch = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let mine = serde_json::json!({"mediaType": "application/vnd.oci.image.manifest.v1+json", "size": size,
        "digest": digest, "platform": {"os": "linux", "architecture": arch}});
    let kind = "application/vnd.oci.image.index.v1+json";
    let index = serde_json::json!({"schemaVersion": 2, "mediaType": kind, "manifests": [mine]});
    let index_digest = registry.push_manifest("team/demo", "multi", kind, &index).await;
    assert!(other["platform"].is_object());
    let f = Fixture::new("pull").await;
    let name = format!("{}/team/demo:multi", registry.address);
    let (first, second) = tokio::join!(f.runtime().pull(&name, &[]), f.runtime().pull(&name, &[]));
    let image = first.expect("pull");
    assert_eq!(image, second.expect("pull"));
    assert_eq!(image.names, std::slice::from_ref(&name));
    assert_eq!(image.digests, [format!("{}/team/demo@{index_digest}", registry.address)]);
    assert_eq!((image.config.user.as_str(), image.config.uid()), ("web", None));
    let same =
        f.runtime().pull(&format!("{}/team/demo@{digest}", registry.address), &[]).await.expect("by digest");
    assert_eq!(same.id, image.id);
    assert_eq!(f.runtime().image(&same.digests[1]).expect("found").id, image.id);
    f.sandbox("p").await;
    let mut spec = f.spec("c", "");
    (spec.image_id, spec.command) = (image.id.clone(), Vec::new());
    spec.args = vec!["id -u; cat /data/* /etc/group; ls /data".into()];
    let id = f.start("p", spec).await;
    f.wait_for_exit(&id).await;
    let text = log_text(&f.root.join("logs/c.log"));
    assert!(text.contains("33\nthird\n") && text.contains("\nb\n") && !text.contains("second"), "{text}");
    let refused = f.runtime().remove_image(&image.id, Removal::Unneeded(&NO_PODS)).await.expect_err("in use");
    assert!(matches!(refused, ImageError::InUse { .. }), "{refused}");
    f.runtime().remove_sandbox("p").await.expect("remove");
    f.runtime().remove_image(&image.id, Removal::Unneeded(&NO_PODS)).await.expect("remove");
    assert!(f.runtime().image(&name).is_none());
    // The rest belongs to the two built-in images, which share one layer.
    assert_eq!(std::fs::read_dir(f.root.join("images/layers")).expect("layers").count(), 1);
    assert_eq!(std::fs::read_dir(f.root.join("images/blobs/sha256")).expect("blobs").count(), 2);
    assert_eq!(std::fs::read_dir(f.root.join("images/tmp")).expect("tmp").count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unchanged_image_is_not_downloaded_again() {
    let registry = Registry::start("").await;
    registry.push_image("demo", "v1", &layers()).await;
    let gateway = Gateway::start(registry.address, false).await;
    let (runtime, _dir) = open(RegistryConfig::default(), "unchanged").await;
    let name = format!("{}/demo:v1", gateway.address);
    gateway.busy.store(2, Ordering::SeqCst);
    let first = runtime.pull(&name, &[]).await.expect("pull after the registry was busy");
    let manifests = || gateway.manifests.load(Ordering::SeqCst);
    assert_eq!(manifests(), 3);
    assert_eq!(runtime.pull(&name, &[]).await.expect("pull again"), first);
    assert_eq!(manifests(), 3, "only a HEAD request");
    registry.push_image("demo", "v1", &layers()[..2]).await;
    let second = runtime.pull(&name, &[]).await.expect("pull the new image");
    assert_ne!(second.id, first.id);
    assert_eq!(manifests(), 4);
    gateway.busy.store(100, Ordering::SeqCst);
    let error = runtime.pull(&name, &[]).await.expect_err("busy for too long");
    assert!(error.to_string().contains("429 Too Many Requests"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pull_errors_are_distinguished() {
    let registry = Registry::start("auth: {htpasswd: {realm: basic, path: DIR/htpasswd}}").await;
    let (runtime, _dir) = open(RegistryConfig::default(), "refuse").await;
    let name = format!("{}/demo", registry.address);
    let error = runtime.pull(&name, &[]).await.expect_err("no credentials");
    assert!(matches!(error.root(), PullError::Unauthorized { .. }), "{error}");
    let auth =
        |password: &str| RegistryAuth { username: "user".into(), password: password.into(), token: None };
    let error = runtime.pull(&name, &[auth("wrong")]).await.expect_err("wrong credentials");
    assert!(matches!(error.root(), PullError::Unauthorized { .. }), "{error}");
    let error = runtime.pull(&name, &[auth("wrong"), auth("secret")]).await.expect_err("nothing there");
    assert!(matches!(error.root(), PullError::NotFound { .. }), "{error}");
    assert!(error.to_string().ends_with(": not found"), "{error}");
    let error = runtime.pull("127.0.0.1:1/demo", &[]).await.expect_err("nobody there");
    assert!(matches!(error.root(), PullError::Unreachable { .. }), "{error}");
    assert!(error.to_string().contains("Connection refused"), "{error}");
    let error = runtime.pull("UPPER", &[]).await.expect_err("no name");
    assert!(matches!(error.root(), PullError::InvalidName { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pulls_use_tokens_mirrors_and_proxies() {
    let registry = Registry::start("").await;
    registry.push_image("demo", "latest", &layers()).await;
    let guard = Gateway::start(registry.address, true).await;
    let (runtime, _dir) = open(RegistryConfig::default(), "token").await;
    let name = format!("{}/demo", guard.address);
    let auth = RegistryAuth { username: "user".into(), password: "secret".into(), ..RegistryAuth::default() };
    let error = runtime.pull(&name, &[]).await.expect_err("anonymous");
    assert!(error.to_string().contains("incorrect username or password"), "{error}");
    runtime.pull(&name, std::slice::from_ref(&auth)).await.expect("with a token");
    let before = guard.total.load(Ordering::SeqCst);
    runtime.pull(&name, &[auth]).await.expect("again");
    assert_eq!(guard.total.load(Ordering::SeqCst), before + 1, "only the manifest, with the known token");

    let proxy = Gateway::start(registry.address, false).await;
    let cfg = RegistryConfig {
        insecure_http: vec!["registry.invalid".into()],
        proxy: Some(format!("http://{}", proxy.address).into()),
        ..RegistryConfig::default()
    };
    let (runtime, _dir) = open(cfg, "proxy").await;
    runtime.pull("registry.invalid/demo", &[]).await.expect("through the proxy");
    assert!(proxy.absolute.load(Ordering::SeqCst) >= 3);

    let cfg = RegistryConfig {
        mirrors: [(
            "docker.io".to_owned(),
            ["127.0.0.1:1", &registry.address.to_string()].map(mirror).into(),
        )]
        .into(),
        ..RegistryConfig::default()
    };
    registry.push_image("library/demo", "latest", &layers()).await;
    let (runtime, _dir) = open(cfg, "mirror").await;
    let image = runtime.pull("demo", &[]).await.expect("from the second mirror");
    assert_eq!(image.names, ["docker.io/library/demo:latest"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_pull_names_the_error_of_each_endpoint() {
    let registry = Registry::start("").await;
    let guard = Gateway::start(registry.address, true).await;
    let mirrors = [guard.address, registry.address].map(|address| mirror(&address.to_string()));
    let cfg =
        RegistryConfig { mirrors: [("*".to_owned(), mirrors.into())].into(), ..RegistryConfig::default() };
    let (runtime, _dir) = open(cfg, "endpoints").await;
    let error = runtime.pull("127.0.0.1:1/demo", &[]).await.expect_err("nowhere").to_string();
    for part in [
        format!("from http://{0}: authorization failed: token service http://{0}: 401", guard.address),
        format!("; from http://{}: not found; from http://127.0.0.1:1: ", registry.address),
        "Connection refused".to_owned(),
    ] {
        assert!(error.contains(&part), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_archives_is_imported_and_pinned() {
    let (runtime, root) = open(RegistryConfig::default(), "directory").await;
    let dir = root.path().join("archives");
    assert!(runtime.import_directory(&dir).await.is_empty(), "it need not exist");
    std::fs::create_dir(&dir).expect("mkdir");
    let write = |file: &str, name: &str, text: &[u8]| {
        let layer = tar_of(&[("text", tar::EntryType::Regular, 0o644, "", text)]);
        std::fs::write(dir.join(file), docker_archive(&layer, name)).expect("write");
    };
    write("a.tar", "app", b"old");
    write("b.tar", "other", b"other");
    write("b.tar.part", "unfinished", b"");
    test_support::run(std::process::Command::new(debian::program("bzip2", "bzip2")).arg(dir.join("b.tar")));
    std::fs::write(dir.join("0.tgz"), "junk").expect("write");
    let errors = runtime.import_directory(&dir).await;
    assert!(errors.len() == 1 && errors[0].to_string().contains("0.tgz"), "{errors:?}");
    assert_eq!(["app", "other", "unfinished"].map(|name| runtime.is_pinned(name)), [true, true, false]);
    let old = runtime.image("app").expect("imported").id;
    std::fs::remove_file(dir.join("0.tgz")).expect("remove");
    write("c.tar", "app", b"new");
    assert!(runtime.import_directory(&dir).await.is_empty());
    assert!(runtime.is_pinned("app") && !runtime.is_pinned(&old), "the pin moves with the name");
    runtime.remove_image(&old, Removal::Unneeded(&NO_PODS)).await.expect("remove");
    assert!(runtime.import_directory(&dir).await.is_empty());
    assert!(runtime.image(&old).is_none(), "unchanged archives are not read again");
    runtime.remove_image("other", Removal::Unneeded(&NO_PODS)).await.expect("a user may remove it");
    assert!(runtime.import_directory(&dir).await.is_empty());
    assert!(runtime.is_pinned("other"), "a missing image is imported again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_blob_is_rejected() {
    let registry = Registry::start("").await;
    let mut layers = layers();
    // The large layer is still being pulled when the changed one has arrived.
    let large = tar_of(&[("large", tar::EntryType::Regular, 0o644, "", &vec![7; 64 << 20])]);
    layers.push((PLAIN, large.clone(), format!("sha256:{}", sha256(&large))));
    registry.push_image("demo", "latest", &layers).await;
    let hex = sha256(&layers[2].1);
    let blob =
        registry.dir.path().join(format!("data/docker/registry/v2/blobs/sha256/{}/{hex}/data", &hex[..2]));
    let mut bytes = std::fs::read(&blob).expect("blob");
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    std::fs::write(&blob, bytes).expect("write");
    let (runtime, dir) = open(RegistryConfig::default(), "changed").await;
    let error = runtime.pull(&format!("{}/demo", registry.address), &[]).await.expect_err("changed");
    assert!(matches!(error.root(), PullError::BadDigest { .. }), "{error}");
    // The built-in images have one layer.
    for (sub, expected) in [("tmp", 0), ("partial", 0), ("layers", 1)] {
        let left = std::fs::read_dir(dir.path().join("images").join(sub)).expect(sub).count();
        assert_eq!(left, expected, "{sub}: everything is removed, and no download continues");
    }
}

/// Returns an incompressible layer.
fn large_layer(megabytes: u32) -> Vec<u8> {
    let numbers = (0..megabytes << 17).map(|n| u64::from(n).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let data: Vec<u8> = numbers.flat_map(u64::to_le_bytes).collect();
    tar_of(&[("large", tar::EntryType::Regular, 0o644, "", &data)])
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_pull_is_resumed() {
    let registry = Registry::start("").await;
    let large = large_layer(4);
    registry
        .push_image("demo", "latest", &[(PLAIN, large.clone(), format!("sha256:{}", sha256(&large)))])
        .await;
    let gateway = Gateway::start(registry.address, false).await;
    let name = format!("{}/demo", gateway.address);
    let size = large.len();
    let (mut runtime, dir) = open(RegistryConfig::default(), "cut").await;
    for simple in [false, true] {
        gateway.simple.store(simple, Ordering::SeqCst);
        gateway.cut.store(1 << 20, Ordering::SeqCst);
        // The registry serves the configuration and one part of the layer, and then no longer has it.
        gateway.blobs.store(2, Ordering::SeqCst);
        let error = runtime.pull(&name, &[]).await.expect_err("cut");
        assert!(matches!(error.root(), PullError::NotFound { .. }), "{error}");
        drop(runtime);
        wait_until_unlocked(dir.path()).await;
        let before = gateway.bytes.load(Ordering::SeqCst);
        gateway.blobs.store(usize::MAX, Ordering::SeqCst);
        gateway.cut.store(usize::MAX, Ordering::SeqCst);
        runtime = Runtime::open(config(dir.path(), &unique("cut"))).await.expect("open again");
        let pulling = runtime.begin_pull(&name, &[]).expect("begin");
        let progress = pulling.progress.clone();
        let pulled = pulling.finish().await.expect("the rest");
        assert_eq!((pulled.image.names, pulled.credential), (vec![format!("{name}:latest")], None));
        // The gateway counts a response after its client has received it.
        wait_for(|| !simple || gateway.bytes.load(Ordering::SeqCst) - before >= size).await;
        let fetched = gateway.bytes.load(Ordering::SeqCst) - before;
        assert_eq!(fetched < size, !simple, "only the missing bytes are downloaded: {fetched} of {size}");
        let done = PullProgress { layers: 1, layers_done: 1, bytes: size as u64, bytes_done: size as u64 };
        assert_eq!(*progress.borrow(), done);
        runtime.remove_image(&name, Removal::Unneeded(&NO_PODS)).await.expect("remove");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_share_a_cache_that_grants_no_access_and_fails_no_pull() {
    let registry = Registry::start("").await;
    registry.push_image("demo", "latest", &layers()).await;
    let guard = Gateway::start(registry.address, true).await;
    let cache = tempfile::tempdir().expect("tempdir");
    let cfg = RegistryConfig { cache_dir: Some(cache.path().to_owned()), ..RegistryConfig::default() };
    let (first, _first_dir) = open(cfg.clone(), "cache-a").await;
    let (second, _second_dir) = open(cfg, "cache-b").await;
    let name = format!("{}/demo", guard.address);
    let auth = [RegistryAuth { username: "user".into(), password: "secret".into(), token: None }];
    let downloads =
        || (guard.manifests.load(Ordering::SeqCst), usize::MAX - guard.blobs.load(Ordering::SeqCst));
    let (one, other) = tokio::join!(first.pull(&name, &auth), second.pull(&name, &auth));
    assert_eq!(one.expect("pull"), other.expect("pull"));
    assert_eq!(downloads(), (1, 4));
    let blobs = cache.path().join("pulled-blobs");
    for entry in blobs.read_dir().expect("the cache") {
        std::fs::write(entry.expect("entry").path(), "damaged").expect("write");
    }
    for node in [&first, &second] {
        node.remove_image(&name, Removal::Forced).await.expect("remove");
        node.pull(&name, &auth).await.expect("pull");
        assert_eq!(downloads(), (2, 8), "the first pull repairs the cache");
    }
    first.remove_image(&name, Removal::Forced).await.expect("remove");
    let error = first.pull(&name, &[]).await.expect_err("no credentials");
    assert!(matches!(error.root(), PullError::Unauthorized { .. }), "{error}");
    std::fs::remove_dir_all(&blobs).expect("remove");
    std::fs::write(&blobs, "no directory").expect("write");
    first.pull(&name, &auth).await.expect("pull with an unusable cache");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_loaded_name_means_the_image_that_was_loaded_last() {
    let dir = tempfile::tempdir().expect("tempdir");
    let loaded = image::LoadedImages::new(dir.path().to_owned());
    let cfg = RegistryConfig { loaded_dir: Some(dir.path().to_owned()), ..RegistryConfig::default() };
    let (runtime, root) = open(cfg, "loaded").await;
    let archive = root.path().join("app.tar");
    let id = async |name: &str| runtime.loaded_image(name).await.expect("unpack").map(|image| image.id);
    let mut ids = Vec::new();
    for file in ["old", "new"] {
        let layer = tar_of(&[(file, tar::EntryType::Regular, 0o644, "", b"x")]);
        std::fs::write(&archive, docker_archive(&layer, "localhost/app:latest")).expect("write");
        assert_eq!(
            loaded.add(&archive, None).expect("load"),
            ["docker.io/library/app:latest", "localhost/app:latest"]
        );
        ids.push(id("app").await.expect("loaded"));
    }
    assert!(runtime.is_replaced_image(&ids[0]) && !runtime.is_replaced_image(&ids[1]));
    std::fs::write(&archive, "junk").expect("write");
    loaded.add(&archive, None).expect_err("no archive");
    assert_eq!(dir.path().join("blobs").read_dir().expect("blobs").count(), 2, "only those of the new image");
    runtime.remove_image(&ids[1], Removal::Forced).await.expect("remove");
    assert_eq!(id("localhost/app").await.as_ref(), Some(&ids[1]), "it survives garbage collection");
    loaded.remove(|image| image.is_selected_by(&ids[1])).expect("unload");
    assert_eq!(id("localhost/app").await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn archives_of_both_formats_are_imported() {
    let (runtime, dir) = open(RegistryConfig::default(), "archives").await;
    let layer = busybox_layer();
    let path = dir.path().join("docker.tar.gz");
    std::fs::write(&path, gzip(&docker_archive(&layer, "registry.k8s.io/e2e-test-images/busybox:1.37")))
        .expect("write");
    let images = runtime.import_archive(&path).await.expect("docker");
    assert_eq!(images[0].names, ["registry.k8s.io/e2e-test-images/busybox:1.37"]);
    assert_eq!(images[0].config.cmd, ["sh"]);
    let config = image_config(&layer);
    let packed = gzip(&layer);
    let manifest = serde_json::to_vec(&serde_json::json!({"schemaVersion": 2,
        "config": {"digest": format!("sha256:{}", sha256(&config)), "size": config.len()},
        "layers": [{"digest": format!("sha256:{}", sha256(&packed)), "size": packed.len()}]}))
    .expect("json");
    let index = serde_json::to_vec(&serde_json::json!({"schemaVersion": 2, "manifests": [{
        "digest": format!("sha256:{}", sha256(&manifest)), "size": manifest.len(),
        "annotations": {"io.containerd.image.name": "docker.io/library/oci:1"}}]}))
    .expect("json");
    let blob = |bytes: &[u8]| format!("blobs/sha256/{}", sha256(bytes));
    let c = blob(&config);
    let l = blob(&packed);
    let m = blob(&manifest);
    let file = tar::EntryType::Regular;
    let oci = |manifest: &[u8]| {
        tar_of(&[
            ("oci-layout", file, 0o644, "", br#"{"imageLayoutVersion":"1.0.0"}"#),
            ("index.json", file, 0o644, "", &index),
            (&c, file, 0o644, "", &config),
            (&l, file, 0o644, "", &packed),
            (&m, file, 0o644, "", manifest),
        ])
    };
    let path = dir.path().join("oci.tar");
    std::fs::write(&path, oci(&manifest)).expect("write");
    let images = runtime.import_archive(&path).await.expect("oci");
    assert!(images[0].names.contains(&"docker.io/library/oci:1".to_owned()), "{images:?}");
    assert!(images[0].digests[0].ends_with(&sha256(&manifest)));
    runtime.remove_image("oci:1", Removal::Unneeded(&NO_PODS)).await.expect("untag");
    // The image has a second name: a name that a pod uses is kept, whichever name is to be removed.
    let pods = NeededImages::from([("registry.k8s.io/e2e-test-images/busybox:1.37".into(), "ns/p".into())]);
    for name in ["registry.k8s.io/e2e-test-images/busybox:1.37", &images[0].id, "trireme/pause"] {
        let refused = runtime.remove_image(name, Removal::Unneeded(&pods)).await.expect_err("needed");
        assert!(matches!(refused, ImageError::InUse { .. }), "{refused}");
    }
    assert!(runtime.image("registry.k8s.io/e2e-test-images/busybox:1.37").is_some());
    std::fs::write(&path, oci(b"{}")).expect("write");
    let error = runtime.import_archive(&path).await.expect_err("changed manifest");
    assert!(matches!(error, ImageError::BadDigest { .. }), "{error}");
    std::fs::write(&path, b"no archive at all").expect("write");
    let error = runtime.import_archive(&path).await.expect_err("junk");
    assert!(matches!(error, ImageError::Archive { .. }), "{error}");
    std::fs::write(&path, "A text of more than one block.\n".repeat(100)).expect("write");
    let error = runtime.import_archive(&path).await.expect_err("a text").to_string();
    assert!(error.contains("neither a docker-save nor an OCI"), "{error}");
    assert_eq!(std::fs::read_dir(dir.path().join("images/tmp")).expect("tmp").count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn images_are_mounted_as_volumes() {
    let f = Fixture::with_busybox("volume").await;
    let file = tar::EntryType::Regular;
    let dir = tar::EntryType::Directory;
    let link = tar::EntryType::Symlink;
    let lower = tar_of(&[("data/", dir, 0o755, "", b""), ("data/gone", file, 0o644, "", b"x")]);
    let script: &[u8] = b"#!/bin/sh\necho ran\n";
    let upper = tar_of(&[
        ("data/", dir, 0o755, "", b""),
        ("data/.wh.gone", file, 0o644, "", b""),
        ("data/kept", file, 0o755, "", script),
        ("up", link, 0o777, "../../../etc", b""),
    ]);
    let only = tar_of(&[("data/", dir, 0o755, "", b""), ("data/kept", file, 0o755, "", script)]);
    for (name, layers) in
        [("data:1", vec![&lower[..], &upper]), ("data:one", vec![&only[..]]), ("data:none", vec![])]
    {
        let path = f.root.join("volume.tar");
        std::fs::write(&path, docker_archive_of(&layers, name)).expect("write");
        f.runtime().import_archive(&path).await.expect("import");
    }
    f.sandbox("p").await;
    let mount = |image: &str, at: &str, sub_path: Option<&str>| Mount {
        image: image.into(),
        container_path: at.into(),
        sub_path: sub_path.map(Into::into),
        ..Mount::default()
    };
    let mut spec = f.spec("c", "exec 2>&1; ls /v/data /one/data /none; cat /file; /file; touch /v/x");
    spec.mounts = vec![
        mount("data:1", "/v", None),
        mount("data:one", "/one", None),
        mount("data:none", "/none", None),
        mount("data:1", "/file", Some("data/kept")),
    ];
    let id = f.start("p", spec.clone()).await;
    f.wait_for_exit(&id).await;
    let text = log_text(&f.root.join("logs/c.log"));
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines[..6], ["/none:", "", "/one/data:", "kept", "", "/v/data:"], "{text}");
    assert!(text.contains("echo ran\n") && text.contains("\nran\n"), "programs can be executed: {text}");
    assert!(text.contains("touch: /v/x: Read-only file system"), "{text}");
    let refused = f.runtime().remove_image("data:1", Removal::Unneeded(&NO_PODS)).await.expect_err("in use");
    assert!(matches!(refused, ImageError::InUse { .. }), "{refused}");
    for (bad, expected) in [("no", "No such file"), ("up/passwd", "No such file")] {
        spec.mounts = vec![mount("data:1", "/v", Some(bad))];
        let id = f.runtime().create_container("p", spec.clone()).await.expect("create");
        let error = f.runtime().start_container(&id).await.expect_err(bad).to_string();
        assert!(error.to_lowercase().contains(&expected.to_lowercase()), "{error}");
    }
    spec.mounts = vec![mount("data:absent", "/v", None)];
    let error = f.runtime().create_container("p", spec).await.expect_err("absent");
    assert!(matches!(error, RuntimeError::ImageNotFound(_)), "{error}");
}
