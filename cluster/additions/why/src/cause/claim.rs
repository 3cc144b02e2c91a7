//! PersistentVolumeClaims: their classes, provisioners and users.

use anyhow::Result;
use kube::api::ListParams;

use super::answer::Answer;
use super::local_volume;
use super::objects::{Lookup, Object, Objects, POD, STORAGE_CLASS, items, text};

pub fn examine(objects: &Objects, claim: &Object) -> Result<Answer> {
    if let Some(answer) = unusable(objects, claim)? {
        return Ok(answer);
    }
    if claim["status"]["phase"] == "Bound" {
        return Ok(super::volume_size::of_bound(claim));
    }
    let help = match user(objects, claim)? {
        Some(pod) => format!("Ask for that pod: trireme why -n {} {pod}", pod.namespace()),
        None => format!("Create a pod that mounts it: {}", claim.kubectl_nearby("apply -f FILE")),
    };
    Ok(Answer::held_up(claim, "gets its volume when a pod that uses it is scheduled", help))
}

/// Returns what keeps pods from using a claim; `None` if it is bound, or only waits for one of them.
pub fn unusable(objects: &Objects, claim: &Object) -> Result<Option<Answer>> {
    if claim.is_deleting() {
        let in_use = |pod: Object| {
            let help = format!("Delete the pod, or scale down its owner: {}", pod.kubectl("delete", ""));
            Answer::held_up(claim, format!("its deletion waits for {pod}, which uses it"), help)
        };
        return Ok(user(objects, claim)?.map(in_use).or_else(|| Answer::for_finalizers(claim)));
    }
    if let Some(answer) = local_volume::examine(objects, claim)? {
        return Ok(Some(answer));
    }
    match text(&claim["status"]["phase"]) {
        "Bound" => Ok(None),
        "Lost" => {
            let cause = format!("its volume {} is gone", text(&claim["spec"]["volumeName"]));
            Ok(Some(Answer::held_up(claim, cause, "Create the volume again under that name: kubectl get pv")))
        }
        _ => unbound(objects, claim),
    }
}

fn unbound(objects: &Objects, claim: &Object) -> Result<Option<Answer>> {
    let held_up = |cause: String, help: &str| Ok(Some(Answer::held_up(claim, cause, help)));
    let name = text(&claim["spec"]["storageClassName"]);
    if name.is_empty() {
        let help = "Create a volume with its size and access modes, or a claim with a class: kubectl get pv,storageclasses";
        return held_up("has no StorageClass, and no PersistentVolume matches it".into(), help);
    }
    let class = objects.get(STORAGE_CLASS, "", name)?;
    if matches!(class, Lookup::Missing) {
        let help = "Create it, or create the claim again with another one: kubectl get storageclasses";
        return held_up(format!("its StorageClass {name} does not exist"), help);
    }
    if let Some(warning) = objects.event(claim, |event| event["type"] == "Warning")? {
        return held_up(
            format!("gets no volume: {warning}"),
            &format!("Details: {}", claim.kubectl("describe", "")),
        );
    }
    let Lookup::Found(class) = class else { return Ok(None) };
    let has = |key: &str| claim["metadata"]["annotations"][key].is_string();
    let has_node = has(rules::volumes::SELECTED_NODE) && !has(rules::volumes::PROVISIONING_FAILURE);
    match text(&class["provisioner"]) {
        _ if class["volumeBindingMode"] == "WaitForFirstConsumer" && !has_node => Ok(None),
        rules::volumes::NO_PROVISIONER => held_up(
            format!("no PersistentVolume of the class {name} matches it"),
            "Create one: kubectl get pv",
        ),
        provisioner => held_up(
            format!("waits for the provisioner {provisioner}"),
            rules::volumes::provisioner_advice(provisioner)
                .as_deref()
                .unwrap_or("Check that it runs: kubectl get csidrivers,pods -A"),
        ),
    }
}

/// Returns the names of the claims of a pod.
pub fn names_in(pod: &Object) -> impl Iterator<Item = String> {
    items(&pod["spec"]["volumes"]).filter_map(|volume| match volume["ephemeral"].is_object() {
        true => Some(format!("{}-{}", pod.name(), text(&volume["name"]))),
        false => volume["persistentVolumeClaim"]["claimName"].as_str().map(str::to_owned),
    })
}

/// Returns a pod that uses the claim, preferably one that has a node.
fn user(objects: &Objects, claim: &Object) -> Result<Option<Object>> {
    let pods = objects.list(POD, claim.namespace(), &ListParams::default())?;
    let users = pods.into_iter().filter(|pod| names_in(pod).any(|name| name == claim.name()));
    Ok(users.min_by_key(|pod| pod["spec"]["nodeName"].is_null()))
}
