//! Namespaces whose deletion does not end.

use anyhow::Result;
use api::accessors::Conditions;
use kube::api::ListParams;

use super::answer::Answer;
use super::objects::{Object, Objects, POD, text};
use super::pod;

pub fn examine(objects: &Objects, namespace: &Object) -> Result<Answer> {
    if !namespace.is_deleting() {
        return Ok(Answer::fine(namespace, "is active"));
    }
    let message =
        |kind: &str| namespace.condition_with(kind, "True").map(|condition| text(&condition["message"]));
    if let Some(failure) = message("NamespaceDeletionDiscoveryFailure") {
        let help = "Repair or delete the APIService that is not available: kubectl get apiservices";
        return Ok(Answer::held_up(
            namespace,
            format!("its deletion cannot list all kinds: {failure}"),
            help,
        ));
    }
    if message("NamespaceContentRemaining").is_some_and(|remaining| remaining.contains(" pods. has")) {
        let pods = objects.list(POD, namespace.name(), &ListParams::default())?;
        if let Some(answer) = pod::first_stopping(objects, &pods)? {
            return Ok(answer.via(namespace));
        }
    }
    let kinds =
        ["NamespaceDeletionContentFailure", "NamespaceContentRemaining", "NamespaceFinalizersRemaining"];
    let messages: Vec<_> = kinds.into_iter().filter_map(message).collect();
    if messages.is_empty() {
        let waiting = || {
            Answer::held_up(
                namespace,
                "is being deleted",
                format!("Wait: {}", namespace.kubectl("get", "--watch")),
            )
        };
        return Ok(Answer::for_finalizers(namespace).unwrap_or_else(waiting));
    }
    let resource = message("NamespaceContentRemaining").and_then(first_resource).unwrap_or("all");
    let help = format!(
        "Start the controllers of these objects, or remove their finalizers: kubectl -n {} edit {resource}",
        namespace.name()
    );
    Ok(Answer::held_up(namespace, format!("its deletion waits: {}", messages.join(". ")), help))
}

/// Returns `pods` for `Some resources are remaining: pods. has 1 resource instances`.
fn first_resource(message: &str) -> Option<&str> {
    Some(message.split_once(": ")?.1.split(' ').next()?.trim_end_matches('.'))
}
