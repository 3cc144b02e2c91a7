//! Syntax of a Corefile: lines of words, each with an optional block in braces.

use std::str::FromStr;
use std::sync::Arc;

use api::formats::pattern::{self, Dialect};
use regex::Regex;

/// Maximum number of blocks around a line.
const MAX_DEPTH: usize = 4;
/// Maximum number of words.
pub const MAX_WORDS: usize = 100_000;

/// An error or a warning.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file} line {line}: {message}")]
pub struct Problem {
    /// Key of [`Files`](crate::Files).
    pub file: String,
    pub line: usize,
    pub message: String,
}

impl Problem {
    /// Turns the error of a line into the warning that the line is ignored.
    pub(crate) fn skipped(self) -> Problem {
        Problem { message: format!("{}. It is ignored", self.message), ..self }
    }
}

/// A line with its block. It has at least one word.
#[derive(Clone, Debug)]
pub struct Directive {
    file: Arc<str>,
    line: usize,
    words: Vec<String>,
    pub block: Vec<Directive>,
}

impl Directive {
    pub fn words(&self) -> Vec<&str> {
        self.words.iter().map(String::as_str).collect()
    }

    pub fn problem(&self, message: impl Into<String>) -> Problem {
        Problem { file: self.file.to_string(), line: self.line, message: message.into() }
    }

    /// Returns the error for a line that does not have the form `usage`.
    pub fn expected(&self, usage: &str) -> Problem {
        self.problem(format!("invalid or unsupported `{}`: expected {usage}", self.words.join(" ")))
    }

    /// Returns the warning for a line without effect.
    pub fn ignored(&self) -> Problem {
        self.problem(format!("`{}` is not supported, and is ignored", self.words.join(" ")))
    }

    pub fn number<T: FromStr>(&self, word: &str) -> Result<T, Problem> {
        word.parse().map_err(|_| self.expected(&format!("a number in place of {word:?}")))
    }

    pub fn pattern(&self, word: &str) -> Result<Regex, Problem> {
        pattern::compile(word, Dialect::Corefile).map_err(|error| {
            let reason = error.to_string();
            self.problem(format!(
                "invalid regular expression {word:?}: {}",
                reason.lines().last().unwrap_or("")
            ))
        })
    }
}

enum Token {
    Word(String),
    Open,
    Close,
    LineEnd,
}

/// Returns the directives at the top level of a file.
pub fn parse(file: &str, text: &str) -> Result<Vec<Directive>, Problem> {
    let tokens = tokens(file, &base::config_file::normalize(text))?;
    block(&file.into(), &mut tokens.into_iter(), None, 0)
}

/// Reads up to the end of the block that begins at the line `opened`.
fn block(
    file: &Arc<str>,
    tokens: &mut impl Iterator<Item = (usize, Token)>,
    opened: Option<usize>,
    depth: usize,
) -> Result<Vec<Directive>, Problem> {
    let error =
        |line, message: &str| Err(Problem { file: file.to_string(), line, message: message.to_owned() });
    let mut all = Vec::<Directive>::new();
    let mut is_in_line = false;
    while let Some((line, token)) = tokens.next() {
        match (token, all.last_mut()) {
            (Token::Word(word), Some(last)) if is_in_line => last.words.push(word),
            (Token::Word(word), _) => {
                all.push(Directive { file: file.clone(), line, words: vec![word], block: Vec::new() });
                is_in_line = true;
            }
            // A list of zones continues after a comma.
            (Token::LineEnd, last) => {
                is_in_line &=
                    depth == 0 && last.and_then(|d| d.words.last()).is_some_and(|w| w.ends_with(','));
            }
            (Token::Open, _) if depth == MAX_DEPTH => return error(line, "blocks are nested too deeply"),
            (Token::Open, Some(last)) if last.block.is_empty() => {
                last.block = block(file, tokens, Some(line), depth + 1)?;
                is_in_line = false;
            }
            (Token::Open, _) => return error(line, "unexpected `{`: a block needs a zone or a directive"),
            (Token::Close, _) if opened.is_some() => return Ok(all),
            (Token::Close, _) => return error(line, "unexpected `}`: no block is open"),
        }
    }
    opened.map_or(Ok(all), |line| error(line, "this block has no closing `}`"))
}

fn tokens(file: &str, text: &str) -> Result<Vec<(usize, Token)>, Problem> {
    let mut all = Vec::new();
    for (line, mut rest) in (1..).zip(text.lines()) {
        let error = |message: String| Err(Problem { file: file.to_owned(), line, message });
        loop {
            rest = rest.trim_start();
            if rest.is_empty() || rest.starts_with('#') {
                break;
            }
            let (word, after) = match rest.strip_prefix('"') {
                Some(quoted) => match quoted.split_once('"') {
                    Some(parts) => parts,
                    None => return error("a quotation mark is not closed".to_owned()),
                },
                None => {
                    rest.split_at(rest.find(|c: char| c.is_whitespace() || c == '#').unwrap_or(rest.len()))
                }
            };
            if word.contains("{$") {
                return error(format!(
                    "environment variables are not supported: replace {word} by its value"
                ));
            }
            if all.len() >= MAX_WORDS {
                return error(format!("more than {MAX_WORDS} words"));
            }
            let token = match word {
                "{" => Token::Open,
                "}" => Token::Close,
                _ => Token::Word(word.to_owned()),
            };
            all.push((line, token));
            rest = after;
        }
        if !matches!(all.last(), None | Some((_, Token::LineEnd))) {
            all.push((line, Token::LineEnd));
        }
    }
    Ok(all)
}
