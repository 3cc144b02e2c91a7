//! Function calls: common functions are implemented here, others by the `kube-cel` crate.

use std::sync::{Arc, LazyLock};

use base::panics;
use kube_cel::KubeCelExt;
use kube_cel::cel::common::ast::{CallExpr, Expr, IdedExpr};
use kube_cel::cel::objects::Key;
use kube_cel::cel::{Context, Value as CelValue};
use regex::Regex;

use super::eval::{Eval, key_of, no_overload};
use super::operators::library_error;
use super::values::{TypeValue, Val, as_optional, map_of, opaque, optional, text, type_name, weight};
use super::{CALL_LIMIT, EvalError, authz, library, parse, quantities};
use crate::formats::pattern;

static FUNCTIONS: LazyLock<Context<'static>> = LazyLock::new(|| Context::default().with_all());

/// Variable names for the arguments of a library function.
const ARGUMENTS: [&str; 8] = ["@0", "@1", "@2", "@3", "@4", "@5", "@6", "@7"];
const TARGET: &str = "@target";
/// Maximum precision in a format string, in digits.
const MAX_PRECISION: usize = 1000;
/// Cost of finding out that a pattern is invalid or above the limits. Logical operators ignore that error, so it can repeat.
const REFUSED_PATTERN_COST_PER_BYTE: u64 = 10;

type Step = Result<Val, EvalError>;

impl<'a> Eval<'a> {
    pub(super) fn call(&mut self, call: &'a CallExpr) -> Step {
        if let Some(result) = self.operator(call) {
            return result;
        }
        let space = match call.target.as_deref().map(|target| &target.expr) {
            Some(Expr::Ident(name)) if library::is_namespace(name) && self.local(name).is_none() => {
                Some(name.as_str())
            }
            _ => None,
        };
        let target = match (&call.target, space) {
            (Some(target), None) => Some(self.eval(target)?),
            _ => None,
        };
        let mut args = Vec::with_capacity(call.args.len());
        for arg in &call.args {
            args.push(self.eval(arg)?);
        }
        let name = match space {
            Some(space) => format!("{space}.{}", call.func_name),
            None => call.func_name.clone(),
        };
        self.charge_call(&name, target.as_ref(), &args)?;
        if let Some(result) = self.search(&name, target.as_ref(), &args) {
            return result;
        }
        if let Some(target) = &target {
            let own = authz::method(self.env, target, &name, &args);
            if let Some(result) = own.or_else(|| quantities::method(target, &name, &args)) {
                return result;
            }
            if let Some(result) = self.own_method(&name, target, &args) {
                return result;
            }
        } else if let Some(result) = own_function(&name, &args).or_else(|| quantities::function(&name, &args))
        {
            return result;
        }
        call_library(space, &call.func_name, target, args)
    }

    /// Charges the cost of a call: most functions traverse their arguments.
    fn charge_call(&mut self, name: &str, target: Option<&Val>, args: &[Val]) -> Result<(), EvalError> {
        let size = |value: Option<&Val>| value.map_or(0, |v| self.traversal(v));
        let of = size(target);
        let first = size(args.first());
        let length = |value: Option<&Val>| match value {
            Some(Val::String(s)) => s.len() as u64,
            _ => 0,
        };
        let cost = match name {
            "size" | "type" | "dyn" | "hasValue" | "value" | "or" | "orValue" | "optional.of"
            | "optional.none" => 1,
            "check" | "fieldSelector" | "labelSelector" => authz::cost(name, length(args.first()) as usize),
            "startsWith" | "endsWith" => first,
            "contains" => of.saturating_mul(first),
            "matches" | "find" | "findAll" => {
                let (text, pattern) = match target {
                    Some(target) => (length(Some(target)), length(args.first())),
                    None => (length(args.first()), length(args.get(1))),
                };
                (text + 1).div_ceil(10).saturating_mul(pattern.div_ceil(4))
            }
            "validate" => (length(args.first()) + 1).div_ceil(10) * 32,
            "replace" | "split" | "join" | "format" => {
                2 * (of + args.iter().map(|arg| self.traversal(arg)).sum::<u64>())
            }
            _ => of + args.iter().map(|arg| self.traversal(arg)).sum::<u64>(),
        };
        let more = extra_cost(name, target, args)?;
        self.charge(cost.max(1).saturating_add(more))
    }

    fn own_method(&mut self, name: &str, target: &Val, args: &[Val]) -> Option<Step> {
        if let Some(inner) = as_optional(target) {
            return optional_method(name, target, inner, args);
        }
        Some(Ok(match (name, target, args) {
            ("size", _, []) => return size(target).map(Ok),
            ("unwrapOpt", Val::List(items), []) => unwrapped(items),
            ("startsWith", Val::String(s), [Val::String(part)]) => s.starts_with(part.as_str()).into(),
            ("endsWith", Val::String(s), [Val::String(part)]) => s.ends_with(part.as_str()).into(),
            ("contains", Val::String(s), [Val::String(part)]) => s.contains(part.as_str()).into(),
            ("startsWith" | "endsWith" | "contains", ..) => return Some(Err(no_overload())),
            _ => return None,
        }))
    }

