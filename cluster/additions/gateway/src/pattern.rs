//! Regular expressions of Ingresses and routes, with limits on the work of compiling and of matching them.

use crate::text::{Parse, Text, quoted};
use fancy_regex::{BytesMode, Expr};
use parking_lot::Mutex;
use regex_automata::{meta, util::syntax};
use rustix::time::{ClockId, clock_gettime};
use std::{
    collections::HashMap,
    ops::{Deref, Range},
    sync::{Arc, LazyLock},
    time::Duration,
};

const LENGTH: usize = 4096;
/// Memory of one compiled expression, and of the cache that each thread fills while it matches.
const COMPILED_BYTES: usize = 1 << 20;
const TOO_LARGE: &str = "compiled, it exceeds the limit of";
const CACHE_BYTES: usize = 64 << 10;
/// Limits of expressions with look-around, which need backtracking. Their memory is an estimate.
const LOOK_AROUND_LENGTH: usize = 512;
const LOOK_AROUND_BYTES: usize = 128 << 10;
const LOOK_AROUND_INPUT: usize = 1024;
const BACKTRACKS: usize = 10_000;
/// Most steps of one match in the worst case: states of the automaton times bytes of input.
const STEPS: usize = 20_000_000;
/// Bytes that are compiled in a unit of `api::formats::pattern::estimate`.
const BYTES_PER_WORK: usize = 5;
const BYTES_PER_STATE: usize = 64;
/// CPU time for the matches of one request.
const MATCHING_TIME: Duration = Duration::from_millis(100);

/// An expression in the syntax of RE2, for Gateway API and for header values.
pub type Pattern = Text<Re2>;
/// The path of an Ingress as nginx's `location ~* "^PATH"` reads it: it matches decoded bytes and ignores ASCII case.
pub type Location = Text<Pcre>;

#[derive(Clone)]
pub struct Re2(Arc<Matcher>);
#[derive(Clone)]
pub struct Pcre(Arc<Matcher>);

pub enum Matcher {
    /// A prefix in which `.` matches any byte.
    Literal(Vec<u8>),
    /// With its memory in bytes.
    Automaton(meta::Regex, usize),
    Backtracking(Box<fancy_regex::Regex>),
}

/// A match was refused or abandoned. The request must fail: it may belong to a rule with a restriction.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("matching its path and headers with the regular expressions of the host takes too long")]
pub struct TooCostly;

