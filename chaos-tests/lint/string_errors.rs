//! No new `Result<_, String>` in the product: a caller cannot tell such errors apart, and they lose their source.
//!
//! `string_errors.txt` has the number of existing ones in each crate. It must be exact, so that a removed one leaves no
//! room for a new one.

use std::collections::BTreeMap;
use std::path::Path;

use proc_macro2::{TokenStream, TokenTree};

use crate::tokens::{is_punct, is_test_file, is_word, without_tests};

const RECORD: &str = "chaos-tests/lint/string_errors.txt";

fn count(code: TokenStream) -> usize {
    let tokens: Vec<TokenTree> = code.into_iter().collect();
    let mut found = 0;
    for (at, token) in tokens.iter().enumerate() {
        if let TokenTree::Group(group) = token {
            found += count(group.stream());
        } else if is_word(token, "Result") && has_string_error(&tokens[at + 1..]) {
            found += 1;
        }
    }
    found
}

/// Returns whether the tokens begin with generic arguments of which the second is `String`.
fn has_string_error(tokens: &[TokenTree]) -> bool {
    let mut depth = 0;
    let mut is_second = false;
    for (at, token) in tokens.iter().enumerate().filter(|(_, token)| !is_punct(token, ":")) {
        if is_punct(token, "<") {
            depth += 1;
        } else if depth == 0 {
            break;
        } else if is_punct(token, ">") && !is_punct(&tokens[at - 1], "-") {
            depth -= 1;
        } else if depth == 1 && is_punct(token, ",") {
            is_second = true;
        } else if depth == 1 && is_second && is_word(token, "String") {
            return true;
        }
    }
    false
}

/// Returns the source directory of the file's crate; `None` if the file is not part of the product.
fn product_directory(file: &Path) -> Option<&Path> {
    let is_product = file.starts_with("src") || file.starts_with("cluster");
    let is_test = is_test_file(file) || file.to_string_lossy().ends_with("_tests.rs");
    if !is_product || is_test {
        return None;
    }
    file.ancestors().find(|dir| dir.ends_with("src"))
}

#[test]
fn no_result_with_a_string_error_is_added() {
    let mut counts = BTreeMap::<String, usize>::new();
    for path in super::sources() {
        let Some(dir) = product_directory(path.strip_prefix(super::root()).unwrap()) else { continue };
        let text = std::fs::read_to_string(&path).expect("readable source");
        if text.contains("Result") && text.contains("String") {
            *counts.entry(dir.display().to_string()).or_default() += count(without_tests(&text));
        }
    }
    counts.retain(|_, count| *count > 0);
    let total: usize = counts.values().sum();
    let found: String = counts.iter().map(|(dir, count)| format!("{dir} {count}\n")).collect();
    let recorded = std::fs::read_to_string(super::root().join(RECORD)).expect("readable record");
    let allowed: usize = recorded.split_whitespace().filter_map(|word| word.parse::<usize>().ok()).sum();
    assert!(
        total <= allowed,
        "`Result<_, String>` occurs {total} times, but {RECORD} allows {allowed}. Use an error type. Found:\n{found}"
    );
    assert!(
        found == recorded,
        "some `Result<_, String>` were moved or removed. Write this to {RECORD}:\n{found}"
    );
}

#[test]
fn only_errors_of_the_type_string_are_counted() {
    for (code, expected) in [
        ("fn f() -> Result<(), String> {}", 1),
        ("fn f(a: Result<\nMap<A, B>,\nstd::string::String,\n>) {}", 1),
        ("Result::<Box<dyn Fn() -> u8>, String>::Ok", 1),
        ("Result<Result<u8, String>, String>", 2),
        ("Result<String, Error>", 0),
        ("io::Result<Map<String, String>>", 0),
        ("Map<Result<u8>, String>", 0),
        ("Map<fmt::Result, String>", 0),
        ("\"Result<(), String>\" // Result<(), String>", 0),
    ] {
        assert_eq!(count(without_tests(code)), expected, "{code}");
    }
}
