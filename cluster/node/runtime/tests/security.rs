//! Security settings of pods: user namespaces, profiles, sysctls. Needs root.

use crate::support::*;
use runtime::*;

async fn create_sandbox_with_user_namespace(f: &Fixture, id: &str) {
    let spec = SandboxSpec { private_users: true, ..f.sandbox_spec(id) };
    f.runtime().create_sandbox(spec).await.expect("sandbox");
}

fn first_id(map: &str) -> u32 {
    let fields: Vec<u32> = map.split_whitespace().map(|n| n.parse().expect("number")).collect();
    assert_eq!((fields[0], fields[2], fields.len()), (0, 65_536, 3), "{map}");
    fields[1]
}

#[tokio::test(flavor = "multi_thread")]
async fn root_of_a_user_namespace_has_no_privileges_outside() {
    use std::os::unix::fs::MetadataExt;
    let mut f = Fixture::with_busybox("users").await;
    let volume = f.root.join("volume");
    std::fs::create_dir(&volume).expect("mkdir");
    std::fs::write(volume.join("file"), "x").expect("write");
    create_sandbox_with_user_namespace(&f, "a").await;
    let mut spec = f.spec("c", "");
    spec.command[2] = [
        "stat -c '%n %u:%g' / /bin/busybox /etc/passwd /v/file /dev /dev/null /dev/shm /tmp",
        "touch /v/new /new && chown 33:34 /v/new && stat -c '%n %u:%g' /v/new /new",
        "echo written > /dev/stdout && echo x > /dev/null && touch /dev/shm/x && echo fine",
        "ip addr add 10.1.2.3/32 dev lo && echo addressed",
        "mount -t tmpfs none /tmp && echo mounted",
        "umount /proc/kcore 2>/dev/null || echo still masked",
        "sleep 1000",
    ]
    .join("\n");
    spec.cap_add = vec!["NET_ADMIN".into(), "SYS_ADMIN".into()];
    spec.mounts = vec![Mount { host_path: volume.clone(), container_path: "/v".into(), ..Mount::default() }];
    let log = spec.log_path.clone();
    let id = f.start("a", spec).await;
    wait_for(|| log_text(&log).contains("masked")).await;
    let text = log_text(&log);
    for expected in [
        "/ 0:0\n/bin/busybox 0:0\n/etc/passwd 0:0\n/v/file 0:0\n/dev 0:0\n/dev/null 0:0\n/dev/shm 0:0\n/tmp 0:0\n",
        "/v/new 33:34\n/new 0:0\nwritten\nfine\naddressed\nmounted\nstill masked\n",
    ] {
        assert!(text.contains(expected), "{expected:?} in {text}");
    }
    assert_eq!(
        std::fs::metadata(volume.join("new")).expect("new").uid(),
        33,
        "volumes keep the IDs of the container"
    );
    let first = first_id(&f.exec(&id, "cat /proc/self/uid_map").await.out);
    assert_eq!(first_id(&f.exec(&id, "cat /proc/self/gid_map").await.out), first);
    let pid = f.runtime().container(&id).expect("known").pid;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("status");
    assert!(status.contains(&format!("Uid:\t{first}\t{first}\t{first}\t{first}\n")), "{status}");
    // Each pod has its own ID range, also after a restart of the agent.
    f.drop_runtime().await;
    f.reopen().await;
    for other in ["b", "c"] {
        create_sandbox_with_user_namespace(&f, other).await;
        let (map, _) = f.run(other, f.spec("m", "cat /proc/self/uid_map")).await;
        assert_ne!(first_id(&map), first);
    }
    let seen = f.exec(&id, "id -u; echo fine > /dev/stdout").await;
    assert_eq!(seen.out, "0\nfine\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn volumes_of_the_image_belong_to_users_of_the_pod() {
    let f = Fixture::with_busybox("declared").await;
    create_sandbox_with_user_namespace(&f, "p").await;
    let script =
        "stat -c '%a %u' /data /data/inner/file /new/one | tr '\\n' ' '; touch /data/inner/x /new/one/x";
    let mut spec = f.spec("c", script);
    spec.image_id = f.import_with_volumes().await;
    let (text, code) = f.run("p", spec).await;
    assert_eq!((text.as_str(), code), ("1777 0 640 0 755 0 \n", 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn ids_outside_the_user_namespace_are_rejected() {
    let f = Fixture::with_busybox("beyond").await;
    create_sandbox_with_user_namespace(&f, "p").await;
    let mut spec = f.spec("c", "id");
    spec.user = UserSpec { uid: Some(33), supplemental_groups: vec![7], ..UserSpec::default() };
    let (text, _) = f.run("p", spec.clone()).await;
    assert_eq!(text, "uid=33(web) gid=34(webs) groups=7,34(webs),40(logs)\n");
    spec.user.uid = Some(65_536);
    let id = f.runtime().create_container("p", spec).await.expect("create");
    let error = f.runtime().start_container(&id).await.expect_err("no such user").to_string();
    assert!(error.contains("user or group ID 65536 is outside"), "{error}");
    let spec = SandboxSpec { private_users: true, host_network: true, ..f.sandbox_spec("q") };
    let error = f.runtime().create_sandbox(spec).await.expect_err("contradiction").to_string();
    assert!(error.contains("private_users"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_user_is_reported_and_owns_the_streams() {
    let f = Fixture::with_busybox("user").await;
    f.sandbox("p").await;
    let mut spec = f.spec("c", "echo out > /dev/stdout; echo err > /dev/stderr; sleep 1000");
    spec.user = UserSpec { uid: Some(33), supplemental_groups: vec![7], ..UserSpec::default() };
    let log = spec.log_path.clone();
    let id = f.start("p", spec).await;
    let user = f.runtime().container(&id).expect("known").user;
    assert_eq!(user, Some(ContainerUser { uid: 33, gid: 34, groups: vec![7, 34, 40] }));
    wait_for(|| log_text(&log).lines().count() == 2).await;
    assert!(log_text(&log).contains("out\n") && log_text(&log).contains("err\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn localhost_seccomp_profiles_are_applied() {
    let f = Fixture::with_busybox("seccomp").await;
    f.sandbox("p").await;
    let profile = f.root.join("profile.json");
    let mut spec = f.spec("c", "mkdir /x 2>&1; hostname; kill -9 $$");
    spec.seccomp = Seccomp::Localhost(profile.clone());
    for (wrong, words) in [
        (None, "no such file or directory"),
        (Some("{"), "EOF"),
        (Some(r#"{"defaultAction": "SCMP_ACT_NOTIFY"}"#), "listener"),
    ] {
        if let Some(text) = wrong {
            std::fs::write(&profile, text).expect("write");
        }
        let error = f.runtime().create_container("p", spec.clone()).await.expect_err("an invalid profile");
        let error = error.to_string();
        assert!(error.contains("seccompProfile") && error.contains(words), "{error}");
    }
    let text = r#"{"defaultAction": "SCMP_ACT_ALLOW", "architectures": ["SCMP_ARCH_X86_64", "SCMP_ARCH_AARCH64"],
        "syscalls": [{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO", "errnoRet": 28},
            {"names": ["kill"], "action": "SCMP_ACT_KILL_PROCESS", "args": [{"index": 1, "value": 9, "op": "SCMP_CMP_EQ"}]}]}"#;
    std::fs::write(&profile, text).expect("write");
    for no_new_privs in [false, true] {
        spec.no_new_privs = no_new_privs;
        let (text, code) = f.run("p", spec.clone()).await;
        assert_eq!(text, "mkdir: can't create directory '/x': No space left on device\np-host\n");
        assert_eq!(code, 128 + libc::SIGSYS);
    }
    // Processes started later have the same seccomp filter.
    let mut spec = f.spec("c", "sleep 1000");
    spec.seccomp = Seccomp::Localhost(profile.clone());
    let id = f.start("p", spec).await;
    std::fs::remove_file(profile).expect("remove");
    assert!(f.exec(&id, "mkdir /y").await.err.contains("No space left"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_seccomp_profile_is_applied() {
    let f = Fixture::with_busybox("default").await;
    f.sandbox("p").await;
    let mut spec = f.spec("c", "");
    spec.command[2] = [
        "ls / | wc -l > /tmp/n; (sleep 0 & wait) && nproc > /dev/null && echo works",
        "busybox unshare -m true 2>&1",
        "mount -t tmpfs none /tmp 2>&1",
        "hostname x 2>&1",
    ]
    .join("\n");
    spec.seccomp = Seccomp::RuntimeDefault;
    let (text, _) = f.run("p", spec.clone()).await;
    assert!(
        text.starts_with("works\n") && text.matches("not permitted").count() == 2 && text.contains("denied"),
        "{text}"
    );
    spec.cap_add = vec!["SYS_ADMIN".into()];
    let (text, _) = f.run("p", spec).await;
    assert_eq!(text, "works\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn sysctls_are_limited_to_the_pod() {
    let f = Fixture::with_busybox("sysctl").await;
    let with = |id: &str, name: &str, value: &str| SandboxSpec {
        sysctls: [(name.to_owned(), value.to_owned())].into(),
        ..f.sandbox_spec(id)
    };
    f.runtime()
        .create_sandbox(with("p", "net/ipv4/ip_local_port_range", "4000 5000"))
        .await
        .expect("sandbox");
    let (text, _) = f.run("p", f.spec("c", "cat /proc/sys/net/ipv4/ip_local_port_range")).await;
    assert_eq!(text, "4000\t5000\n");
    for name in ["kernel.core_pattern", "vm.swappiness", "net/../kernel/core_pattern"] {
        let error = f.runtime().create_sandbox(with("q", name, "1")).await.expect_err(name).to_string();
        assert!(error.contains("the whole machine"), "{error}");
    }
    let spec = SandboxSpec { host_network: true, ..with("q", "net.ipv4.tcp_syncookies", "1") };
    assert!(f.runtime().create_sandbox(spec).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn huge_pages_are_limited() {
    let f = Fixture::with_busybox("huge").await;
    let sizes = std::fs::read_dir("/sys/kernel/mm/hugepages").into_iter().flatten().count();
    let controllers = std::fs::read_to_string("/proc/cgroups").expect("cgroups");
    assert!(
        sizes > 0 && controllers.contains("hugetlb"),
        "this test needs a kernel with huge pages and their controller"
    );
    f.sandbox("p").await;
    let mut spec = f.spec("c", "sleep 1000");
    spec.resources.huge_pages = [("2MB".to_owned(), 4 << 20)].into();
    let id = f.start("p", spec).await;
    let places = [("", "max"), ("unified", "max"), ("hugetlb", "limit_in_bytes")];
    let limit = |(hierarchy, file): (&str, &str)| {
        let group =
            std::path::Path::new("/sys/fs/cgroup").join(hierarchy).join(&f.cgroup).join("podp").join(&id);
        std::fs::read_to_string(group.join(format!("hugetlb.2MB.{file}"))).ok()
    };
    assert_eq!(places.into_iter().find_map(limit).as_deref(), Some("4194304\n"));
}

/// As the images of Caddy and ingress-nginx do under the restricted Pod Security Standard.
#[tokio::test(flavor = "multi_thread")]
async fn a_program_gets_its_file_capabilities_without_new_privileges() {
    let f = Fixture::new("file-capability").await;
    // Revision 2, effective; CAP_NET_BIND_SERVICE is permitted.
    let attribute = [0x0200_0001_u32, 1 << 10, 0, 0, 0].map(u32::to_le_bytes).concat();
    let mut layer = tar::Builder::new(Vec::new());
    layer.append_pax_extensions([("SCHILY.xattr.security.capability", &attribute[..])]).expect("tar");
    let program = std::fs::read(test_support::debian::busybox()).expect("busybox");
    let entry = tar_of(&[("cat", tar::EntryType::Regular, 0o755, "", &program)]);
    let layer = [&layer.get_ref()[..], &entry].concat();
    let archive = f.root.join("capable.tar");
    std::fs::write(&archive, docker_archive_of(&[&busybox_layer(), &layer], "capable")).expect("write");
    let image_id = f.runtime().import_archive(&archive).await.expect("import").remove(0).id;
    f.sandbox("p").await;
    for (name, program, expected) in [("with", "/cat", "0400"), ("without", "/bin/cat", "0000")] {
        let mut spec = ContainerSpec { image_id: image_id.clone(), no_new_privs: true, ..f.spec(name, "") };
        spec.command = vec![program.into(), "/proc/self/status".into()];
        (spec.user.uid, spec.cap_drop, spec.cap_add) =
            (Some(33), vec!["ALL".into()], vec!["NET_BIND_SERVICE".into()]);
        let (status, _) = f.run("p", spec).await;
        for set in ["CapPrm", "CapEff"] {
            assert!(status.contains(&format!("{set}:\t{expected:0>16}")), "{program}: {status}");
        }
    }
}
