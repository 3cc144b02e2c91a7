//! Finds the metrics that a source file defines.
//!
//! A registry does not list metrics without samples, and most metrics get their first sample only in a running cluster.
//! Therefore this module reads the definitions: it evaluates the functions of a file, as far as strings and lists
//! determine names, help texts and labels. A definition that it cannot evaluate is an error.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use syn::punctuated::Punctuated;
use syn::{
    Expr, ExprBlock, ExprCall, ExprMethodCall, FnArg, ImplItem, Item, ItemFn, Lit, Pat, Stmt, Token, Type,
};

/// A metric without its name.
#[derive(Clone, Debug, PartialEq)]
pub struct Metric {
    /// `counter`, `gauge` or `histogram`.
    pub kind: String,
    pub labels: Vec<String>,
    pub help: String,
}

/// Value of an expression: a string, a list (array or tuple), or a function. Empty if it is unknown.
#[derive(Clone, Default)]
struct Value {
    text: Option<String>,
    items: Vec<Value>,
    function: Option<Function>,
}

/// Function, method or closure. The syntax tree is leaked, so that values can refer to it.
#[derive(Clone)]
struct Function {
    parameters: Vec<&'static Pat>,
    body: &'static Expr,
    /// Variables that a closure can use.
    scope: Scope,
}

type Scope = HashMap<String, Value>;

/// Types of the crate prometheus, and the kinds of their metrics.
const KINDS: [(&str, &str); 3] = [("Counter", "counter"), ("Gauge", "gauge"), ("Histogram", "histogram")];

/// Returns the metrics that the file defines, by name.
pub fn metrics_of(text: &str) -> Result<BTreeMap<String, Metric>, String> {
    let code = text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
    // The agent writes some metrics with its own type `Text`.
    if !code.contains("prometheus::") && !code.contains("Text::default()") {
        return Ok(BTreeMap::new());
    }
    let constructors = KINDS.iter().flat_map(|(name, _)| {
        ["::new(", "::with_opts(", "Vec::new("].map(|constructor| format!("{name}{constructor}"))
    });
    let calls: usize =
        constructors.chain([".family(".to_owned()]).map(|call| code.matches(&call).count()).sum();
    // Without arguments it is the family of an address.
    let definitions = calls - code.matches(".family()").count();
    let mut evaluator = Evaluator::default();
    if definitions > 0 {
        let file = syn::parse_file(code).map_err(|error| error.to_string())?;
        evaluator.declare(Box::leak(Box::new(file)).items.as_slice());
    }
    for function in evaluator.functions.clone().values() {
        evaluator.apply(function, Vec::new());
    }
    match evaluator.evaluated.len() {
        evaluated if evaluated == definitions => Ok(evaluator.metrics),
        evaluated => Err(format!(
            "{definitions} metrics are defined, but only {evaluated} definitions can be evaluated. Write name, help text \
             and labels as literals, or pass them to a function in the same file"
        )),
    }
}

#[derive(Default)]
struct Evaluator {
    constants: HashMap<String, &'static Expr>,
    /// By name, methods as `Type::name`.
    functions: BTreeMap<String, Function>,
    /// Functions that are being evaluated, to end recursion.
    active: BTreeSet<*const Expr>,
    /// Calls that have defined a metric.
    evaluated: BTreeSet<*const ()>,
    metrics: BTreeMap<String, Metric>,
}

impl Evaluator {
    fn declare(&mut self, items: &'static [Item]) {
        for item in items {
            match item {
                Item::Const(constant) => {
                    self.constants.insert(constant.ident.to_string(), &constant.expr);
                }
                Item::Fn(function) => self.declare_function("", function),
                Item::Impl(implementation) => {
                    let Type::Path(path) = &*implementation.self_ty else { continue };
                    let owner =
                        path.path.segments.last().map_or(String::new(), |name| format!("{}::", name.ident));
                    for item in &implementation.items {
                        if let ImplItem::Fn(method) = item.clone() {
                            let block = Box::new(method.block);
                            let function =
                                ItemFn { attrs: method.attrs, vis: method.vis, sig: method.sig, block };
                            self.declare_function(&owner, Box::leak(Box::new(function)));
                        }
                    }
                }
                _ => {}
            }
        }
    }

