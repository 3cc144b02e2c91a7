//! Type checking of a ValidatingAdmissionPolicy: its expressions are checked against the schemas of the matched
//! kinds. It only produces warnings: a policy may be created before the kinds exist.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::resource_set::ResourceSet;
use api::cel::admission::{Composed, Environment, Returns};
use api::json::{Value, get, has, items, json, text, texts};
use api::resource::Resource;
use api::schema;

/// Maximum kinds that a rule is checked against.
const MOST_KINDS: usize = 10;

/// Returns the kinds that match a policy's rules, sorted. Rules with wildcards and subresources are skipped.
pub fn kinds(policy: &Value, resource_set: &ResourceSet) -> Vec<Arc<Resource>> {
    let mut found: BTreeSet<(String, String, String)> = BTreeSet::new();
    'rules: for rule in items(policy, "spec.matchConstraints.resourceRules") {
        let has_wildcard = |field: &str| texts(rule, field).any(|word| word.contains('*'));
        if has_wildcard("apiGroups") || has_wildcard("apiVersions") {
            continue;
        }
        let sorted = |field: &str| texts(rule, field).collect::<BTreeSet<_>>();
        let resources: BTreeSet<&str> =
            sorted("resources").into_iter().filter(|r| !r.contains(['*', '/'])).collect();
        let mut count = 0;
        for group in sorted("apiGroups") {
            for version in sorted("apiVersions") {
                for resource in &resources {
                    let Some(resource) = resource_set.get(group, version, resource) else { continue };
                    found.insert((group.to_owned(), version.to_owned(), resource.kind.clone()));
                    count += 1;
                    if count == MOST_KINDS {
                        break 'rules;
                    }
                }
            }
        }
    }
    found.iter().filter_map(|(g, v, k)| resource_set.by_kind(g, v, k).cloned()).collect()
}

/// Returns `status.typeChecking.expressionWarnings`.
pub fn warnings(policy: &Value, resource_set: &ResourceSet) -> Vec<Value> {
    let spec = get(policy, "spec");
    let kinds = kinds(policy, resource_set);
    let mut environments: Vec<(String, Environment)> = Vec::with_capacity(kinds.len());
    for kind in &kinds {
        environments.push((described(kind), environment(spec, kind, resource_set)));
    }
    let mut warnings = Vec::new();
    for (i, rule) in items(spec, "validations").iter().enumerate() {
        for field in ["expression", "messageExpression"] {
            let source = text(rule, field);
            if source.is_empty() {
                continue;
            }
            let problems: Vec<String> = environments
                .iter()
                .filter_map(|(kind, environment)| {
                    let why = environment.check(source).err()?;
                    Some(format!("{kind}: {why}\n"))
                })
                .collect();
            if !problems.is_empty() {
                let at = format!("spec.validations[{i}].{field}");
                warnings.push(json!({"fieldRef": at, "warning": problems.join("\n")}));
            }
        }
    }
    warnings
}

/// Formats a kind like Go's GroupVersionKind.
fn described(kind: &Resource) -> String {
    format!("{}/{}, Kind={}", kind.group, kind.version, kind.kind)
}

fn environment(spec: &Value, kind: &Resource, resource_set: &ResourceSet) -> Environment {
    let object = schema::object_type(&kind.schema());
    let params = param_kind(get(spec, "paramKind"), resource_set);
    let params = params.map(|kind| schema::object_type(&kind.schema()));
    let mut environment = Environment::new(has(spec, "paramKind"), true).with_types(object, params);
    for variable in items(spec, "variables") {
        let compiled = environment.compile(text(variable, "expression"), Returns::Anything);
        environment.add_variable(text(variable, "name"), compiled.as_ref().ok().map(Composed::new));
    }
    environment
}

fn param_kind<'r>(kind: &Value, resource_set: &'r ResourceSet) -> Option<&'r Arc<Resource>> {
    let api_version = text(kind, "apiVersion");
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    resource_set.by_kind(group, version, text(kind, "kind"))
}
