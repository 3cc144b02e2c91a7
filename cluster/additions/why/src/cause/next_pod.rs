//! Requirements of the next pod of a template: referenced objects, admission and a node.

use std::collections::BTreeMap;

use api::accessors::Conditions;
use api::formats::quantity::Quantity;
use api::json::{Value, json};
use api::pods::resources::PodResources;
use k8s_openapi::api::core::v1::{Node, NodeSelectorTerm, PodSpec};
use rules::placement::{matches_term, selects_node, taints, untolerated};

use super::{claim, configuration, pod};
use crate::answer::{ALL_NAMESPACES, Answer, Check};
use crate::kinds::{
    ADMISSION_POLICIES, CLAIM, DAEMON_SET, LIMIT_RANGE, NAMESPACE, NODE, PRIORITY_CLASS, QUOTA,
    RUNTIME_CLASS, SERVICE_ACCOUNT, VOLUME, WEBHOOKS,
};
use crate::object::{Object, items, text};
use crate::snapshot::{DryRun, Read, Snapshot};

pub const CHECKED: &str =
    "what its next pod needs: account, classes, ConfigMaps, Secrets, claims, admission and a node";

const CORDONED: &str = "is cordoned";

/// Returns the worst obstacle for the next pod. `pods` are the present ones, one of which it would replace.
pub fn examine(snapshot: &Snapshot, owner: &Object, template: &Value, pods: &[&Object]) -> Option<Answer> {
    let spec = &template["spec"];
    let found = Answer::worst(
        owner,
        [
            named_objects(snapshot, owner, spec),
            configuration::missing(snapshot, owner, spec),
            claims(snapshot, owner, spec, pods),
        ],
    );
    if found.as_ref().is_some_and(Answer::is_broken) {
        return found;
    }
    let predecessor = pods.first().map(|pod| &***pod);
    // A real cluster is spared the dry run if it has nothing that could refuse or change the pod.
    let dry_run = match !snapshot.is_copy && has_gates(snapshot, owner.namespace()) == Ok(false) {
        true => Ok(DryRun::default()),
        false => snapshot.dry_run(owner.namespace(), &new_pod(owner, template, predecessor)),
    };
    let admitted = dry_run.as_ref().ok().and_then(|outcome| outcome.admitted).unwrap_or(spec);
    // Quotas come last, and a replacement gets the share of its predecessor.
    let lasts = |message: &&str| {
        predecessor.and_then(|pod| shares(pod, message)).is_none_or(|all| !all.iter().all(Share::fits))
    };
    let others = [
        dry_run.map(|outcome| outcome.refusal.filter(lasts).map(|message| refused(snapshot, owner, message))),
        placement(snapshot, owner, admitted, pods),
        configuration::pull_secrets(snapshot, owner, spec),
    ];
    Answer::worst(owner, [Ok(found)].into_iter().chain(others))
}

/// Examines the replacement of a pod that a drain evicts. Returns its obstacles other than a lack of room, and its spec after admission.
pub fn replacement(snapshot: &Snapshot, owner: &Object, pod: &Value) -> (Option<Answer>, Option<PodSpec>) {
    let template = &owner["spec"]["template"];
    let dry_run = snapshot.dry_run(owner.namespace(), &new_pod(owner, template, Some(pod)));
    let admitted = dry_run.as_ref().ok().and_then(|outcome| owner.decode_part(outcome.admitted?).ok());
    let refusal = match dry_run {
        Err(_) if has_gates(snapshot, owner.namespace()) == Ok(false) => Ok(None),
        // The prediction counts a copy of the pod in the quotas, and so misses only a replacement that needs more.
        other => other.map(|outcome| {
            let is_counted = |share: &Share| share.fits() || share.requested <= share.freed;
            outcome
                .refusal
                .filter(|message| shares(pod, message).is_none_or(|all| !all.iter().all(is_counted)))
        }),
    };
    let checks = [
        refusal.map(|message| message.map(|message| refused(snapshot, owner, message))),
        configuration::missing(snapshot, owner, &template["spec"]),
    ];
    (Answer::worst(owner, checks), admitted)
}

