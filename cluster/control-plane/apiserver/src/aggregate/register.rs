//! Manages the APIServices of group-versions that this server serves itself. Those of built-in groups are created or
//! updated when a replica becomes the store's leader, and then left unchanged; those of custom resources follow their
//! definitions. APIServices without the label `automanaged` belong to users and are not managed.

use registry::pipeline::{Decoded, server_write};
use registry::storage::STORE_BACKOFF;
use registry::write::Stored;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::json::{Value, json};
use api::writes::delete::DeleteOptions;
use api::{Status, User};

use super::availability::write_condition;
use super::condition::Availability;
use super::priorities::{CUSTOM_RESOURCE_PRIORITIES, OWN_GROUP, builtin};
use super::service::available;
use super::table::{Aggregator, PREFIX};
use crate::health::{Startup, Step};
use registry::failure::Failure;

const AUTOMANAGED_LABEL: &str = "kube-aggregator.kubernetes.io/automanaged";
const ON_START: &str = "onstart";
const ALWAYS: &str = "true";

/// State of one leadership term.
#[derive(Default)]
struct Term {
    /// APIServices that existed when the term began.
    at_start: Option<BTreeSet<String>>,
    /// APIServices that were in the desired state once in this term.
    synced: BTreeSet<String>,
}

/// Desired state of an APIService.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DesiredApiService {
    spec: Value,
    /// Value of the label [`AUTOMANAGED_LABEL`].
    managed: &'static str,
}

/// A change to make.
#[derive(Debug, PartialEq, Eq)]
enum Action {
    Create(Value),
    Update {
        name: String,
        spec: Value,
    },
    Delete {
        name: String,
        uid: String,
    },
    /// Sets the condition `Available` of an APIService without a backend.
    MarkLocal(String),
}

pub(super) async fn task(aggregator: Arc<Aggregator>, startup: Startup) {
    startup.wait_for(&[Step::Bootstrap]).await;
    startup.finish(Step::ApiServiceRegistration);
    let mut leadership = aggregator.writer.store.leadership();
    let mut served = aggregator.writer.served.changes();
    let mut changes = aggregator.table_changes();
    let mut backoff = STORE_BACKOFF;
    let mut term = Term::default();
    loop {
        let leads = leadership.borrow_and_update().is_self;
        served.borrow_and_update();
        changes.borrow_and_update();
        if !leads {
            term = Term::default();
        } else if let Err(status) = sync(&aggregator, &mut term).await {
            tracing::warn!("registering APIServices: {status}");
            tokio::time::sleep(backoff.next_delay()).await;
            continue;
        } else {
            backoff.reset();
        }
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            changed = served.changed() => if changed.is_err() { return },
            changed = changes.changed() => if changed.is_err() { return },
        }
    }
}

async fn sync(aggregator: &Arc<Aggregator>, term: &mut Term) -> Result<(), Status> {
    let view = aggregator.writer.store.fresh_view().await?;
    // With outdated definitions, the APIServices of existing definitions would be deleted.
    aggregator.writer.served.refresh(&view);
    let wanted = desired_api_services(aggregator.writer.served.get().enabled());
    let mut found = BTreeMap::new();
    for object in view.range(PREFIX, None) {
        let value = Stored::parse(object)?.value;
        found.insert(value["metadata"]["name"].as_str().unwrap_or_default().to_owned(), value);
    }
    drop(view);
    for action in plan(&wanted, &found, term) {
        apply(aggregator, action).await?;
    }
    let existed_at_start = |name: &String| term.at_start.as_ref().is_some_and(|names| names.contains(name));
    term.synced.retain(existed_at_start);
    term.synced.extend(wanted.into_keys().chain(found.into_keys()));
    Ok(())
}

