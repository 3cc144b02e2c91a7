//! Parser. Macros that the `cel` crate does not support are expanded here: `cel.bind`, `optMap`, `optFlatMap` and
//! comprehensions with two variables.

use std::collections::{BTreeSet, HashMap};

use kube_cel::cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, ListExpr, LiteralValue, MapExpr, operators,
};
use kube_cel::cel::parser::Parser;
use regex::Regex;

use super::nesting::{MAX_NESTING, nesting};
use super::signs::without_pairs;
use super::stack::on_large_stack;
use crate::formats::pattern::{self, Dialect, PatternError};

/// Tree depth up to which any thread's stack suffices.
const SHALLOW: usize = 40;
/// Maximum tree depth including composed variables: the limit of a large stack.
const DEEPEST_COMPOSED: usize = 1000;
/// Maximum number of levels that an expression adds to a value: values are converted and dropped on any thread's stack.
const DEEPEST_VALUE: usize = 300;
/// Maximum length of an expression in code points, as in Kubernetes' CEL library.
const LONGEST: usize = 100_000;
/// Maximum errors reported per expression: each quotes its line.
const MAX_ERRORS: usize = 10;
/// Maximum work of compiling the constant patterns of an expression, in the unit of costs.
const MAX_PATTERN_COST: u64 = 3_000_000;

/// Name of a comprehension's accumulator variable.
pub(super) const RESULT: &str = "@result";

/// Depths that determine the recursion for an expression, including composed variables.
#[derive(Clone, Copy, Debug, Default)]
pub struct Depth {
    /// Depth of the syntax tree.
    tree: usize,
    /// Upper bound for the levels of lists, maps and optional values that the expression puts around its input.
    value: usize,
}

impl Depth {
    /// Returns the larger of each depth.
    pub fn max(self, other: Depth) -> Depth {
        Depth { tree: self.tree.max(other.tree), value: self.value.max(other.value) }
    }
}

/// A compiled expression.
#[derive(Debug)]
pub struct Program {
    pub source: String,
    pub(super) root: IdedExpr,
    depth: Depth,
    composed: BTreeSet<String>,
    /// Compiled patterns that are constants in the expression.
    pub(super) patterns: HashMap<String, Regex>,
}

impl Program {
    /// Compiles an expression. The error is the compiler's message.
    pub fn compile(source: &str) -> Result<Self, String> {
        Self::compile_within(source, MAX_PATTERN_COST)
    }

    /// Compiles an expression whose constant patterns may cost `max_pattern_cost` together.
    pub(super) fn compile_within(source: &str, max_pattern_cost: u64) -> Result<Self, String> {
        let size = source.chars().count();
        if size > LONGEST {
            return Err(format!("expression code point size exceeds limit: size: {size}, limit {LONGEST}"));
        }
        if nesting(source) > MAX_NESTING {
            return Err("expression recursion limit exceeded".to_owned());
        }
        let parse = || -> Result<_, String> {
            let parser = Parser::new().enable_optional_syntax(true);
            let mut root = parser.parse(&without_pairs(source)).map_err(|mut wrong| {
                wrong.errors.truncate(MAX_ERRORS);
                wrong.to_string()
            })?;
            expand(&mut root)?;
            let patterns =
                compile_patterns(&mut root, max_pattern_cost).map_err(|error| error.to_string())?;
            let mut composed = BTreeSet::new();
            let depth = Depth { tree: measure(&mut root, &mut composed), value: value_depth(&mut root) };
            if depth.value > DEEPEST_VALUE {
                return Err("expression recursion limit exceeded".to_owned());
            }
            number_nodes(&mut root, &mut 0);
            Ok((root, patterns, depth, composed))
        };
        let (root, patterns, depth, composed) = on_large_stack(parse).ok_or("compiler failed")??;
        Ok(Self { source: source.to_owned(), root, depth, composed, patterns })
    }

    /// Returns whether the expression uses a variable.
    pub(crate) fn uses(&self, variable: &str) -> bool {
        self.root.references().has_variable(variable)
    }

    /// Returns the depths, including composed variables.
    pub fn depth(&self) -> Depth {
        self.depth
    }

    /// Returns whether evaluation needs a large stack.
    pub(super) fn is_deep(&self) -> bool {
        self.depth.tree > SHALLOW
    }