/// Limits the work of matching one request.
#[derive(Default)]
pub struct Meter {
    steps: usize,
    /// CPU time of the thread when the worst case first exceeded [`STEPS`]. Few requests need the clock.
    started: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Syntax {
    Re2,
    Pcre,
}

type Compiled = HashMap<(Syntax, String), Result<Arc<Matcher>, String>>;

/// Expressions that were requested since the last call of [`forget_unused`], and before it.
static CACHE: LazyLock<Mutex<(Compiled, Compiled)>> = LazyLock::new(Mutex::default);

/// Forgets the expressions that were not requested since the last call. Call it after each plan or loaded table.
pub fn forget_unused() {
    let mut cache = CACHE.lock();
    cache.1 = std::mem::take(&mut cache.0);
}

fn cached(text: &str, syntax: Syntax) -> Result<Arc<Matcher>, String> {
    if text.len() > LENGTH {
        let length = text.len();
        return Err(format!(
            "the regular expression {} has {length} bytes, the limit is {LENGTH}",
            quoted(text)
        ));
    }
    let key = (syntax, text.to_owned());
    let known = {
        let (recent, earlier) = &mut *CACHE.lock();
        recent.get(&key).cloned().or_else(|| earlier.remove(&key))
    };
    let result = known.unwrap_or_else(|| {
        let compiled = match syntax {
            Syntax::Re2 => re2(text),
            Syntax::Pcre => location(text),
        };
        compiled
            .map(Arc::new)
            .map_err(|why| format!("{} is not a usable regular expression: {why}", quoted(text)))
    });
    CACHE.lock().0.insert(key, result.clone());
    result
}

fn re2(text: &str) -> Result<Matcher, String> {
    let work = api::formats::pattern::estimate(text).map_err(|error| last_line(&error))?;
    let (regex, bytes) = automaton(&api::formats::go_regex::translate(text), syntax::Config::new())?;
    // Case folding can take long and still leave little.
    Ok(Matcher::Automaton(regex, bytes.max(work as usize * BYTES_PER_WORK)))
}

/// Returns the reason of a parser's message, which begins with the whole pattern.
fn last_line(error: &impl ToString) -> String {
    error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
}

fn location(text: &str) -> Result<Matcher, String> {
    let bytes = format!("^{}", byte_escapes(text));
    let mut groups = text.split("(?").skip(1);
    if groups
        .clone()
        .any(|rest| rest.chars().take_while(|c| c.is_alphabetic() || *c == '-').any(|c| c == 'u'))
    {
        return Err("it has the unknown flag u".into());
    }
    if !groups.any(|rest| ["=", "!", "<=", "<!"].iter().any(|start| rest.starts_with(start))) {
        let syntax = syntax::Config::new().unicode(false).utf8(false).case_insensitive(true);
        let (regex, bytes) =
            automaton(&api::formats::go_regex::translate(&bytes), syntax.dot_matches_new_line(true))?;
        return Ok(Matcher::Automaton(regex, bytes));
    }
    if text.len() > LOOK_AROUND_LENGTH {
        return Err(format!("with look-around, the limit is {LOOK_AROUND_LENGTH} bytes"));
    }
    if !has_bounded_cost(&Expr::parse_tree(text).map_err(|error| error.to_string())?.expr, false) {
        return Err("look-around cannot be nested, or combined with references or counted groups".into());
    }
    let mut builder = fancy_regex::RegexBuilder::new(&api::formats::go_regex::translate(&bytes));
    builder.bytes_mode(BytesMode::Ascii).case_insensitive(true).dot_matches_new_line(true);
    builder.backtrack_limit(BACKTRACKS).delegate_size_limit(LOOK_AROUND_BYTES / 8);
    let built = builder.delegate_dfa_size_limit(LOOK_AROUND_BYTES / 8).build();
    built.map(|regex| Matcher::Backtracking(regex.into())).map_err(|error| error.to_string())
}

/// Writes the bytes beyond ASCII, and those that are percent-encoded, as `\xNN`.
fn byte_escapes(text: &str) -> String {
    let mut escaped = String::new();
    let bytes = text.as_bytes();
    for (index, byte) in bytes.iter().enumerate() {
        let digits = bytes.get(index + 1..index + 3);
        let is_encoded = *byte == b'%' && digits.is_some_and(|two| two.iter().all(u8::is_ascii_hexdigit));
        let is_quoted = || escaped.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1;
        let start = if (is_encoded || !byte.is_ascii()) && is_quoted() { "x" } else { "\\x" };
        match byte {
            _ if is_encoded => escaped.push_str(start),
            0x80.. => escaped.push_str(&format!("{start}{byte:02X}")),
            _ => escaped.push(char::from(*byte)),
        }
    }
    escaped
}

/// Returns whether the limit on backtracking also limits the time of a match.
fn has_bounded_cost(expression: &Expr, is_in_look_around: bool) -> bool {
    let is_character =
        |part: &Expr| matches!(part, Expr::Any { .. } | Expr::Literal { .. } | Expr::Delegate { .. });
    let is_look_around = matches!(expression, Expr::LookAround(..));
    let is_allowed = match expression {
        Expr::LookAround(..) => !is_in_look_around,
        Expr::Repeat { child, lo, hi, .. } => {
            is_character(child) || (*lo <= 1 && [1, usize::MAX].contains(hi))
        }
        Expr::Empty | Expr::Assertion(_) | Expr::Concat(_) | Expr::Alt(_) | Expr::Group(_) => true,
        other => is_character(other),
    };
    is_allowed
        && expression.children_iter().all(|part| has_bounded_cost(part, is_in_look_around || is_look_around))
}

/// Also returns its memory in bytes.
fn automaton(text: &str, syntax: syntax::Config) -> Result<(meta::Regex, usize), String> {
    let limits = meta::Config::new().nfa_size_limit(Some(COMPILED_BYTES)).hybrid_cache_capacity(CACHE_BYTES);
    let limits = limits.dfa(false).onepass_size_limit(Some(CACHE_BYTES)).utf8_empty(false);
    let regex = meta::Builder::new().configure(limits).syntax(syntax).build(text).map_err(|error| {
        error.syntax_error().map_or_else(|| format!("{TOO_LARGE} {COMPILED_BYTES} bytes"), last_line)
    })?;
    let bytes = regex.memory_usage();
    Ok((regex, bytes))
}

/// Returns how much was compiled before this error.
pub fn wasted_bytes(error: &str) -> usize {
    if error.contains(TOO_LARGE) { COMPILED_BYTES } else { 0 }
}

/// Returns whether a location needs no compiling.
pub fn is_literal(text: &str) -> bool {
    !text.contains(['(', ')', '[', '{', '*', '+', '?', '$', '^', '|', '\\', '%'])
}

/// Returns text with which all paths begin that a location matches.
pub fn literal_start(pattern: &str) -> &str {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/-_".contains(c);
    let end = pattern.find(|c| !is_plain(c)).unwrap_or(pattern.len()).min(LENGTH);
    // Escaped parentheses, and those in classes, would hide the depth of an alternative.
    let mut depth = 0;
    let is_ambiguous = pattern.contains(['\\', '[']);
    let has_alternatives = pattern.chars().any(|c| {
        depth += i32::from(c == '(') - i32::from(c == ')');
        c == '|' && (depth <= 0 || is_ambiguous)
    });
    let is_last_optional = pattern[end..].starts_with(['?', '*', '{']);
    if has_alternatives { "" } else { &pattern[..end.saturating_sub(is_last_optional.into())] }
}

impl Parse for Re2 {
    fn parse(text: &str) -> Result<Self, String> {
        cached(text, Syntax::Re2).map(Self)
    }
}

impl Parse for Pcre {
    fn parse(text: &str) -> Result<Self, String> {
        if is_literal(text) { Ok(Matcher::Literal(text.into()).into()) } else { cached(text, Syntax::Pcre) }
            .map(Self)
    }
}

impl Pattern {
    /// Returns a pattern that must match all of its input.
    pub fn whole(text: &str) -> Result<Self, String> {
        let whole = Self::new(&format!("^(?:{text})$"))?;
        // Unbalanced parentheses would escape from the group.
        api::formats::pattern::estimate(text)
            .map_err(|error| format!("{} is not valid: {}", quoted(text), last_line(&error)))?;
        Ok(whole)
    }
}

impl Location {
    /// Returns an expression that matches anywhere in its input, as those of nginx's directives do.
    pub fn anywhere(text: &str, ignores_case: bool) -> Result<Self, String> {
        let start = if text.starts_with('^') && !text.contains('|') { "" } else { ".*?" };
        // Only in the paths of Ingresses does `%` begin an encoded byte.
        let text = text.replace(r"\%", "%").replace('%', r"\x25");
        Self::new(&format!("{start}(?{}:{text})", if ignores_case { "" } else { "-i" }))
    }
}

impl Deref for Re2 {
    type Target = Matcher;

