//! Estimated maximum cost of an expression, before it is evaluated (the cost model of cel-go, with Kubernetes' sizes).

mod functions;
mod size;

use kube_cel::cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, LiteralValue, operators as op,
};

pub(crate) use self::size::Size;

use super::check::Types;
use super::library::is_namespace;
use super::parse::Program;
use super::stack::on_large_stack;
use super::types::Type;

/// Cost per character of traversing a string.
const TRAVERSAL: f64 = 0.1;

/// Maximum cost of an expression, and maximum size of its value.
#[derive(Clone, Debug)]
struct Estimate {
    size: Size,
    cost: u64,
}

impl Estimate {
    fn new(size: u64, cost: u64) -> Self {
        Self { size: Size::new(size), cost }
    }
}

/// An argument or target of a call.
struct Argument<'a> {
    kind: Type,
    size: Size,
    cost: u64,
    expression: &'a IdedExpr,
}

/// Returns the maximum cost of a program. `types` are the results of the type checker, `variables` the sizes of the
/// variables. The error is a compiler message about a value without a limit.
pub(crate) fn estimate(
    program: &Program,
    types: &Types,
    variables: Vec<(String, Size)>,
) -> Result<u64, String> {
    let run = || Estimator { types, scope: variables }.visit(&program.root).map(|estimate| estimate.cost);
    match program.is_deep() {
        false => run(),
        true => on_large_stack(run).unwrap_or_else(|| Err("the expression is too deep".into())),
    }
}

/// Returns `size * factor`, rounded up.
fn traverse(size: u64, factor: f64) -> u64 {
    (size as f64 * factor).ceil() as u64
}

struct Estimator<'a> {
    types: &'a Types,
    /// Innermost scope last.
    scope: Vec<(String, Size)>,
}

impl Estimator<'_> {
    fn visit(&mut self, expression: &IdedExpr) -> Result<Estimate, String> {
        Ok(match &expression.expr {
            Expr::Unspecified | Expr::Struct(_) => Estimate { size: Size::unlimited(), cost: 0 },
            Expr::Literal(literal) => Estimate::new(literal_size(literal), 0),
            Expr::Ident(name) => Estimate { size: self.variable(name).unwrap_or(Size::new(1)), cost: 1 },
            Expr::Select(select) => {
                let operand = self.visit(&select.operand)?;
                if select.test {
                    return Ok(Estimate::new(1, operand.cost));
                }
                let size = self.select(&select.operand, &operand.size, &select.field);
                Estimate { size, cost: operand.cost.saturating_add(1) }
            }
            Expr::Call(call) => self.call(call)?,
            Expr::List(list) => {
                let mut cost = 10_u64;
                let mut item = Size::empty();
                for element in &list.elements {
                    let element = self.visit(element)?;
                    cost = cost.saturating_add(element.cost);
                    item = item.or(&element.size);
                }
                Estimate { size: Size::of_items(list.elements.len() as u64, item), cost }
            }
            Expr::Map(map) => {
                let mut cost = 30_u64;
                let mut item = Size::empty();
                for entry in &map.entries {
                    let EntryExpr::MapEntry(entry) = &entry.expr else { continue };
                    let key = self.visit(&entry.key)?;
                    let value = self.visit(&entry.value)?;
                    cost = cost.saturating_add(key.cost).saturating_add(value.cost);
                    item = item.or(&value.size);
                }
                Estimate { size: Size::of_items(map.entries.len() as u64, item), cost }
            }
            Expr::Comprehension(comprehension) => self.comprehension(comprehension)?,
        })
    }

    fn variable(&self, name: &str) -> Option<Size> {
        self.scope.iter().rev().find(|(known, _)| known == name).map(|(_, size)| size.clone())
    }

    /// Returns the size of a field. That of an optional value is optional, too.
    fn select(&self, operand: &IdedExpr, size: &Size, field: &str) -> Size {
        match self.types.get(operand) {
            Type::Optional(_) => size.item().field(field).optional(),
            _ => size.field(field),
        }
    }

    fn comprehension(&mut self, c: &ComprehensionExpr) -> Result<Estimate, String> {
        let range = self.visit(&c.iter_range)?;
        let init = self.visit(&c.accu_init)?;
        let item = range.size.item();
        let (first, second) = match self.types.get(&c.iter_range) {
            Type::List(_) if c.iter_var2.is_some() => (Size::new(1), item),
            Type::List(_) => (item, Size::unlimited()),
            // Kubernetes' cost model uses length 0 for map keys.
            Type::Map(..) => (Size::new(0), item),
            _ => (Size::unlimited(), Size::unlimited()),
        };
        let depth = self.scope.len();
        self.scope.push((c.iter_var.clone(), first));
        if let Some(name) = &c.iter_var2 {
            self.scope.push((name.clone(), second));
        }
        self.scope.push((c.accu_var.clone(), init.size.clone()));
        let condition = self.visit(&c.loop_cond)?;
        let step = self.visit(&c.loop_step)?;
        self.scope.truncate(depth);
        let mut accumulated = init.size.or(&step.size);
        if matches!(self.types.get(&c.accu_init), Type::List(_) | Type::Map(..)) {
            // `cel.bind` iterates over an empty list, and its accumulated value is the bound one.
            accumulated.max = range.size.max.max(init.size.max);
        }
        self.scope.push((c.accu_var.clone(), accumulated));
        let result = self.visit(&c.result)?;
        self.scope.truncate(depth);
        let loops = range.size.max.saturating_mul(condition.cost.saturating_add(step.cost));
        let cost = [range.cost, init.cost, result.cost, loops].into_iter().fold(0, u64::saturating_add);
        Ok(Estimate { size: result.size, cost })
    }

    fn call(&mut self, call: &CallExpr) -> Result<Estimate, String> {
        let mut args = Vec::with_capacity(call.args.len() + 1);
        let mut namespace = None;
        match call.target.as_deref() {
            Some(IdedExpr { expr: Expr::Ident(name), .. })
                if is_namespace(name) && self.variable(name).is_none() =>
            {
                namespace = Some(name.as_str());
            }
            Some(target) => args.push(self.argument(target)?),
            None => {}
        }
        // The field name of an optional selection is not an expression.
        let values = if call.func_name == op::OPT_SELECT { 1 } else { call.args.len() };
        for arg in call.args.iter().take(values) {
            args.push(self.argument(arg)?);
        }
        let spent = args.iter().fold(0_u64, |sum, arg| sum.saturating_add(arg.cost));
        if let Some(namespace) = namespace {
            return functions::namespaced(namespace, &call.func_name, &args, spent);
        }
        let operator = operator(&call.func_name, &args, spent);
        if let Some(estimate) = operator.or_else(|| self.optional(call, &args, spent)) {
            return Ok(estimate);
        }
        Ok(functions::function(&call.func_name, call.target.is_some(), &args, spent))
    }

    fn argument<'a>(&mut self, expression: &'a IdedExpr) -> Result<Argument<'a>, String> {
        let Estimate { size, cost } = self.visit(expression)?;
        Ok(Argument { kind: self.types.get(expression).clone(), size, cost, expression })
    }

    /// Estimates `a.?b`, `a[?b]` and the methods of optional values; returns `None` for other functions.
    fn optional(&self, call: &CallExpr, args: &[Argument<'_>], spent: u64) -> Option<Estimate> {
        let first = args.first()?;
        let is_optional = matches!(first.kind, Type::Optional(_));
        let content = || if is_optional { first.size.item() } else { first.size.clone() };
        let size = match call.func_name.as_str() {
            op::OPT_SELECT => {
                let Expr::Literal(LiteralValue::String(field)) = &call.args.get(1)?.expr else { return None };
                content().field(field.inner()).optional()
            }
            op::OPT_INDEX => content().item().optional(),
            "hasValue" if is_optional => Size::new(1),
            "value" if is_optional => content(),
            "or" if is_optional => first.size.or(&args.get(1)?.size),
            "orValue" if is_optional => content().or(&args.get(1)?.size),
            _ => return None,
        };
        Some(Estimate { size, cost: spent.saturating_add(1) })
    }
}

