//! Desired state of the stored configuration: bootstrap objects and conditions of flow schemas. The API server creates
//! the objects at its start, and a controller maintains them.

use super::bootstrap::{AUTO_UPDATE, mandatory, suggested};
use api::json::{Value, json};

const DANGLING: &str = "Dangling";

/// Returns the update of an existing bootstrap object, or `None` if nothing changes. `wanted` includes defaults. The
/// server owns the spec of mandatory objects. It owns that of suggested ones if the auto-update annotation says so,
/// or, without the annotation, if the object was never changed.
pub fn revised(plural: &str, old: &Value, wanted: &Value) -> Option<Value> {
    let name = old["metadata"]["name"].as_str().unwrap_or_default();
    let is_mandatory = mandatory().iter().any(|(p, o)| *p == plural && o["metadata"]["name"] == name);
    let told = old["metadata"]["annotations"][AUTO_UPDATE].as_str().and_then(flag);
    let untouched = old["metadata"]["generation"] == 1;
    let update = is_mandatory || told.unwrap_or(untouched);
    let spec_differs = update && !same_spec(name, &old["spec"], &wanted["spec"]);
    if !spec_differs && told == Some(update) {
        return None;
    }
    let mut next = old.clone();
    if spec_differs {
        next["spec"] = wanted["spec"].clone();
    }
    if told != Some(update) {
        next["metadata"]["annotations"][AUTO_UPDATE] = update.to_string().into();
    }
    Some(next)
}

/// Compares specs. The shares of the exempt level belong to the operator.
fn same_spec(name: &str, held: &Value, wanted: &Value) -> bool {
    let mut wanted = wanted.clone();
    if name == "exempt" && held["exempt"].is_object() && wanted["exempt"].is_object() {
        wanted["exempt"] = held["exempt"].clone();
    }
    api::json::same(held, &wanted)
}

/// Parses like Go's ParseBool.
fn flag(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Some(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Some(false),
        _ => None,
    }
}

/// Returns whether the object is a bootstrap object of an earlier release that is no longer needed.
pub fn unwanted(plural: &str, object: &Value) -> bool {
    let own = object["metadata"]["annotations"][AUTO_UPDATE].as_str().and_then(flag) == Some(true);
    let wanted = |(p, o): &(&str, Value)| *p == plural && o["metadata"]["name"] == object["metadata"]["name"];
    own && !mandatory().iter().chain(&suggested()).any(wanted)
}

