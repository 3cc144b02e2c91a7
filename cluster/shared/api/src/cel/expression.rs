//! CEL expressions in configuration files: over one variable with a JSON value.

use kube_cel::cel::common::ast::{EntryExpr, Expr, IdedExpr, LiteralValue};

use super::{Activation, Check, Decision, EvalError, Program, Scope, Type, Val, check, evaluate, to_json};
use crate::json::Value;

/// A compiled and type-checked expression.
#[derive(Debug)]
pub struct Expression {
    program: Program,
    variable: String,
    kind: Type,
}

/// Activation with a single variable.
struct One<'a> {
    name: &'a str,
    value: &'a Value,
}

impl Activation for One<'_> {
    fn json(&self, name: &str) -> Option<&Value> {
        (name == self.name).then_some(self.value)
    }

    fn value(&self, _name: &str) -> Option<Val> {
        None
    }

    fn composed(&self, _name: &str) -> Option<Result<Val, EvalError>> {
        None
    }

    fn decide(&self, _check: &Check) -> Option<Decision> {
        None
    }
}

impl Expression {
    /// Compiles an expression over a variable of type `of`. The error is the compiler's message.
    pub fn compile(source: &str, variable: &str, of: Type) -> Result<Self, String> {
        let program = Program::compile(source)?;
        let mut scope = Scope::default();
        scope.variables.insert(variable.to_owned(), of);
        let kind = check(&program, &scope)?;
        Ok(Self { program, variable: variable.to_owned(), kind })
    }

    pub fn source(&self) -> &str {
        &self.program.source
    }

    /// Returns the type of the result.
    pub fn kind(&self) -> &Type {
        &self.kind
    }

    /// Evaluates the expression for a value of its variable. The error is the interpreter's message.
    pub fn evaluate(&self, value: &Value) -> Result<Value, String> {
        let outcome = evaluate(&self.program, &One { name: &self.variable, value });
        outcome.result.map_err(|stop| stop.text()).and_then(|value| to_json(&value))
    }

    /// Returns whether the expression reads a field of its variable, including `.?` and `has()`.
    pub fn reads(&self, field: &str) -> bool {
        reads(&self.program.root, &self.variable, field)
    }
}

fn reads(expression: &IdedExpr, variable: &str, field: &str) -> bool {
    let within = |e: &IdedExpr| reads(e, variable, field);
    let is_variable = |e: &IdedExpr| matches!(&e.expr, Expr::Ident(name) if name == variable);
    match &expression.expr {
        Expr::Select(select) => {
            (is_variable(&select.operand) && select.field == field) || within(&select.operand)
        }
        Expr::Call(call) => {
            let named = |name: &IdedExpr| matches!(&name.expr, Expr::Literal(LiteralValue::String(s)) if s.inner() == field);
            let optional = match call.args.as_slice() {
                [of, name] => call.func_name.starts_with("_?") && is_variable(of) && named(name),
                _ => false,
            };
            optional || call.target.as_deref().is_some_and(within) || call.args.iter().any(within)
        }
        Expr::List(list) => list.elements.iter().any(within),
        Expr::Map(map) => map.entries.iter().any(|entry| match &entry.expr {
            EntryExpr::MapEntry(entry) => within(&entry.key) || within(&entry.value),
            EntryExpr::StructField(field) => within(&field.value),
        }),
        Expr::Comprehension(c) => {
            [&c.iter_range, &c.accu_init, &c.loop_cond, &c.loop_step, &c.result].into_iter().any(within)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use crate::json::json;

    use super::*;

    fn compile(source: &str) -> Result<Expression, String> {
        Expression::compile(source, "claims", Type::map(Type::Dyn))
    }

    #[test]
    fn expressions_can_use_one_variable() {
        let claims = json!({"sub": "ada", "roles": ["a", "b"], "admin": true, "n": {"m": 7}, "foo.bar": 1});
        let table = [
            ("claims.sub + '@x'", Ok(json!("ada@x"))),
            ("claims.roles.map(r, 'r:' + r)", Ok(json!(["r:a", "r:b"]))),
            ("has(claims.email) ? claims.email : ''", Ok(json!(""))),
            ("claims.?email.orValue('none')", Ok(json!("none"))),
            ("claims.admin && claims.n.m > 6", Ok(json!(true))),
            ("claims.sub.split('d')", Ok(json!(["a", "a"]))),
            ("claims['foo.bar'] == 1", Ok(json!(true))),
            ("claims.nothing", Err(())),
        ];
        for (source, expected) in table {
            let made = compile(source).unwrap().evaluate(&claims);
            assert_eq!(made.map_err(|_| ()), expected, "{source}");
        }
        for bad in ["claims.", "user.name == 'x'", "oops", "1 + 'a'"] {
            assert!(compile(bad).is_err(), "{bad}");
        }
        assert!(matches!(compile("claims.sub == 'x'").unwrap().kind(), Type::Bool));
    }

    #[test]
    fn detects_field_access() {
        let table = [
            ("claims.email", true),
            ("claims.?email.orValue('')", true),
            ("has(claims.email) && true", true),
            ("claims.roles.exists(r, r == claims.email)", true),
            ("claims.roles.email", false),
            ("claims.email_verified", false),
            ("'claims.email'", false),
        ];
        for (source, expected) in table {
            assert_eq!(compile(source).unwrap().reads("email"), expected, "{source}");
        }
    }
}