fn literal_size(literal: &LiteralValue) -> u64 {
    match literal {
        LiteralValue::Bytes(bytes) => bytes.inner().len() as u64,
        LiteralValue::String(text) => text.inner().chars().count() as u64,
        _ => 1,
    }
}

/// Estimates an operator; returns `None` for functions.
fn operator(name: &str, args: &[Argument<'_>], spent: u64) -> Option<Estimate> {
    let scalar = |more: u64| Estimate::new(1, spent.saturating_add(more));
    let smaller = |a: &Argument<'_>, b: &Argument<'_>| traverse(a.size.max.min(b.size.max), TRAVERSAL);
    Some(match (name, args) {
        (op::LOGICAL_AND | op::LOGICAL_OR, _) => scalar(0),
        (op::LOGICAL_NOT | op::NOT_STRICTLY_FALSE | op::NEGATE, _) => scalar(1),
        (op::CONDITIONAL, [condition, then, otherwise]) => Estimate {
            size: then.size.or(&otherwise.size),
            cost: condition.cost.saturating_add(then.cost.max(otherwise.cost)),
        },
        (op::EQUALS | op::NOT_EQUALS, [a, b]) => scalar(smaller(a, b)),
        (op::LESS | op::LESS_EQUALS | op::GREATER | op::GREATER_EQUALS, [a, b]) => {
            scalar(smaller(a, b).max(1))
        }
        (op::IN, [_, container]) => match container.kind {
            Type::List(_) => scalar(container.size.max),
            _ => scalar(1),
        },
        (op::INDEX, [container, _]) => {
            let size = match container.kind {
                Type::Optional(_) => container.size.item().item().optional(),
                _ => container.size.item(),
            };
            Estimate { size, cost: spent.saturating_add(1) }
        }
        (op::ADD | op::SUBSTRACT | op::MULTIPLY | op::DIVIDE | op::MODULO, [a, b]) => arithmetic(a, b, spent),
        _ => return None,
    })
}

fn arithmetic(a: &Argument<'_>, b: &Argument<'_>, spent: u64) -> Estimate {
    let size = a.size.max.saturating_add(b.size.max);
    let traversed = spent.saturating_add(traverse(size, TRAVERSAL));
    let one_more = spent.saturating_add(1);
    match (&a.kind, &b.kind) {
        (Type::String | Type::Bytes, Type::String | Type::Bytes) => Estimate::new(size, traversed),
        (Type::List(_), Type::List(_)) => {
            let item = a.size.item().or(&b.size.item());
            Estimate { size: Size::of_items(size, item), cost: one_more }
        }
        (a, b) if a.is_open() && b.is_open() => Estimate::new(size, traversed),
        (a, b) if a.is_open() || b.is_open() => Estimate::new(size, one_more),
        _ => Estimate::new(1, one_more),
    }
}
