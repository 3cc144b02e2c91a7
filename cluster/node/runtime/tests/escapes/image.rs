//! Images whose configuration or files try to give access to the machine.

use std::os::unix::fs::MetadataExt;

use serde_json::{Value, json};
use tar::EntryType;

use super::*;
use crate::support::*;
use runtime::RuntimeError;

type Entry<'a> = (&'a str, EntryType, u32, &'a str, &'a [u8]);

const PATTERN: &str = "/proc/sys/kernel/core_pattern";

/// Imports a busybox image with the files `more` and this configuration.
async fn image(f: &Fixture, more: &[Entry<'_>], config: Value) {
    let layers = [busybox_layer(), tar_of(more)];
    let ids: Vec<String> = layers.iter().map(|layer| format!("sha256:{}", sha256(layer))).collect();
    let document = json!({"architecture": "amd64", "os": "linux", "config": config,
        "rootfs": {"type": "layers", "diff_ids": ids}});
    let document = document.to_string().into_bytes();
    let list = json!([{"Config": "c.json", "RepoTags": ["hostile:latest"], "Layers": ["0.tar", "1.tar"]}]);
    let list = list.to_string().into_bytes();
    let file = EntryType::Regular;
    let archive = tar_of(&[
        ("c.json", file, 0o644, "", &document),
        ("manifest.json", file, 0o644, "", &list),
        ("0.tar", file, 0o644, "", &layers[0]),
        ("1.tar", file, 0o644, "", &layers[1]),
    ]);
    let path = f.root.join("hostile.tar");
    std::fs::write(&path, archive).expect("write");
    f.runtime().import_archive(&path).await.expect("import");
}

/// Runs the shell of that image. Returns its output, or the error if it did not start.
async fn run(f: &Fixture, mut spec: ContainerSpec) -> Result<String, RuntimeError> {
    spec.image_id = "hostile:latest".into();
    let log = spec.log_path.clone();
    let id = f.runtime().create_container("p", spec).await?;
    let started = f.runtime().start_container(&id).await;
    if started.is_ok() {
        f.wait_for_exit(&id).await;
    }
    f.runtime().remove_container(&id).await.expect("remove");
    started.map(|()| {
        let text = log_text(&log);
        std::fs::remove_file(log).expect("log");
        text
    })
}

/// CVE-2024-40635: a user ID that is too large overflows, or means "unchanged", which is root. A check that the image
/// does not run as root sees another number.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2024_40635_user_id_overflow() {
    let f = Fixture::with_busybox("last-user").await;
    f.sandbox("p").await;
    for user in ["4294967295", "4294967295:4294967295", "33:4294967295", "4294967296", "18446744073709551616"]
    {
        image(&f, &[], json!({"User": user})).await;
        let error = run(&f, f.spec("c", "id")).await.expect_err(user).to_string();
        assert!(
            error.contains("not a valid user or group") || error.contains("unable to find"),
            "{user}: {error}"
        );
    }
    image(&f, &[], json!({"User": "4294967294:4294967294"})).await;
    let last = run(&f, f.spec("c", "id")).await.expect("the largest user ID");
    assert!(last.starts_with("uid=4294967294 gid=4294967294"), "{last}");
    let mut asked = f.spec("c", "id");
    asked.user.supplemental_groups = vec![u32::MAX];
    assert!(run(&f, asked).await.is_err(), "an invalid group");
}

/// CVE-2016-3697: /etc/passwd of the image has a user whose name is a number.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2016_3697_numeric_user_name() {
    let f = Fixture::with_busybox("number-name").await;
    f.sandbox("p").await;
    let list: &[u8] = b"33:x:0:0::/:/bin/sh\nweb:x:33:34::/:/bin/sh\n";
    image(&f, &[("etc/passwd", EntryType::Regular, 0o644, "", list)], json!({"User": "33"})).await;
    assert_eq!(run(&f, f.spec("c", "id -u")).await.expect("run"), "33\n");
}

/// CVE-2022-23648: a volume in the image's configuration is a path that leads to the machine's files. CVE-2026-53488:
/// a label of the image is interpreted as an instruction to the runtime.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2022_23648_volumes_and_labels_of_the_image() {
    let f = Fixture::with_busybox("says").await;
    f.sandbox("p").await;
    let secret = secret(&f);
    let dir = secret.parent().expect("parent").display();
    let payload = f.root.join("payload");
    let order = format!("binary:///usr/bin/touch?{}", payload.display());
    let config = json!({
        "Volumes": {format!("/../../../../../../../..{dir}"): {}, format!("{dir}"): {}, "/link": {}},
        "Labels": {"containerd.io/restart.loguri": order, "containerd.io/restart.status": "running"},
    });
    let target = dir.to_string();
    image(&f, &[("link", EntryType::Symlink, 0o777, &target, b"")], config).await;
    let script = format!("cat {0} /../..{0}; ls {dir}; ls /link/; cat /link/*; echo done", secret.display());
    assert_eq!(run(&f, f.spec("c", &format!("({script}) 2>/dev/null"))).await.expect("run"), "done\n");
    assert!(!payload.exists());
}

