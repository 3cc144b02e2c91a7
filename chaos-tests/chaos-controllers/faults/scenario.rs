//! Scenarios: actions of users, and the expected reactions of some controllers. Their format is in `scenarios/defaults.yaml`.

use std::path::Path;

use api::json::{Value, copy, has, json};
use api::meta;
use api::writes::delete::DeleteOptions;
use api::writes::patch;
use api::writes::steps::PatchKind;
use fake_api::{Author, Store, Target};
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;

/// Fields that users cannot write, but scenarios can.
const FORCED: [&str; 2] = ["status", "metadata.creationTimestamp"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    pub name: String,
    /// Names of the controllers that run.
    pub controllers: Vec<String>,
    pub steps: Vec<Step>,
    /// Rules that hold after every write.
    #[serde(default)]
    pub always: Vec<Rule>,
    /// Parts of the end state that a fault may change: `PLURAL` or `PLURAL:PATH`.
    #[serde(default)]
    pub ignore: Vec<String>,
    /// Resources whose objects the controllers may create and delete more often than without a fault.
    #[serde(default)]
    pub repeats: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    create: Option<String>,
    patch: Option<String>,
    delete: Option<String>,
    expect: Option<String>,
    /// Seconds until the next step.
    pub wait: Option<u64>,
    #[serde(default)]
    with: Value,
    count: Option<usize>,
}

/// Limit of the objects of a resource.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    pub of: String,
    /// Maximum number of objects.
    pub most: Option<usize>,
    /// Path at which no two objects have the same value.
    pub unique: Option<String>,
    /// Path at which all objects have the same value.
    pub uniform: Option<String>,
}

/// Reads all scenarios, ordered by file.
pub fn load() -> Result<Vec<Scenario>, String> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
    let read = |path: &Path| {
        let bytes = std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
        api::writes::codec::parse_body(&bytes, "application/yaml")
            .map_err(|error| format!("{}: {error}", path.display()))
    };
    let entries = std::fs::read_dir(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    let defaults = read(&dir.join("defaults.yaml"))?;
    let mut scenarios = Vec::<Scenario>::new();
    for path in paths.iter().filter(|path| !path.ends_with("defaults.yaml")) {
        let parsed: Result<Vec<Scenario>, _> = api::json::from_value(read(path)?["scenarios"].take());
        scenarios.extend(parsed.map_err(|error| format!("{}: {error}", path.display()))?);
    }
    for step in scenarios.iter_mut().flat_map(|scenario| &mut scenario.steps) {
        if step.with.is_null() {
            step.with = json!({});
        }
        if let Some(plural) = step.create.as_deref().and_then(|object| object.split('/').next()) {
            step.with = patch::merge(&defaults[plural], &step.with);
        }
    }
    Ok(scenarios)
}

impl Step {
    /// Executes the step. After an error, it can be tried again later.
    pub fn execute(&self, store: &Store) -> Result<(), String> {
        let Some(object) =
            [&self.create, &self.patch, &self.delete, &self.expect].into_iter().flatten().next()
        else {
            return Ok(());
        };
        let target = target(store, object);
        let with = resolve(store, &self.with);
        let done = match self.expect {
            Some(_) => expect(store, &target, &with, self.count.unwrap_or(1)),
            None => self.write(store, target, with).map_err(|status| status.message),
        };
        done.map_err(|problem| format!("{object}: {problem}"))
    }

    fn write(&self, store: &Store, target: Target, mut with: Value) -> Result<(), api::Status> {
        if self.delete.is_some() {
            return store.delete(Author::User, &target, &DeleteOptions::parse(&with)?).map(drop);
        }
        let written = if self.create.is_some() {
            api::json::set(&mut with, "metadata.name", target.name.as_str());
            store.create(Author::User, &target, with.to_string().as_bytes())?
        } else {
            store.patch(Author::User, &target, PatchKind::Merge, with.to_string().as_bytes())?
        };
        let forced = patch::merge(&written.value, &with);
        store.edit(Author::User, &target, &mut |object| {
            FORCED.iter().filter(|path| has(&with, path)).for_each(|path| copy(&forced, object, path));
        });
        Ok(())
    }
}

/// Parses `PLURAL`, `PLURAL/NAME` or `PLURAL/NAMESPACE/NAME`.
fn target(store: &Store, object: &str) -> Target {
    match object.split('/').collect::<Vec<_>>()[..] {
        [plural, namespace, name] => store.target(plural, namespace, name),
        [plural, name] => store.target(plural, "default", name),
        _ => store.target(object, "", ""),
    }
}

/// Replaces the strings `$uid OBJECT` and `$in SECONDS`.
fn resolve(store: &Store, value: &Value) -> Value {
    match (value, value.as_str().and_then(|text| text.split_once(' '))) {
        (_, Some(("$uid", object))) => {
            store.read(&target(store, object)).map_or(Value::Null, |found| found.text("metadata.uid").into())
        }
        (_, Some(("$in", seconds))) => {
            meta::time(Timestamp::now() + SignedDuration::from_secs(seconds.parse().expect("seconds"))).into()
        }
        (Value::Array(items), _) => items.iter().map(|item| resolve(store, item)).collect(),
        (Value::Object(members), _) => {
            members.iter().map(|(name, member)| (name.clone(), resolve(store, member))).collect()
        }
        _ => value.clone(),
    }
}

fn expect(store: &Store, target: &Target, pattern: &Value, count: usize) -> Result<(), String> {
    let objects = match target.name.as_str() {
        "" => store.list(&target.resource.plural),
        _ => store.read(target).into_iter().collect(),
    };
    let found = objects.iter().filter(|object| matches(&object.value, pattern)).count();
    if found == count { Ok(()) } else { Err(format!("{found} objects match {pattern}, not {count}")) }
}

/// Returns whether `value` has all members and items of `pattern`.
fn matches(value: &Value, pattern: &Value) -> bool {
    match pattern {
        Value::Object(members) => members.iter().all(|(name, member)| matches(&value[name], member)),
        Value::Array(wanted) => {
            let items = value.as_array().map_or(&[][..], Vec::as_slice);
            wanted.is_empty() == items.is_empty()
                && wanted.iter().all(|one| items.iter().any(|item| matches(item, one)))
        }
        Value::String(text) if text.starts_with('~') => {
            value.as_str().is_some_and(|all| all.contains(&text[1..]))
        }
        _ => value == pattern,
    }
}
