//! Type checker: validates an expression and determines its type.

use std::collections::{BTreeMap, HashMap};

use kube_cel::cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, LiteralValue, StructExpr, operators,
};

use super::calls;
use super::library::{Overload, is_namespace, overloads};
use super::parse::{self, Program};
use super::stack::on_large_stack;
use super::types::{Bound, Type, is_constructed, is_type_name, join};

/// The variables of an expression, and whether it may construct objects.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// By name, which may contain a dot: `authorizer.requestResource`.
    pub variables: BTreeMap<String, Type>,
    pub constructs: bool,
}

/// The type of each node of a program.
pub(crate) struct Types(HashMap<u64, Type>);

impl Types {
    /// Returns the type of a node. That of a node without a value, such as a field name, is `dyn`.
    pub(super) fn get(&self, node: &IdedExpr) -> &Type {
        self.0.get(&node.id).unwrap_or(&Type::Dyn)
    }

    /// Returns the type of the program's value.
    pub(crate) fn result(&self, program: &Program) -> &Type {
        self.get(&program.root)
    }
}

/// Returns the type of a program's value, or the compiler's error message.
pub fn check(program: &Program, scope: &Scope) -> Result<Type, String> {
    check_nodes(program, scope).map(|types| types.result(program).clone())
}

/// Like [`check`], but returns the types of all nodes.
pub(crate) fn check_nodes(program: &Program, scope: &Scope) -> Result<Types, String> {
    let run = || {
        let mut checker = Checker { scope, locals: Vec::new(), types: HashMap::new() };
        checker.visit(&program.root).map(|_| Types(checker.types))
    };
    let checked = match program.is_deep() {
        false => run(),
        true => on_large_stack(run).unwrap_or_else(|| Err("the expression is too deep".into())),
    };
    checked.map_err(|problem| located(&program.source, &problem))
}

/// Adds line and column to a compiler message, if the word that it quotes occurs exactly once.
fn located(source: &str, problem: &str) -> String {
    let word = problem.split('\'').nth(1).unwrap_or_default();
    let word = word.trim_matches('_');
    let mut places = source.match_indices(word).filter(|_| !word.is_empty()).map(|(at, _)| at);
    let (Some(at), None) = (places.next(), places.next()) else {
        return format!("ERROR: <input>: {problem}");
    };
    let line = source[..at].matches('\n').count();
    let begin = source[..at].rfind('\n').map_or(0, |i| i + 1);
    let column = source[begin..at].chars().count();
    let shown = source.lines().nth(line).unwrap_or_default();
    let dots = ".".repeat(column);
    format!("ERROR: <input>:{}:{}: {problem}\n | {shown}\n | {dots}^", line + 1, column + 1)
}

struct Checker<'a> {
    scope: &'a Scope,
    /// Innermost scope last.
    locals: Vec<(String, Type)>,
    types: HashMap<u64, Type>,
}

type Checked = Result<Type, String>;

