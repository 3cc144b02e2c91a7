//! Shows the parts of a free text that are messages of the program, or known names.
//!
//! A message is a string literal of the source, split at its placeholders. So the value of a placeholder is hidden, unless it is a
//! message itself, a known name, an address or a time. A single word of a message, or a short number, could as well be a
//! password: it is shown only beside one of those.

use std::collections::{BTreeSet, HashSet};
use std::ops::{Bound, Range};
use std::sync::LazyLock;

use regex::Regex;

use crate::list::{self, LIST, Source};
use crate::{Filter, HIDDEN};

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("valid pattern")
}

static WORD: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?-u)[\w-]*\w[\w-]*(?:\.[\w-]+)*"));
static PLACEHOLDER: LazyLock<Regex> = LazyLock::new(|| pattern(r"\{[^{} ]*\}"));
static ADDRESS_OR_TIME: LazyLock<Regex> = LazyLock::new(|| {
    let addresses = r"(?:\d{1,3}(?:\.\d{1,3}){3}|\[[0-9a-f:]*::[0-9a-f:]*\])(?::\d{1,5})?";
    pattern(&format!(r"(?-u){addresses}|\d{{4}}-\d\d-\d\d(?:[T ][\d:.]{{5,18}}Z?)?"))
});
static SHORT_NUMBER: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"(?-u)^-?(?:\d{1,3}(?:\.\d{1,3})?|\d{1,5}(?:\.\d{1,3})?(?:[KMGT]i|[mhs]|ms|m\d\d?s))$")
});

/// How sure it is that a part of a text is no secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    None,
    Weak,
    Strong,
}

#[derive(Default)]
pub struct Messages {
    /// Parts with several words, from their first word to their last one.
    phrases: BTreeSet<String>,
    /// Parts with one word, with the characters beside it.
    words: HashSet<String>,
}

impl Messages {
    fn new(literals: &HashSet<&'static str>) -> Self {
        let mut messages = Self::default();
        literals.iter().chain(&LIST.messages).for_each(|literal| messages.add(literal));
        for code in 1..=133 {
            messages.add(&std::io::Error::from_raw_os_error(code).to_string());
        }
        for resource in kinds::ResourceSet::builtin().iter() {
            messages.words.extend([&resource.kind, &resource.plural].map(String::clone));
            messages
                .words
                .extend([resource.kind.to_lowercase(), format!("{}.{}", resource.plural, resource.group)]);
        }
        messages
    }

    fn add(&mut self, literal: &str) {
        // Lower-case literals without spaces are keys, and some are common passwords.
        let is_message =
            literal.contains(' ') || literal.starts_with(|first: char| first.is_ascii_uppercase());
        for part in PLACEHOLDER.split(literal) {
            match &Vec::from_iter(WORD.find_iter(part))[..] {
                [first, .., last] => _ = self.phrases.insert(part[first.start()..last.end()].to_owned()),
                [word] if is_message => _ = self.words.insert(surroundings(part, word.range())[3].to_owned()),
                _ => {}
            }
        }
    }
}

/// Returns a word alone, with the character before it, with that after it, and with both.
fn surroundings(text: &str, Range { start, end }: Range<usize>) -> [&str; 4] {
    let (before, after) =
        (text.floor_char_boundary(start.saturating_sub(1)), text.ceil_char_boundary(end + 1));
    [&text[start..end], &text[before..end], &text[start..after], &text[before..after]]
}

/// Returns the end of the longest entry that begins with the first word, and ends with any of them.
fn longest(entries: &BTreeSet<String>, text: &str, words: &[Range<usize>]) -> Option<usize> {
    let mut found = None;
    for word in words {
        let start = &text[words[0].start..word.end];
        match entries.range::<str, _>((Bound::Included(start), Bound::Unbounded)).next() {
            Some(entry) if entry == start => found = Some(word.end),
            Some(entry) if entry.starts_with(start) => {}
            _ => break,
        }
    }
    found
}

impl Filter {
    /// Lets texts show a name.
    pub fn learn_name(&mut self, name: &str) {
        if list::is_name(name) {
            self.insert_name(name);
        }
    }

    pub(crate) fn insert_name(&mut self, name: &str) {
        let name = name.trim_matches(|character: char| !character.is_ascii_alphanumeric());
        if name.contains(char::is_alphabetic) && !self.names.contains(name) {
            self.names.insert(name.to_owned());
        }
    }

    /// Returns the shareable version of a text.
    pub fn text(&self, text: &str) -> String {
        Vec::from_iter(text.split('\n').map(|line| self.line(line))).join("\n")
    }

    /// Shows or hides each piece between spaces as a whole, so that no part of a URL or a key gets through.
    fn line(&self, line: &str) -> String {
        let evidence = self.evidence(line);
        let mut start = 0;
        let pieces = Vec::from_iter(line.split(' ').map(|piece| {
            let own = &evidence[start..start + piece.len()];
            start += piece.len() + 1;
            (piece, evidence_of_piece(piece, own))
        }));
        let mut shown = Vec::new();
        for run in pieces.chunk_by(|(_, a), (_, b)| (*a == Evidence::None) == (*b == Evidence::None)) {
            if line.is_empty() || run.iter().any(|(_, found)| *found == Evidence::Strong) {
                shown.extend(run.iter().map(|(piece, _)| *piece));
            } else if shown.last() != Some(&HIDDEN) {
                shown.push(HIDDEN);
            }
        }
        shown.join(" ")
    }

    /// Returns the evidence for each byte.
    fn evidence(&self, line: &str) -> Vec<Evidence> {
        let Messages { phrases, words: single_words } =
            self.messages.get_or_init(|| Messages::new(&self.literals));
        let words = Vec::from_iter(WORD.find_iter(line).map(|word| word.range()));
        let mut evidence = vec![Evidence::None; line.len()];
        let mut raise = |range: Range<usize>, level: Evidence| {
            evidence[range].iter_mut().for_each(|byte| *byte = level.max(*byte))
        };
        ADDRESS_OR_TIME.find_iter(line).for_each(|found| raise(found.range(), Evidence::Strong));
        for (index, word) in words.iter().enumerate() {
            let ends = [phrases, &self.names].map(|entries| longest(entries, line, &words[index..]));
            ends.into_iter().flatten().for_each(|end| raise(word.start..end, Evidence::Strong));
            let forms = surroundings(line, word.clone());
            let is_key = forms[2].ends_with('=') && list::form(Source::Program, "", forms[0]).is_some();
            if is_key
                || SHORT_NUMBER.is_match(forms[0])
                || forms.iter().any(|form| single_words.contains(*form))
            {
                raise(word.clone(), Evidence::Weak);
            }
        }
        evidence
    }
}

/// A piece has no evidence if a letter or digit has none, or if it has more than a little punctuation without any.
fn evidence_of_piece(piece: &str, evidence: &[Evidence]) -> Evidence {
    const MAX_PUNCTUATION: usize = 8;
    let unknown = piece.bytes().zip(evidence).filter(|(_, found)| **found == Evidence::None);
    let unknown = Vec::from_iter(unknown.map(|(byte, _)| byte));
    let best = evidence.iter().copied().max().unwrap_or(Evidence::None);
    let limit = if best == Evidence::None { 2 } else { MAX_PUNCTUATION };
    match unknown.len() <= limit && unknown.iter().all(|byte| b"\"'`()[]{}<>,.:;/\\=+-%|?#".contains(byte)) {
        true => best.max(Evidence::Weak),
        false => Evidence::None,
    }
}