    fn deref(&self) -> &Matcher {
        &self.0
    }
}

impl Deref for Pcre {
    type Target = Matcher;

    fn deref(&self) -> &Matcher {
        &self.0
    }
}

impl Matcher {
    pub fn memory_bytes(&self) -> usize {
        match self {
            Self::Literal(_) => 0,
            Self::Automaton(_, bytes) => *bytes,
            Self::Backtracking(_) => LOOK_AROUND_BYTES,
        }
    }

    pub fn is_match(&self, input: &[u8], meter: &mut Meter) -> Result<bool, TooCostly> {
        match self {
            Self::Literal(start) => Ok(input.len() >= start.len()
                && start
                    .iter()
                    .zip(input)
                    .all(|(own, other)| *own == b'.' || own.eq_ignore_ascii_case(other))),
            Self::Automaton(regex, bytes) => {
                meter.charge(bytes / BYTES_PER_STATE * input.len())?;
                Ok(regex.is_match(input))
            }
            Self::Backtracking(regex) => {
                meter.charge(STEPS / LOOK_AROUND_INPUT * input.len())?;
                regex.is_match(input).map_err(|_| TooCostly)
            }
        }
    }

    /// Returns the positions of the groups 0 to 9 in an input that has matched.
    pub fn groups(&self, input: &[u8]) -> [Option<Range<usize>>; 10] {
        match self {
            Self::Literal(_) => Default::default(),
            Self::Automaton(regex, _) => {
                let mut groups = regex.create_captures();
                regex.captures(input, &mut groups);
                std::array::from_fn(|index| groups.get_group(index).map(|span| span.range()))
            }
            Self::Backtracking(regex) => {
                let groups = regex.captures(input).ok().flatten();
                std::array::from_fn(|index| groups.as_ref()?.get(index).map(|found| found.range()))
            }
        }
    }
}

impl Meter {
    fn charge(&mut self, steps: usize) -> Result<(), TooCostly> {
        self.steps += steps;
        if self.steps <= STEPS {
            return Ok(());
        }
        let now = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
        let is_late = now.saturating_sub(*self.started.get_or_insert(now)) > MATCHING_TIME;
        if steps > STEPS || is_late { Err(TooCostly) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_match_decoded_bytes() {
        for (location, path, expected) in [
            ("/a.c", "/AxC/d", true),
            ("/büro$", "/BüRO", true),
            ("/b[üö]+ro", "/böro", true),
            ("/my%20files/.*", "/my files/a", true),
            ("/users/{id}/.*", "/users/{id}/", true),
            (r"/[\w-.]+$", "/a-b.c", true),
            ("/admin/.*/keys", "/admin/\n/keys", true),
            ("/(?!api|ü)(.*)", "/API/x", false),
            ("/(?!api|ü)(.*)", "/ü", false),
            ("/((?!api).)*$", "/shop/x", true),
            (r"/.*(?<!\.js)$", "/a.js", false),
        ] {
            let found = Location::new(location).unwrap().is_match(path.as_bytes(), &mut Meter::default());
            assert_eq!(found, Ok(expected), "{location} {path}");
        }
    }

    #[test]
    fn costly_expressions_and_matches_are_refused() {
        for (location, reason) in [
            (format!("/{}", "a?".repeat(LENGTH)), "the limit is 4096"),
            ("/((a{100}){100}){100}".into(), "exceeds the limit"),
            (format!("/(?u){}", r"[\S]".repeat(300)), "unknown flag"),
            ("/(?=((?=.*x).)*y)".into(), "nested"),
            ("/(?:(?:(?=a)b?){1000}){1000}".into(), "counted groups"),
            (r"/(a)\1".into(), "backreferences"),
        ] {
            let error = Location::new(&location).err().unwrap_or_default();
            assert!(error.contains(reason) && error.len() < 300, "{error}");
        }
        for (location, length) in [("/(.*a){1000}x", 8000), ("/(?!x).*", 2000), ("/(?:a|a(?=.))*(?=b)", 100)]
        {
            let path = format!("/{}", "a".repeat(length));
            let found = Location::new(location).unwrap().is_match(path.as_bytes(), &mut Meter::default());
            assert_eq!(found, Err(TooCostly), "{location}");
        }
    }

    #[test]
    fn the_literal_start_covers_all_matches() {
        for (pattern, start) in
            [("/ab?c", "/a"), ("/a(b|c)", "/a"), ("/a|/b", ""), (r"/a\(|/b", ""), ("/a.b", "/a")]
        {
            assert_eq!(literal_start(pattern), start, "{pattern}");
        }
    }
}
