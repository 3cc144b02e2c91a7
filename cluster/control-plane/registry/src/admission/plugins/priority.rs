//! Priority: sets the priority and preemption policy of a pod from its PriorityClass.

use api::Status;
use api::json::Value;

use crate::storage::View;

use crate::admission::Attributes;

const CLASSES: &str = "/scheduling.k8s.io/priorityclasses/";

pub(crate) fn mutate(attributes: &Attributes<'_>, pod: &mut Value) -> Result<(), Status> {
    let Some(old) = attributes.old else { return resolve(attributes.view, pod) };
    // `kubectl replace` sends the manifest again, which has neither field.
    for path in ["spec.priority", "spec.preemptionPolicy"] {
        if !api::json::has(pod, path) {
            api::json::copy(old, pod, path);
        }
    }
    Ok(())
}

fn resolve(view: &View, pod: &mut Value) -> Result<(), Status> {
    let name = pod["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    let forbidden = |why: String| Status::forbidden("", "pods", &name, why);
    let wanted = pod["spec"]["priorityClassName"].as_str().unwrap_or_default().to_owned();
    let class = match wanted.as_str() {
        "" => global_default(view)?,
        wanted => Some(
            parsed(view, &format!("{CLASSES}{wanted}"))?
                .ok_or_else(|| forbidden(format!("no PriorityClass with name {wanted} was found")))?,
        ),
    };
    let (value, policy) = match &class {
        None => (0, "PreemptLowerPriority"),
        Some(class) => (
            class["value"].as_i64().unwrap_or(0),
            class["preemptionPolicy"].as_str().unwrap_or("PreemptLowerPriority"),
        ),
    };
    if let Some(given) = pod["spec"]["priority"].as_i64().filter(|given| *given != value) {
        return Err(forbidden(format!(
            "the integer value of priority ({given}) must not be provided in pod spec; priority admission controller computed {value} from the given PriorityClass name"
        )));
    }
    if let Some(given) = pod["spec"]["preemptionPolicy"].as_str().filter(|given| *given != policy) {
        return Err(forbidden(format!(
            "the string value of PreemptionPolicy ({given}) must not be provided in pod spec; priority admission controller computed {policy} from the given PriorityClass name"
        )));
    }
    pod["spec"]["priority"] = value.into();
    pod["spec"]["preemptionPolicy"] = policy.into();
    if let Some(class) = class.filter(|_| wanted.is_empty()) {
        pod["spec"]["priorityClassName"] = class["metadata"]["name"].clone();
    }
    Ok(())
}

/// Rejects a second default class.
pub(crate) fn check_class(attributes: &Attributes<'_>, class: &Value) -> Result<(), Status> {
    if class["globalDefault"] != true {
        return Ok(());
    }
    let Some(known) = global_default(attributes.view)? else { return Ok(()) };
    let known = known["metadata"]["name"].as_str().unwrap_or_default();
    match attributes.old.is_some() && class["metadata"]["name"] == known {
        true => Ok(()),
        false => Err(attributes.forbid(format!(
            "PriorityClass {known} is already marked as default. Only one default can exist"
        ))),
    }
}

fn parsed(view: &View, key: &str) -> Result<Option<Value>, Status> {
    Ok(view.get(key).map(|o| o.parse()).transpose()?)
}

/// Returns the default class: the one with the lowest value if there are several, as in Kubernetes.
fn global_default(view: &View) -> Result<Option<Value>, Status> {
    let candidates = view.range(CLASSES, None).filter(|o| o.contains_text("globalDefault").unwrap_or(true));
    let classes: Vec<Value> = candidates.map(|o| o.parse_value()).collect::<Result<_, _>>()?;
    let defaults = classes.into_iter().filter(|class| class["globalDefault"] == true);
    Ok(defaults.min_by_key(|class| class["value"].as_i64()))
}
