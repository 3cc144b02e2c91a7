//! The interpreter. Every step is charged with the costs of cel-go; evaluation stops at the cost limit.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use kube_cel::cel::common::ast::{
    ComprehensionExpr, EntryExpr, Expr, IdedExpr, ListExpr, LiteralValue, MapExpr, StructExpr, operators,
};
use kube_cel::cel::objects::Key;

use super::names::unescape_keyword;
use super::parse::Program;
use super::stack::on_large_stack;
use super::values::{Constructed, TypeValue, Val, as_optional, map_of, opaque, text, weight};
use super::{Activation, CALL_LIMIT, EvalError, UnorderedLists, types};

/// Result and cost of an evaluation.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub result: Result<Val, EvalError>,
    pub cost: u64,
}

/// Evaluates a program, on a large stack if necessary.
pub fn evaluate(program: &Program, env: &dyn Activation) -> Outcome {
    match program.is_deep() {
        false => evaluate_here(program, env),
        true => on_large_stack(|| evaluate_here(program, env))
            .unwrap_or_else(|| Outcome { result: Err(EvalError::failed("evaluation failed")), cost: 0 }),
    }
}

/// Evaluates a program on the current stack. Used for composed variables, whose depth is included in that of the
/// program that uses them.
pub fn evaluate_here(program: &Program, env: &dyn Activation) -> Outcome {
    let unordered = env.unordered_lists();
    let mut eval = Eval { program, env, unordered, locals: Vec::new(), patterns: HashMap::new(), cost: 0 };
    let result = eval.eval(&program.root);
    Outcome { result, cost: eval.cost }
}

pub(super) struct Eval<'a> {
    pub program: &'a Program,
    pub env: &'a dyn Activation,
    pub unordered: UnorderedLists,
    /// Innermost scope last.
    pub locals: Vec<(&'a str, Val)>,
    /// Compiled patterns that are not constants of the program.
    pub patterns: HashMap<String, regex::Regex>,
    pub cost: u64,
}

type Step = Result<Val, EvalError>;

pub(super) fn no_overload() -> EvalError {
    EvalError::failed("no such overload")
}

pub(super) fn no_key(key: impl std::fmt::Display) -> EvalError {
    EvalError::failed(format!("no such key: {key}"))
}

impl<'a> Eval<'a> {
    pub(super) fn charge(&mut self, cost: u64) -> Result<(), EvalError> {
        self.cost = self.cost.saturating_add(cost);
        match self.cost > CALL_LIMIT {
            true => Err(EvalError::CostLimitExceeded),
            false => Ok(()),
        }
    }

    /// Returns the cost of traversing a value; at least 1.
    pub(super) fn traversal(&self, value: &Val) -> u64 {
        weight(value, (CALL_LIMIT + 1) * 10).div_ceil(10)
    }

    pub(super) fn eval(&mut self, expression: &'a IdedExpr) -> Step {
        if self.is_rooted(expression) {
            return self.read(expression);
        }
        match &expression.expr {
            Expr::Literal(literal) => Ok(constant(literal)),
            Expr::Ident(name) => self.ident(name),
            Expr::Select(select) => self.select(&select.operand, &select.field, select.test),
            Expr::Call(call) => self.call(call),
            Expr::List(list) => self.list(list),
            Expr::Map(map) => self.map(map),
            Expr::Struct(structure) => self.construct(structure),
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
            Expr::Unspecified => Err(EvalError::failed("an empty expression")),
        }
    }

    pub(super) fn local(&self, name: &str) -> Option<&Val> {
        self.locals.iter().rev().find(|(known, _)| *known == name).map(|(_, value)| value)
    }

    fn ident(&mut self, name: &str) -> Step {
        self.charge(1)?;
        if let Some(value) = self.local(name) {
            return Ok(value.clone());
        }
        match self.env.value(name) {
            Some(value) => Ok(value),
            None if types::is_type_name(name) => Ok(opaque(TypeValue(name.to_owned()))),
            None => Err(EvalError::failed(format!("no such attribute(s): {name}"))),
        }
    }

    fn select(&mut self, operand: &'a IdedExpr, field: &str, test: bool) -> Step {
        if let Expr::Ident(name) = &operand.expr
            && self.local(name).is_none()
        {
            if name == "variables"
                && let Some(value) = self.env.composed(field)
            {
                self.charge(2)?;
                return if test { Ok(true.into()) } else { value };
            }
            if !test && let Some(value) = self.env.value(&format!("{name}.{field}")) {
                self.charge(1)?;
                return Ok(value);
            }
        }
        if test && self.is_rooted(operand) {
            return self.has_in_root(operand, field);
        }
        let of = self.eval(operand)?;
        self.charge(1)?;
        if test {
            return field_of(&of, field).map(|found| found.is_some().into());
        }
        match as_optional(&of) {
            Some(None) => Ok(of),
            Some(Some(inner)) => Ok(super::values::optional(field_of(inner, field)?)),
            None => field_of(&of, field)?.ok_or_else(|| no_key(field)),
        }
    }

