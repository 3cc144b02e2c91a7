//! Volumes whose files a container changes while other containers are started with them.

use super::*;
use crate::support::*;
use runtime::ContainerSpec;

fn sub_path(volume: &Path, sub: &str) -> Mount {
    Mount { sub_path: Some(sub.into()), ..mount(volume, "/data") }
}

/// Returns a volume in which a container permanently exchanges a directory and a link to the machine's root.
async fn start_exchanging_links(f: &Fixture) -> PathBuf {
    let volume = f.root.join("volume");
    std::fs::create_dir_all(volume.join("good/sub")).expect("mkdir");
    std::os::unix::fs::symlink("/", volume.join("bad")).expect("symlink");
    let mut spec = attack(f, "attacker", &["exchange", "/v/good", "/v/bad"]);
    spec.mounts.push(mount(&volume, "/v"));
    begin(f, "p", spec).await;
    volume
}

/// CVE-2021-25741 and CVE-2017-1002101: a subPath becomes a link to `/` between its check and its mount.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2021_25741_sub_path_exchanged_for_a_link() {
    let f = Fixture::with_busybox("subpath").await;
    f.sandbox("p").await;
    let secret = secret(&f);
    let volume = start_exchanging_links(&f).await;
    let made = f.root.file_name().expect("name").to_string_lossy().into_owned();
    let mut started = 0;
    let mut refused = 0;
    for n in 0..45 {
        let sub = ["good", "good/sub", &format!("good/{made}-{n}/deep")][n % 3].to_owned();
        let script =
            format!("cat /data{} /data/../data{} 2>/dev/null; ls /data", secret.display(), secret.display());
        let mut spec = ContainerSpec { mounts: vec![sub_path(&volume, &sub)], ..f.spec("c", &script) };
        spec.log_path = f.root.join(format!("logs/{n}.log"));
        let log = spec.log_path.clone();
        let id = f.runtime().create_container("p", spec).await.expect("create");
        match f.runtime().start_container(&id).await {
            Ok(()) => {
                started += 1;
                f.wait_for_exit(&id).await;
                let text = log_text(&log);
                assert!(!text.contains("the secret") && !text.contains("proc\n"), "{sub}: {text}");
            }
            Err(_) => refused += 1,
        }
        f.runtime().remove_container(&id).await.expect("remove");
        assert!(!Path::new(&format!("/{made}-{n}")).exists(), "a directory was made on the machine");
    }
    assert!(
        started > 0 && refused > 0,
        "both outcomes of the race must occur: {started} started, {refused} refused"
    );
}

/// CVE-2021-30465 and CVE-2024-45310: the mount point of a volume is in another volume, and becomes a link to `/`
/// between the check and the mount. Directories are then created on the machine.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2021_30465_mount_point_exchanged_for_a_link() {
    let f = Fixture::with_busybox("place").await;
    f.sandbox("p").await;
    let volume = start_exchanging_links(&f).await;
    let other = f.root.join("other");
    std::fs::create_dir(&other).expect("mkdir");
    std::fs::write(other.join("mark"), "").expect("write");
    let made = f.root.file_name().expect("name").to_string_lossy().into_owned();
    let made = format!("{made}-{}", std::process::id());
    let mut started = 0;
    for n in 0..40 {
        let inner = format!("/v/good/{made}-{n}/deep");
        let mut spec = f.spec("c", "ls -d /proc/1 /v/good/proc 2>/dev/null; echo done");
        spec.mounts = vec![mount(&volume, "/v"), mount(&other, &inner)];
        spec.log_path = f.root.join(format!("logs/place-{n}.log"));
        let log = spec.log_path.clone();
        let id = f.runtime().create_container("p", spec).await.expect("create");
        if f.runtime().start_container(&id).await.is_ok() {
            started += 1;
            f.wait_for_exit(&id).await;
            assert!(log_text(&log).ends_with("done\n"));
        }
        f.runtime().remove_container(&id).await.expect("remove");
        assert!(!Path::new(&format!("/{made}-{n}")).exists(), "a directory was made on the machine");
    }
    assert!(started > 0, "none of them started");
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("mounts");
    assert!(!mounts.contains(&made), "mounted on the machine");
}

/// The same without a race: the image's root has links at the mount point of the volume.
#[tokio::test(flavor = "multi_thread")]
async fn links_in_the_image_do_not_redirect_mounts() {
    let f = Fixture::with_busybox("target").await;
    f.sandbox("p").await;
    let layer = tar_of(&[
        ("data", tar::EntryType::Symlink, 0o777, "/../../../../../../../../etc", b""),
        ("dev", tar::EntryType::Symlink, 0o777, "/etc", b""),
        ("proc", tar::EntryType::Symlink, 0o777, "../../../../../../proc", b""),
        ("bin/busybox", tar::EntryType::Regular, 0o755, "", &bytes(debian::busybox())),
    ]);
    let archive = f.root.join("links.tar");
    std::fs::write(&archive, docker_archive(&layer, "links:latest")).expect("write");
    f.runtime().import_archive(&archive).await.expect("import");
    let volume = f.root.join("volume");
    std::fs::create_dir(&volume).expect("mkdir");
    let etc = std::fs::read_dir("/etc").expect("etc").count();
    let mut spec = f.spec("c", "");
    spec.image_id = "links:latest".into();
    spec.command = [
        "/bin/busybox",
        "sh",
        "-c",
        "/bin/busybox touch /data/mark; /bin/busybox ls /dev/null /proc/self/exe",
    ]
    .map(str::to_owned)
    .to_vec();
    spec.mounts = vec![mount(&volume, "/data")];
    let id = f.runtime().create_container("p", spec).await.expect("create");
    if f.runtime().start_container(&id).await.is_ok() {
        f.wait_for_exit(&id).await;
        assert!(volume.join("mark").exists(), "{}", log_text(&f.root.join("logs/c.log")));
    }
    assert_eq!(
        std::fs::read_dir("/etc").expect("etc").count(),
        etc,
        "nothing was made in the machine's /etc"
    );
    assert!(std::fs::metadata("/dev/null").is_ok() && std::fs::metadata("/proc/self/exe").is_ok());
}