    /// Returns the composed variables that the expression uses.
    pub fn composed(&self) -> &BTreeSet<String> {
        &self.composed
    }

    /// Adds the depths of composed variables. Fails if a total exceeds its limit.
    pub fn add_depth(&mut self, depth: Depth) -> Result<(), String> {
        self.depth.tree += depth.tree;
        self.depth.value += depth.value;
        match self.depth.tree > DEEPEST_COMPOSED || self.depth.value > DEEPEST_VALUE {
            true => Err("expression recursion limit exceeded".to_owned()),
            false => Ok(()),
        }
    }
}

pub(super) fn pattern(text: &str) -> Result<Regex, PatternError> {
    pattern::compile(text, Dialect::Go)
}

/// Calls `visit` for all children of a node.
pub(super) fn children(expression: &mut IdedExpr, visit: &mut dyn FnMut(&mut IdedExpr)) {
    match &mut expression.expr {
        Expr::Call(call) => {
            call.target.iter_mut().for_each(|target| visit(target));
            call.args.iter_mut().for_each(visit);
        }
        Expr::Select(select) => visit(&mut select.operand),
        Expr::List(list) => list.elements.iter_mut().for_each(visit),
        Expr::Map(MapExpr { entries })
        | Expr::Struct(kube_cel::cel::common::ast::StructExpr { entries, .. }) => {
            for entry in entries {
                match &mut entry.expr {
                    EntryExpr::MapEntry(entry) => {
                        visit(&mut entry.key);
                        visit(&mut entry.value);
                    }
                    EntryExpr::StructField(field) => visit(&mut field.value),
                }
            }
        }
        Expr::Comprehension(c) => {
            for part in
                [&mut c.iter_range, &mut c.accu_init, &mut c.loop_cond, &mut c.loop_step, &mut c.result]
            {
                visit(part);
            }
        }
        Expr::Ident(_) | Expr::Literal(_) | Expr::Unspecified => {}
    }
}

/// Returns the depth of the tree and collects the names of composed variables (`variables.NAME`).
fn measure(expression: &mut IdedExpr, composed: &mut BTreeSet<String>) -> usize {
    match &expression.expr {
        Expr::Select(select) if is_word(Some(&select.operand), "variables") => {
            composed.insert(select.field.clone());
        }
        Expr::Call(call) => {
            if let [of, IdedExpr { expr: Expr::Literal(LiteralValue::String(name)), .. }] =
                call.args.as_slice()
                && is_word(Some(of), "variables")
            {
                composed.insert(name.inner().to_owned());
            }
        }
        _ => {}
    }
    let mut deepest = 0;
    children(expression, &mut |child| deepest = deepest.max(measure(child, composed)));
    deepest + 1
}

/// Returns [`Depth::value`] without composed variables. It can exceed the depth of the tree, because each part of a
/// comprehension gets the values of the parts before it.
fn value_depth(expression: &mut IdedExpr) -> usize {
    let mut deepest = 0;
    let mut sum = 0;
    children(expression, &mut |child| {
        let depth = value_depth(child);
        (deepest, sum) = (deepest.max(depth), sum + depth);
    });
    match &expression.expr {
        Expr::Comprehension(_) => sum,
        Expr::List(_) | Expr::Map(_) | Expr::Struct(_) => deepest + 1,
        // Functions such as `optional.of` can add a level; operators cannot.
        Expr::Call(call) if call.func_name.starts_with(char::is_alphabetic) => deepest + 1,
        _ => deepest,
    }
}

/// Numbers the nodes. Macros leave several with the same number.
fn number_nodes(expression: &mut IdedExpr, next: &mut u64) {
    expression.id = *next;
    *next += 1;
    children(expression, &mut |child| number_nodes(child, next));
}

/// Compiles the constant patterns. Invalid ones are left to the type checker and the interpreter.
fn compile_patterns(root: &mut IdedExpr, max_cost: u64) -> Result<HashMap<String, Regex>, PatternError> {
    let mut sources = Vec::new();
    let mut cost = 0_u64;
    constant_patterns(root, &mut sources);
    for source in &sources {
        match pattern::estimate(source) {
            Ok(more) => cost = cost.saturating_add(more),
            Err(PatternError::Syntax(_)) => {}
            Err(limit) => return Err(limit),
        }
        if cost > max_cost {
            return Err(PatternError::Limit(format!(
                "{max_cost} for the cost of compiling this expression's patterns"
            )));
        }
    }
    Ok(sources.into_iter().filter_map(|source| pattern(&source).ok().map(|regex| (source, regex))).collect())
}