    fn list(&mut self, list: &'a ListExpr) -> Step {
        self.charge(10)?;
        let mut items = Vec::with_capacity(list.elements.len());
        for (i, element) in list.elements.iter().enumerate() {
            let value = self.eval(element)?;
            match list.optional_indices.contains(&i) {
                true => items.extend(as_optional(&value).ok_or_else(no_overload)?.cloned()),
                false => items.push(value),
            }
        }
        Ok(Val::List(Arc::new(items)))
    }

    fn map(&mut self, map: &'a MapExpr) -> Step {
        self.charge(30)?;
        let mut entries = HashMap::with_capacity(map.entries.len());
        for entry in &map.entries {
            let EntryExpr::MapEntry(entry) = &entry.expr else { continue };
            let key = key_of(self.eval(&entry.key)?)?;
            let value = self.eval(&entry.value)?;
            let value = match entry.optional {
                false => Some(value),
                true => as_optional(&value).ok_or_else(no_overload)?.cloned(),
            };
            let Some(value) = value else { continue };
            if entries.contains_key(&key) {
                return Err(EvalError::failed(format!("insert failed: key {key} already exists")));
            }
            entries.insert(key, value);
        }
        Ok(map_of(entries))
    }

    fn construct(&mut self, structure: &'a StructExpr) -> Step {
        self.charge(40)?;
        let mut fields = BTreeMap::new();
        for entry in &structure.entries {
            let EntryExpr::StructField(field) = &entry.expr else { continue };
            let value = self.eval(&field.value)?;
            let value = match field.optional {
                false => Some(value),
                true => as_optional(&value).ok_or_else(no_overload)?.cloned(),
            };
            if let Some(value) = value {
                fields.insert(field.field.clone(), value);
            }
        }
        let type_name = structure.type_name.trim_start_matches('.').to_owned();
        Ok(opaque(Constructed { type_name, fields }))
    }

    fn comprehension(&mut self, c: &'a ComprehensionExpr) -> Step {
        let range = self.eval(&c.iter_range)?;
        let init = self.eval(&c.accu_init)?;
        let depth = self.locals.len();
        let outcome = match collected(c) {
            Some((condition, item)) => self.collect(c, &range, condition, item),
            None => self.fold(c, &range, init),
        };
        self.locals.truncate(depth);
        let accumulated = outcome?;
        self.locals.push((&c.accu_var, accumulated));
        let result = self.eval(&c.result);
        self.locals.truncate(depth);
        result
    }

    fn fold(&mut self, c: &'a ComprehensionExpr, range: &Val, init: Val) -> Step {
        self.locals.push((&c.accu_var, init));
        let accumulated = self.locals.len() - 1;
        for (first, second) in pairs(range, c.iter_var2.is_some())? {
            self.bind(c, first, second);
            let condition = self.eval(&c.loop_cond)?;
            if condition != Val::Bool(true) {
                break;
            }
            let next = self.eval(&c.loop_step);
            self.locals.truncate(accumulated + 1);
            self.locals[accumulated].1 = match next {
                // The logical macros continue after a failure: a later item may determine the result.
                Err(EvalError::Failed(why)) if absorbs(&c.loop_step) => failure(why),
                other => other?,
            };
        }
        let accumulated = self.locals[accumulated].1.clone();
        match as_failure(&accumulated) {
            Some(why) => Err(EvalError::Failed(why)),
            None => Ok(accumulated),
        }
    }

    /// Like [`Self::fold`] for `map` and `filter`, without copying the list for each item.
    fn collect(
        &mut self,
        c: &'a ComprehensionExpr,
        range: &Val,
        condition: Option<&'a IdedExpr>,
        item: &'a IdedExpr,
    ) -> Step {
        let depth = self.locals.len();
        let mut items = Vec::new();
        for (first, second) in pairs(range, c.iter_var2.is_some())? {
            self.bind(c, first, second);
            self.charge(12)?;
            let wanted = match condition {
                None => true,
                Some(condition) => match self.eval(condition)? {
                    Val::Bool(wanted) => wanted,
                    _ => return Err(no_overload()),
                },
            };
            if wanted {
                items.push(self.eval(item)?);
            }
            self.locals.truncate(depth);
        }
        Ok(Val::List(Arc::new(items)))
    }

    fn bind(&mut self, c: &'a ComprehensionExpr, first: Val, second: Option<Val>) {
        self.locals.push((&c.iter_var, first));
        if let (Some(name), Some(second)) = (&c.iter_var2, second) {
            self.locals.push((name, second));
        }
    }
}

