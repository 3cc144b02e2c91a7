//! Size of code in statements.
//!
//! Each of these counts as one: a statement, the last expression of a block, an item other than `use`, a match arm, a
//! closure, and each value of `let (a, b) = (x, y)`. An arm or a closure includes the first statement of its body, because
//! rustfmt adds and removes its braces according to the length of the line.
//!
//! A `let` that names a condition, such as `is_ready`, counts as nothing: the limits must not favour a dense expression.
//!
//! Each pair of braces is parsed alone, so that code inside of macros counts like any other.

use proc_macro2::{Delimiter, Group, Spacing, TokenStream, TokenTree};
use syn::parse::Parser;
use syn::{Block, Expr, Item, Pat, Stmt};

use crate::tokens::{is_braced, is_punct, is_word};

/// Size of a file.
#[derive(Default)]
pub struct Size {
    pub statements: usize,
    /// Name and statements of each function.
    pub functions: Vec<(String, usize)>,
}

impl Size {
    pub fn measure(file: TokenStream) -> Size {
        let mut size = Size::default();
        let outline = size.add_nested(file);
        size.statements += count_block(outline);
        size
    }

    /// Adds arms, closures and the contents of braces. Returns the outline: the tokens with empty braces and no attributes.
    fn add_nested(&mut self, code: TokenStream) -> TokenStream {
        let mut tokens = without_attributes(code);
        let bodies = body_positions(&tokens);
        self.statements += bodies.len();
        for at in 0..tokens.len() {
            let TokenTree::Group(group) = &tokens[at] else { continue };
            let before = self.statements;
            let mut outline = self.add_nested(group.stream());
            if group.delimiter() == Delimiter::Brace {
                let included = usize::from(bodies.contains(&at));
                self.statements += count_block(std::mem::take(&mut outline)).saturating_sub(included);
                if let Some(name) = function_name(&tokens[..at]) {
                    self.functions.push((name, self.statements - before));
                }
            }
            tokens[at] = Group::new(group.delimiter(), outline).into();
        }
        tokens.into_iter().collect()
    }
}

/// Removes attributes, which include doc comments.
fn without_attributes(code: TokenStream) -> Vec<TokenTree> {
    let mut kept = Vec::new();
    let mut tokens = code.into_iter();
    while let Some(token) = tokens.next() {
        if is_punct(&token, "#") {
            tokens.find(|token| !is_punct(token, "!"));
        } else {
            kept.push(token);
        }
    }
    kept
}

/// Returns the positions at which the bodies of arms and closures begin.
fn body_positions(tokens: &[TokenTree]) -> Vec<usize> {
    let mut positions = Vec::new();
    let mut is_in_parameters = false;
    for (at, token) in tokens.iter().enumerate() {
        if ends_with_arrow(&tokens[..=at]) || (is_in_parameters && is_punct(token, "|")) {
            positions.push(at + 1);
            is_in_parameters = false;
        } else if is_punct(token, "|") {
            is_in_parameters =
                positions.last() == Some(&at) || tokens[..at].last().is_none_or(precedes_operand);
        }
    }
    positions
}

fn ends_with_arrow(tokens: &[TokenTree]) -> bool {
    let [.., TokenTree::Punct(first), second] = tokens else { return false };
    first.as_char() == '=' && first.spacing() == Spacing::Joint && is_punct(second, ">")
}

/// Returns whether a `|` after this token opens a closure. Elsewhere it is an operator or a part of a pattern.
fn precedes_operand(token: &TokenTree) -> bool {
    is_punct(token, ",;:=&") || ["move", "async", "mut", "return"].iter().any(|word| is_word(token, word))
}

/// Returns the name of the function whose signature ends with the last token.
fn function_name(tokens: &[TokenTree]) -> Option<String> {
    let signature = tokens.rsplit(|token| is_braced(token) || is_punct(token, ";")).next()?;
    signature.windows(2).find_map(|pair| match pair {
        [keyword, TokenTree::Ident(name)] if is_word(keyword, "fn") => Some(name.to_string()),
        _ => None,
    })
}

fn count_block(outline: TokenStream) -> usize {
    match Block::parse_within.parse2(outline.clone()) {
        Ok(statements) => statements.iter().map(count_statement).sum(),
        // These are fields, arms, or the syntax of a macro.
        Err(_) => outline.into_iter().filter(|token| is_punct(token, ";")).count(),
    }
}