fn constant_patterns(expression: &mut IdedExpr, sources: &mut Vec<String>) {
    if let Expr::Call(call) = &expression.expr {
        let argument = match call.func_name.as_str() {
            "matches" => call.args.last(),
            "find" | "findAll" => call.args.first(),
            _ => None,
        };
        if let Some(Expr::Literal(LiteralValue::String(text))) = argument.map(|arg| &arg.expr) {
            sources.push(text.inner().to_owned());
        }
    }
    children(expression, &mut |child| constant_patterns(child, sources));
}

/// Expands the macros below a node, then those of the node itself.
fn expand(expression: &mut IdedExpr) -> Result<(), String> {
    let mut outcome = Ok(());
    children(expression, &mut |child| {
        if outcome.is_ok() {
            outcome = expand(child);
        }
    });
    outcome?;
    let Expr::Call(call) = &mut expression.expr else { return Ok(()) };
    if call.target.is_none() {
        return Ok(());
    }
    let bound = match (call.func_name.as_str(), call.args.len()) {
        ("bind", 3) if is_word(call.target.as_deref(), "cel") => Some(bind(call)?),
        ("optMap", 2) => Some(mapped(call, true)?),
        ("optFlatMap", 2) => Some(mapped(call, false)?),
        ("sortBy", 2) => Some(sorted_by(call)?),
        ("all" | "exists" | "existsOne" | "exists_one", 3) => Some(two_variables(call)?),
        ("transformList" | "transformMap" | "transformMapEntry", 3 | 4) => Some(two_variables(call)?),
        _ => None,
    };
    if let Some(bound) = bound {
        expression.expr = bound;
    }
    Ok(())
}

fn is_word(expression: Option<&IdedExpr>, word: &str) -> bool {
    matches!(expression.map(|e| &e.expr), Some(Expr::Ident(name)) if name == word)
}

fn node(expr: Expr) -> IdedExpr {
    IdedExpr { id: 0, expr }
}

fn ident(name: &str) -> IdedExpr {
    node(Expr::Ident(name.to_owned()))
}

fn truth(value: bool) -> IdedExpr {
    node(Expr::Literal(LiteralValue::Boolean(value.into())))
}

fn number(value: i64) -> IdedExpr {
    node(Expr::Literal(LiteralValue::Int(value.into())))
}

pub(super) fn call(name: &str, args: Vec<IdedExpr>) -> IdedExpr {
    node(Expr::Call(CallExpr { func_name: name.to_owned(), target: None, args }))
}

fn method(target: IdedExpr, name: &str) -> IdedExpr {
    let target = Some(Box::new(target));
    node(Expr::Call(CallExpr { func_name: name.to_owned(), target, args: Vec::new() }))
}

fn qualified(space: &str, name: &str, args: Vec<IdedExpr>) -> IdedExpr {
    let target = Some(Box::new(ident(space)));
    node(Expr::Call(CallExpr { func_name: name.to_owned(), target, args }))
}

fn word(expression: &IdedExpr) -> Result<String, String> {
    match &expression.expr {
        Expr::Ident(name) => Ok(name.clone()),
        _ => Err("ERROR: <input>: argument must be a simple name".to_owned()),
    }
}

/// Builds `let NAME = INIT in RESULT`: a comprehension over an empty list whose accumulator has the name.
fn bound(name: String, init: IdedExpr, result: IdedExpr) -> Expr {
    Expr::Comprehension(Box::new(ComprehensionExpr {
        iter_range: node(Expr::List(ListExpr::new(Vec::new()))),
        iter_var: "#unused".to_owned(),
        iter_var2: None,
        loop_step: ident(&name),
        accu_var: name,
        accu_init: init,
        loop_cond: truth(false),
        result,
    }))
}

fn bind(call: &mut CallExpr) -> Result<Expr, String> {
    let name = word(&call.args[0])?;
    let init = std::mem::take(&mut call.args[1]);
    let result = std::mem::take(&mut call.args[2]);
    Ok(bound(name, init, result))
}