    /// Evaluates the functions with patterns. None reaches the library, which would compile without limits.
    fn search(&mut self, name: &str, target: Option<&Val>, args: &[Val]) -> Option<Step> {
        let (subject, source, limit) = match (name, target, args) {
            ("matches" | "find" | "findAll", Some(Val::String(subject)), [Val::String(source)])
            | ("matches", None, [Val::String(subject), Val::String(source)]) => (subject, source, usize::MAX),
            ("findAll", Some(Val::String(subject)), [Val::String(source), Val::Int(limit)]) => {
                (subject, source, usize::try_from(*limit).unwrap_or(usize::MAX))
            }
            ("matches" | "find" | "findAll", ..) => return Some(Err(no_overload())),
            _ => return None,
        };
        Some(self.pattern(source).map(|regex| match name {
            "matches" => regex.is_match(subject).into(),
            "find" => text(regex.find(subject).map_or("", |found| found.as_str())),
            _ => Val::List(Arc::new(
                regex.find_iter(subject).take(limit).map(|found| text(found.as_str())).collect(),
            )),
        }))
    }

    /// Returns a compiled pattern. One that is not a constant is charged for its compilation, once.
    fn pattern(&mut self, source: &str) -> Result<&Regex, EvalError> {
        if let Some(regex) = self.program.patterns.get(source) {
            return Ok(regex);
        }
        if !self.patterns.contains_key(source) {
            let failed = |error| EvalError::failed(format!("error parsing regexp: {error}"));
            let cost = pattern::estimate(source);
            self.charge(cost.clone().unwrap_or(source.len() as u64 * REFUSED_PATTERN_COST_PER_BYTE))?;
            let regex = cost.and_then(|_| parse::pattern(source)).map_err(failed)?;
            self.patterns.insert(source.to_owned(), regex);
        }
        Ok(&self.patterns[source])
    }
}

/// Returns the additional cost of functions whose result or running time exceeds the size of their arguments.
fn extra_cost(name: &str, target: Option<&Val>, args: &[Val]) -> Result<u64, EvalError> {
    let cost = |bytes: usize| bytes.div_ceil(10) as u64;
    Ok(match (name, target, args) {
        ("lists.range", None, [Val::Int(n)]) => u64::try_from(*n).unwrap_or(0),
        ("replace", Some(Val::String(text)), [Val::String(from), Val::String(to), ..]) => {
            let times = text.len().checked_div(from.len()).unwrap_or(text.len() + 1);
            cost(times.saturating_mul(to.len()))
        }
        ("join", Some(Val::List(items)), [Val::String(between)]) => {
            cost(items.len().saturating_mul(between.len()))
        }
        ("format", Some(Val::String(text)), [values]) => {
            if is_too_precise(text) {
                return Err(EvalError::failed(format!("a precision of more than {MAX_PRECISION} digits")));
            }
            weight(values, CALL_LIMIT * 10).saturating_mul(text.matches('%').count() as u64) / 10
        }
        ("distinct", Some(Val::List(items)), []) => (items.len() as u64).saturating_pow(2),
        ("cel.@sortBy", None, [Val::List(items), _]) | ("sort", Some(Val::List(items)), []) => {
            (items.len() as u64).saturating_mul(20)
        }
        ("sets.contains" | "sets.equivalent" | "sets.intersects", None, [Val::List(a), Val::List(b)]) => {
            (a.len() as u64).saturating_mul(b.len() as u64)
        }
        _ => 0,
    })
}

/// Returns whether a format string has a precision of more than [`MAX_PRECISION`].
fn is_too_precise(format: &str) -> bool {
    let digits = |part: &str| part.bytes().take_while(u8::is_ascii_digit).count();
    let clauses = format.split('%').skip(1).filter_map(|clause| clause.strip_prefix('.'));
    clauses.into_iter().any(|clause| match digits(clause) {
        0 => false,
        n => clause[..n].parse::<usize>().map_or(true, |wanted| wanted > MAX_PRECISION),
    })
}

fn optional_method(name: &str, target: &Val, inner: Option<&Val>, args: &[Val]) -> Option<Step> {
    Some(match (name, args) {
        ("hasValue", []) => Ok(inner.is_some().into()),
        ("value", []) => inner.cloned().ok_or_else(|| EvalError::failed("optional.none() dereference")),
        ("or", [other]) => Ok(if inner.is_some() { target.clone() } else { other.clone() }),
        ("orValue", [other]) => Ok(inner.unwrap_or(other).clone()),
        _ => return None,
    })
}

fn size(value: &Val) -> Option<Val> {
    let size = match value {
        Val::String(s) => s.chars().count(),
        Val::Bytes(bytes) => bytes.len(),
        Val::List(items) => items.len(),
        Val::Map(map) => map.map.len(),
        _ => return None,
    };
    Some(Val::Int(size as i64))
}