/// Returns a schema with an updated `Dangling` condition (its level does not exist), or `None` if nothing changes.
pub fn dangling_condition(schema: &Value, level_exists: bool, now: &str) -> Option<Value> {
    let level = schema["spec"]["priorityLevelConfiguration"]["name"].as_str().unwrap_or_default();
    let (status, reason, what) = match level_exists {
        true => ("False", "Found", "and it exists"),
        false => ("True", "NotFound", "but there is no such object"),
    };
    let message =
        format!("This FlowSchema references the PriorityLevelConfiguration object named {level:?} {what}");
    let mut conditions = schema["status"]["conditions"].as_array().cloned().unwrap_or_default();
    let held = conditions.iter().position(|c| c["type"] == DANGLING);
    let says = |c: &Value| c["status"] == status && c["reason"] == reason && c["message"] == message.as_str();
    if held.is_some_and(|at| says(&conditions[at])) {
        return None;
    }
    let condition = json!({
        "type": DANGLING, "status": status, "reason": reason, "message": message, "lastTransitionTime": now,
    });
    match held {
        Some(at) => conditions[at] = condition,
        None => conditions.push(condition),
    }
    let mut next = schema.clone();
    next["status"]["conditions"] = conditions.into();
    Some(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(plural: &str, name: &str) -> Value {
        let all = mandatory().into_iter().chain(suggested());
        let found = all.filter(|(p, _)| *p == plural).map(|(_, o)| o).find(|o| o["metadata"]["name"] == name);
        let mut object = found.unwrap();
        object["metadata"]["generation"] = 1.into();
        object
    }

    #[test]
    fn an_operator_may_change_what_is_only_suggested() {
        let plural = "prioritylevelconfigurations";
        let wanted = stored(plural, "workload-low");
        let shares = "/spec/limited/nominalConcurrencyShares";
        let changed = |told: Option<&str>, generation: i64| {
            let mut object = wanted.clone();
            *object.pointer_mut(shares).unwrap() = 7.into();
            object["metadata"]["generation"] = generation.into();
            object["metadata"]["annotations"] = told.map_or(json!({}), |told| json!({AUTO_UPDATE: told}));
            object
        };
        // (annotation, generation) -> (shares, annotation) afterwards; `None`: unchanged.
        let table = [
            (Some("true"), 5, Some((100, "true"))),
            (Some("false"), 5, None),
            (Some("maybe"), 5, Some((7, "false"))),
            (None, 5, Some((7, "false"))),
            (None, 1, Some((100, "true"))),
        ];
        for (told, generation, expected) in table {
            let next = revised(plural, &changed(told, generation), &wanted);
            let found = next.as_ref().map(|n| {
                let told = n["metadata"]["annotations"][AUTO_UPDATE].as_str().unwrap();
                (n.pointer(shares).unwrap().as_i64().unwrap(), told)
            });
            assert_eq!(found, expected, "{told:?} {generation}");
        }
        assert_eq!(revised(plural, &wanted, &wanted), None);
    }

    #[test]
    fn what_is_mandatory_comes_back() {
        let wanted = stored("flowschemas", "catch-all");
        let mut changed = wanted.clone();
        changed["spec"]["matchingPrecedence"] = 9000.into();
        changed["metadata"]["annotations"][AUTO_UPDATE] = "false".into();
        assert_eq!(revised("flowschemas", &changed, &wanted), Some(wanted));
        let exempt = stored("prioritylevelconfigurations", "exempt");
        let mut shared = exempt.clone();
        shared["spec"]["exempt"]["nominalConcurrencyShares"] = 10.into();
        assert_eq!(revised("prioritylevelconfigurations", &shared, &exempt), None);
    }

    #[test]
    fn what_an_older_server_made_goes() {
        let object =
            |name: &str, told: &str| json!({"metadata": {"name": name, "annotations": {AUTO_UPDATE: told}}});
        assert!(unwanted("flowschemas", &object("old", "true")));
        assert!(!unwanted("flowschemas", &object("mine", "false")));
        assert!(!unwanted("flowschemas", &json!({"metadata": {"name": "mine"}})));
        assert!(!unwanted("flowschemas", &object("probes", "true")));
        assert!(unwanted("prioritylevelconfigurations", &object("probes", "true")));
    }

    #[test]
    fn a_schema_says_whether_its_level_exists() {
        let schema = json!({
            "spec": {"priorityLevelConfiguration": {"name": "gold"}},
            "status": {"conditions": [{"type": "Other", "status": "True"}]},
        });
        let missing = dangling_condition(&schema, false, "then").unwrap();
        let condition = &missing["status"]["conditions"][1];
        assert_eq!((&condition["status"], &condition["reason"]), (&json!("True"), &json!("NotFound")));
        assert_eq!(
            condition["message"],
            "This FlowSchema references the PriorityLevelConfiguration object named \"gold\" but there is no such object"
        );
        assert_eq!(dangling_condition(&missing, false, "later"), None);
        let found = dangling_condition(&missing, true, "later").unwrap();
        let conditions = found["status"]["conditions"].as_array().unwrap();
        assert_eq!(conditions.len(), 2);
        assert_eq!(
            (&conditions[1]["status"], &conditions[1]["lastTransitionTime"]),
            (&json!("False"), &json!("later"))
        );
    }
}
