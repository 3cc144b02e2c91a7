//! Import cycles: modules of one directory must not import each other in a cycle.
//!
//! Only siblings are compared: an import from `a/b.rs` to `c/d.rs` counts as one from `a` to `c`. An item that the
//! crate's root file defines counts as an import of that file, which imports all modules.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use regex::Regex;

/// Path of a module inside its crate; the root has none.
type Module = Vec<String>;
/// Edges between the children of a module.
type Edges = BTreeMap<Module, BTreeSet<(String, String)>>;

/// Name of the crate's root file in a cycle.
const ROOT_FILE: &str = "(root file)";

/// Imports of one module.
#[derive(Default)]
struct Imports {
    /// Paths in `use` items and inline paths that begin with `crate`, `self` or `super`.
    paths: Vec<Vec<String>>,
    /// Re-exported names and their paths.
    exports: BTreeMap<String, Vec<String>>,
    /// Children whose files are elsewhere (`#[path]`).
    included: BTreeSet<String>,
}

/// Removes comments, strings and the tests module.
fn code_only(text: &str) -> String {
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    // One pass, since a string may contain `//`, and a comment or a character may be a quote.
    static TEXTS: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r##"(?s)//[^\n]*|'\\?"'|r#".*?"#|"(?:[^"\\]|\\.)*""##).unwrap());
    TEXTS.replace_all(text, " ").into_owned()
}

/// Returns the path and the visible name of each leaf of a use tree such as `a::{b, c::{d as e}}`.
fn leaves(prefix: &[String], tree: &str, found: &mut Vec<(Vec<String>, String)>) {
    let mut depth = 0;
    let mut start = 0;
    let mut parts = Vec::new();
    for (at, c) in tree.char_indices() {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                parts.push(&tree[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(&tree[start..]);
    for part in parts.into_iter().map(str::trim).filter(|part| !part.is_empty()) {
        let (path, rest) = match part.split_once('{') {
            Some((path, rest)) => (path, rest.rsplit_once('}').map(|(inner, _)| inner)),
            None => (part, None),
        };
        let (path, alias) = path.split_once(" as ").map_or((path, None), |(path, alias)| (path, Some(alias)));
        let segments =
            path.split("::").map(str::trim).filter(|segment| !segment.is_empty() && *segment != "self");
        let starts_here = prefix.is_empty() && path.trim_start().starts_with("self::");
        let own = starts_here.then(|| "self".to_owned());
        let path: Vec<String> =
            prefix.iter().cloned().chain(own).chain(segments.map(str::to_owned)).collect();
        match rest {
            Some(inner) => leaves(&path, inner, found),
            None => {
                let name = alias.map(|alias| alias.trim().to_owned()).or_else(|| path.last().cloned());
                found.push((path, name.unwrap_or_default()));
            }
        }
    }
}

fn imports(text: &str) -> Imports {
    let code = code_only(text);
    static USES: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"(?s)(pub(?:\([^)]*\))?\s+)?\buse\s+([^;]+);").unwrap());
    static INLINE: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\b(?:crate|self|super)(?:::\w+)+").unwrap());
    static INCLUDED: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"#\[path [^;]*mod (\w+);").unwrap());
    let included = INCLUDED.captures_iter(&code).map(|module| module[1].to_owned()).collect();
    let mut imports = Imports { included, ..Imports::default() };
    for item in USES.captures_iter(&code) {
        let mut found = Vec::new();
        leaves(&[], &item[2], &mut found);
        for (path, name) in found {
            if item.get(1).is_some() {
                imports.exports.insert(name, path.clone());
            }
            imports.paths.push(path);
        }
    }
    let paths = INLINE.find_iter(&code).map(|path| path.as_str().split("::").map(str::to_owned).collect());
    imports.paths.extend(paths);
    imports
}

/// Returns the files of each crate, by the directory of its `lib.rs` or `main.rs`. Crates in `cluster/*/tests` are left out.
fn crates() -> BTreeMap<PathBuf, Vec<PathBuf>> {
    let mut crates = BTreeMap::<_, Vec<_>>::new();
    let is_root = |dir: &&Path| dir.join("lib.rs").exists() || dir.join("main.rs").exists();
    for path in super::sources() {
        let Some(dir) = path.ancestors().find(is_root) else { continue };
        // A program beside a library is a crate of one file.
        let is_program = path.ends_with("main.rs") && dir.join("lib.rs").exists();
        let is_left_out = dir.starts_with(super::root().join("cluster")) && !dir.ends_with("src");
        if !is_program && !is_left_out {
            crates.entry(dir.to_owned()).or_default().push(path);
        }
    }
    crates
}

/// Returns the modules of the crate in `src`, without those for unit tests.
fn modules(src: &Path, files: &[PathBuf]) -> BTreeMap<Module, Imports> {
    let module = |path: &PathBuf| {
        let relative = path.strip_prefix(src).unwrap().with_extension("");
        let mut module: Module = relative.iter().map(|part| part.to_string_lossy().into_owned()).collect();
        if module.last().is_some_and(|last| last == "mod" || last == "lib" || last == "main") {
            module.pop();
        }
        let is_test = module.iter().any(|part| part == "tests" || part == "testing");
        (!is_test).then(|| (module, imports(&std::fs::read_to_string(path).expect("readable source"))))
    };
    files.iter().filter_map(module).collect()
}