/// Returns the APIServices of all group-versions that this server serves itself.
fn desired_api_services<'r>(
    resources: impl Iterator<Item = &'r Arc<api::Resource>>,
) -> BTreeMap<String, DesiredApiService> {
    let mut wanted = BTreeMap::new();
    for resource in resources.filter(|r| r.group != OWN_GROUP) {
        let group = &resource.group;
        let version = &resource.version;
        let (managed, place) = match (&resource.custom, builtin(group, version)) {
            (_, Some(place)) => (ON_START, place),
            (Some(_), None) => (ALWAYS, CUSTOM_RESOURCE_PRIORITIES),
            (None, None) => continue,
        };
        let mut spec = json!({
            "version": version, "groupPriorityMinimum": place.0, "versionPriority": place.1,
        });
        if !group.is_empty() {
            spec["group"] = group.as_str().into();
        }
        wanted.entry(format!("{version}.{group}")).or_insert(DesiredApiService { spec, managed });
    }
    wanted
}

/// Compares the desired with the existing APIServices, by the rules of Kubernetes' autoregister controller.
fn plan(
    wanted: &BTreeMap<String, DesiredApiService>,
    found: &BTreeMap<String, Value>,
    term: &mut Term,
) -> Vec<Action> {
    let at_start = term.at_start.get_or_insert_with(|| found.keys().cloned().collect());
    let mut actions = Vec::new();
    for (name, wanted) in wanted {
        let once = wanted.managed == ON_START && term.synced.contains(name);
        match found.get(name) {
            _ if once => {}
            None => actions.push(Action::Create(json!({
                "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
                "metadata": {"name": name, "labels": {AUTOMANAGED_LABEL: wanted.managed}},
                "spec": wanted.spec,
            }))),
            Some(object) if !is_managed(object, at_start.contains(name), term.synced.contains(name)) => {}
            Some(object) if object["spec"] == wanted.spec => {}
            Some(_) => actions.push(Action::Update { name: name.clone(), spec: wanted.spec.clone() }),
        }
    }
    for (name, object) in found {
        let ours = is_managed(object, at_start.contains(name), term.synced.contains(name));
        if ours && !wanted.contains_key(name) {
            let uid = object["metadata"]["uid"].as_str().unwrap_or_default().to_owned();
            actions.push(Action::Delete { name: name.clone(), uid });
        } else if !object["spec"]["service"].is_object()
            && available(object).is_none_or(|c| c["status"] != "True" || c["reason"] != "Local")
        {
            actions.push(Action::MarkLocal(name.clone()));
        }
    }
    actions
}

/// Returns whether the APIService may be changed or deleted: always with the label value `true`; with `onstart` only
/// once per term, if it existed when the term began.
fn is_managed(object: &Value, existed_at_start: bool, synced: bool) -> bool {
    match object["metadata"]["labels"][AUTOMANAGED_LABEL].as_str() {
        Some(ALWAYS) => true,
        Some(ON_START) => existed_at_start && !synced,
        _ => false,
    }
}

