//! Tests of the image store: damaged files, claims and garbage collection.

use std::time::SystemTime;

use super::*;

/// Returns a layer with one file.
fn layer() -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(2);
    header.set_mode(0o644);
    tar.append_data(&mut header, "file", &b"hi"[..]).expect("tar");
    tar.into_inner().expect("tar")
}

/// Creates a store with an image of one layer; returns the layer's directory and the image's id.
fn with_one_image(dir: &Path) -> (PathBuf, String) {
    with_image_synced(dir, SyncTime::Now)
}

fn with_image_synced(dir: &Path, sync: SyncTime) -> (PathBuf, String) {
    let store = Store::open(dir.to_path_buf()).expect("open");
    let layer = layer();
    let diff_id = sha256_digest(&layer);
    let spooled = store.temporary_path();
    std::fs::write(&spooled, &layer).expect("write");
    store.unpack_layer(&diff_id, || Ok(Box::new(File::open(&spooled)?))).expect("unpack");
    let config = serde_json::json!({"architecture": "amd64", "os": "linux", "config": {},
        "rootfs": {"type": "layers", "diff_ids": [diff_id]}});
    let name = ImageName::parse("demo:v1").expect("name");
    let image = store.add_image(config.to_string().as_bytes(), None, &[name], &[], 2, sync).expect("add");
    (store.layer_path(&diff_id), image.id)
}