    fn declare_function(&mut self, owner: &str, function: &'static ItemFn) {
        let parameters = function.sig.inputs.iter().filter_map(|input| match input {
            FnArg::Typed(parameter) => Some(&*parameter.pat),
            FnArg::Receiver(_) => None,
        });
        let block = ExprBlock { attrs: Vec::new(), label: None, block: *function.block.clone() };
        let body = Box::leak(Box::new(Expr::Block(block)));
        let name = format!("{owner}{}", function.sig.ident);
        self.functions.insert(name, Function { parameters: parameters.collect(), body, scope: Scope::new() });
    }

    fn apply(&mut self, function: &Function, arguments: Vec<Value>) -> Value {
        if !self.active.insert(function.body) {
            return Value::default();
        }
        let mut scope = function.scope.clone();
        bind_all(function.parameters.iter().copied(), &arguments, &mut scope);
        let value = self.evaluate(function.body, &mut scope);
        self.active.remove(&std::ptr::from_ref(function.body));
        value
    }

    fn evaluate(&mut self, expression: &'static Expr, scope: &mut Scope) -> Value {
        match expression {
            Expr::Lit(literal) => match &literal.lit {
                Lit::Str(text) => Value::text(text.value()),
                Lit::Char(character) => Value::text(character.value().to_string()),
                _ => Value::default(),
            },
            Expr::Path(path) => path
                .path
                .get_ident()
                .map_or_else(Value::default, |name| self.variable(&name.to_string(), scope)),
            Expr::Reference(inner) => self.evaluate(&inner.expr, scope),
            Expr::Try(inner) => self.evaluate(&inner.expr, scope),
            Expr::Array(array) => Value::list(self.evaluate_all(&array.elems, scope)),
            Expr::Tuple(tuple) => Value::list(self.evaluate_all(&tuple.elems, scope)),
            Expr::Index(index) => {
                let list = self.evaluate(&index.expr, scope);
                let Expr::Lit(literal) = &*index.index else { return Value::default() };
                let Lit::Int(number) = &literal.lit else { return Value::default() };
                list.item(number.base10_parse().unwrap())
            }
            Expr::Struct(structure) => {
                structure.fields.iter().for_each(|field| drop(self.evaluate(&field.expr, scope)));
                Value::default()
            }
            Expr::Macro(call) if call.mac.path.is_ident("format") => self.format(&call.mac, scope),
            Expr::Closure(closure) => {
                let parameters = closure.inputs.iter().collect();
                Value {
                    function: Some(Function { parameters, body: &closure.body, scope: scope.clone() }),
                    ..Value::default()
                }
            }
            Expr::Block(block) => self.block(&block.block.stmts, scope),
            Expr::If(condition) => self.block(&condition.then_branch.stmts, scope),
            Expr::ForLoop(repeat) => {
                let list = self.evaluate(&repeat.expr, scope);
                // The body of a loop over an unknown list is evaluated once.
                for i in 0..list.items.len().max(1) {
                    bind(&repeat.pat, list.item(i), scope);
                    self.block(&repeat.body.stmts, scope);
                }
                Value::default()
            }
            Expr::Call(call) => self.call(call, scope),
            Expr::MethodCall(call) => self.method_call(call, scope),
            _ => Value::default(),
        }
    }

    fn evaluate_all(&mut self, list: &'static Punctuated<Expr, Token![,]>, scope: &mut Scope) -> Vec<Value> {
        list.iter().map(|expression| self.evaluate(expression, scope)).collect()
    }

    fn block(&mut self, statements: &'static [Stmt], scope: &mut Scope) -> Value {
        let mut last = Value::default();
        for statement in statements {
            last = match statement {
                Stmt::Local(local) => {
                    let value = local.init.as_ref().map(|init| self.evaluate(&init.expr, scope));
                    bind(&local.pat, value.unwrap_or_default(), scope);
                    Value::default()
                }
                Stmt::Item(Item::Const(constant)) => {
                    let value = self.evaluate(&constant.expr, scope);
                    scope.insert(constant.ident.to_string(), value).unwrap_or_default()
                }
                Stmt::Expr(expression, _) => self.evaluate(expression, scope),
                _ => Value::default(),
            };
        }
        last
    }