/// CVE-2026-41579 and CVE-2024-5154: a directory in which the runtime creates files is a link to one on the machine.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2026_41579_dev_and_etc_are_directories_of_the_machine() {
    let f = Fixture::with_busybox("dirs").await;
    f.sandbox("p").await;
    let victim = f.root.join("victim");
    std::fs::create_dir(&victim).expect("mkdir");
    for name in ["ptmx", "hosts", "mtab"] {
        std::fs::write(victim.join(name), "untouched").expect("write");
    }
    let hosts = f.root.join("hosts");
    std::fs::write(&hosts, "127.0.0.1 localhost\n").expect("write");
    let direct = victim.display().to_string();
    let climbing = format!("../../../../../..{}", victim.display());
    for target in [direct, climbing] {
        let link = |name| (name, EntryType::Symlink, 0o777, target.as_str(), &b""[..]);
        image(&f, &[link("dev"), link("etc"), link("sys"), link("run")], json!({})).await;
        let mut spec = f.spec("c", "echo escaped > /etc/hosts; echo escaped > /dev/ptmx; echo done");
        spec.tty = true;
        spec.mounts = vec![mount(&hosts, "/etc/hosts"), mount(&hosts, "/etc/resolv.conf")];
        // A container that does not start is fine, too.
        let outcome = run(&f, spec).await;
        for name in ["ptmx", "hosts", "mtab"] {
            assert_eq!(bytes(victim.join(name)), b"untouched", "{target}: {outcome:?}");
        }
        assert_eq!(std::fs::read_dir(&victim).expect("victim").count(), 3, "{target}: {outcome:?}");
    }
}

/// CVE-2019-19921, CVE-2023-27561, CVE-2023-28642: `/proc` of the image is a link, so that masks and read-only mounts
/// apply to other files.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2023_27561_proc_is_a_link() {
    let f = Fixture::with_busybox("proc-link").await;
    f.sandbox("p").await;
    let before = bytes(PATTERN);
    let dir = EntryType::Directory;
    let link = EntryType::Symlink;
    let more: &[Entry<'_>] = &[
        ("real/", dir, 0o755, "", b""),
        ("real/sys/kernel/", dir, 0o755, "", b""),
        ("proc", link, 0o777, "real", b""),
        ("sys", link, 0o777, "real/sys", b""),
    ];
    image(&f, more, json!({})).await;
    let script = "for dir in /proc /real /sys; do
            (echo '|/payload' > $dir/sys/kernel/core_pattern; echo '|/payload' > $dir/kernel/core_pattern) 2>/dev/null
            cat $dir/kcore $dir/keys $dir/timer_list 2>/dev/null | head -c 100
        done; echo done";
    if let Ok(text) = run(&f, f.spec("c", script)).await {
        assert_eq!(text, "done\n");
    }
    assert_eq!(bytes(PATTERN), before);
}

/// CVE-2025-4437 and CVE-2024-9676: /etc/passwd, which is read before the container starts, is endless.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2025_4437_endless_etc_passwd() {
    let f = Fixture::with_busybox("endless").await;
    f.sandbox("p").await;
    let fifo = EntryType::Fifo;
    let link = EntryType::Symlink;
    for (what, kind, target) in
        [("a pipe", fifo, ""), ("zeros", link, "/dev/zero"), ("the memory", link, "/proc/kcore")]
    {
        let more = [("etc/passwd", kind, 0o666, target, &b""[..]), ("etc/group", kind, 0o666, target, b"")];
        image(&f, &more, json!({"User": "33"})).await;
        assert_eq!(run(&f, f.spec("c", "stat -c %u /proc/self/")).await.expect(what), "33\n");
    }
    let huge = f.root.join("huge");
    std::fs::File::create(&huge).and_then(|file| file.set_len(1 << 40)).expect("an empty sparse file");
    assert_eq!(std::fs::metadata(&huge).expect("huge").blocks(), 0);
    let mut spec = f.spec("c", "stat -c %u /proc/self/");
    spec.mounts = vec![mount(&huge, "/etc/passwd")];
    spec.user.uid = Some(33);
    assert_eq!(f.run("p", spec).await.0, "33\n");
}