fn count_statement(statement: &Stmt) -> usize {
    match statement {
        Stmt::Item(Item::Use(_)) => 0,
        // The `..` of a struct pattern is parsed as a range.
        Stmt::Expr(Expr::Range(_), None) => 0,
        Stmt::Local(local) if names_condition(&local.pat) => 0,
        Stmt::Local(local) => local.init.as_ref().map_or(1, |init| count_bindings(&local.pat, &init.expr)),
        Stmt::Expr(Expr::Assign(assignment), _) => match (&*assignment.left, &*assignment.right) {
            (Expr::Tuple(_), Expr::Tuple(values)) => values.elems.len(),
            _ => 1,
        },
        _ => 1,
    }
}

fn names_condition(pattern: &Pat) -> bool {
    let Pat::Ident(binding) = pattern else { return false };
    let name = binding.ident.to_string();
    binding.mutability.is_none()
        && ["is_", "has_", "may_", "was_", "needs_"].iter().any(|prefix| name.starts_with(prefix))
}

/// Returns the number of `let` statements that `let PATTERN = VALUE` combines.
fn count_bindings(pattern: &Pat, value: &Expr) -> usize {
    let pairs = match (pattern, value) {
        (Pat::Type(typed), _) => return count_bindings(&typed.pat, value),
        (Pat::Tuple(patterns), Expr::Tuple(values)) => patterns.elems.iter().zip(&values.elems),
        (Pat::Slice(patterns), Expr::Array(values)) => patterns.elems.iter().zip(&values.elems),
        _ => return 1,
    };
    pairs.map(|(pattern, value)| count_bindings(pattern, value)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tokens::without_tests;

    fn count(body: &str) -> usize {
        Size::measure(without_tests(&format!("fn f() {{ {body} }}"))).functions[0].1
    }

    #[test]
    fn packed_and_unpacked_code_count_the_same() {
        for (packed, unpacked, expected) in [
            ("let (a, b) = (x, y);", "let a = x; let b = y;", 2),
            ("let (a, [b, c]): T = (x, [y, z]);", "let a = x; let b = y; let c = z;", 3),
            ("(a, b) = (x, y);", "a = x; b = y;", 2),
            ("all.for_each(|x| f(x));", "for x in all { f(x); }", 2),
            ("c.then(|| a).unwrap_or_else(|| b)", "if c { a } else { b }", 3),
            ("if a && b { f() }", "let is_due = a && b; if is_due { f() }", 2),
            ("o.map_or_else(|| a, |x| x)", "match o { None => a, Some(x) => x }", 3),
            (
                "select! { v = f() => { let (a, b) = (v, v); } }",
                "match f() { v => { let a = v; let b = v; } }",
                3,
            ),
            ("assert!(all.any(|x| { f(x); x }));", "all.any(|x| { f(x); x });", 3),
        ] {
            assert_eq!(count(packed), expected, "{packed}");
            assert_eq!(count(unpacked), expected, "{unpacked}");
        }
    }

    #[test]
    fn comments_and_line_breaks_cost_nothing() {
        for (short, long) in [
            ("let a = f(x).g();", "// a; b;\n/// c;\nlet a = f(\nx,\n)\n\n.g();"),
            ("f(move |x| g(x))", "f(move |x| {\ng(x)\n})"),
            ("match x { A => f(), B => () }", "match x {\nA => {\nf()\n}\nB => {}\n}"),
        ] {
            assert_eq!(count(short), count(long), "{long}");
        }
    }

    #[test]
    fn operators_patterns_and_strings_are_not_statements() {
        for one in
            ["a || b || c | d", "matches!(x, A | B { .. } | C)", "let (a, b) = f();", "f(\"a; |b| => c\")"]
        {
            assert_eq!(count(one), 1, "{one}");
        }
    }

    #[test]
    fn a_file_counts_its_items_but_not_its_imports_and_tests() {
        let text = "//! Doc.\nuse a::{b, c};\nimpl A { pub async fn m(&self, f: fn()) -> [u8; 1] { a(); b() } }\n\
            #[cfg(test)]\nmod tests { fn t() { a(); } }\nfn last() { a() }";
        let size = Size::measure(without_tests(text));
        assert_eq!(size.functions, [("m".to_owned(), 2), ("last".to_owned(), 1)]);
        assert_eq!(size.statements, 6);
    }
}