/// Checks the objects without which admission refuses a pod.
pub fn named_objects(snapshot: &Snapshot, owner: &Object, spec: &Value) -> Check {
    let account = spec["serviceAccountName"].as_str().filter(|name| !name.is_empty()).unwrap_or("default");
    let named = [
        (SERVICE_ACCOUNT, account),
        (PRIORITY_CLASS, text(&spec["priorityClassName"])),
        (RUNTIME_CLASS, text(&spec["runtimeClassName"])),
    ];
    let checks = named.into_iter().filter(|(_, name)| !name.is_empty()).map(|(kind, name)| {
        match snapshot.get(kind, owner.namespace(), name)? {
            Some(found) => configuration::pull_secrets(snapshot, owner, found),
            None => Ok(Some(configuration::absent(owner, kind, name).via(owner))),
        }
    });
    Ok(Answer::worst(owner, checks))
}

/// Returns the answer for a controller whose pods admission refuses with `message`.
pub fn refused(snapshot: &Snapshot, owner: &Object, message: &str) -> Answer {
    // Without the name of the pod, the refusals of many workloads are one cause.
    let message = message.split_once(" is forbidden: ").map_or(message, |(_, reason)| reason);
    let namespace = owner.namespace();
    let has = |part: &str| message.contains(part);
    let help = if has("quota") {
        format!("Change the pod's resources, or raise the quota: kubectl -n {namespace} describe quota")
    } else if has("webhook") {
        "Check the webhook and its Service: kubectl get validatingwebhookconfigurations,mutatingwebhookconfigurations".into()
    } else if has("PodSecurity") {
        format!(
            "Change the securityContext, or the level of namespace/{namespace}: kubectl get namespace {namespace} --show-labels"
        )
    } else if has("AdmissionPolicy") {
        "Change the pod, or the policy: kubectl describe validatingadmissionpolicies".into()
    } else if has("usage per") || has("request ratio per") {
        format!("Change the pod's resources: kubectl -n {namespace} describe limitranges")
    } else {
        format!("Details: {}", owner.kubectl("describe", ""))
    };
    let answer = Answer::broken(owner, format!("cannot create pods: {message}"), help).in_group("");
    // No message names the LimitRange that has set or refused a value.
    let is_about_resources = ["quota", " per Container", " per Pod", "resources."].into_iter().any(has);
    let ranges = if is_about_resources {
        snapshot.list(LIMIT_RANGE, namespace).unwrap_or_default()
    } else {
        Vec::new()
    };
    ranges
        .into_iter()
        .fold(answer, |answer, range| answer.with_note(&format!("The defaults and limits of {range} apply")))
}

/// Returns the claims of a template, and those that a StatefulSet has made for its pods.
fn claim_names(owner: &Object, spec: &Value, pods: &[&Object]) -> Vec<String> {
    let named =
        items(&spec["volumes"]).filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str());
    let templates =
        items(&owner["spec"]["volumeClaimTemplates"]).map(|claim| text(&claim["metadata"]["name"]));
    let made = templates.flat_map(|claim| pods.iter().map(move |pod| format!("{claim}-{}", pod.name())));
    named.map(str::to_owned).chain(made).collect()
}

fn claims(snapshot: &Snapshot, owner: &Object, spec: &Value, pods: &[&Object]) -> Check {
    let check = |name: String| match snapshot.get(CLAIM, owner.namespace(), &name)? {
        Some(claim) => Ok(claim::unusable(snapshot, claim)?.map(|answer| answer.via(owner))),
        None => Ok(Some(pod::missing_claim(owner, &name))),
    };
    Ok(Answer::worst(owner, claim_names(owner, spec, pods).into_iter().map(check)))
}

