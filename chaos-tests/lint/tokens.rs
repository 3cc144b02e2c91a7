//! Source files as tokens, for rules that must not depend on layout, comments or the contents of strings.

use std::path::Path;

use proc_macro2::{TokenStream, TokenTree};

/// Beginning of the tests module of a file.
pub const TESTS_MODULE: &str = "\n#[cfg(test)]\nmod tests {";

/// Returns the tokens of a file without its tests module. Panics if the text is not Rust.
pub fn without_tests(text: &str) -> TokenStream {
    let Some((before, rest)) = text.split_once(TESTS_MODULE) else { return parse(text) };
    let after = parse(&format!("{{{rest}")).into_iter().skip(1);
    parse(before).into_iter().chain(after).collect()
}

fn parse(text: &str) -> TokenStream {
    text.parse().expect("valid tokens")
}

/// Returns whether a file has only tests. `path` is relative to the repository.
pub fn is_test_file(path: &Path) -> bool {
    path.iter().any(|part| part == "tests") || path.ends_with("tests.rs")
}

/// Returns whether the token is one of these punctuation characters.
pub fn is_punct(token: &TokenTree, characters: &str) -> bool {
    matches!(token, TokenTree::Punct(punct) if characters.contains(punct.as_char()))
}

pub fn is_word(token: &TokenTree, word: &str) -> bool {
    matches!(token, TokenTree::Ident(ident) if ident == word)
}
