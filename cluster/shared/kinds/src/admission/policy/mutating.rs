//! MutatingAdmissionPolicy: compilation, and the mutations of an object.

use super::conditions::Conditions;
use super::run::{EXHAUSTED, Run, RunError, Variable};
use super::validating::variables;
use super::{Ask, BUDGET, Input};
use api::cel::admission::{Environment, Returns};
use api::cel::{Constructed, Program, Val, to_json};
use api::json::{Value, get, has, items, json, text};
use api::schema::Schema;
use api::writes::{managed, patch};

/// A compiled policy. An expression with a compile error fails when it is evaluated.
#[derive(Debug)]
pub struct MutatingPolicy {
    pub conditions: Conditions,
    variables: Vec<Variable>,
    mutations: Vec<Mutation>,
    /// `failurePolicy: Ignore`
    pub ignores_failures: bool,
    /// `reinvocationPolicy: IfNeeded`
    pub reinvoked: bool,
}

#[derive(Debug)]
struct Mutation {
    kind: Patch,
    program: Result<Program, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Patch {
    Apply,
    Json,
}

impl MutatingPolicy {
    /// Compiles a stored policy.
    pub fn compile(policy: &Value) -> Self {
        let spec = get(policy, "spec");
        let params = has(spec, "paramKind");
        let mut environment = Environment::new(params, true);
        let variables = variables(spec, &mut environment);
        let mutation = |mutation: &Value| {
            let (kind, field, returns) = match text(mutation, "patchType") {
                "JSONPatch" => (Patch::Json, "jsonPatch", Returns::JsonPatch),
                _ => (Patch::Apply, "applyConfiguration", Returns::Object),
            };
            let source = text(get(mutation, field), "expression").trim();
            Mutation { kind, program: environment.compile(source, returns).map(|(program, _)| program) }
        };
        Self {
            conditions: Conditions::compile(items(spec, "matchConditions"), params),
            mutations: items(spec, "mutations").iter().map(mutation).collect(),
            variables,
            ignores_failures: text(spec, "failurePolicy") == "Ignore",
            reinvoked: text(spec, "reinvocationPolicy") == "IfNeeded",
        }
    }

    /// Returns the number of mutations. Each gets the result of the previous ones, with defaults.
    pub fn len(&self) -> usize {
        self.mutations.len()
    }

    pub fn is_empty(&self) -> bool {
        self.mutations.is_empty()
    }

    /// Returns the object after one mutation. The inner error is the detail of the rejection.
    pub fn mutated(
        &self,
        number: usize,
        input: &Input<'_>,
        schema: &Schema,
    ) -> Result<Result<Value, String>, Ask> {
        let mutation = &self.mutations[number];
        let program = match &mutation.program {
            Ok(program) => program,
            Err(why) => return Ok(Err(why.clone())),
        };
        let made = match Run::new(input, &self.variables, BUDGET).eval(program) {
            Ok(made) => made,
            Err(RunError::DecisionNeeded(check)) => return Err(Ask(check)),
            Err(RunError::Failed(why)) => return Ok(Err(why)),
            Err(RunError::BudgetExhausted) => return Ok(Err(EXHAUSTED.to_owned())),
        };
        Ok(match mutation.kind {
            Patch::Apply => applied(&made, input.object, schema),
            Patch::Json => patched(&made, input.object),
        })
    }
}

fn constructed(value: &Val) -> Option<&Constructed> {
    match value {
        Val::Opaque(opaque) => opaque.downcast_ref(),
        _ => None,
    }
}

fn applied(made: &Val, object: &Value, schema: &Schema) -> Result<Value, String> {
    let Some(root) = constructed(made).filter(|c| c.type_name == "Object") else {
        let kind = api::cel::type_name(made);
        return Err(format!("unsupported return type from ApplyConfiguration expression: {kind}"));
    };
    check_names(root)?;
    let mut configuration = to_json(made)?;
    for field in ["apiVersion", "kind"] {
        configuration[field] = object[field].clone();
    }
    managed::overlay(schema, object, &configuration).map_err(|why| format!("error applying patch: {why}"))
}

/// Types of constructed objects are named after their path: `Object.spec.template`.
fn check_names(root: &Constructed) -> Result<(), String> {
    let mut found = Vec::new();
    let mut path = vec![root.type_name.as_str()];
    for (field, value) in &root.fields {
        path.push(field);
        names_of(value, &mut path, &mut found);
        path.pop();
    }
    match found.is_empty() {
        true => Ok(()),
        false => Err(format!("type mismatch: {}", found.join("\n"))),
    }
}

fn names_of<'a>(value: &'a Val, path: &mut Vec<&'a str>, found: &mut Vec<String>) {
    match value {
        Val::List(list) => list.iter().for_each(|item| names_of(item, path, found)),
        Val::Map(map) => map.map.values().for_each(|item| names_of(item, path, found)),
        other => {
            let Some(object) = constructed(other) else { return };
            let expected = path.join(".");
            if object.type_name != expected {
                found.push(format!(
                    "unexpected type name {:?}, expected {expected:?}, which matches field name path from root Object type",
                    object.type_name
                ));
            }
            for (field, value) in &object.fields {
                path.push(field);
                names_of(value, path, found);
                path.pop();
            }
        }
    }
}

fn patched(made: &Val, object: &Value) -> Result<Value, String> {
    let Val::List(operations) = made else {
        return Err("type mismatch: JSONPatchType.expression should evaluate to array".to_owned());
    };
    let mut document = Vec::with_capacity(operations.len());
    for operation in operations.iter() {
        document.push(operation_of(operation)?);
    }
    let document = Value::Array(document).to_string();
    match patch::json(object, document.as_bytes()) {
        // A `test` is a condition of the mutation.
        Err(patch::PatchError::TestFailed(_)) => Ok(object.clone()),
        outcome => outcome.map_err(|e| format!("JSON Patch: {e}")),
    }
}

fn operation_of(value: &Val) -> Result<Value, String> {
    let Some(operation) = constructed(value).filter(|c| c.type_name == "JSONPatch") else {
        return Err(format!(
            "type mismatch: JSONPatchType.expression should evaluate to array of JSONPatch, got element of {}",
            api::cel::type_name(value)
        ));
    };
    let field = |name: &str| operation.fields.get(name).map(to_json).transpose();
    let text = |name: &str| -> Result<String, String> {
        Ok(field(name)?.and_then(|v| v.as_str().map(str::to_owned)).unwrap_or_default())
    };
    let mut out = json!({"op": text("op")?, "path": text("path")?});
    let from = text("from")?;
    if !from.is_empty() {
        out["from"] = from.into();
    }
    if let Some(value) = operation.fields.get("value") {
        if let Some(object) = constructed(value) {
            check_names(object)?;
        }
        out["value"] = to_json(value).map_err(|why| {
            format!("JSONPath valueExpression evaluated to a type that could not marshal to JSON: {why}")
        })?;
    }
    Ok(out)
}
