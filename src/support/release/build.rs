//! Build script: gives the program the commit from which it is built, and the string literals of its source.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

fn main() {
    println!("cargo:rerun-if-env-changed=TRIREME_COMMIT");
    // Written with every commit and checkout.
    if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"]) {
        println!("cargo:rerun-if-changed={log}");
    }
    // Packagers, who build without a repository, set the variable.
    let commit = std::env::var("TRIREME_COMMIT").ok().or_else(|| git(&["rev-parse", "--short=7", "HEAD"]));
    let version = std::env::var("CARGO_PKG_VERSION").expect("set by cargo");
    let release = commit.map_or(version.clone(), |commit| format!("{version}+{commit}"));
    println!("cargo:rustc-env=TRIREME_RELEASE={release}");
    let crates = entries(Path::new("cluster")).into_iter().flat_map(|layer| entries(&layer));
    let mut literals = BTreeSet::new();
    for dir in crates.map(|dir| dir.join("src")).chain(["src".into()]).filter(|dir| dir.is_dir()) {
        println!("cargo:rerun-if-changed={}", dir.display());
        collect_literals(&dir, &mut literals);
    }
    let file = Path::new(&std::env::var_os("OUT_DIR").expect("set by cargo")).join("literals.txt");
    std::fs::write(file, Vec::from_iter(literals).join("\n")).expect("write the literals");
}

/// Returns the entries of a directory; none for a file.
fn entries(dir: &Path) -> Vec<PathBuf> {
    dir.read_dir().into_iter().flatten().map(|entry| entry.expect("a readable directory").path()).collect()
}

/// Adds the lines of all string literals outside of tests.
fn collect_literals(path: &Path, literals: &mut BTreeSet<String>) {
    if path.file_stem().is_some_and(|name| name == "tests" || name == "testing") {
        return;
    }
    entries(path).iter().for_each(|entry| collect_literals(entry, literals));
    if path.extension().is_some_and(|extension| extension == "rs") {
        let source = std::fs::read_to_string(path).expect("a readable source");
        let mut rest = source.split("\nmod tests {").next().unwrap_or_default();
        while let Some(at) = rest.find(['"', '\'', '/']) {
            let (literal, after) = next_token(&rest[..at], &rest[at..]);
            literals
                .extend(literal.lines().filter(|line| line.contains(char::is_alphabetic)).map(str::to_owned));
            rest = after;
        }
    }
}

/// Reads the string, character or comment at the start of `text`. Returns the content of a string, and the text after the token.
fn next_token<'t>(before: &str, text: &'t str) -> (String, &'t str) {
    let Some(content) = text.strip_prefix('"') else {
        let length = match text.as_bytes() {
            [b'/', b'/', ..] => text.find('\n').unwrap_or(text.len()),
            [b'\'', b'\\', _, b'\'', ..] => 4,
            [b'\'', _, b'\'', ..] => 3,
            _ => 1,
        };
        return (String::new(), &text[length..]);
    };
    if let Some(prefix) = before.trim_end_matches('#').strip_suffix('r') {
        let end = format!("\"{}", &before[prefix.len() + 1..]);
        let (literal, after) = content.split_once(&end).unwrap_or_default();
        return (literal.to_owned(), after);
    }
    let (mut literal, mut characters) = (String::new(), content.chars());
    while let Some(character) = characters.next().filter(|character| *character != '"') {
        match (character == '\\').then(|| characters.next()).flatten() {
            None => literal.push(character),
            Some('\n') => characters = characters.as_str().trim_start().chars(),
            Some('n' | 'r' | 't') => literal.push('\n'),
            Some(escaped) => literal.push(escaped),
        }
    }
    (literal, characters.as_str())
}

/// Returns the output of a git command; `None` outside of a repository.
fn git(arguments: &[&str]) -> Option<String> {
    let output =
        Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    let text = String::from_utf8(output.stdout).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}