/// Returns condition and item of a step that only appends to the accumulated list.
fn collected(c: &ComprehensionExpr) -> Option<(Option<&IdedExpr>, &IdedExpr)> {
    let is_accumulated = |e: &IdedExpr| matches!(&e.expr, Expr::Ident(name) if *name == c.accu_var);
    let appended = |e: &'_ IdedExpr| -> bool {
        matches!(&e.expr, Expr::Call(call) if call.func_name == operators::ADD
            && call.args.first().is_some_and(is_accumulated))
    };
    if c.accu_var != super::parse::RESULT {
        return None;
    }
    let Expr::Call(step) = &c.loop_step.expr else { return None };
    if appended(&c.loop_step) {
        return Some((None, only_item(step.args.get(1)?)?));
    }
    let [condition, then, otherwise] = step.args.as_slice() else { return None };
    if step.func_name == operators::CONDITIONAL && appended(then) && is_accumulated(otherwise) {
        let Expr::Call(add) = &then.expr else { return None };
        return Some((Some(condition), only_item(add.args.get(1)?)?));
    }
    None
}

fn only_item(list: &IdedExpr) -> Option<&IdedExpr> {
    match &list.expr {
        Expr::List(list) if list.elements.len() == 1 && list.optional_indices.is_empty() => {
            list.elements.first()
        }
        _ => None,
    }
}

/// Returns whether a step is the `&&` or `||` of a logical macro.
fn absorbs(step: &IdedExpr) -> bool {
    matches!(&step.expr, Expr::Call(call)
        if call.func_name == operators::LOGICAL_AND || call.func_name == operators::LOGICAL_OR)
}

/// Accumulated value after a failed step: every operator rejects it, and it contains the error.
#[derive(Debug, PartialEq, Eq)]
struct Failure(String);

impl kube_cel::cel::objects::Opaque for Failure {
    fn runtime_type_name(&self) -> &str {
        "error"
    }
}

fn failure(why: String) -> Val {
    opaque(Failure(why))
}

pub(super) fn as_failure(value: &Val) -> Option<String> {
    match value {
        Val::Opaque(opaque) => opaque.downcast_ref::<Failure>().map(|f| f.0.clone()),
        _ => None,
    }
}

/// Returns the iterations of a comprehension: items or keys; with two variables index and item, or key and value.
fn pairs(range: &Val, two: bool) -> Result<Vec<(Val, Option<Val>)>, EvalError> {
    Ok(match range {
        Val::List(items) => {
            let numbered = items.iter().enumerate();
            let pair = |(i, item): (usize, &Val)| match two {
                true => (Val::Int(i as i64), Some(item.clone())),
                false => (item.clone(), None),
            };
            numbered.map(pair).collect()
        }
        Val::Map(map) => {
            // Sorted by key, so that the result is deterministic.
            let mut entries: Vec<_> = map.map.iter().collect();
            entries.sort_by(|a, b| a.0.cmp(b.0));
            entries.into_iter().map(|(k, v)| (Val::from(k), two.then(|| v.clone()))).collect()
        }
        _ => return Err(no_overload()),
    })
}

pub(super) fn key_of(value: Val) -> Result<Key, EvalError> {
    Ok(match value {
        Val::Int(i) => Key::Int(i),
        Val::UInt(u) => Key::Uint(u),
        Val::Bool(b) => Key::Bool(b),
        Val::String(s) => Key::String(s),
        other => {
            return Err(EvalError::failed(format!("unsupported key type: {}", super::type_name(&other))));
        }
    })
}

/// Returns the field of a map or constructed object; `None` if absent.
pub(super) fn field_of(value: &Val, field: &str) -> Result<Option<Val>, EvalError> {
    match value {
        Val::Map(map) => {
            let get = |name: &str| map.get(&Key::from(name)).cloned();
            Ok(get(field).or_else(|| get(unescape_keyword(field)?)))
        }
        Val::Opaque(opaque) => match opaque.downcast_ref::<Constructed>() {
            Some(object) => Ok(object.fields.get(field).cloned()),
            None => Err(no_overload()),
        },
        _ => Err(no_overload()),
    }
}

fn constant(literal: &LiteralValue) -> Val {
    match literal {
        LiteralValue::Boolean(b) => (*b.inner()).into(),
        LiteralValue::Bytes(bytes) => Val::Bytes(Arc::new(bytes.inner().to_vec())),
        LiteralValue::Double(d) => Val::Float(*d.inner()),
        LiteralValue::Int(i) => Val::Int(*i.inner()),
        LiteralValue::Null => Val::Null,
        LiteralValue::String(s) => text(s.inner()),
        LiteralValue::UInt(u) => Val::UInt(*u.inner()),
    }
}
