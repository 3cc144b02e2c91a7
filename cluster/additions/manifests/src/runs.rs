//! Jobs, and Pods that end: each runs once for each version of its file, whichever servers have it.
//!
//! A run has three steps: the object is created with a finalizer that names the version, the run is recorded, and the finalizer
//! is removed. So the object or the record always shows the run, even if a TTL deletes the object while no server is there to
//! record it. A server therefore reads the object first, and then the record.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use api::json::{Value, json};
use kube::ResourceExt;
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams, PostParams, Preconditions};

use crate::objects::{FIELD_MANAGER, Kinds, apply_params, identity, is_invalid, is_mistyped, name, text};
use crate::record::{Origin, Version};

/// Beginning of the finalizer, which ends with digits of the version.
const FINALIZER: &str = "trireme.io/manifest-";
const VERSION_DIGITS: usize = 16;
/// Number and interval of the checks whether the object of an earlier version is gone. Other files wait meanwhile.
const CHECKS: u32 = 8;
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

type Objects = client::Api<DynamicObject>;

/// Returns whether the object runs to an end, so that creating it again would repeat its work.
pub fn runs_once(object: &Value) -> bool {
    match (text(object, "/apiVersion"), text(object, "/kind")) {
        ("batch/v1", "Job") => true,
        ("v1", "Pod") => matches!(text(object, "/spec/restartPolicy"), "Never" | "OnFailure"),
        _ => false,
    }
}

/// Returns the objects that count as run although the record does not have them: as after an upgrade, a renaming of the file,
/// or the loss of the record.
pub async fn find_earlier(kinds: &mut Kinds, objects: &[Value], origin: Origin) -> Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    for object in objects {
        if !runs_once(object) || origin == Origin::OtherVersion {
            continue;
        }
        let api = kinds.api(object).await?;
        let exists = api.get_opt(name(object)).await?.is_some();
        let may_have_expired =
            origin == Origin::Untracked && !object["spec"]["ttlSecondsAfterFinished"].is_null();
        // If the API refuses the object, it has refused the earlier attempts, too.
        if (exists || may_have_expired) && is_accepted(&api, object).await? {
            found.insert(identity(object));
        }
    }
    Ok(found)
}

async fn is_accepted(api: &Objects, object: &Value) -> kube::Result<bool> {
    match api.patch(name(object), &apply_params(FIELD_MANAGER).dry_run(), &Patch::Apply(object)).await {
        Ok(_) => Ok(true),
        Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 404 | 422) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Creates the object, unless it has run for this version. That of an earlier version is deleted first, with its pods.
pub async fn start_once(kinds: &mut Kinds, object: &Value, version: &Version) -> Result<()> {
    let api = kinds.api(object).await?;
    let finalizer = format!("{FINALIZER}{}", &version.sha256[..VERSION_DIGITS]);
    for _ in 0..CHECKS {
        let existing = api.get_opt(name(object)).await?;
        let has_run = version.has_run(&identity(object)).await?;
        let started = match existing {
            None if has_run => return Ok(()),
            None => {
                let marked = with_finalizer(object, &finalizer);
                api.patch(name(object), &apply_params(FIELD_MANAGER), &Patch::Apply(marked)).await?
            }
            Some(existing) if has_run || existing.finalizers().contains(&finalizer) => existing,
            Some(earlier) => {
                check_content(&api, object).await?;
                delete(&api, &earlier).await?;
                tokio::time::sleep(CHECK_INTERVAL).await;
                continue;
            }
        };
        // Another server or a controller may write at the same time.
        match confirm(&api, &started, &identity(object), version).await {
            Err(error) if error.downcast_ref().is_some_and(is_outdated) => {}
            done => return done,
        }
    }
    bail!("waiting for the end of the earlier one")
}

/// Fails for an invalid object, while the earlier one of its name exists. A mistake in a file must not end a running Job.
async fn check_content(api: &Objects, object: &Value) -> Result<()> {
    // Only an apply reports unknown fields, but it also refuses to change immutable ones.
    let applied =
        api.patch(name(object), &apply_params(FIELD_MANAGER).dry_run(), &Patch::Apply(object)).await;
    if let Some(error) = applied.err().filter(is_mistyped) {
        return Err(error.into());
    }
    let creation = PostParams { dry_run: true, ..PostParams::default() };
    let created = api.create(&creation, &serde_json::from_slice(&api::json::to_vec(object))?).await;
    created.err().filter(is_invalid).map_or(Ok(()), |error| Err(error.into()))
}

async fn confirm(api: &Objects, started: &DynamicObject, identity: &str, version: &Version) -> Result<()> {
    version.add_run(identity).await?;
    Ok(release(api, started).await?)
}

/// Returns whether the object of a write has changed since it was read.
pub fn is_outdated(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if matches!(status.code, 404 | 409))
}

fn with_finalizer(object: &Value, finalizer: &str) -> Value {
    let mut marked = object.clone();
    match &mut marked["metadata"]["finalizers"] {
        Value::Array(others) => others.push(finalizer.into()),
        missing @ Value::Null => *missing = json!([finalizer]),
        // The API refuses it.
        _ => {}
    }
    marked
}

/// Removes the finalizers of all versions.
async fn release(api: &Objects, object: &DynamicObject) -> kube::Result<()> {
    let others = Vec::from_iter(object.finalizers().iter().filter(|name| !name.starts_with(FINALIZER)));
    if others.len() < object.finalizers().len() {
        let patch = json!({"metadata": {"resourceVersion": object.resource_version(), "finalizers": others}});
        api.patch(&object.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await?;
    }
    Ok(())
}

async fn delete(api: &Objects, earlier: &DynamicObject) -> Result<()> {
    let is_applied =
        earlier.managed_fields().iter().any(|fields| fields.manager.as_deref() == Some(FIELD_MANAGER));
    ensure!(
        is_applied,
        "it exists, but is not from the manifests directory: delete it, or choose another name"
    );
    let deletion = async {
        release(api, earlier).await?;
        if earlier.metadata.deletion_timestamp.is_none() {
            let preconditions = Preconditions { uid: earlier.uid(), resource_version: None };
            api.delete(&earlier.name_any(), &DeleteParams::foreground().preconditions(preconditions)).await?;
        }
        Ok::<(), kube::Error>(())
    };
    Ok(deletion.await.or_else(|error| if is_outdated(&error) { Ok(()) } else { Err(error) })?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_objects_that_end_run_once() {
        for (api_version, kind, policy, expected) in [
            ("batch/v1", "Job", json!(null), true),
            ("batch/v1", "CronJob", json!(null), false),
            ("batch.volcano.sh/v1alpha1", "Job", json!(null), false),
            ("v1", "Pod", json!("Never"), true),
            ("v1", "Pod", json!("OnFailure"), true),
            ("v1", "Pod", json!("Always"), false),
            ("v1", "Pod", json!(null), false),
        ] {
            let object = json!({"apiVersion": api_version, "kind": kind, "spec": {"restartPolicy": policy}});
            assert_eq!(runs_once(&object), expected, "{object}");
        }
    }
}
