//! Replaces `import` with the lines of files and snippets.

use std::collections::{BTreeMap, BTreeSet};

use crate::files::{CUSTOM, Files, MAIN, key_of};
use crate::syntax::{self, Directive, MAX_WORDS, Problem};

/// Maximum number of imports around a line.
const MAX_DEPTH: usize = 4;
/// Maximum number of regular expressions.
const MAX_PATTERNS: usize = 200;
/// Maximum number of bytes that are read, with each file as often as it is imported.
const MAX_BYTES: usize = 4 << 20;
/// The configuration of a cluster that has only `coredns-custom`.
const DEFAULT: &str = ".:53 {
    import custom/*.override
    forward . /etc/resolv.conf
    cache 30
}
import custom/*.server";

/// Returns the top level of the Corefile, without imports.
pub fn expand(files: &Files, warnings: &mut Vec<Problem>) -> Result<Vec<Directive>, Problem> {
    let custom: Vec<&String> = files.keys().filter(|key| key.starts_with(CUSTOM)).collect();
    let text = files.get(MAIN).map_or(if custom.is_empty() { "" } else { DEFAULT }, String::as_str);
    let mut importer =
        Importer { files, snippets: BTreeMap::new(), used: BTreeSet::new(), words: 0, patterns: 0, bytes: 0 };
    let all = importer.expand(syntax::parse(MAIN, text)?, 0, warnings)?;
    for key in custom.into_iter().filter(|key| !importer.used.contains(*key)) {
        let message = match key.rsplit_once('.') {
            Some((_, ending @ ("server" | "override"))) => format!("it is ignored: the Corefile has no `import /etc/coredns/custom/*.{ending}`"),
            _ => "it is ignored: name it NAME.server for server blocks, or NAME.override for lines of the main block".to_owned(),
        };
        warnings.push(Problem { file: key.clone(), line: 1, message });
    }
    Ok(all)
}

struct Importer<'f> {
    files: &'f Files,
    /// Blocks named `(NAME)`.
    snippets: BTreeMap<String, Vec<Directive>>,
    /// Files that a line has named.
    used: BTreeSet<String>,
    words: usize,
    patterns: usize,
    bytes: usize,
}

impl Importer<'_> {
    fn expand(
        &mut self,
        lines: Vec<Directive>,
        depth: usize,
        warnings: &mut Vec<Problem>,
    ) -> Result<Vec<Directive>, Problem> {
        let mut all = Vec::new();
        for mut line in lines {
            self.count(&line)?;
            let block = std::mem::take(&mut line.block);
            match line.words()[..] {
                ["import", _] if depth == MAX_DEPTH => {
                    return Err(line.problem("imports are nested too deeply"));
                }
                ["import", pattern] => {
                    let imported = self.import(&line, pattern, warnings)?;
                    all.extend(self.expand(imported, depth + 1, warnings)?);
                }
                [name] if name.starts_with('(') && name.ends_with(')') => {
                    self.snippets.insert(name.trim_matches(['(', ')']).to_owned(), block);
                }
                ref words => {
                    self.used.extend(
                        words.get(1).filter(|_| words[0] == "hosts").map(|path| key_of(path).to_owned()),
                    );
                    line.block = self.expand(block, depth, warnings)?;
                    all.push(line);
                }
            }
        }
        Ok(all)
    }

    fn count(&mut self, line: &Directive) -> Result<(), Problem> {
        let words = line.words();
        self.words += words.len();
        self.patterns += words.iter().filter(|word| matches!(**word, "regex" | "match")).count();
        match (self.words > MAX_WORDS, self.patterns > MAX_PATTERNS) {
            (true, _) => Err(line.problem(format!("more than {MAX_WORDS} words"))),
            (_, true) => Err(line.problem(format!("more than {MAX_PATTERNS} regular expressions"))),
            _ => Ok(()),
        }
    }

    /// A pattern with `*` may match no file.
    fn import(
        &mut self,
        line: &Directive,
        pattern: &str,
        warnings: &mut Vec<Problem>,
    ) -> Result<Vec<Directive>, Problem> {
        if let Some(snippet) = self.snippets.get(pattern) {
            return Ok(snippet.clone());
        }
        let pattern = key_of(pattern);
        let is_match = |key: &str| match pattern.split_once('*') {
            Some((start, end)) => key
                .strip_prefix(start)
                .and_then(|rest| rest.strip_suffix(end))
                .is_some_and(|rest| !rest.contains('/')),
            None => key == pattern,
        };
        let mut lines = Vec::new();
        let mut is_found = false;
        self.bytes += self.files.len();
        for (key, text) in self.files.iter().filter(|(key, _)| is_match(key)) {
            self.bytes += text.len();
            if self.bytes <= MAX_BYTES {
                lines.extend(syntax::parse(key, text)?);
            }
            is_found = true;
            self.used.insert(key.clone());
        }
        if self.bytes > MAX_BYTES {
            return Err(line.problem(format!("the imports have more than {MAX_BYTES} bytes")));
        }
        if !is_found && (!pattern.contains('*') || pattern.starts_with('/')) {
            warnings.push(line.problem(format!(
                "{pattern} is ignored: only keys of the ConfigMaps coredns and coredns-custom can be imported"
            )));
        }
        Ok(lines)
    }
}
