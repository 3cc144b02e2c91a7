//! Size limits of files and functions.

use std::path::Path;

/// Maximum lines of a file, without its tests module.
const FILE_LINES_MAX: usize = 500;
/// Maximum lines of a function, signature and closing brace included.
const FUNCTION_LINES_MAX: usize = 70;
/// Marks a file that consists of a data table. It is exempt from the limits.
const TABLE_MARK: &str = "// A table of facts.";

/// A function in a file: its name, first line (from 1) and length in lines.
struct Function {
    name: String,
    line: usize,
    lines: usize,
}

fn code_of(text: &str) -> Vec<&str> {
    let lines: Vec<&str> = text.lines().collect();
    let tests = lines
        .windows(2)
        .position(|pair| pair[0].trim() == "#[cfg(test)]" && pair[1].starts_with("mod tests {"));
    lines[..tests.unwrap_or(lines.len())].to_vec()
}

fn is_test_file(path: &Path) -> bool {
    path.components().any(|part| part.as_os_str() == "tests") || path.ends_with("tests.rs")
}

fn function_name(line: &str) -> Option<String> {
    let mut words = line.trim_start().split(' ');
    loop {
        match words.next()? {
            "fn" => break,
            "pub" | "const" | "async" | "unsafe" | "extern" | "\"C\"" | "default" => {}
            word if word.starts_with("pub(") => {}
            _ => return None,
        }
    }
    let name = words.next()?;
    Some(name.split(['(', '<']).next()?.to_owned())
}

/// Finds functions by the layout that rustfmt gives them: a `fn` line, and a `}` with the same indentation.
fn functions(lines: &[&str]) -> Vec<Function> {
    let mut found = Vec::new();
    for (start, line) in lines.iter().enumerate() {
        let Some(name) = function_name(line) else { continue };
        if line.trim_end().ends_with(';') || line.trim_end().ends_with('}') {
            continue;
        }
        let indent = line.len() - line.trim_start().len();
        let closing = format!("{}}}", " ".repeat(indent));
        if let Some(length) = lines[start..].iter().position(|later| *later == closing) {
            found.push(Function { name, line: start + 1, lines: length + 1 });
        }
    }
    found
}

#[test]
fn files_and_functions_are_within_their_limits() {
    let mut too_long = Vec::new();
    for path in super::sources() {
        let text = std::fs::read_to_string(&path).expect("readable source");
        let shown = path.strip_prefix(super::root()).unwrap().display().to_string();
        let code = code_of(&text);
        let table = text.lines().any(|line| line == TABLE_MARK);
        if code.len() > FILE_LINES_MAX && !table && !is_test_file(&path) {
            too_long.push(format!("{shown}: {} lines", code.len()));
        }
        let long = functions(&code).into_iter().filter(|f| f.lines > FUNCTION_LINES_MAX && !table);
        too_long.extend(long.map(|f| format!("{shown}:{}: fn {} has {} lines", f.line, f.name, f.lines)));
    }
    assert!(too_long.is_empty(), "too long, split by responsibility:\n{}", too_long.join("\n"));
}

#[test]
fn long_functions_are_found() {
    let body = "    let x = 1;\n".repeat(80);
    let text = format!("impl A {{\n    pub async fn long(&self) {{\n{body}    }}\n}}\n");
    let found = functions(&code_of(&text));
    assert_eq!((found[0].name.as_str(), found[0].line, found[0].lines), ("long", 2, 82));
}

#[test]
fn modules_with_children_are_in_mod_rs() {
    let beside: Vec<_> =
        super::sources().into_iter().filter(|path| path.with_extension("").is_dir()).collect();
    assert!(beside.is_empty(), "move NAME.rs to NAME/mod.rs: {beside:?}");
}

#[test]
fn every_crate_has_documentation() {
    for path in super::sources().iter().filter(|path| path.ends_with("src/lib.rs")) {
        let text = std::fs::read_to_string(path).expect("readable source");
        assert!(text.starts_with("//!"), "{} has no crate documentation (//!)", path.display());
    }
}
