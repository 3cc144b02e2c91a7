//! Tests of frames, and of the format that agents and shims of different releases share.

use serde_json::{Value, json};

use super::*;

#[test]
fn incomplete_frames_are_not_decoded() {
    let frame = encode(&Request::Resize { id: "a".into(), rows: 1, cols: 2 }).expect("encode");
    let mut buffer = Vec::new();
    for byte in &frame[..frame.len() - 1] {
        buffer.push(*byte);
        assert!(decode::<Request>(&mut buffer).expect("partial").is_none());
    }
    buffer.push(frame[frame.len() - 1]);
    buffer.push(7);
    let whole = decode::<Request>(&mut buffer).expect("decode");
    assert!(matches!(whole, Some(Request::Resize { rows: 1, cols: 2, .. })));
    assert_eq!(buffer, [7]);
}

#[test]
fn frames_above_the_limit_are_rejected() {
    let mut buffer = u32::MAX.to_le_bytes().to_vec();
    assert!(decode::<Request>(&mut buffer).is_err());
}

/// Checks that a message is read from this format, and written in it.
fn assert_format<T: Serialize + DeserializeOwned>(format: &Value) {
    let message: T = serde_json::from_value(format.clone()).unwrap_or_else(|e| panic!("{e}: {format}"));
    assert_eq!(serde_json::to_value(message).expect("json"), *format);
}

fn container_status() -> Value {
    json!({
        "id": "c1", "sandbox_id": "s1", "name": "web", "attempt": 2, "state": "Exited", "pid": 7,
        "created_at": "2026-01-02T03:04:05Z", "started_at": "2026-01-02T03:04:06Z", "finished_at": null,
        "exit_code": 137, "signal": 9, "oom_killed": true, "message": "m", "image_id": "sha256:1",
        "image_ref": "busybox", "volume_images": ["sha256:2"], "labels": {"a": "b"}, "annotations": {"c": "d"},
        "log_path": "/log", "user": {"uid": 1, "gid": 2, "groups": [2, 3]},
    })
}

fn resources() -> Value {
    json!({"cpu_shares": 1024, "cpu_quota": 50_000, "cpu_period": 100_000, "memory_limit": 1, "pids": 9,
        "huge_pages": {"2MB": 4}})
}

fn launch() -> Value {
    json!({
        "id": "c1", "dir": "c1", "layers": ["l2", "l1"], "args": ["sh"], "env": [["A", "1"]], "cwd": "/",
        "image_user": "web:web",
        "user": {"uid": 1, "gid": 2, "supplemental_groups": [3], "strict_groups": true},
        "capabilities": 5, "privileged": true, "read_only_root": true, "no_new_privs": true, "pids_of": "c0",
        "filter": {"flags": 4, "program": [6]}, "apparmor": "profile",
        "mounts": [{"host_path": "/h", "image": "", "sub_path": "s", "container_path": "/c", "read_only": true,
            "recursive_read_only": false, "propagation": "HostToContainer"}],
        "image_mounts": [{"layers": ["l1", "empty"], "sub_path": "s", "container_path": "/i"}],
        "declared_volumes": ["/data"],
        "devices": [{"host_path": "/dev/a", "container_path": "/dev/b", "permissions": "rwm"}],
        "masked_paths": ["/proc/kcore"], "readonly_paths": ["/proc/sys"], "tty": true, "stdin": true,
        "stdin_once": true, "resources": resources(), "rlimits": [{"name": "NOFILE", "soft": 1, "hard": 2}],
        "oom_score_adj": -3, "cgroup": "pods/podp/c1", "log_path": "/log",
        "log_limits": {"max_bytes": 10, "max_files": 5},
    })
}

#[test]
fn a_guard_of_release_0_5_reports_its_fence_without_a_release() {
    let time = json!({"secs": 9, "nanos": 0});
    let deadline = json!({"stop_at": time, "kill_at": time});
    let reply =
        json!({"Guarding": {"terms": [], "deadline": deadline, "is_held": false, "raw_deadline": deadline}});
    let Ok(Reply::Guarding(state)) = serde_json::from_str(&reply.to_string()) else { panic!("{reply}") };
    assert_eq!(state.fence.deadline.map(|deadline| deadline.kill_at.as_secs()), Some(9));
    assert_eq!(state.release, None);
}

/// Shims keep running when the agent is updated or rolled back.
#[test]
fn the_format_is_the_same_in_all_releases() {
    for request in [
        json!("Watch"),
        json!("StartHandler"),
        json!({"Create": {"launch": launch(), "status": container_status()}}),
        json!({"Start": {"id": "c1"}}),
        json!({"Signal": {"id": "c1", "signal": 15}}),
        json!({"Stop": {"id": "c1", "signal": 15, "grace_ms": 30_000}}),
        json!({"Remove": {"id": "c1"}}),
        json!({"Exec": {"id": "c1", "args": ["sh"], "env": [["A", "1"]], "tty": true}}),
        json!({"Exec": {"id": "c1", "args": ["sh"], "env": [], "tty": false, "persistent": true}}),
        json!({"Attach": {"id": "c1", "stdin": true}}),
        json!({"Resize": {"id": "c1", "rows": 25, "cols": 80}}),
        json!("Shutdown"),
    ] {
        assert_format::<Request>(&request);
    }
    for reply in [
        json!("Done"),
        json!({"Status": container_status()}),
        json!({"Attached": {"tty": true}}),
        json!({"Failed": {"failure": {"exit_code": 127, "message": "m"}, "status": container_status()}}),
        json!("NotFound"),
        json!({"WrongState": "exited"}),
        json!({"State": {"shim_pid": 7, "containers": [container_status()]}}),
        json!({"State": {"shim_pid": 7, "release": "0.6.0", "containers": []}}),
        json!({"Guarding": {"terms": [], "deadline": null, "is_held": true, "raw_deadline": null, "release": "0.6.0"}}),
        json!({"Event": {"kind": "Oom", "status": container_status()}}),
        json!("ExecStarted"),
        json!("PersistentExecStarted"),
        json!({"ExecExited": 1}),
    ] {
        assert_format::<Reply>(&reply);
    }
    assert_format::<ShimSpec>(&json!({
        "sandbox": {
            "id": "p", "name": "web", "namespace": "default", "hostname": "web", "host_network": true,
            "host_pid": true, "host_ipc": true, "share_pid": true, "private_users": true,
            "sysctls": {"net.core.somaxconn": "1"}, "labels": {"a": "b"}, "annotations": {"c": "d"}, "attempt": 1,
            "cgroup": {"parent": "burstable", "resources": resources()}, "log_dir": "/logs",
        },
        "root": "/root", "cgroup_parent": "pods", "created_at": "2026-01-02T03:04:05Z", "first_user": 524_288,
    }));
    assert_format::<crate::Handler>(&json!({"name": "h", "program": "/p", "args": ["-a"], "kind": "Gvisor"}));
}
