//! Stored configuration of API priority and fairness: restores and updates the bootstrap objects, and sets the
//! condition of each FlowSchema that shows whether its PriorityLevelConfiguration exists. In Kubernetes the API servers
//! do both.

use crate::{
    common::{
        api_errors::{has_status_code, ignore_not_found},
        builtin::BUILTIN,
        objects::uid_precondition,
    },
    context::ControllerContext,
    controller::{Controller, mapped_keys, run_controller},
};
use api::json::Value;
use api::writes::steps::default;
use client::{Api, Cache, Cacheable, ObjectKey};
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use kinds::api_objects::flow_control::{
    bootstrap::{mandatory, suggested},
    maintain::{dangling_condition, revised, unwanted},
};
use kube::{Resource, api::PostParams};
use serde::Serialize;
use std::{collections::BTreeSet, time::Duration};

const GROUP: &str = "flowcontrol.apiserver.k8s.io";
const SCHEMAS: &str = "flowschemas";
const LEVELS: &str = "prioritylevelconfigurations";
/// Maximum number of conditions that are written concurrently.
const CONCURRENT_WRITES: usize = 16;
/// Field manager of the conditions, as in Kubernetes.
const MANAGER: &str = "api-priority-and-fairness-config-consumer-v1";

pub(crate) async fn run(context: ControllerContext) {
    // The objects refer to each other, and there are few: each change leads to a check of all.
    let all = || ObjectKey::new("", GROUP);
    let sources = vec![
        mapped_keys(&context.caches.flow_schemas, move |_| Some(all())),
        mapped_keys(&context.caches.priority_levels, move |_| Some(all())),
    ];
    run_controller(context.clone(), FlowControlController { context }, sources).await;
}

struct FlowControlController {
    context: ControllerContext,
}

impl Controller for FlowControlController {
    fn name(&self) -> &'static str {
        "priority_and_fairness_config_queue"
    }

    async fn reconcile(&self, _: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let schemas = values(&caches.flow_schemas);
        let levels = values(&caches.priority_levels);
        let (writes, conditions) = plan(&schemas, &levels, Timestamp::now());
        // Levels are created before the schemas that refer to them.
        for write in writes {
            self.write(write).await?;
        }
        let conditions = conditions.into_iter().map(|schema| self.write(Write::Status(schema)));
        let conditions: Vec<_> = conditions.collect();
        stream::iter(conditions).buffer_unordered(CONCURRENT_WRITES).try_collect::<()>().await?;
        Ok(None)
    }
}

impl FlowControlController {
    async fn write(&self, write: Write) -> Result<(), kube::Error> {
        let client = &self.context.client;
        let caches = &self.context.caches;
        match write.plural() {
            SCHEMAS => write.send(Api::all(client.clone()), &caches.flow_schemas).await,
            _ => write.send(Api::all(client.clone()), &caches.priority_levels).await,
        }
    }
}

