//! Redirections of a command's standard streams.

use std::fs::{File, OpenOptions};
use std::io;
use std::process::Stdio;

use super::Token;

/// Words of a command, and its redirected streams.
pub(super) struct Redirected {
    pub words: Vec<String>,
    pub stdin: Option<Stdio>,
    pub stdout: Option<File>,
    pub stderr: Option<Stdio>,
}

/// Separates words from redirections, and opens their files. `input` is the pipe from the previous command.
pub(super) fn redirect(tokens: &[Token], input: Option<Stdio>) -> io::Result<Redirected> {
    let mut words = Vec::new();
    let mut stdin = input;
    let mut stdout = None;
    let mut stderr = None;
    let mut tokens = tokens.iter();
    while let Some(token) = tokens.next() {
        let operator = match token {
            Token::Word(word) => {
                words.push(word.clone());
                continue;
            }
            Token::Operator(operator) => *operator,
        };
        if operator == "2>&1" {
            stderr = Some(match &stdout {
                Some(file) => File::try_clone(file)?.into(),
                None => Stdio::from(io::stdout()),
            });
            continue;
        }
        let Some(Token::Word(path)) = tokens.next() else { return crate::fail("syntax error") };
        let named = |e: io::Error| io::Error::other(format!("{path}: {e}"));
        let mut options = OpenOptions::new();
        match operator {
            "<" => stdin = Some(File::open(path).map_err(named)?.into()),
            ">" => stdout = Some(File::create(path).map_err(named)?),
            "2>" => stderr = Some(File::create(path).map_err(named)?.into()),
            _ => stdout = Some(options.append(true).create(true).open(path).map_err(named)?),
        }
    }
    Ok(Redirected { words, stdin, stdout, stderr })
}