#[test]
fn imports_of_releases_without_pins_are_pinned() {
    let dir = tempfile::tempdir().expect("tempdir");
    let (_, id) = with_one_image(dir.path());
    let is_pinned = || Store::open(dir.path().into()).expect("open").find(&id).expect("present").is_pinned();
    assert!(!is_pinned());
    let path = dir.path().join("index.json");
    let earlier = std::fs::read_to_string(&path).expect("read").replace(r#","pins":[]"#, "");
    std::fs::write(&path, &earlier).expect("write");
    assert!(is_pinned());
    std::fs::write(&path, earlier.replace(r#""digests":[]"#, r#""digests":["pulled"]"#)).expect("write");
    assert!(!is_pinned());
}

#[test]
fn a_blob_can_be_stored_by_several_pulls_at_once() {
    let dir = tempfile::tempdir().expect("tempdir");
    let store = Store::open(dir.path().into()).expect("open");
    for round in 0..5 {
        let start = std::sync::Barrier::new(4);
        let put = || {
            start.wait();
            store.put_blob(&[round]).expect("store")
        };
        std::thread::scope(|threads| (0..4).for_each(|_| drop(threads.spawn(put))));
    }
}

#[test]
fn damaged_images_are_removed_from_the_index() {
    type Damage = fn(&Path, &Path, &str);
    let damages: [(&str, Damage, bool); 4] = [
        ("nothing", |_, _, _| {}, true),
        ("no layer", |_, layer, _| std::fs::remove_dir_all(layer).expect("remove"), false),
        ("no configuration", |dir, _, id| std::fs::remove_file(blob(dir, id)).expect("remove"), false),
        ("another configuration", |dir, _, id| std::fs::write(blob(dir, id), "{}").expect("write"), false),
    ];
    for (what, damage, kept) in damages {
        let dir = tempfile::tempdir().expect("tempdir");
        let (layer, id) = with_one_image(dir.path());
        damage(dir.path(), &layer, &id);
        let store = Store::open(dir.path().to_path_buf()).expect("open");
        assert_eq!(store.find("demo:v1").is_some(), kept, "{what}");
        drop(store);
        let (_, again) = with_one_image(dir.path());
        assert_eq!(again, id, "{what}: it can be added again");
        let store = Store::open(dir.path().to_path_buf()).expect("open");
        assert!(store.find("demo:v1").is_some(), "{what}: it is kept");
    }
}

fn blob(dir: &Path, id: &str) -> PathBuf {
    dir.join("blobs/sha256").join(id.trim_start_matches("sha256:"))
}

#[test]
fn the_error_for_a_damaged_index_says_what_to_do() {
    let dir = tempfile::tempdir().expect("tempdir");
    with_one_image(dir.path());
    std::fs::write(dir.path().join("index.json"), "{\"images\": [").expect("write");
    let Err(error) = Store::open(dir.path().to_path_buf()) else { panic!("it opened") };
    let text = error.to_string();
    assert!(text.contains("index.json") && text.contains("remove its directory"), "{text}");
}

#[test]
fn claimed_and_used_layers_are_not_collected() {
    let dir = tempfile::tempdir().expect("tempdir");
    let (layer, _) = with_one_image(dir.path());
    let store = Store::open(dir.path().to_path_buf()).expect("open");
    let name = layer.file_name().expect("name").to_string_lossy().into_owned();
    let (record, claim) = store.find_and_claim("demo:v1").expect("found");
    store.remove("demo:v1", |_| None).expect("remove");
    assert!(store.find_and_claim("demo:v1").is_none());
    let partial = store.partial_path(&record.diff_ids[0]);
    std::fs::write(&partial, "beginning").expect("write");
    store.collect_garbage(UnfinishedPulls::KeepDownloads, || Ok(BTreeSet::new())).expect("collect");
    assert!(layer.exists(), "it is claimed");
    drop(claim);
    let unknown = || Err(std::io::Error::other("too many open files"));
    store.collect_garbage(UnfinishedPulls::KeepDownloads, unknown).expect_err("the users are unknown");
    store.collect_garbage(UnfinishedPulls::KeepDownloads, || Ok(BTreeSet::from([name]))).expect("collect");
    assert!(layer.exists(), "a container uses it");
    store.collect_garbage(UnfinishedPulls::KeepDownloads, || Ok(BTreeSet::new())).expect("collect");
    assert!(!layer.exists() && partial.exists(), "a download may be continued");
    let old = SystemTime::now() - std::time::Duration::from_secs(7200);
    File::options().write(true).open(&partial).and_then(|file| file.set_modified(old)).expect("age");
    store.collect_garbage(UnfinishedPulls::KeepDownloads, || Ok(BTreeSet::new())).expect("collect");
    let left: Vec<String> = ["layers", "blobs/sha256", "digests", "implied", "partial", "tmp"]
        .iter()
        .flat_map(|sub| entries(&dir.path().join(sub)).expect("entries"))
        .collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn data_of_unfinished_pulls_is_kept_for_an_hour() {
    for (unfinished, age, kept) in [
        (UnfinishedPulls::Keep, 0, true),
        (UnfinishedPulls::Keep, 7200, false),
        (UnfinishedPulls::Remove, 0, false),
        (UnfinishedPulls::KeepDownloads, 0, false),
    ] {
        let dir = tempfile::tempdir().expect("tempdir");
        let (layer, _) = with_one_image(dir.path());
        std::fs::write(dir.path().join("index.json"), r#"{"images": {}}"#).expect("write");
        let store = Store::open(dir.path().to_path_buf()).expect("open");
        let list = dir.path().join("implied").join(layer.file_name().expect("name"));
        let then = SystemTime::now() - std::time::Duration::from_secs(age);
        File::options().write(true).open(list).and_then(|file| file.set_modified(then)).expect("age");
        store.collect_garbage(unfinished, || Ok(BTreeSet::new())).expect("collect");
        assert_eq!(layer.exists(), kept, "{unfinished:?} after {age} s");
    }
}

#[test]
fn layers_of_an_interrupted_pull_are_kept_until_a_reboot() {
    for (boot, kept) in [(None, true), (Some("another boot"), false)] {
        let dir = tempfile::tempdir().expect("tempdir");
        let (layer, _) = with_one_image(dir.path());
        std::fs::write(dir.path().join("index.json"), r#"{"images": {}}"#).expect("write");
        if let Some(boot) = boot {
            std::fs::write(dir.path().join(BOOT_FILE), boot).expect("write");
        }
        Store::open(dir.path().to_path_buf()).expect("open");
        assert_eq!(layer.exists(), kept);
    }
}

#[test]
fn a_reboot_removes_a_pulled_image_only_until_it_is_synced() {
    type Event = fn(&Path);
    let open = |dir: &Path| Store::open(dir.to_owned()).expect("open");
    let events: [(&str, Event, bool); 3] = [
        ("nothing", |_| {}, false),
        ("a sync after a restart", |dir| Store::open(dir.into()).unwrap().sync_images().unwrap(), true),
        ("an import", |dir| drop(with_one_image(dir)), true),
    ];
    for (what, event, is_kept) in events {
        let dir = tempfile::tempdir().expect("tempdir");
        let (layer, id) = with_image_synced(dir.path(), SyncTime::Later);
        assert!(open(dir.path()).find(&id).is_some(), "a restart of the agent keeps it");
        event(dir.path());
        for file in [INDEX_FILE, BOOT_FILE].map(|name| dir.path().join(name)) {
            let text = std::fs::read_to_string(&file).expect("read");
            std::fs::write(file, text.replace(boot_id().trim(), "another boot")).expect("write");
        }
        assert_eq!((open(dir.path()).find(&id).is_some(), layer.exists()), (is_kept, is_kept), "{what}");
    }
}

/// 64 bits of a digest are few enough for an attacker to find two layers that share them.
#[test]
fn layers_are_identified_by_their_complete_digest() {
    let dir = tempfile::tempdir().expect("tempdir");
    with_one_image(dir.path());
    let diff_id = sha256_digest(&layer());
    let name = Store::layer_name(&diff_id);
    let twin = format!("sha256:{name:0<64}");
    for earlier_version in [false, true] {
        if earlier_version {
            std::fs::remove_dir_all(dir.path().join("digests")).expect("remove");
        }
        let store = Store::open(dir.path().to_path_buf()).expect("open");
        assert!(store.find("demo:v1").is_some() && store.has_layer(&diff_id));
        assert!(!store.has_layer(&twin));
    }
    let store = Store::open(dir.path().to_path_buf()).expect("open");
    std::fs::write(store.digest_path(&diff_id), &twin).expect("write");
    let again = store.unpack_layer(&diff_id, || Ok(Box::new(io::Cursor::new(layer()))));
    assert!(again.expect_err("the name is taken").to_string().contains("another layer"));
    assert!(store.has_layer(&twin), "it is kept");
}

#[test]
fn images_are_resolved_by_a_prefix_of_their_id() {
    let dir = tempfile::tempdir().expect("tempdir");
    let (_, id) = with_one_image(dir.path());
    let store = Store::open(dir.path().to_path_buf()).expect("open");
    let hex = id.trim_start_matches("sha256:");
    for (text, found) in [
        ("demo:v1", Some(false)),
        (id.as_str(), Some(true)),
        (hex, Some(true)),
        (&hex[..12], Some(true)),
        (&hex[..3], None),
    ] {
        assert_eq!(store.resolve(text).map(|(_, by_id)| by_id), found, "{text}");
    }
    assert!(store.find(&hex[..12]).is_none(), "a pod's image is never found by a prefix");
}