fn own_function(name: &str, args: &[Val]) -> Option<Step> {
    Some(Ok(match (name, args) {
        ("size", [value]) => return Some(size(value).ok_or_else(no_overload)),
        ("type", [value]) => opaque(TypeValue(type_name(value))),
        ("dyn", [value]) => value.clone(),
        ("optional.none", []) => optional(None),
        ("optional.of", [value]) => optional(Some(value.clone())),
        ("optional.unwrap", [Val::List(items)]) => unwrapped(items),
        ("optional.ofNonZeroValue", [value]) => {
            optional(Some(value.clone()).filter(|value| !value.is_zero() && size_is_not_zero(value)))
        }
        ("bool", [Val::Bool(b)]) => (*b).into(),
        ("bool", [Val::String(s)]) => match s.as_str() {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => true.into(),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => false.into(),
            _ => return Some(Err(EvalError::failed("type conversion error from 'string' to 'bool'"))),
        },
        ("string", [Val::Bool(b)]) => text(b.to_string()),
        ("string" | "int" | "uint" | "double" | "bytes", [value]) if has_type(name, value) => value.clone(),
        ("int", [Val::Timestamp(time)]) => Val::Int(time.timestamp()),
        ("cel.@mapInsert", [Val::Map(map), rest @ ..]) => return Some(inserted(&map.map, rest)),
        ("cel.@sortBy", [Val::List(items), Val::List(keys)]) => return Some(sorted(items, keys)),
        _ => return None,
    }))
}

/// Returns the values of a list's optional items.
fn unwrapped(items: &[Val]) -> Val {
    Val::List(Arc::new(items.iter().filter_map(|item| as_optional(item).flatten().cloned()).collect()))
}

/// Returns the items in the order of their keys.
fn sorted(items: &[Val], keys: &[Val]) -> Step {
    let comparable = keys.windows(2).all(|pair| pair[0].partial_cmp(&pair[1]).is_some());
    if !comparable {
        return Err(no_overload());
    }
    let mut pairs: Vec<(&Val, &Val)> = keys.iter().zip(items).collect();
    pairs.sort_by(|(a, _), (b, _)| a.partial_cmp(b).unwrap_or(std::cmp::Ordering::Equal));
    Ok(Val::List(Arc::new(pairs.into_iter().map(|(_, item)| item.clone()).collect())))
}

fn size_is_not_zero(value: &Val) -> bool {
    size(value) != Some(Val::Int(0))
}

fn has_type(type_of: &str, value: &Val) -> bool {
    type_name(value) == type_of
}

/// Returns the map with one more entry, or with all entries of another map.
fn inserted(map: &std::collections::HashMap<Key, Val>, rest: &[Val]) -> Step {
    let mut map = map.clone();
    let entries = match rest {
        [key, value] => vec![(key_of(key.clone())?, value.clone())],
        [Val::Map(more)] => more.map.iter().map(|(k, v)| (k.clone(), v.clone())).collect(),
        _ => return Err(no_overload()),
    };
    for (key, value) in entries {
        if map.contains_key(&key) {
            return Err(EvalError::failed(format!("insert failed: key {key} already exists")));
        }
        map.insert(key, value);
    }
    Ok(map_of(map))
}

/// Calls a library function with a string argument: `timestamp`, `duration`. Returns `None` if the text is invalid.
pub(crate) fn call_with_text(function: &str, argument: &str) -> Option<Val> {
    call_library(None, function, None, vec![text(argument)]).ok()
}

/// Calls a library function. Its arguments are passed as variables.
fn call_library(space: Option<&str>, name: &str, target: Option<Val>, args: Vec<Val>) -> Step {
    if args.len() > ARGUMENTS.len() {
        return Err(no_overload());
    }
    let ident = |name: &str| IdedExpr { id: 0, expr: Expr::Ident(name.to_owned()) };
    let mut context = FUNCTIONS.new_inner_scope();
    let target = match (space, target) {
        (Some(space), _) => Some(Box::new(ident(space))),
        (None, Some(target)) => {
            context.add_variable_from_value(TARGET, target);
            Some(Box::new(ident(TARGET)))
        }
        (None, None) => None,
    };
    let mut names = Vec::with_capacity(args.len());
    for (name, value) in ARGUMENTS.iter().zip(args) {
        context.add_variable_from_value(*name, value);
        names.push(ident(name));
    }
    let call = Expr::Call(CallExpr { func_name: name.to_owned(), target, args: names });
    let call = IdedExpr { id: 0, expr: call };
    // If a library panics on unusual arguments, only the expression fails, not the request's task. The arguments are
    // immutable.
    match panics::catch(|| CelValue::resolve(&call, &context)) {
        Ok(result) => result.map_err(|error| library_error(&error)),
        Err(_) => Err(EvalError::failed(format!("function '{name}' failed"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn map_insert_rejects_existing_keys() {
        let map = std::collections::HashMap::from([(Key::from("a"), Val::Int(1))]);
        assert!(inserted(&map, &[text("a"), Val::Int(2)]).is_err());
        assert!(inserted(&map, &[text("b"), Val::Int(2)]).is_ok());
    }
}