fn has_gates(snapshot: &Snapshot, namespace: &str) -> Read<bool> {
    let is_for_pods =
        |rule: &Value| items(&rule["resources"]).any(|name| matches!(text(name), "pods" | "*" | "*/*"));
    let any = |kind, matches: &dyn Fn(&Object) -> bool| {
        Ok(snapshot.list(kind, namespace)?.into_iter().any(matches))
    };
    let level =
        |found: &Object| found["metadata"]["labels"]["pod-security.kubernetes.io/enforce"].is_string();
    let mut gates: Vec<Read<bool>> =
        vec![snapshot.get(NAMESPACE, "", namespace).map(|found| found.is_some_and(level))];
    gates.extend([QUOTA, LIMIT_RANGE].map(|kind| any(kind, &|_| true)));
    gates.extend(WEBHOOKS.map(|kind| {
        any(kind, &|found| {
            items(&found["webhooks"]).flat_map(|webhook| items(&webhook["rules"])).any(is_for_pods)
        })
    }));
    gates.extend(ADMISSION_POLICIES.map(|kind| {
        any(kind, &|found| items(&found["spec"]["matchConstraints"]["resourceRules"]).any(is_for_pods))
    }));
    // A list that has yet to be fetched must not cause a dry run.
    if gates.iter().any(|gate| gate.as_ref().is_err_and(|unread| unread.is_pending())) {
        return Ok(false);
    }
    gates.into_iter().try_fold(false, |found, gate| Ok(found | gate?))
}

/// Returns the pod that a controller would create.
fn new_pod(owner: &Object, template: &Value, predecessor: Option<&Value>) -> Value {
    let mut spec = template["spec"].clone();
    let names =
        Vec::from_iter(items(&owner["spec"]["volumeClaimTemplates"]).map(|claim| &claim["metadata"]["name"]));
    let others = items(&spec["volumes"]).filter(|volume| !names.contains(&&volume["name"])).cloned();
    let made = names.iter().map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    spec["volumes"] = Value::Array(others.chain(made).collect());
    // Policies often refuse pods without an owner. Blocking its deletion would need another permission.
    let mut owners = Vec::from_iter(
        predecessor.into_iter().flat_map(|pod| items(&pod["metadata"]["ownerReferences"])).cloned(),
    );
    owners.iter_mut().for_each(|owner| owner["blockOwnerDeletion"] = false.into());
    let metadata = json!({
        "ownerReferences": owners,
        "name": format!("{}-next", owner.name().chars().take(58).collect::<String>().trim_end_matches(['.', '-'])),
        "labels": template["metadata"]["labels"], "annotations": template["metadata"]["annotations"],
    });
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
}

/// A resource of a quota that a new pod exceeds.
struct Share {
    requested: Quantity,
    /// The usage of the pod that it replaces.
    freed: Quantity,
    /// The room in the quota while that pod exists.
    free: Quantity,
}

impl Share {
    fn fits(&self) -> bool {
        self.requested <= self.free.plus(&self.freed)
    }
}

/// Returns the resources for which a quota has refused the successor of `pod` with `message`; `None` for another message.
fn shares(pod: &Value, message: &str) -> Option<Vec<Share>> {
    let amounts = |label: &str| {
        let list = message.split_once(label)?.1.split(", ").next()?;
        let parse = |entry| {
            str::split_once(entry, '=').and_then(|(name, amount)| Some((name, Quantity::parse(amount).ok()?)))
        };
        list.split(',').map(parse).collect::<Option<BTreeMap<_, _>>>()
    };
    let (requested, used, limited) = (amounts("requested: ")?, amounts("used: ")?, amounts("limited: ")?);
    let resources = PodResources::from_spec(&pod["spec"]);
    let freed = |name: &str| match name.split_once('.').unwrap_or(("requests", name)) {
        (_, "pods" | "count/pods") => Some(Quantity::from_milli(1000)),
        ("limits", resource) => resources.limits().remove(resource),
        (_, resource) => resources.requests().remove(resource),
    };
    let share = |(name, requested)| {
        let free = limited.get(name)?.minus(used.get(name)?);
        Some(Share { requested, freed: freed(name).unwrap_or_default(), free })
    };
    requested.into_iter().map(share).collect()
}

