//! Confirmation of commands that delete data.

use std::io::{IsTerminal, Write};

use anyhow::{Context, Result, bail};

/// The reason why a command was not confirmed.
#[derive(Debug, thiserror::Error)]
pub enum Unconfirmed {
    #[error(
        "nothing was changed: this command asks for confirmation, but there is no terminal. --yes skips the question"
    )]
    NoTerminal,
    #[error("nothing was changed")]
    Declined,
}

/// Returns an error unless the user types `word`.
pub fn ask(word: &str) -> Result<()> {
    if !std::io::stdin().is_terminal() {
        bail!(Unconfirmed::NoTerminal);
    }
    print!("\nType \"{word}\" to continue: ");
    std::io::stdout().flush()?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).context("read standard input")?;
    if answer.trim() != word {
        bail!(Unconfirmed::Declined);
    }
    Ok(())
}