impl Checker<'_> {
    fn visit(&mut self, expression: &IdedExpr) -> Checked {
        let kind = self.infer(expression)?;
        self.types.insert(expression.id, kind.clone());
        Ok(kind)
    }

    fn infer(&mut self, expression: &IdedExpr) -> Checked {
        match &expression.expr {
            Expr::Unspecified => Ok(Type::Dyn),
            Expr::Literal(literal) => Ok(constant(literal)),
            Expr::Ident(name) => self.ident(name),
            Expr::Select(select) => {
                if let Some(kind) = self.qualified(&select.operand, &select.field) {
                    return Ok(kind);
                }
                let field = self.visit(&select.operand)?.field(&select.field)?;
                Ok(if select.test { Type::Bool } else { field })
            }
            Expr::Call(call) => self.call(call),
            Expr::List(list) => {
                let mut item = Type::Free;
                for (i, element) in list.elements.iter().enumerate() {
                    let mut kind = self.visit(element)?;
                    if list.optional_indices.contains(&i) {
                        kind = unwrapped(kind)?;
                    }
                    item = joined(&item, &kind)?;
                }
                Ok(Type::list(item))
            }
            Expr::Map(map) => {
                let mut key = Type::Free;
                let mut value = Type::Free;
                for entry in &map.entries {
                    let EntryExpr::MapEntry(entry) = &entry.expr else { continue };
                    key = joined(&key, &self.visit(&entry.key)?)?;
                    let mut kind = self.visit(&entry.value)?;
                    if entry.optional {
                        kind = unwrapped(kind)?;
                    }
                    value = joined(&value, &kind)?;
                }
                Ok(Type::Map(key.into(), value.into()))
            }
            Expr::Struct(structure) => self.construct(structure),
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
        }
    }

    fn local(&self, name: &str) -> Option<&Type> {
        self.locals.iter().rev().find(|(known, _)| known == name).map(|(_, kind)| kind)
    }

    fn ident(&self, name: &str) -> Checked {
        if let Some(kind) = self.local(name).or_else(|| self.scope.variables.get(name)) {
            return Ok(kind.clone());
        }
        match is_type_name(name) {
            true => Ok(Type::Type),
            false => Err(format!("undeclared reference to '{name}' (in container '')")),
        }
    }

    /// Returns the type of a variable whose name contains a dot.
    fn qualified(&self, operand: &IdedExpr, field: &str) -> Option<Type> {
        let Expr::Ident(name) = &operand.expr else { return None };
        match self.local(name) {
            Some(_) => None,
            None => self.scope.variables.get(&format!("{name}.{field}")).cloned(),
        }
    }

    fn construct(&mut self, structure: &StructExpr) -> Checked {
        let name = structure.type_name.trim_start_matches('.');
        if !self.scope.constructs || !is_constructed(name) {
            return Err(format!("undeclared reference to '{name}' (in container '')"));
        }
        for entry in &structure.entries {
            let EntryExpr::StructField(field) = &entry.expr else { continue };
            let mut kind = self.visit(&field.value)?;
            if field.optional {
                kind = unwrapped(kind)?;
            }
            if name != "JSONPatch" {
                continue;
            }
            match field.field.as_str() {
                "value" => {}
                "op" | "path" | "from" if kind.is_open() || kind.is(&Type::String) => {}
                "op" | "path" | "from" => {
                    return Err(format!(
                        "expected type of field '{}' is 'string' but provided type is '{}'",
                        field.field,
                        kind.name()
                    ));
                }
                other => return Err(format!("undefined field '{other}'")),
            }
        }
        Ok(Type::named(name))
    }

    fn comprehension(&mut self, c: &ComprehensionExpr) -> Checked {
        let range = self.visit(&c.iter_range)?;
        let init = self.visit(&c.accu_init)?;
        let (first, second) = match &range {
            Type::List(item) if c.iter_var2.is_some() => (Type::Int, item.as_ref().clone()),
            Type::List(item) => (item.as_ref().clone(), Type::Dyn),
            Type::Map(key, value) => (key.as_ref().clone(), value.as_ref().clone()),
            Type::Dyn | Type::Free => (Type::Dyn, Type::Dyn),
            other => {
                return Err(format!(
                    "expression of type '{}' cannot be range of a comprehension (must be list, map, or dynamic)",
                    other.name()
                ));
            }
        };
        let depth = self.locals.len();
        let open = |kind: Type| if matches!(kind, Type::Free) { Type::Dyn } else { kind };
        self.locals.push((c.accu_var.clone(), init.clone()));
        self.locals.push((c.iter_var.clone(), open(first)));
        if let Some(name) = &c.iter_var2 {
            self.locals.push((name.clone(), open(second)));
        }
        let checked = self.visit(&c.loop_cond).and_then(|_| self.visit(&c.loop_step));
        self.locals.truncate(depth);
        let accumulated = joined(&init, &checked?)?;
        self.locals.push((c.accu_var.clone(), accumulated));
        let result = self.visit(&c.result);
        self.locals.truncate(depth);
        result
    }

    fn call(&mut self, call: &CallExpr) -> Checked {
        if call.func_name == operators::OPT_SELECT {
            return self.optional_select(call);
        }
        let (target, name) = match call.target.as_deref() {
            None => (None, call.func_name.clone()),
            Some(IdedExpr { expr: Expr::Ident(space), .. })
                if is_namespace(space) && self.local(space).is_none() =>
            {
                (None, format!("{space}.{}", call.func_name))
            }
            Some(target) => (Some(self.visit(target)?), call.func_name.clone()),
        };
        let mut args = Vec::with_capacity(call.args.len());
        for arg in &call.args {
            args.push(self.visit(arg)?);
        }
        let known = overloads(&name);
        if known.is_empty() || name == "jsonpatch.escapeKey" && !self.scope.constructs {
            return Err(format!("undeclared reference to '{name}' (in container '')"));
        }
        if let Some(Expr::Literal(LiteralValue::String(text))) = call.args.last().map(|arg| &arg.expr) {
            let is_good = match name.as_str() {
                "matches" => parse::pattern(text.inner()).is_ok(),
                "duration" | "timestamp" => calls::call_with_text(&name, text.inner()).is_some(),
                _ => true,
            };
            if !is_good {
                return Err(format!("invalid {name} argument"));
            }
        }
        resolve(known, target.as_ref(), &args).ok_or_else(|| mismatch(&name, target.as_ref(), &args))
    }

    fn optional_select(&mut self, call: &CallExpr) -> Checked {
        let [of, at] = call.args.as_slice() else { return Ok(Type::Dyn) };
        let Expr::Literal(LiteralValue::String(field)) = &at.expr else { return Ok(Type::Dyn) };
        let field = self.visit(of)?.field(field.inner())?;
        Ok(match field {
            Type::Optional(_) => field,
            other => Type::Optional(other.into()),
        })
    }
}

