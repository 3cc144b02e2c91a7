//! Forms of code of which the product gets no more.
//!
//! `discouraged.txt` has their present numbers. They must be exact, so that a removed one leaves no room for a new one.

use std::path::Path;

use proc_macro2::{TokenStream, TokenTree};

use crate::tokens::{is_punct, is_test_file, is_word, without_tests};

const RECORD: &str = "chaos-tests/lint/discouraged.txt";
/// Directories that have none of the forms.
const CLEAN: [&str; 5] = [
    "src",
    "cluster/additions/rehearse",
    "cluster/additions/volumes",
    "cluster/node/file-tree",
    "cluster/node/volume-data",
];

/// Returns whether tokens begin with a form.
type Matcher = fn(&[TokenTree]) -> bool;

/// Each form, and what to write instead.
const FORMS: [(&str, Matcher, &str); 3] = [
    ("Result<_, String>", is_string_error, "use an error type: a caller cannot tell strings apart"),
    (".filter(|_| ...)", is_hidden_condition, "name the condition, and use `if`"),
    ("|own|", is_unnamed_argument, "call the argument by its noun"),
];

fn count(code: TokenStream, matches: Matcher) -> usize {
    let tokens: Vec<TokenTree> = code.into_iter().collect();
    let count_at = |at: usize| match &tokens[at] {
        TokenTree::Group(group) => count(group.stream(), matches),
        _ => usize::from(matches(&tokens[at..])),
    };
    (0..tokens.len()).map(count_at).sum()
}

fn is_string_error(tokens: &[TokenTree]) -> bool {
    is_word(&tokens[0], "Result") && has_string_error(&tokens[1..])
}

fn is_hidden_condition(tokens: &[TokenTree]) -> bool {
    let [method, TokenTree::Group(arguments), ..] = tokens else { return false };
    is_word(method, "filter") && is_closure_of(&Vec::from_iter(arguments.stream()), "_")
}

fn is_unnamed_argument(tokens: &[TokenTree]) -> bool {
    is_closure_of(tokens, "own")
}

fn is_closure_of(tokens: &[TokenTree], argument: &str) -> bool {
    matches!(tokens, [open, name, close, ..] if is_punct(open, "|") && is_word(name, argument) && is_punct(close, "|"))
}

/// Returns whether the tokens begin with generic arguments of which the second is `String` or `&str`.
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
        } else if depth == 1 && is_second && (is_word(token, "String") || is_word(token, "str")) {
            return true;
        }
    }
    false
}

fn is_product(file: &Path) -> bool {
    let is_test = is_test_file(file) || file.to_string_lossy().ends_with("_tests.rs");
    (file.starts_with("src") || file.starts_with("cluster")) && !is_test
}

#[test]
fn no_discouraged_form_is_added() {
    let mut counts = [0; FORMS.len()];
    for path in super::sources().iter().filter(|path| is_product(path.strip_prefix(super::root()).unwrap())) {
        let code = without_tests(&std::fs::read_to_string(path).expect("readable source"));
        let is_clean = CLEAN.iter().any(|dir| path.starts_with(super::root().join(dir)));
        for (total, (form, matches, advice)) in counts.iter_mut().zip(FORMS) {
            let found = count(code.clone(), matches);
            assert!(found == 0 || !is_clean, "{} has `{form}`: {advice}", path.display());
            *total += found;
        }
    }
    let recorded = std::fs::read_to_string(super::root().join(RECORD)).expect("readable record");
    for (found, (form, _, advice)) in counts.into_iter().zip(FORMS) {
        let line = recorded.lines().find_map(|line| line.strip_suffix(form)).expect("a line for each form");
        let allowed: usize = line.trim().parse().expect("a number");
        assert!(found <= allowed, "`{form}` occurs {found} times, but {RECORD} allows {allowed}: {advice}");
        assert!(found == allowed, "`{form}` occurs only {found} times: write that to {RECORD}");
    }
}

#[test]
fn closures_are_told_apart_by_their_arguments() {
    let code = without_tests("a.filter(|_| b).filter(|c| d).map(|_| e)");
    assert_eq!(count(code, is_hidden_condition), 1);
    assert_eq!(count(without_tests("a.any(|own| own.b).any(|owner| c)"), is_unnamed_argument), 1);
}

#[test]
fn only_errors_of_the_type_string_are_counted() {
    for (code, expected) in [
        ("fn f() -> Result<(), String> {}", 1),
        ("fn f(a: Result<\nMap<A, B>,\nstd::string::String,\n>) {}", 1),
        ("Result::<Box<dyn Fn() -> u8>, String>::Ok", 1),
        ("Result<Result<u8, String>, String>", 2),
        ("Result<u8, &'static str>", 1),
        ("Result<String, Error>", 0),
        ("io::Result<Map<String, String>>", 0),
        ("Map<Result<u8>, String>", 0),
        ("Map<fmt::Result, String>", 0),
        ("\"Result<(), String>\" // Result<(), String>", 0),
    ] {
        assert_eq!(count(without_tests(code), is_string_error), expected, "{code}");
    }
}