/// Returns the module that defines the item at a path, seen from `from`; `None` if it is in another crate.
fn definer(
    modules: &BTreeMap<Module, Imports>,
    from: &Module,
    path: &[String],
    hops: usize,
) -> Option<Module> {
    let mut at = from.clone();
    let mut rest = path;
    match path.first()?.as_str() {
        "crate" => (at, rest) = (Vec::new(), &path[1..]),
        "self" => rest = &path[1..],
        "super" => {
            while rest.first().is_some_and(|segment| segment == "super") {
                at.pop()?;
                rest = &rest[1..];
            }
        }
        first => {
            let child: Module = from.iter().cloned().chain([first.to_owned()]).collect();
            modules.get(&child)?;
        }
    }
    while let Some(segment) = rest.first() {
        let child: Module = at.iter().cloned().chain([segment.clone()]).collect();
        if !modules.contains_key(&child) {
            if modules[&at].included.contains(segment) {
                return Some(child);
            }
            let export = modules[&at].exports.get(segment).filter(|_| hops < 8);
            return export.and_then(|path| definer(modules, &at, path, hops + 1)).or(Some(at));
        }
        (at, rest) = (child, &rest[1..]);
    }
    Some(at)
}

fn edges(modules: &BTreeMap<Module, Imports>) -> Edges {
    let mut edges = Edges::new();
    for (from, imports) in modules {
        for path in &imports.paths {
            let Some(to) = definer(modules, from, path, 0) else { continue };
            let shared = from.iter().zip(&to).take_while(|(a, b)| a == b).count();
            let parent = from[..shared].to_vec();
            let a = from.get(shared);
            let b = to.get(shared);
            let (Some(a), b) = (a.map(String::as_str), b.map(String::as_str)) else {
                if let (None, Some(b), 0) = (a, b, shared) {
                    edges.entry(parent).or_default().insert((ROOT_FILE.to_owned(), b.to_owned()));
                }
                continue;
            };
            if let Some(b) = b.or((shared == 0).then_some(ROOT_FILE)) {
                edges.entry(parent).or_default().insert((a.to_owned(), b.to_owned()));
            }
        }
    }
    edges
}

/// Returns the names that can be reached from `start`.
fn reachable<'e>(edges: &'e BTreeSet<(String, String)>, start: &'e str) -> BTreeSet<&'e str> {
    let mut found = BTreeSet::new();
    let mut open = vec![start];
    while let Some(name) = open.pop() {
        for (_, next) in edges.iter().filter(|(from, _)| from == name) {
            if found.insert(next.as_str()) {
                open.push(next);
            }
        }
    }
    found
}

/// Returns the modules in cycles, as `parent: a b c`.
fn cycles(src: &Path, files: &[PathBuf]) -> Vec<String> {
    let mut cycles = BTreeSet::new();
    for (parent, edges) in edges(&modules(src, files)) {
        let names: BTreeSet<&str> = edges.iter().map(|(from, _)| from.as_str()).collect();
        let reach: BTreeMap<&str, BTreeSet<&str>> =
            names.iter().map(|name| (*name, reachable(&edges, name))).collect();
        for name in names.iter().filter(|name| reach[**name].contains(**name)) {
            let members =
                reach[name].iter().filter(|other| reach.get(**other).is_some_and(|r| r.contains(name)));
            let members: Vec<&str> = members.copied().collect();
            cycles.insert(format!("{}: {}", parent.join("::"), members.join(" ")));
        }
    }
    cycles.into_iter().collect()
}

#[test]
fn modules_do_not_import_each_other_in_cycles() {
    let mut found = Vec::new();
    for (src, files) in crates() {
        let shown = src.strip_prefix(super::root()).unwrap().display().to_string();
        found.extend(cycles(&src, &files).into_iter().map(|cycle| format!("{shown} {cycle}")));
    }
    assert!(found.is_empty(), "modules that import each other; move what they share:\n{}", found.join("\n"));
}

#[test]
fn tests_and_benchmarks_are_covered() {
    let crates = crates();
    for (dir, file) in [
        ("src", "main.rs"),
        ("cluster/shared/api/src", "lib.rs"),
        ("benches/src", "api/mod.rs"),
        ("chaos-tests", "sim/mod.rs"),
        ("chaos-tests/e2e", "cluster/mod.rs"),
    ] {
        let dir = super::root().join(dir);
        assert!(crates[&dir].contains(&dir.join(file)), "{} lacks {file}", dir.display());
    }
}

#[test]
fn a_url_or_a_quote_hides_no_import() {
    let found = imports("f(\"http://a\"); crate::a::f('\"'); crate::b::f(\"crate::c\");");
    assert_eq!(found.paths, [["crate", "a", "f"], ["crate", "b", "f"]]);
}

#[test]
fn a_cycle_through_a_re_export_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
    write("lib.rs", "mod a;\nmod b;\npub use a::Thing;\n");
    write("a.rs", "use crate::b::{self, other};\npub struct Thing;\n");
    write("b.rs", "pub fn other(_: &crate::Thing) {}\n// use crate::c::None;\n");
    let modules = ["lib", "a", "b"].map(|name| {
        let text = std::fs::read_to_string(dir.path().join(format!("{name}.rs"))).unwrap();
        let module = if name == "lib" { Vec::new() } else { vec![name.to_owned()] };
        (module, imports(&text))
    });
    let edges = edges(&modules.into_iter().collect());
    let pair = |a: &str, b: &str| (a.to_owned(), b.to_owned());
    let root = pair(ROOT_FILE, "a");
    assert_eq!(edges[&Vec::new()], BTreeSet::from([root, pair("a", "b"), pair("b", "a")]));
}