    fn variable(&mut self, name: &str, scope: &Scope) -> Value {
        if let Some(value) = scope.get(name) {
            return value.clone();
        }
        match self.constants.get(name).copied() {
            Some(constant) => self.evaluate(constant, &mut Scope::new()),
            None => Value { function: self.functions.get(name).cloned(), ..Value::default() },
        }
    }

    /// Evaluates `format!` with variables inside the braces.
    fn format(&mut self, call: &syn::Macro, scope: &Scope) -> Value {
        let arguments =
            call.parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated).unwrap_or_default();
        let Some(Expr::Lit(literal)) = arguments.first() else { return Value::default() };
        let Lit::Str(format) = &literal.lit else { return Value::default() };
        let mut text = String::new();
        for part in format.value().split_inclusive('}') {
            let (literal, name) = part.split_once('{').unwrap_or((part, ""));
            text += literal;
            if !name.is_empty() {
                let Some(value) = self.variable(name.trim_end_matches('}'), scope).text else {
                    return Value::default();
                };
                text += &value;
            }
        }
        Value::text(text)
    }

    fn call(&mut self, call: &'static ExprCall, scope: &mut Scope) -> Value {
        let arguments = self.evaluate_all(&call.args, scope);
        let Expr::Path(path) = &*call.func else { return Value::default() };
        let names: Vec<String> = path.path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        let [.., owner, name] = names.as_slice() else {
            return match self.variable(&names[0], scope).function {
                Some(function) => self.apply(&function, arguments),
                // `Ok` and `Some`.
                None => arguments.into_iter().next().unwrap_or_default(),
            };
        };
        let base = owner.trim_start_matches("Int").trim_end_matches("Vec");
        if let Some((_, kind)) = KINDS.iter().find(|(name, _)| *name == base) {
            let address = std::ptr::from_ref(call).cast();
            match arguments.as_slice() {
                [options, labels] if owner.ends_with("Vec") => {
                    self.define(address, kind, options, labels.texts())
                }
                [options] => self.define(address, kind, options, Some(Vec::new())),
                _ => self.define(address, kind, &Value::list(arguments), Some(Vec::new())),
            }
            return Value::default();
        }
        match self.functions.get(&format!("{owner}::{name}")).cloned() {
            Some(function) => self.apply(&function, arguments),
            None if owner.ends_with("Opts") => Value::list(arguments),
            None => Value::default(),
        }
    }

    fn method_call(&mut self, call: &'static ExprMethodCall, scope: &mut Scope) -> Value {
        let mut receiver = self.evaluate(&call.receiver, scope);
        let arguments = self.evaluate_all(&call.args, scope);
        match (call.method.to_string().as_str(), arguments.as_slice()) {
            ("family", [name, Value { text: Some(kind), .. }, help]) => {
                let options = Value::list(vec![name.clone(), help.clone()]);
                self.define(std::ptr::from_ref(call).cast(), kind, &options, Some(Vec::new()));
            }
            ("sample", [Value { text: Some(name), .. }, labels, ..]) => {
                if let Some(metric) = self.metrics.get_mut(name) {
                    metric.labels = labels.items.iter().filter_map(|pair| pair.item(0).text).collect();
                }
            }
            ("const_label", [label, _]) => receiver.items.push(label.clone()),
            ("chain", [more]) => receiver.items.extend(more.items.clone()),
            ("concat", []) => {
                receiver.items = receiver.items.into_iter().flat_map(|list| list.items).collect()
            }
            ("enumerate", []) => {
                receiver.items = receiver
                    .items
                    .into_iter()
                    .map(|item| Value::list(vec![Value::default(), item]))
                    .collect();
            }
            ("replace", [Value { text: Some(from), .. }, Value { text: Some(to), .. }]) => {
                receiver.text = receiver.text.map(|text| text.replace(from, to));
            }
            (name, _) => {
                let method = self.functions.iter().find(|(key, _)| key.ends_with(&format!("::{name}")));
                if let Some((_, method)) = method {
                    return self.apply(&method.clone(), arguments);
                }
                // For example the closure that `map` calls.
                for closure in arguments.iter().filter_map(|argument| argument.function.as_ref()) {
                    self.apply(closure, Vec::new());
                }
            }
        }
        receiver
    }

    /// Adds a metric if its name, help text and labels are known. `options`: name, help text, constant labels.
    fn define(&mut self, call: *const (), kind: &str, options: &Value, labels: Option<Vec<String>>) {
        let (Some(options), Some(labels)) = (options.texts(), labels) else { return };
        if let [name, help, constant_labels @ ..] = options.as_slice() {
            let labels = [constant_labels, &labels].concat();
            self.metrics.insert(name.clone(), Metric { kind: kind.to_owned(), labels, help: help.clone() });
            self.evaluated.insert(call);
        }
    }
}

