//! Access to JSON variables: `object.spec.template.metadata.labels['app']` is resolved in the JSON, and only the
//! final value is converted to a CEL value.

use kube_cel::cel::common::ast::{Expr, IdedExpr, LiteralValue, operators};

use super::EvalError;
use super::eval::{Eval, no_key, no_overload};
use super::values::{Val, as_optional, from_json, optional};
use crate::json::Value;

/// Result of resolving a path.
struct Found<'a> {
    /// `None` only occurs in optional selections.
    json: Option<&'a Value>,
    optional: bool,
}

impl<'a> Eval<'a> {
    /// Returns whether the expression is a JSON variable or a path into one.
    pub(super) fn is_rooted(&self, mut expression: &IdedExpr) -> bool {
        loop {
            expression = match &expression.expr {
                Expr::Ident(name) => return self.local(name).is_none() && self.env.json(name).is_some(),
                Expr::Select(select) if !select.test => &select.operand,
                Expr::Call(call) if is_access(&call.func_name) && call.args.len() == 2 => &call.args[0],
                _ => return false,
            };
        }
    }

    pub(super) fn read(&mut self, expression: &'a IdedExpr) -> Result<Val, EvalError> {
        let found = self.find(expression)?;
        Ok(match (found.optional, found.json) {
            (true, json) => optional(json.map(from_json)),
            (false, Some(json)) => from_json(json),
            (false, None) => return Err(no_overload()),
        })
    }

    pub(super) fn has_in_root(&mut self, operand: &'a IdedExpr, field: &str) -> Result<Val, EvalError> {
        let found = self.find(operand)?;
        self.charge(1)?;
        match found.json {
            Some(Value::Object(map)) => Ok(map.contains_key(field).into()),
            None if found.optional => Ok(false.into()),
            _ => Err(no_overload()),
        }
    }

    fn find(&mut self, expression: &'a IdedExpr) -> Result<Found<'a>, EvalError> {
        self.charge(1)?;
        match &expression.expr {
            Expr::Ident(name) => {
                let env = self.env;
                Ok(Found { json: env.json(name), optional: false })
            }
            Expr::Select(select) => {
                let of = self.find(&select.operand)?;
                member(of, &select.field, false)
            }
            Expr::Call(call) => {
                let of = self.find(&call.args[0])?;
                let wants_optional = call.func_name != operators::INDEX;
                if call.func_name == operators::OPT_SELECT {
                    let Expr::Literal(LiteralValue::String(field)) = &call.args[1].expr else {
                        return Err(no_overload());
                    };
                    return member(of, field.inner(), true);
                }
                match self.eval(&call.args[1])? {
                    Val::String(field) => member(of, &field, wants_optional),
                    Val::Int(index) => item(of, index, wants_optional),
                    Val::UInt(index) => item(of, i64::try_from(index).unwrap_or(i64::MAX), wants_optional),
                    _ => Err(no_overload()),
                }
            }
            _ => Err(no_overload()),
        }
    }

    /// Evaluates an index or optional selection of any other value.
    pub(super) fn access(
        &mut self,
        name: &str,
        of: &'a IdedExpr,
        at: &'a IdedExpr,
    ) -> Result<Val, EvalError> {
        if let (Expr::Ident(variable), Expr::Literal(LiteralValue::String(field))) = (&of.expr, &at.expr)
            && variable == "variables"
            && self.local(variable).is_none()
            && let Some(value) = self.env.composed(field.inner())
        {
            self.charge(2)?;
            return if name == operators::INDEX { value } else { Ok(optional(Some(value?))) };
        }
        let of = self.eval(of)?;
        let key = self.eval(at)?;
        self.charge(1)?;
        let (inner, wants_optional) = match as_optional(&of) {
            Some(None) => return Ok(of),
            Some(Some(inner)) => (inner, true),
            None => (&of, name != operators::INDEX),
        };
        let found = match &key {
            Val::String(field) if name == operators::OPT_SELECT => super::eval::field_of(inner, field)?,
            key => at_key(inner, key)?,
        };
        let found = found.or_else(|| self.env.missing_key(inner));
        match (wants_optional, found) {
            (true, found) => Ok(optional(found)),
            (false, Some(value)) => Ok(value),
            (false, None) => Err(match (inner, key) {
                (Val::List(_), Val::Int(i)) => EvalError::failed(format!("index out of bounds: {i}")),
                (_, Val::String(s)) => no_key(s),
                (_, Val::Int(i)) => no_key(i),
                _ => no_key("?"),
            }),
        }
    }
}

fn is_access(name: &str) -> bool {
    matches!(name, operators::INDEX | operators::OPT_INDEX | operators::OPT_SELECT)
}

fn member<'a>(of: Found<'a>, field: &str, wants_optional: bool) -> Result<Found<'a>, EvalError> {
    let optional = of.optional || wants_optional;
    let json = match of.json {
        None => None,
        Some(Value::Object(map)) => map.get(field),
        Some(_) => return Err(no_overload()),
    };
    match json {
        None if !optional => Err(no_key(field)),
        json => Ok(Found { json, optional }),
    }
}

fn item<'a>(of: Found<'a>, index: i64, wants_optional: bool) -> Result<Found<'a>, EvalError> {
    let optional = of.optional || wants_optional;
    let json = match of.json {
        None => None,
        Some(Value::Array(items)) => usize::try_from(index).ok().and_then(|i| items.get(i)),
        Some(_) => return Err(no_overload()),
    };
    match json {
        None if !optional => Err(EvalError::failed(format!("index out of bounds: {index}"))),
        json => Ok(Found { json, optional }),
    }
}

fn at_key(of: &Val, key: &Val) -> Result<Option<Val>, EvalError> {
    match (of, key) {
        (Val::List(items), Val::Int(i)) => Ok(usize::try_from(*i).ok().and_then(|i| items.get(i)).cloned()),
        (Val::List(items), Val::UInt(i)) => Ok(usize::try_from(*i).ok().and_then(|i| items.get(i)).cloned()),
        (Val::Map(map), key) => Ok(map.get(&super::eval::key_of(key.clone())?).cloned()),
        (other, Val::String(field)) => super::eval::field_of(other, field),
        _ => Err(no_overload()),
    }
}
