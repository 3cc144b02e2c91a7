//! Operators and their costs.

use std::cmp::Ordering;

use kube_cel::cel::ExecutionError;
use kube_cel::cel::common::ast::{CallExpr, IdedExpr, operators as op};

use super::EvalError;
use super::eval::{Eval, as_failure, key_of, no_overload};
use super::values::Val;

type Step = Result<Val, EvalError>;

impl<'a> Eval<'a> {
    /// Evaluates an operator; returns `None` if the call is a function.
    pub(super) fn operator(&mut self, call: &'a CallExpr) -> Option<Step> {
        Some(match (call.func_name.as_str(), call.args.as_slice()) {
            (op::LOGICAL_AND, [a, b]) => self.logical(a, b, false),
            (op::LOGICAL_OR, [a, b]) => self.logical(a, b, true),
            (op::CONDITIONAL, [condition, then, otherwise]) => self.conditional(condition, then, otherwise),
            (op::NOT_STRICTLY_FALSE, [a]) => match self.truth(a) {
                Ok(value) => Ok(value.into()),
                Err(EvalError::Failed(_)) => Ok(true.into()),
                Err(stop) => Err(stop),
            },
            (op::LOGICAL_NOT, [a]) => self.charge(1).and_then(|()| self.truth(a)).map(|b| (!b).into()),
            (op::NEGATE, [a]) => self.negate(a),
            (op::INDEX | op::OPT_INDEX | op::OPT_SELECT, [of, at]) => self.access(&call.func_name, of, at),
            (op::EQUALS, [a, b]) => self.equal(a, b).map(Val::Bool),
            (op::NOT_EQUALS, [a, b]) => self.equal(a, b).map(|same| (!same).into()),
            (op::LESS, [a, b]) => self.compare(a, b, |o| o == Ordering::Less),
            (op::LESS_EQUALS, [a, b]) => self.compare(a, b, |o| o != Ordering::Greater),
            (op::GREATER, [a, b]) => self.compare(a, b, |o| o == Ordering::Greater),
            (op::GREATER_EQUALS, [a, b]) => self.compare(a, b, |o| o != Ordering::Less),
            (op::IN, [item, container]) => self.contained(item, container),
            (op::ADD | op::SUBSTRACT | op::MULTIPLY | op::DIVIDE | op::MODULO, [a, b]) => {
                self.arithmetic(&call.func_name, a, b)
            }
            _ => return None,
        })
    }

    fn truth(&mut self, expression: &'a IdedExpr) -> Result<bool, EvalError> {
        match self.eval(expression)? {
            Val::Bool(truth) => Ok(truth),
            other => Err(as_failure(&other).map_or_else(no_overload, EvalError::Failed)),
        }
    }

    /// Evaluates `&&` and `||`: if one side determines the result, errors of the other side are ignored.
    fn logical(&mut self, a: &'a IdedExpr, b: &'a IdedExpr, decides: bool) -> Step {
        let left = match self.truth(a) {
            Ok(truth) if truth == decides => return Ok(decides.into()),
            Err(stop @ (EvalError::CostLimitExceeded | EvalError::DecisionNeeded(_))) => return Err(stop),
            left => left,
        };
        match self.truth(b) {
            Ok(truth) if truth == decides => Ok(decides.into()),
            Err(stop @ (EvalError::CostLimitExceeded | EvalError::DecisionNeeded(_))) => Err(stop),
            right => {
                left?;
                right.map(Val::Bool)
            }
        }
    }

    fn conditional(&mut self, condition: &'a IdedExpr, then: &'a IdedExpr, otherwise: &'a IdedExpr) -> Step {
        match self.truth(condition)? {
            true => self.eval(then),
            false => self.eval(otherwise),
        }
    }

    fn negate(&mut self, a: &'a IdedExpr) -> Step {
        let value = self.eval(a)?;
        self.charge(1)?;
        match value {
            Val::Int(i) => i.checked_neg().map(Val::Int).ok_or_else(|| EvalError::failed("integer overflow")),
            Val::Float(f) => Ok(Val::Float(-f)),
            _ => Err(no_overload()),
        }
    }