async fn apply(aggregator: &Arc<Aggregator>, action: Action) -> Result<(), Status> {
    let serving = aggregator.writer.served.get();
    let kind = serving.resource_set.get("apiregistration.k8s.io", "v1", "apiservices");
    let kind = kind.ok_or_else(Status::no_such_path)?;
    let user = User::server();
    let write = &server_write(kind, "", &user);
    match action {
        Action::Create(object) => match aggregator.writer.create(write, object).await {
            // Created concurrently: its event triggers another sync.
            Err(status) if status.reason == "AlreadyExists" => Ok(()),
            other => other.map(|_| ()),
        },
        Action::Update { name, spec } => {
            let name = &name;
            let spec = &spec;
            aggregator
                .writer
                .attempt(|view| async move {
                    let Some(old) = Stored::read(&view, &write.key(name))? else { return Ok(()) };
                    let mut next = old.value.clone();
                    next["spec"] = spec.clone();
                    let decoded = Decoded::new(kind, next, Vec::new());
                    let valid = aggregator.writer.prepare(decoded, write, &view, Some(&old)).await?;
                    valid
                        .update(&aggregator.writer, write, &view, old, false)
                        .await
                        .map(|_| ())
                        .map_err(Failure::conflict_as_final)
                })
                .await
        }
        Action::Delete { name, uid } => {
            let options = DeleteOptions { precondition_uid: Some(uid), ..DeleteOptions::default() };
            match aggregator.writer.delete(write, &name, &options).await {
                // Already deleted, or replaced by another object of this name.
                Err(status) if matches!(status.code, 404 | 409) => Ok(()),
                other => other.map(|_| ()),
            }
        }
        Action::MarkLocal(name) => write_condition(aggregator, &name, &Availability::local()).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(managed: Option<&str>, priority: i64, condition: bool) -> Value {
        let mut object = json!({
            "metadata": {"uid": "u", "labels": {}},
            "spec": {"group": "g", "version": "v1", "groupPriorityMinimum": priority, "versionPriority": 1},
        });
        if let Some(managed) = managed {
            object["metadata"]["labels"][AUTOMANAGED_LABEL] = managed.into();
        }
        if condition {
            object["status"] =
                json!({"conditions": [{"type": "Available", "status": "True", "reason": "Local"}]});
        }
        object
    }

    fn decide(wanted: Option<&'static str>, found: Option<Value>, term: &mut Term) -> Vec<&'static str> {
        let wanted: BTreeMap<_, _> = wanted
            .map(|managed| {
                (
                    "v1.g".to_owned(),
                    DesiredApiService { spec: object(None, 7, false)["spec"].clone(), managed },
                )
            })
            .into_iter()
            .collect();
        let found: BTreeMap<_, _> = found.map(|o| ("v1.g".to_owned(), o)).into_iter().collect();
        let word = |action| match action {
            Action::Create(_) => "create",
            Action::Update { .. } => "update",
            Action::Delete { .. } => "delete",
            Action::MarkLocal(_) => "mark",
        };
        plan(&wanted, &found, term).into_iter().map(word).collect()
    }

    fn term(at_start: bool, synced: bool) -> Term {
        let names = |yes: bool| yes.then(|| "v1.g".to_owned()).into_iter().collect::<BTreeSet<_>>();
        Term { at_start: Some(names(at_start)), synced: names(synced) }
    }

    #[test]
    fn actions_match_the_autoregister_controller() {
        let start = Some(ON_START);
        let always = Some(ALWAYS);
        let of = |managed, priority| Some(object(managed, priority, true));
        let none: [&str; 0] = [];
        // Desired, existing, existed at the start of the term, was in the desired state: resulting actions.
        let table = [
            (None, None, false, false, &none[..]),
            (start, None, false, false, &["create"]),
            (start, None, true, true, &none),
            (always, None, true, true, &["create"]),
            (start, of(None, 9), true, false, &none),
            (always, of(None, 9), true, true, &none),
            (always, of(start, 9), false, false, &none),
            (start, of(start, 9), true, false, &["update"]),
            (start, of(start, 9), true, true, &none),
            (start, of(start, 7), true, false, &none),
            (always, of(always, 9), false, true, &["update"]),
            (None, of(always, 9), false, true, &["delete"]),
            (None, of(start, 9), true, false, &["delete"]),
            (None, of(start, 9), false, false, &none),
            (None, of(None, 9), true, false, &none),
        ];
        for (n, (wanted, found, at_start, synced, expected)) in table.into_iter().enumerate() {
            assert_eq!(decide(wanted, found, &mut term(at_start, synced)), expected, "row {n}");
        }
        assert_eq!(decide(None, Some(object(None, 1, false)), &mut Term::default()), ["mark"]);
        let mut remote = object(None, 1, false);
        remote["spec"]["service"] = json!({"name": "x"});
        assert_eq!(decide(None, Some(remote), &mut Term::default()), none);
    }

    #[test]
    fn every_builtin_group_version_gets_an_api_service() {
        let wanted = desired_api_services(kinds::ResourceSet::builtin().iter());
        assert_eq!(
            wanted["v1."].spec,
            json!({"version": "v1", "groupPriorityMinimum": 18000, "versionPriority": 1})
        );
        assert_eq!(wanted["v2.autoscaling"].spec["versionPriority"], 30);
        assert!(!wanted.contains_key("v1.apiregistration.k8s.io"));
        assert!(wanted.values().all(|w| w.managed == ON_START));
    }
}