impl Value {
    fn text(text: String) -> Value {
        Value { text: Some(text), ..Value::default() }
    }

    fn list(items: Vec<Value>) -> Value {
        Value { items, ..Value::default() }
    }

    fn item(&self, position: usize) -> Value {
        self.items.get(position).cloned().unwrap_or_default()
    }

    /// Returns the strings of a list; `None` if one is unknown.
    fn texts(&self) -> Option<Vec<String>> {
        self.items.iter().map(|item| item.text.clone()).collect()
    }
}

/// Assigns a value to the variables of a pattern.
fn bind(pattern: &'static Pat, value: Value, scope: &mut Scope) {
    match pattern {
        Pat::Ident(variable) => drop(scope.insert(variable.ident.to_string(), value)),
        Pat::Type(typed) => bind(&typed.pat, value, scope),
        Pat::Reference(reference) => bind(&reference.pat, value, scope),
        Pat::Tuple(tuple) => bind_all(tuple.elems.iter(), &value.items, scope),
        Pat::Slice(slice) => bind_all(slice.elems.iter(), &value.items, scope),
        _ => {}
    }
}

fn bind_all(patterns: impl Iterator<Item = &'static Pat>, values: &[Value], scope: &mut Scope) {
    for (i, pattern) in patterns.enumerate() {
        let value = match pattern {
            // `rest @ ..`
            Pat::Ident(rest) if rest.subpat.is_some() => {
                Value::list(values.get(i..).unwrap_or_default().to_vec())
            }
            _ => values.get(i).cloned().unwrap_or_default(),
        };
        bind(pattern, value, scope);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definitions_are_found_through_helpers_constants_and_loops() {
        let code = r#"
            use prometheus::Registry;
            const LEVEL: &str = "level";
            fn counter(name: &str, help: &str) -> Result<IntCounterVec> {
                IntCounterVec::new(Opts::new(format!("a_{name}"), help), &[LEVEL, "flow"])
            }
            fn new(registry: &Registry) {
                let name = |last: &str| format!("b_{last}");
                let all = Metrics { x: counter("total", "All.")?, y: IntGauge::new(name("now"), "Now.")? };
                for (name, help) in [("c", "C."), ("d", "D.")] {
                    text.family(name, "gauge", help);
                    text.sample(name, &[("node", node)], 1.0);
                }
            }
        "#;
        let metric = |kind: &str, labels: &[&str], help: &str| Metric {
            kind: kind.to_owned(),
            labels: labels.iter().map(ToString::to_string).collect(),
            help: help.to_owned(),
        };
        let expected = [
            ("a_total", metric("counter", &["level", "flow"], "All.")),
            ("b_now", metric("gauge", &[], "Now.")),
            ("c", metric("gauge", &["node"], "C.")),
            ("d", metric("gauge", &["node"], "D.")),
        ];
        assert_eq!(
            metrics_of(code).unwrap(),
            expected.map(|(name, metric)| (name.to_owned(), metric)).into()
        );
    }

    #[test]
    fn a_definition_that_cannot_be_evaluated_is_an_error() {
        let code =
            "use prometheus::IntGauge; fn new() { let gauge = IntGauge::new(read_name(), \"Help.\")?; }";
        assert!(metrics_of(code).unwrap_err().contains("only 0 definitions"));
    }
}
