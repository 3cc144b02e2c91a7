//! Applications that keep adding rows to `/data/db`. Rows are random, so a later write cannot hide the loss of an earlier one.
//!
//! The directory `/witness` is outside of the cluster. Its file `rows` has each acknowledged row, and `starts` has a line for each
//! start: the node, or `empty` if the volume had no data.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use test_support::debian;

use crate::cluster::images::BUSYBOX;
use crate::cluster::support::oci;

/// An image, and scripts for its shell.
pub struct Application {
    pub image: fn() -> oci::Image,
    create: &'static str,
    serve: &'static str,
    /// Adds rows, and prints each after its commit. It is repeated.
    write: &'static str,
    /// Checks the data, and prints all rows.
    pub read: &'static str,
}

/// Has a text file, and 2 MiB that do not change.
pub const SMALL: Application = Application {
    image: oci::busybox,
    create: "mkdir -m 700 /data/db; head -c 2097152 /dev/urandom >/witness/blob; cat /witness/blob >/data/db/blob",
    serve: "sleep 100000",
    write: "row=$(cat /proc/sys/kernel/random/uuid) && echo $row >>/data/db/rows && echo $row",
    read: "busybox cmp /data/db/blob /witness/blob && cat /data/db/rows",
};

/// Its client stays connected after SIGTERM, so it commits rows until it is killed. Frequent checkpoints recycle the log during copies.
pub const POSTGRES: Application = Application {
    image: postgres_image,
    create: "initdb --no-sync --data-checksums --wal-segsize=1 --auth=trust /data/db
        echo 'create extension amcheck; create table rows (id uuid primary key, filler text)' | postgres --single -D /data/db",
    serve: "postgres -D /data/db -k /tmp -h '' -c shared_buffers=8MB -c min_wal_size=2MB -c max_wal_size=2MB -c jit=off",
    write: r#"echo "insert into rows values (gen_random_uuid(), repeat('x', 1900)) returning id \watch 0.02" | psql -qAth /tmp; sleep 1"#,
    read: r#"psql -qAth /tmp -c "select bt_index_check('rows_pkey', true); select id from rows""#,
};

impl Application {
    /// Returns the StatefulSet `db`, which writes.
    pub fn stateful_set(&self, witness: &Path) -> Value {
        let Application { create, serve, write, .. } = self;
        let script = format!(
            "if test -e /data/db; then echo $NODE >>/witness/starts; else echo empty >>/witness/starts; {create}; fi
            while :; do {write}; sleep 0.1; done >>/witness/rows &
            exec {serve}"
        );
        let claim =
            json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "200Mi"}}});
        json!({"metadata": {"name": "db"}, "spec": {
            "selector": {"matchLabels": {"app": "db"}},
            "template": {"metadata": {"labels": {"app": "db"}}, "spec": pod_spec(&script, witness, Vec::new())},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        }})
    }

    /// Returns a pod that serves the data of a volume source, and adds no rows.
    pub fn reader(&self, name: &str, witness: &Path, mut source: Value) -> Value {
        source["name"] = "data".into();
        json!({"metadata": {"name": name}, "spec": pod_spec(&format!("exec {}", self.serve), witness, vec![source])})
    }
}

/// The user is not root, so it cannot use a copy with wrong owners.
fn pod_spec(script: &str, witness: &Path, mut volumes: Vec<Value>) -> Value {
    volumes.push(json!({"name": "witness", "hostPath": {"path": witness}}));
    let container = json!({
        "name": "main", "image": BUSYBOX, "imagePullPolicy": "Never", "command": ["sh", "-c", script],
        "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
        "securityContext": {"runAsUser": 999, "runAsGroup": 999},
        "volumeMounts": [{"name": "data", "mountPath": "/data"}, {"name": "witness", "mountPath": "/witness"}],
    });
    json!({"containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 1})
}

fn postgres_image() -> oci::Image {
    let roots =
        [("postgres", "postgresql-15"), ("psql", "postgresql-client-15")].map(|(program, package)| {
            let path = format!("/usr/lib/postgresql/15/bin/{program}");
            debian::file(&path, package)
                .ancestors()
                .nth(path.matches('/').count())
                .expect("a root")
                .to_owned()
        });
    let files = tempfile::tempdir().expect("a directory");
    test_support::run(
        Command::new("sh").args(["-c", include_str!("postgres.sh"), "sh"]).args(roots).arg(files.path()),
    );
    oci::with_files(files.path())
}
