//! Confirmation of commands that delete data.

use std::io::{IsTerminal, Write};

use anyhow::{Context, Result, bail};

/// Returns an error unless the user types `word`.
pub fn ask(word: &str) -> Result<()> {
    if !std::io::stdin().is_terminal() {
        bail!(
            "nothing was changed: this command asks for confirmation, but there is no terminal. --yes skips the question"
        );
    }
    print!("\nType \"{word}\" to continue: ");
    std::io::stdout().flush()?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).context("read standard input")?;
    if answer.trim() != word {
        bail!("nothing was changed");
    }
    Ok(())
}