    /// Evaluates both sides and charges the traversal of the smaller one.
    fn both(&mut self, a: &'a IdedExpr, b: &'a IdedExpr) -> Result<(Val, Val), EvalError> {
        let a = self.eval(a)?;
        let b = self.eval(b)?;
        let least = self.traversal(&a).min(self.traversal(&b));
        self.charge(least.max(1))?;
        Ok((a, b))
    }

    fn equal(&mut self, a: &'a IdedExpr, b: &'a IdedExpr) -> Result<bool, EvalError> {
        let (a, b) = self.both(a, b)?;
        Ok(self.unordered.are_equal(&a, &b))
    }

    fn compare(&mut self, a: &'a IdedExpr, b: &'a IdedExpr, holds: fn(Ordering) -> bool) -> Step {
        let (a, b) = self.both(a, b)?;
        let comparable = matches!(
            (&a, &b),
            (Val::Int(_) | Val::UInt(_) | Val::Float(_), Val::Int(_) | Val::UInt(_) | Val::Float(_))
                | (Val::String(_), Val::String(_))
                | (Val::Bytes(_), Val::Bytes(_))
                | (Val::Bool(_), Val::Bool(_))
                | (Val::Duration(_), Val::Duration(_))
                | (Val::Timestamp(_), Val::Timestamp(_))
        );
        if !comparable {
            return Err(no_overload());
        }
        // A comparison with NaN is false.
        Ok(a.partial_cmp(&b).is_some_and(holds).into())
    }

    fn contained(&mut self, item: &'a IdedExpr, container: &'a IdedExpr) -> Step {
        let item = self.eval(item)?;
        let container = self.eval(container)?;
        match &container {
            Val::List(items) => {
                let each = self.traversal(&container).max(items.len() as u64);
                self.charge(each)?;
                Ok(items.contains(&item).into())
            }
            Val::Map(map) => {
                self.charge(1)?;
                Ok(map.get(&key_of(item)?).is_some().into())
            }
            _ => Err(no_overload()),
        }
    }

    fn arithmetic(&mut self, name: &str, a: &'a IdedExpr, b: &'a IdedExpr) -> Step {
        let a = self.eval(a)?;
        let b = self.eval(b)?;
        let cost = match (&a, &b) {
            (Val::String(a), Val::String(b)) => (a.len() + b.len()).div_ceil(10) as u64,
            (Val::Bytes(a), Val::Bytes(b)) => (a.len() + b.len()).div_ceil(10) as u64,
            (Val::List(a), Val::List(b)) => 1 + (a.len() + b.len()).div_ceil(10) as u64,
            _ => 1,
        };
        self.charge(cost.max(1))?;
        let result = match name {
            op::ADD => match (a, b) {
                (Val::Bytes(a), Val::Bytes(b)) => {
                    return Ok(Val::Bytes(std::sync::Arc::new([a.as_slice(), b.as_slice()].concat())));
                }
                (Val::List(a), Val::List(b)) => match self.unordered.merge(&a, &b) {
                    Some(merged) => return Ok(merged),
                    None => Val::List(a) + Val::List(b),
                },
                (a, b) => a + b,
            },
            op::SUBSTRACT => a - b,
            op::MULTIPLY => a * b,
            op::DIVIDE => a / b,
            _ => a % b,
        };
        result.map_err(|error| library_error(&error))
    }
}

/// Converts a library error to cel-go's wording.
pub(super) fn library_error(error: &ExecutionError) -> EvalError {
    EvalError::failed(match error {
        ExecutionError::DivisionByZero(_) => "division by zero".to_owned(),
        ExecutionError::RemainderByZero(_) => "modulus by zero".to_owned(),
        ExecutionError::Overflow(..) => "integer overflow".to_owned(),
        ExecutionError::NoSuchKey(key) => format!("no such key: {key}"),
        ExecutionError::FunctionError { message, .. } => message.clone(),
        ExecutionError::UndeclaredReference(name) => format!("unknown function: {name}"),
        _ => "no such overload".to_owned(),
    })
}