/// A change of an object of this plural.
#[derive(Debug, PartialEq)]
enum Write {
    Create(&'static str, Value),
    Update(&'static str, Value),
    Delete(&'static str, Value),
    /// Of a FlowSchema.
    Status(Value),
}

impl Write {
    fn plural(&self) -> &'static str {
        match self {
            Write::Create(plural, _) | Write::Update(plural, _) | Write::Delete(plural, _) => plural,
            Write::Status(_) => SCHEMAS,
        }
    }

    async fn send<K>(self, api: Api<K>, cache: &Cache<K>) -> Result<(), kube::Error>
    where
        K: Cacheable + Resource<DynamicType = ()> + Serialize,
    {
        let parse = |object: Value| K::from_json(&object.to_string()).map_err(kube::Error::SerdeError);
        let name_of = |object: &K| object.meta().name.clone().unwrap_or_default();
        let parameters = PostParams::default();
        let written = match self {
            Write::Create(_, object) => match api.create(&parameters, &parse(object)?).await {
                // An API server creates the same objects when it starts.
                Err(error) if has_status_code(&error, 409) => None,
                created => Some(created?),
            },
            Write::Update(_, object) => {
                let object = parse(object)?;
                ignore_not_found(api.replace(&name_of(&object), &parameters, &object).await)?
            }
            Write::Delete(_, object) => {
                let object = parse(object)?;
                let mut parameters = uid_precondition(object.meta());
                if let Some(preconditions) = &mut parameters.preconditions {
                    // An administrator may have changed it since: then it is not obsolete.
                    preconditions.resource_version = object.meta().resource_version.clone();
                }
                ignore_not_found(api.delete(&name_of(&object), &parameters).await)?;
                None
            }
            Write::Status(object) => {
                let object = parse(object)?;
                let parameters = PostParams { field_manager: Some(MANAGER.to_owned()), ..parameters };
                ignore_not_found(api.replace_status(&name_of(&object), &parameters, &object).await)?
            }
        };
        if let Some(written) = written {
            cache.record_write(written);
        }
        Ok(())
    }
}

fn values<K: Cacheable + Serialize>(cache: &Cache<K>) -> Vec<Value> {
    let value = |object: &K| api::json::to_value(object).expect("an object of the API is JSON");
    cache.list().iter().map(|object| value(object)).collect()
}

fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

/// Returns the necessary writes, and the schemas with changed conditions.
fn plan(schemas: &[Value], levels: &[Value], now: Timestamp) -> (Vec<Write>, Vec<Value>) {
    let stored = |plural: &str| if plural == SCHEMAS { schemas } else { levels };
    let mut writes = Vec::new();
    for (plural, mut desired) in suggested().into_iter().chain(mandatory()) {
        if let Some(resource) = BUILTIN.get(GROUP, "v1", plural) {
            default(resource, &mut desired);
        }
        match stored(plural).iter().find(|object| name(object) == name(&desired)) {
            None => writes.push(Write::Create(plural, desired)),
            Some(old) => writes.extend(revised(plural, old, &desired).map(|new| Write::Update(plural, new))),
        }
    }
    for plural in [SCHEMAS, LEVELS] {
        let obsolete = stored(plural).iter().filter(|object| unwanted(plural, object));
        writes.extend(obsolete.map(|object| Write::Delete(plural, object.clone())));
    }
    let mut existing: BTreeSet<&str> = levels.iter().map(name).collect();
    for write in &writes {
        match write {
            Write::Create(LEVELS, level) => drop(existing.insert(name(level))),
            Write::Delete(LEVELS, level) => drop(existing.remove(name(level))),
            _ => {}
        }
    }
    let now = now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    // An updated schema gets its condition after the update.
    let is_written = |schema: &Value| {
        writes.iter().any(|write| matches!(write, Write::Update(SCHEMAS, s) | Write::Delete(SCHEMAS, s) if name(s) == name(schema)))
    };
    let conditions = schemas.iter().filter(|schema| !is_written(schema)).filter_map(|schema| {
        let level = schema["spec"]["priorityLevelConfiguration"]["name"].as_str().unwrap_or_default();
        dangling_condition(schema, existing.contains(level), &now)
    });
    let conditions = conditions.collect();
    (writes, conditions)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;
    use api::json::json;

    /// Returns the schemas and levels after the planned writes.
    fn apply(mut schemas: Vec<Value>, mut levels: Vec<Value>) -> (Vec<Value>, Vec<Value>) {
        let (writes, conditions) = plan(&schemas, &levels, at(0));
        for write in writes.into_iter().chain(conditions.into_iter().map(Write::Status)) {
            let list = if write.plural() == SCHEMAS { &mut schemas } else { &mut levels };
            match write {
                Write::Create(_, mut object) => {
                    object["metadata"]["generation"] = 1.into();
                    list.push(object);
                }
                Write::Delete(_, object) => list.retain(|other| name(other) != name(&object)),
                Write::Update(_, object) | Write::Status(object) => {
                    let old = list.iter_mut().find(|other| name(other) == name(&object));
                    *old.unwrap() = object;
                }
            }
        }
        (schemas, levels)
    }

    #[test]
    fn the_configuration_is_restored() {
        let (schemas, levels) = apply(Vec::new(), Vec::new());
        let (schemas, levels) = apply(schemas, levels);
        assert_eq!(plan(&schemas, &levels, at(9)), (Vec::new(), Vec::new()), "complete after two passes");

        let mut changed = schemas.clone();
        changed.retain(|schema| name(schema) != "catch-all");
        let mut own = schemas[0].clone();
        own["metadata"] = json!({"name": "own"});
        own["spec"]["priorityLevelConfiguration"]["name"] = "gold".into();
        changed.push(own);
        let obsolete =
            json!({"name": "obsolete", "annotations": {"apf.kubernetes.io/autoupdate-spec": "true"}});
        changed.push(json!({"metadata": obsolete, "spec": {}}));
        let (writes, conditions) = plan(&changed, &levels, at(0));
        assert!(matches!(&writes[..], [Write::Create(SCHEMAS, new), Write::Delete(SCHEMAS, old)]
            if name(new) == "catch-all" && name(old) == "obsolete"));
        assert_eq!(conditions.len(), 1);
        let dangling = conditions[0]["status"]["conditions"].as_array().unwrap().last().unwrap();
        assert_eq!((name(&conditions[0]), &dangling["status"]), ("own", &json!("True")));
    }
}
