//! Observations of an application or a cluster, made as a user would. An error is a failed observation.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::api::{has_condition, has_ended, is_deleted, items, name, text, title};
use super::applications::Application;
use super::clock::Deadline;
use super::lab::{self, Lab, NODES, SERVERS};
use super::requests;

/// Time for pods to start, and for requests to succeed again.
const SECONDS: u64 = 20;
/// More than a server frees by giving up its reserves.
const MIN_FREE_BYTES: u64 = 48 << 20;

/// Waits until a new application serves, and does what its owner does on the first day: a run of each CronJob, and a backup with a trial restore.
pub fn commission(lab: &Lab, application: &Application) -> Result<()> {
    let (namespace, deadline) = (&application.namespace, lab.clock.timeout());
    deadline.retry(|| have_their_pods(lab, namespace, &[]))?;
    deadline.retry(|| requests::send_all(lab, application))?;
    run_cron_jobs(lab, namespace, "first", &deadline)?;
    for claim in claims_with_backups(lab, namespace)? {
        deadline.retry(|| lab.trireme(&format!("volume backup -n {namespace}")))?;
        lab.trireme(&format!("volume verify -n {namespace} {}", name(&claim)))?;
    }
    Ok(())
}

/// Makes the observations that change an application, up to the first that fails.
pub fn disturb(lab: &Lab, application: &Application) -> Result<()> {
    let namespace = &application.namespace;
    restart_and_run_jobs(lab, namespace, || requests::send_all(lab, application))?;
    back_up_and_restore(lab, namespace, &claims_with_backups(lab, namespace)?)
}

/// Restarts each pod, after which the requests must succeed and the data must be there. Then runs each CronJob.
pub fn restart_and_run_jobs(lab: &Lab, namespace: &str, request: impl Fn() -> Result<()>) -> Result<()> {
    let data = data_of_claims(lab, namespace)?;
    restart_pods(lab, namespace, &lab.clock.after(SECONDS))?;
    lab.clock.after(SECONDS).retry(|| {
        request().context("after a restart")?;
        have_their_pods(lab, namespace, &[]).context("after a restart")
    })?;
    let kept = data_of_claims(lab, namespace)?;
    for (claim, before) in &data {
        ensure!(kept.get(claim) == Some(before), "the data of the claim {claim} is gone after a restart");
    }
    run_cron_jobs(lab, namespace, "second", &lab.clock.after(SECONDS))
}

/// Deletes each pod that a workload replaces, and waits for the new ones.
pub fn restart_pods(lab: &Lab, namespace: &str, deadline: &Deadline) -> Result<()> {
    let pods = deadline.retry(|| pods_of_workloads(lab, namespace))?;
    for pod in &pods {
        // If the pod stays, the wait fails. It may also be gone already.
        let _ = lab.api.delete(namespace, pod);
    }
    deadline.retry(|| have_their_pods(lab, namespace, &pods)).context("restart of each pod")
}

pub fn pods_of_workloads(lab: &Lab, namespace: &str) -> Result<Vec<Value>> {
    let mut pods = lab.api.list("Pod", namespace)?;
    let has_workload = |pod: &Value| {
        matches!(text(&pod["metadata"]["ownerReferences"][0]["kind"]), "ReplicaSet" | "StatefulSet")
    };
    pods.retain(|pod| has_workload(pod) && !has_ended(pod));
    Ok(pods)
}

