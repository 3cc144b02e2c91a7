//! Selectors of devices in DeviceClasses and ResourceClaims: `device.attributes['example.com'].model == 'a100'`.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::resource::v1::{Device, DeviceAttribute};
use kube_cel::cel::objects::Key;

use super::values::{map_of, opaque, text};
use super::{
    Activation, Check, Decision, EvalError, Program, Scope, Type, Val, call_with_text, check, evaluate,
    type_name,
};
use crate::formats::quantity::Quantity;
use crate::json::Value;

const VARIABLE: &str = "device";
/// Maximum cost of compiling patterns for each byte of an expression. A claim can have hundreds of expressions, but their
/// total length is limited.
const PATTERN_COST_PER_BYTE: u64 = 200;

/// A compiled selector.
#[derive(Debug)]
pub struct DeviceSelector(Program);

/// The variable `device` of selectors.
#[derive(Debug)]
pub struct DeviceVariable {
    value: Val,
    /// Its maps `attributes` and `capacity`, which have an empty map for every other domain.
    by_domain: [Val; 2],
}

impl DeviceSelector {
    /// Compiles an expression. The error is the compiler's message.
    pub fn compile(source: &str) -> Result<DeviceSelector, String> {
        let fields = [
            ("driver", Type::String),
            ("attributes", Type::map(Type::map(Type::Dyn))),
            ("capacity", Type::map(Type::map(Type::named("kubernetes.Quantity")))),
            ("allowMultipleAllocations", Type::Bool),
        ];
        let mut scope = Scope::default();
        scope.variables.insert(VARIABLE.to_owned(), Type::fields("kubernetes.DRADevice", fields));
        let failed = |error| format!("compilation failed: {error}");
        let program =
            Program::compile_within(source, source.len() as u64 * PATTERN_COST_PER_BYTE).map_err(failed)?;
        match check(&program, &scope).map_err(failed)? {
            Type::Bool | Type::Dyn => Ok(DeviceSelector(program)),
            other => Err(format!("must evaluate to bool or the unknown type, not {}", other.name())),
        }
    }

    /// Evaluates the selector, and adds the cost of that to `cost`. The error is the interpreter's message.
    pub fn matches(&self, device: &DeviceVariable, cost: &mut u64) -> Result<bool, String> {
        let outcome = evaluate(&self.0, device);
        *cost += outcome.cost;
        match outcome.result.map_err(|error| error.text())? {
            Val::Bool(matches) => Ok(matches),
            other => Err(format!("CEL result of type {} could not be converted to bool", type_name(&other))),
        }
    }
}

impl DeviceVariable {
    pub fn new(driver: &str, device: &Device) -> DeviceVariable {
        let attributes =
            device.attributes.iter().flatten().filter_map(|(name, value)| Some((name, attribute(value)?)));
        let capacity = device
            .capacity
            .iter()
            .flatten()
            .map(|(name, total)| (name, opaque(Quantity::from(&total.value))));
        let by_domain = [by_domain(driver, attributes.collect()), by_domain(driver, capacity.collect())];
        let fields = [
            ("driver", text(driver)),
            ("attributes", by_domain[0].clone()),
            ("capacity", by_domain[1].clone()),
            ("allowMultipleAllocations", Val::Bool(device.allow_multiple_allocations == Some(true))),
        ];
        DeviceVariable {
            value: map_of(fields.map(|(name, value)| (Key::from(name), value)).into()),
            by_domain,
        }
    }
}

fn attribute(value: &DeviceAttribute) -> Option<Val> {
    let plain = value.int.map(Val::Int).or(value.bool.map(Val::Bool)).or(value.string.as_deref().map(text));
    plain.or_else(|| call_with_text("semver", value.version.as_deref()?))
}

/// Groups values by the domain of their names, which is the driver's by default.
fn by_domain(driver: &str, values: Vec<(&String, Val)>) -> Val {
    let mut domains: HashMap<&str, HashMap<Key, Val>> = HashMap::new();
    for (name, value) in values {
        let (domain, name) = name.split_once('/').unwrap_or((driver, name));
        domains.entry(domain).or_default().insert(name.into(), value);
    }
    map_of(domains.into_iter().map(|(domain, values)| (domain.into(), map_of(values))).collect())
}

impl Activation for DeviceVariable {
    fn json(&self, _name: &str) -> Option<&Value> {
        None
    }

    fn value(&self, name: &str) -> Option<Val> {
        (name == VARIABLE).then(|| self.value.clone())
    }

    fn composed(&self, _name: &str) -> Option<Result<Val, EvalError>> {
        None
    }

    fn decide(&self, _check: &Check) -> Option<Decision> {
        None
    }

    fn missing_key(&self, map: &Val) -> Option<Val> {
        let is_same =
            |own: &Val| matches!((own, map), (Val::Map(a), Val::Map(b)) if Arc::ptr_eq(&a.map, &b.map));
        self.by_domain.iter().any(is_same).then(|| map_of(HashMap::new()))
    }
}

#[cfg(test)]
mod tests {
    use crate::json::json;

    use super::*;

    #[test]
    fn selectors_read_attributes_and_capacities_by_domain() {
        let attributes = json!({ "model": { "string": "a" }, "pci.io/bus": { "int": 3 }, "cuda": { "version": "12.1.0" } });
        let device =
            json!({ "name": "d", "attributes": attributes, "capacity": { "memory": { "value": "80Gi" } } });
        let device = DeviceVariable::new("gpu.io", &crate::json::from_value(device).unwrap());
        for (source, expected) in [
            ("device.driver == 'gpu.io' && device.attributes['gpu.io'].model == 'a'", "Ok(true)"),
            ("cel.bind(pci, device.attributes['pci.io'], pci.bus > 3)", "Ok(false)"),
            ("device.attributes['gpu.io'].cuda.isGreaterThan(semver('9.0.0'))", "Ok(true)"),
            ("device.capacity['gpu.io'].memory.compareTo(quantity('40Gi')) >= 0", "Ok(true)"),
            ("has(device.attributes['other.io'].model)", "Ok(false)"),
            ("device.attributes['gpu.io']['size'] == 1", "no such key: size"),
            ("device.attributes['gpu.io'].model", "could not be converted to bool"),
            ("device.driver", "must evaluate to bool"),
            ("device.name == 'd'", "compilation failed"),
        ] {
            let found = format!(
                "{:?}",
                DeviceSelector::compile(source).and_then(|selector| selector.matches(&device, &mut 0))
            );
            assert!(found.contains(expected), "{source}: {found}");
        }
    }
}