/// Checks that a node would take the pod if it had no other pods. A pod with a local volume needs the node of that volume.
fn placement(snapshot: &Snapshot, owner: &Object, spec: &Value, pods: &[&Object]) -> Check {
    if owner.kind == DAEMON_SET || spec["nodeName"].is_string() {
        return Ok(None);
    }
    let nodes = snapshot.list(NODE, "")?;
    let wishes = json!({"containers": [], "nodeSelector": spec["nodeSelector"], "affinity": spec["affinity"], "tolerations": spec["tolerations"]});
    let wishes: PodSpec = owner.decode_part(&wishes)?;
    let requests = PodResources::from_spec(spec).requests();
    let obstacle = |object: &Object| -> Read<Option<String>> {
        let node: &Node = object.decoded()?;
        let lacks = |(name, amount): &(&String, &Quantity)| {
            // Devices may come from drivers, which the Node does not show.
            Quantity::from_json(&object["status"]["allocatable"][name.as_str()])
                .is_ok_and(|room| room < **amount)
        };
        Ok(match untolerated(&wishes, taints(node), &["NoSchedule", "NoExecute"]) {
            _ if !selects_node(&wishes, node) => {
                Some("does not match its nodeSelector or affinity".to_owned())
            }
            Some(taint) if taint.key == "node.kubernetes.io/unschedulable" => Some(CORDONED.to_owned()),
            Some(taint) => Some(format!("has the taint {}", taint.key)),
            None if !object.is_true("Ready") => Some("is not ready".to_owned()),
            None => requests.iter().find(lacks).map(|(name, _)| format!("has too little {name}")),
        })
    };
    let mut candidates = vec![nodes.clone()];
    for name in claim_names(owner, spec, pods) {
        candidates.extend(nodes_of_claim(snapshot, owner.namespace(), &name, &nodes)?);
    }
    for nodes in candidates {
        let reasons: Option<Vec<String>> = nodes
            .iter()
            .map(|node| {
                obstacle(node).map(|reason| reason.map(|reason| format!("{node} {reason}"))).transpose()
            })
            .collect::<Option<Read<_>>>()
            .transpose()?;
        let Some(reasons) = reasons else { continue };
        let shown = if reasons.is_empty() {
            "there is none".to_owned()
        } else {
            reasons[..reasons.len().min(3)].join(", ")
        };
        let help = match reasons.iter().any(|reason| reason.ends_with(CORDONED)) {
            true => "When a node is ready for pods again: kubectl uncordon NAME",
            false => "Change the nodes, or what the pod asks of them: kubectl describe nodes",
        };
        return Ok(Some(
            Answer::broken(owner, format!("no node can take its next pod: {shown}"), help)
                .in_group(ALL_NAMESPACES),
        ));
    }
    Ok(None)
}

/// Returns the nodes that can mount the volume of a claim; `None` if all can.
fn nodes_of_claim<'a>(
    snapshot: &Snapshot,
    namespace: &str,
    name: &str,
    nodes: &[&'a Object],
) -> Read<Option<Vec<&'a Object>>> {
    let Some(claim) = snapshot.get(CLAIM, namespace, name)? else { return Ok(None) };
    let Some(volume) = snapshot.get(VOLUME, "", text(&claim["spec"]["volumeName"]))? else { return Ok(None) };
    let terms: Option<Vec<NodeSelectorTerm>> =
        volume.decode_part(&volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"])?;
    let can_mount = |terms: &[NodeSelectorTerm], node: &Object| {
        node.decoded::<Node>().is_ok_and(|node| terms.iter().any(|term| matches_term(term, node)))
    };
    Ok(terms.map(|terms| nodes.iter().copied().filter(|node| can_mount(&terms, node)).collect()))
}
