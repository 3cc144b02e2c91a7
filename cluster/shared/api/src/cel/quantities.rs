//! Kubernetes' functions for quantities: `quantity('1Gi').isGreaterThan(quantity('500Mi'))`.

use kube_cel::cel::objects::Opaque;

use super::EvalError;
use super::values::{Val, opaque};
use crate::formats::quantity::Quantity;

impl Opaque for Quantity {
    fn runtime_type_name(&self) -> &str {
        "kubernetes.Quantity"
    }
}

/// Calls `quantity` or `isQuantity`; returns `None` for other functions.
pub(super) fn function(name: &str, args: &[Val]) -> Option<Result<Val, EvalError>> {
    match (name, args) {
        ("isQuantity", [Val::String(text)]) => Some(Ok(Quantity::parse(text).is_ok().into())),
        ("quantity", [Val::String(text)]) => {
            Some(Quantity::parse(text).map(opaque).map_err(|error| EvalError::failed(error.to_string())))
        }
        _ => None,
    }
}

/// Calls a method of a quantity; returns `None` if the target has another type or no such method.
pub(super) fn method(target: &Val, name: &str, args: &[Val]) -> Option<Result<Val, EvalError>> {
    let target = as_quantity(target)?;
    Some(Ok(match (name, args) {
        ("isInteger", []) => target.to_integer().is_some().into(),
        ("asInteger", []) => match target.to_integer() {
            Some(integer) => Val::Int(integer),
            None => return Some(Err(EvalError::failed("cannot convert value to integer"))),
        },
        ("asApproximateFloat", []) => Val::Float(target.to_f64()),
        ("sign", []) => Val::Int(target.cmp(&Quantity::default()) as i64),
        ("add", [Val::Int(units)]) => opaque(target.plus(&Quantity::from(*units))),
        ("sub", [Val::Int(units)]) => opaque(target.minus(&Quantity::from(*units))),
        ("add", [other]) => opaque(target.plus(as_quantity(other)?)),
        ("sub", [other]) => opaque(target.minus(as_quantity(other)?)),
        ("isGreaterThan", [other]) => (target > as_quantity(other)?).into(),
        ("isLessThan", [other]) => (target < as_quantity(other)?).into(),
        ("compareTo", [other]) => Val::Int(target.cmp(as_quantity(other)?) as i64),
        _ => return None,
    }))
}

fn as_quantity(value: &Val) -> Option<&Quantity> {
    match value {
        Val::Opaque(value) => value.downcast_ref(),
        _ => None,
    }
}