/// Checks that each workload has the pods of its present spec, that they are ready, and that none of them is among `former`.
pub fn have_their_pods(lab: &Lab, namespace: &str, former: &[Value]) -> Result<()> {
    let mut pods = pods_of_workloads(lab, namespace)?;
    pods.retain(|pod| !is_deleted(pod));
    for pod in &pods {
        let is_former = former.iter().any(|old| old["metadata"]["uid"] == pod["metadata"]["uid"]);
        ensure!(!is_former, "{} was not deleted", title(pod));
        let state = pod["status"]["containerStatuses"][0]["state"].to_string();
        ensure!(has_condition(pod, "Ready"), "{} is not ready: {state:.200}", title(pod));
    }
    for workload in [lab.api.list("Deployment", namespace)?, lab.api.list("StatefulSet", namespace)?].concat()
    {
        let count = |value: &Value| value.as_u64().unwrap_or(0);
        let (wanted, status) = (count(&workload["spec"]["replicas"]), &workload["status"]);
        let ready = pods.iter().filter(|pod| name(pod).starts_with(name(&workload))).count() as u64;
        ensure!(ready >= wanted, "{} has {ready} of {wanted} pods", title(&workload));
        let is_current = status["observedGeneration"] == workload["metadata"]["generation"];
        ensure!(
            is_current && count(&status["updatedReplicas"]) >= wanted,
            "{} has old pods",
            title(&workload)
        );
    }
    Ok(())
}

/// Does what `kubectl create job --from` does, which needs a newer kubectl than Debian's.
fn run_cron_jobs(lab: &Lab, namespace: &str, suffix: &str, deadline: &Deadline) -> Result<()> {
    for cron_job in lab.api.list("CronJob", namespace)? {
        let mut owner = json!({"apiVersion": "batch/v1", "kind": "CronJob", "controller": true});
        (owner["name"], owner["uid"]) = (name(&cron_job).into(), cron_job["metadata"]["uid"].clone());
        let metadata = json!({
            "name": format!("{}-{suffix}", name(&cron_job)),
            "annotations": {"cronjob.kubernetes.io/instantiate": "manual"},
            "ownerReferences": [owner],
        });
        let spec = &cron_job["spec"]["jobTemplate"]["spec"];
        let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec});
        run_job(lab, namespace, &job, deadline).with_context(|| format!("run of {}", title(&cron_job)))?;
    }
    Ok(())
}

fn run_job(lab: &Lab, namespace: &str, job: &Value, deadline: &Deadline) -> Result<()> {
    deadline.retry(|| lab.api.create(namespace, job))?;
    let ended = deadline.retry(|| {
        let job = lab.api.get("Job", namespace, name(job))?;
        ensure!(
            has_condition(&job, "Complete") || has_condition(&job, "Failed"),
            "it has not ended: {}",
            job["status"]
        );
        Ok(job)
    })?;
    ensure!(has_condition(&ended, "Complete"), "it has failed");
    Ok(())
}

/// Returns the claims whose annotation is there to ask for backups.
pub fn claims_with_backups(lab: &Lab, namespace: &str) -> Result<Vec<Value>> {
    let mut claims = lab.api.list("PersistentVolumeClaim", namespace)?;
    claims.retain(|claim| {
        claim["metadata"]["annotations"]["trireme.io/backup"].as_str().is_some_and(|asks| asks != "false")
    });
    Ok(claims)
}

/// Returns the rows of the database on each claim that has some.
pub fn data_of_claims(lab: &Lab, namespace: &str) -> Result<BTreeMap<String, String>> {
    let mut data = BTreeMap::new();
    for claim in lab.api.list("PersistentVolumeClaim", namespace)? {
        let Some(volume) = claim["spec"]["volumeName"].as_str() else { continue };
        let volume = lab.api.get("PersistentVolume", "", volume).with_context(|| title(&claim))?;
        let rows = std::fs::read_to_string(Path::new(text(&volume["spec"]["local"]["path"])).join("rows"));
        data.extend(rows.ok().map(|rows| (name(&claim).to_owned(), rows)));
    }
    Ok(data)
}

