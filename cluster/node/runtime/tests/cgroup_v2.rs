//! Machines with only cgroup v2, as in current distributions. Other hierarchies of this machine are hidden from the
//! tests.

use std::path::Path;

use crate::support::mounts::{CGROUPS, with_only_cgroup_v2};
use crate::support::*;
use runtime::*;

#[test]
fn containers_run_in_their_cgroups() {
    with_only_cgroup_v2(|| async {
        let f = Fixture::with_busybox("unified").await;
        let parent = Path::new(CGROUPS).join(&f.cgroup);
        f.sandbox("p").await;
        let mut spec = f.spec("c", "sleep 1000 & exec sleep 1000");
        spec.resources = Resources { memory_limit: Some(1 << 30), pids: Some(100), ..Resources::default() };
        let id = f.start("p", spec).await;
        let group = parent.join("podp").join(&id);
        let members = || std::fs::read_to_string(group.join("cgroup.procs")).expect("members");
        wait_for(|| members().lines().count() == 2).await;
        assert!(members().contains(&f.runtime().container(&id).expect("known").pid.to_string()));
        let seen = f.exec(&id, "cat /proc/self/cgroup").await.out;
        assert!(seen.ends_with("0::/\n"), "it sees only its own cgroup: {seen}");
        let shims = std::fs::read_to_string(parent.join("shims.scope/cgroup.procs")).expect("shims");
        assert!(shims.lines().any(|pid| pid == f.runtime().sandboxes()[0].pid.to_string()), "{shims}");
        f.runtime()
            .stop_container(&id, libc::SIGKILL, std::time::Duration::from_secs(60))
            .await
            .expect("stop");
        assert!(!group.exists(), "its processes and its cgroup are removed");
        f.runtime().remove_sandbox("p").await.expect("remove");
        assert!(!parent.join("podp").exists());
        drop(f);
        assert!(!parent.exists());
    });
}

#[test]
fn privileged_containers_see_the_cgroups_of_the_machine() {
    with_only_cgroup_v2(|| async {
        let f = Fixture::with_busybox("all-cgroups").await;
        f.sandbox("p").await;
        let id = f.start("p", ContainerSpec { privileged: true, ..f.spec("c", "sleep 1000") }).await;
        let own = format!("/{}/podp/{id}", f.cgroup);
        let seen = f.exec(&id, &format!("test -d {CGROUPS}{own} && cat /proc/1/cgroup")).await.out;
        assert!(seen.ends_with(&format!("0::{own}\n")), "{seen}");
    });
}
