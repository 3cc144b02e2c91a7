//! The rules for this crate's kinds that a schema cannot express.

use api::Status;
use api::json::{Value, remove, text};
use api::well_known::TRANSFER_ANNOTATION;
use registry::admission::Attributes;
use rules::volume_transfer::{Phase, Source, Transfer};

pub(super) fn check(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    let (_, resource, subresource) = attributes.target();
    let node = attributes.write.user.node();
    let problem = match (resource, attributes.old) {
        ("volumejobs", Some(old)) if node.is_some_and(|node| node != text(old, "spec.nodeName")) => {
            Some("a node can report only on its own jobs")
        }
        _ if !subresource.is_empty() => None,
        ("persistentvolumes", Some(old)) => forgets_restore(old, object).then_some(
            "removing the record of a restore does not bring back the data: use `trireme volume restore CLAIM --take-back`",
        ),
        (_, Some(old)) if fixed_spec(resource, old) != fixed_spec(resource, object) => {
            Some("the spec cannot be changed, except for pinned and cancel: create another object")
        }
        _ => invalid(resource, object),
    };
    problem.map_or(Ok(()), |problem| Err(attributes.forbid(problem)))
}

fn forgets_restore(old: &Value, new: &Value) -> bool {
    let record = |volume: &Value| {
        volume["metadata"]["annotations"][TRANSFER_ANNOTATION].as_str().map(serde_json::from_str::<Transfer>)
    };
    let is_restore = |transfer: Transfer| {
        transfer.phase == Phase::Done
            && transfer.from.is_some()
            && matches!(transfer.source, Source::Backup(_))
    };
    record(new).is_none() && record(old).is_some_and(|old| old.is_ok_and(is_restore))
}

fn fixed_spec(resource: &str, object: &Value) -> Value {
    let mut spec = if resource == "backuptargets" { Value::Null } else { object["spec"].clone() };
    for field in ["pinned", "cancel"] {
        remove(&mut spec, field);
    }
    spec
}

/// Names become parts of paths.
fn invalid(resource: &str, object: &Value) -> Option<&'static str> {
    let spec = &object["spec"];
    let is_name =
        |field: &Value| field.as_str().is_some_and(|name| api::formats::names::subdomain(name).is_empty());
    let is_target = |target: &str| target.parse::<backup::Target>().is_ok();
    // An empty name, as from an unset variable of a template, must not select the default.
    let backup = &spec["restore"]["backupName"];
    match resource {
        "volumebackups" | "volumetransfers" if !is_name(&spec["claimName"]) => {
            Some("spec.claimName must be the name of a claim")
        }
        "volumetransfers" if !spec["toNode"].is_null() && !is_name(&spec["toNode"]) => {
            Some("spec.toNode must be the name of a node")
        }
        "volumetransfers" if !backup.is_null() && !is_name(backup) => {
            Some("spec.restore.backupName must be the name of a VolumeBackup")
        }
        "volumetransfers" if !backup.is_null() && spec["restore"]["takeBack"] == true => {
            Some("spec.restore.takeBack excludes spec.restore.backupName")
        }
        "backuptargets" if text(object, "metadata.name").contains('.') => Some("the name must have no dot"),
        "backuptargets" if !spec["target"].as_str().is_some_and(is_target) => {
            Some("spec.target must be an absolute path or s3://BUCKET/PREFIX")
        }
        "backuptargets" if !is_name(&spec["cluster"]) => {
            Some("spec.cluster must be the ID in the name of the directory volumes-CLUSTER")
        }
        "backuptargets" if !is_name(&spec["secretName"]) => {
            Some("spec.secretName must be the name of a Secret")
        }
        _ => None,
    }
}