pub fn back_up_and_restore(lab: &Lab, namespace: &str, claims: &[Value]) -> Result<()> {
    for claim in claims.iter().map(name) {
        lab.trireme(&format!("volume verify -n {namespace} {claim}"))
            .context("trial restore of the stored backup")?;
        // On a busy machine, the pause of the pods can reach its limit.
        let back_up = || lab.trireme(&format!("volume backup -n {namespace}"));
        back_up().or_else(|_| back_up())?;
        lab.trireme(&format!("volume restore -n {namespace} {claim} --to restored"))?;
        lab.clock.after(SECONDS).retry(|| {
            let data = data_of_claims(lab, namespace)?;
            ensure!(
                data.contains_key(claim) && data.get("restored") == data.get(claim),
                "the restored data differs"
            );
            Ok(())
        })?;
    }
    Ok(())
}

/// Reads through the address of the kubeconfig, and reads and writes through each server.
pub fn request_servers(lab: &Lab) -> Result<()> {
    lab.api.get("Namespace", "", "default").context("request to the address of the kubeconfig")?;
    let file = lab.cluster().scratch("written.json");
    std::fs::write(&file, json!({"metadata": {"generateName": "written-"}}).to_string())?;
    for server in SERVERS {
        let path = "/api/v1/namespaces/default/configmaps";
        let write = ["create", "--raw", path, "-f", &file.display().to_string()];
        let result =
            lab.ask_server(server, &write).and_then(|_| lab.ask_server(server, &["get", "--raw", path]));
        result.with_context(|| format!("request to {server}"))?;
    }
    Ok(())
}

/// Looks at the servers' disks, as with `df`. A server answers for a while from its reserves, so no request shows a full one.
pub fn servers_have_space(lab: &Lab) -> Result<()> {
    for server in SERVERS {
        let disk = rustix::fs::statvfs(lab.cluster().host_dir(server))?;
        let free_bytes = disk.f_bavail * disk.f_frsize;
        ensure!(free_bytes >= MIN_FREE_BYTES, "the disk of {server} has {free_bytes} free bytes");
    }
    Ok(())
}

/// Checks that the cluster has the objects of the file of manifests, if that exists.
pub fn compare_manifest(lab: &Lab) -> Result<()> {
    if lab.manifest_file().exists() {
        let mut diff =
            lab.cluster().kubectl(&["diff", "--server-side", "--field-manager=trireme-manifests", "-f"]);
        diff.arg(lab.manifest_file());
        lab.run(diff).context("comparison of the file of manifests with the cluster")?;
    }
    Ok(())
}

/// Runs a pod on each node, and restarts the cluster's own pods.
pub fn disturb_nodes(lab: &Lab) -> Result<()> {
    for node in NODES {
        let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
        let pod = json!({
            "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}},
            "restartPolicy": "Never",
            "containers": [{"name": "main", "image": lab::image(), "command": ["true"]}],
        });
        let spec = json!({"backoffLimit": 0, "template": {"spec": pod}});
        let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": node}, "spec": spec});
        run_job(lab, "default", &job, &lab.clock.after(SECONDS))
            .with_context(|| format!("a pod on {node}"))?;
    }
    restart_pods(lab, "kube-system", &lab.clock.after(SECONDS))
}

/// Verifies the stored backup of the cluster, makes another one, and restores it into a new directory.
pub fn back_up_and_restore_cluster(lab: &Lab) -> Result<()> {
    let (target, key) = (lab.backup_target(), lab.backup_key());
    let newest = || {
        let list: Value = serde_json::from_str(
            &lab.trireme(&format!("admin snapshot list {} -o json", target.display()))?,
        )?;
        let Some(name) = items(&list).iter().map(|backup| text(&backup["name"])).max() else {
            bail!("the target has no backup of the cluster")
        };
        Ok(format!("{} --key-file {}", target.join(name).display(), key.display()))
    };
    let verify = |backup| lab.trireme(&format!("admin snapshot verify {backup}"));
    newest().and_then(verify).context("trial restore of the stored backup")?;
    lab.clock.after(SECONDS / 2).retry(|| lab.trireme("admin snapshot save"))?;
    let directory = lab.cluster().scratch("restored");
    lab.trireme(&format!("admin snapshot restore {} --data-dir {}", newest()?, directory.display())).map(drop)
}