/// Expands `x.optMap(v, e)`: `e` applied to the value of `x`, wrapped in an optional; in `optFlatMap` `e` is itself
/// optional.
fn mapped(of: &mut CallExpr, wrap: bool) -> Result<Expr, String> {
    const TARGET: &str = "@target";
    let name = word(&of.args[0])?;
    let target = *of.target.take().ok_or("a target is missing")?;
    let body = std::mem::take(&mut of.args[1]);
    let value = node(bound(name, method(ident(TARGET), "value"), body));
    let some = match wrap {
        true => qualified("optional", "of", vec![value]),
        false => value,
    };
    let none = qualified("optional", "none", Vec::new());
    let either = call(operators::CONDITIONAL, vec![method(ident(TARGET), "hasValue"), some, none]);
    Ok(bound(TARGET.to_owned(), target, either))
}

/// Expands `list.sortBy(x, key)`: sorts the list by the list of its keys.
fn sorted_by(of: &mut CallExpr) -> Result<Expr, String> {
    const LIST: &str = "@sorted";
    let name = word(&of.args[0])?;
    let list = *of.target.take().ok_or("a target is missing")?;
    let key = node(Expr::List(ListExpr::new(vec![std::mem::take(&mut of.args[1])])));
    let keys = node(Expr::Comprehension(Box::new(ComprehensionExpr {
        iter_range: ident(LIST),
        iter_var: name,
        iter_var2: None,
        accu_var: RESULT.to_owned(),
        accu_init: node(Expr::List(ListExpr::new(Vec::new()))),
        loop_cond: truth(true),
        loop_step: call(operators::ADD, vec![ident(RESULT), key]),
        result: ident(RESULT),
    })));
    Ok(bound(LIST.to_owned(), list, call("cel.@sortBy", vec![ident(LIST), keys])))
}

fn two_variables(of: &mut CallExpr) -> Result<Expr, String> {
    let first = word(&of.args[0])?;
    let second = word(&of.args[1])?;
    if first == second {
        return Err(format!("ERROR: <input>: duplicate variable name: {first}"));
    }
    let range = *of.target.take().ok_or("a target is missing")?;
    let body = of.args.pop().ok_or("an argument is missing")?;
    let filter = if of.args.len() == 3 { of.args.pop() } else { None };
    let result = || ident(RESULT);
    let not = |e: IdedExpr| call(operators::LOGICAL_NOT, vec![e]);
    let holds = |e: IdedExpr| call(operators::NOT_STRICTLY_FALSE, vec![e]);
    let empty_map = || node(Expr::Map(MapExpr { entries: Vec::new() }));
    let one_more = || call(operators::ADD, vec![result(), number(1)]);
    let (init, condition, step, end) = match of.func_name.as_str() {
        "all" => (truth(true), holds(result()), call(operators::LOGICAL_AND, vec![result(), body]), result()),
        "exists" => {
            (truth(false), holds(not(result())), call(operators::LOGICAL_OR, vec![result(), body]), result())
        }
        "existsOne" | "exists_one" => (
            number(0),
            truth(true),
            call(operators::CONDITIONAL, vec![body, one_more(), result()]),
            call(operators::EQUALS, vec![result(), number(1)]),
        ),
        "transformList" => {
            let item = node(Expr::List(ListExpr::new(vec![body])));
            let step = call(operators::ADD, vec![result(), item]);
            (node(Expr::List(ListExpr::new(Vec::new()))), truth(true), step, result())
        }
        "transformMap" => {
            (empty_map(), truth(true), call("cel.@mapInsert", vec![result(), ident(&first), body]), result())
        }
        _ => (empty_map(), truth(true), call("cel.@mapInsert", vec![result(), body]), result()),
    };
    let step = match filter {
        Some(filter) => call(operators::CONDITIONAL, vec![filter, step, result()]),
        None => step,
    };
    Ok(Expr::Comprehension(Box::new(ComprehensionExpr {
        iter_range: range,
        iter_var: first,
        iter_var2: Some(second),
        accu_var: RESULT.to_owned(),
        accu_init: init,
        loop_cond: condition,
        loop_step: step,
        result: end,
    })))
}