fn constant(literal: &LiteralValue) -> Type {
    match literal {
        LiteralValue::Boolean(_) => Type::Bool,
        LiteralValue::Bytes(_) => Type::Bytes,
        LiteralValue::Double(_) => Type::Double,
        LiteralValue::Int(_) => Type::Int,
        LiteralValue::Null => Type::Null,
        LiteralValue::String(_) => Type::String,
        LiteralValue::UInt(_) => Type::Uint,
    }
}

fn unwrapped(kind: Type) -> Checked {
    match kind {
        Type::Optional(inner) => Ok(inner.as_ref().clone()),
        Type::Dyn | Type::Free => Ok(Type::Dyn),
        other => Err(format!("expected type 'optional_type({0})' but found '{0}'", other.name())),
    }
}

fn joined(a: &Type, b: &Type) -> Checked {
    join(a, b).ok_or_else(|| format!("expected type '{}' but found '{}'", a.name(), b.name()))
}

/// Returns the result type of a call; `dyn` if several overloads with different results match, `None` if none
/// matches.
fn resolve(known: &[Overload], target: Option<&Type>, args: &[Type]) -> Option<Type> {
    let mut result: Option<Type> = None;
    for overload in known {
        if overload.target.is_some() != target.is_some() || overload.args.len() != args.len() {
            continue;
        }
        let mut bound = Bound::default();
        let target_matches = match (&overload.target, target) {
            (Some(wanted), Some(given)) => bound.accepts(wanted, given),
            _ => true,
        };
        if !target_matches
            || !overload.args.iter().zip(args).all(|(wanted, given)| bound.accepts(wanted, given))
        {
            continue;
        }
        let answers = bound.resolved(&overload.result);
        result = Some(match result {
            None => answers,
            Some(known) if known.is(&answers) => known,
            Some(_) => return Some(Type::Dyn),
        });
    }
    result
}

fn mismatch(name: &str, target: Option<&Type>, args: &[Type]) -> String {
    let names: Vec<String> = args.iter().map(Type::name).collect();
    let given = match target {
        None => format!("({})", names.join(", ")),
        Some(target) => format!("{}.({})", target.name(), names.join(", ")),
    };
    format!("found no matching overload for '{name}' applied to '{given}'")
}
