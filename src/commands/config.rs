//! `trireme config`: checks the configuration files of this machine, and prints examples.

use anyhow::{Context, Result, bail};
use clap::ArgAction;

use crate::daemons::installation::ConfigFiles;
use crate::daemons::{agent, server};
use crate::support::config::keys::{self, Key};

/// Width of the comments in examples.
const WIDTH: usize = 110;

#[derive(clap::Subcommand, Debug)]
pub enum Action {
    /// Validate the configuration files, and the files that they name. Changes nothing.
    #[command(
        after_help = "It reads only files. `trireme check` also tests the machine: kernel, cgroups, ports, clock, firewall."
    )]
    Check(ConfigFiles),
    /// Print a configuration file with all keys as comments.
    Example {
        /// Process that reads the file.
        role: Role,
    },
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub enum Role {
    Server,
    Agent,
}

/// Runs the subcommand.
pub fn run(action: &Action) -> Result<()> {
    match action {
        Action::Check(files) => return check(files),
        Action::Example { role: Role::Server } => {
            print!("{}", example("server", &keys::all::<server::Options>()))
        }
        Action::Example { role: Role::Agent } => {
            print!("{}", example("agent", &keys::all::<agent::Options>()))
        }
    }
    Ok(())
}

fn check(files: &ConfigFiles) -> Result<()> {
    let found: Vec<_> = files.server().into_iter().chain(files.agent()).collect();
    if found.is_empty() {
        bail!("no configuration file in /etc/trireme: set --server-config or --agent-config");
    }
    files.resolve().context("invalid configuration")?;
    found.iter().for_each(|path| println!("{} is valid.", path.display()));
    Ok(())
}

fn example(role: &str, keys: &[Key]) -> String {
    let mut text = format!(
        "## Configuration of `trireme {role}`: /etc/trireme/{role}.yaml\n\
         ## To set a key, remove the # before it and before its section. `trireme config check` validates the file.\n"
    );
    for section in keys::SECTIONS {
        let mut keys = keys.iter().filter(|key| key.section == section).peekable();
        let indent = if section.is_empty() { "" } else { "  " };
        if !section.is_empty() && keys.peek().is_some() {
            text += &format!("\n#{section}:\n");
        }
        for key in keys {
            let help = key.flag.get_help().map(ToString::to_string).unwrap_or_default();
            text +=
                &format!("\n{}#{indent}{}: {}\n", comment(&help, indent), key.name, placeholder(&key.flag));
        }
    }
    text
}

fn comment(help: &str, indent: &str) -> String {
    let mut lines = vec![format!("{indent}##")];
    for word in help.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < WIDTH => *line += &format!(" {word}"),
            _ => lines.push(format!("{indent}## {word}")),
        }
    }
    lines.join("\n") + "\n"
}

fn placeholder(flag: &clap::Arg) -> String {
    let value = flag.get_value_names().and_then(|names| names.first()).map_or("VALUE", |name| name.as_str());
    match flag.get_action() {
        ArgAction::Append => format!("[\"{value}\"]"),
        ArgAction::Set => value.to_owned(),
        _ => "true".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::config;

    #[test]
    fn an_example_is_a_valid_file_whose_keys_can_be_enabled() {
        let text = example("agent", &keys::all::<agent::Options>());
        let read = |text: &str| format!("{:?}", config::parse::<agent::Options>(text).unwrap());
        assert_eq!(read(&text), format!("{:?}", agent::Options::default()));
        let enabled = text.replace("#machine:", "machine:").replace("#  evictionHard:", "  evictionHard:");
        assert!(read(&enabled).contains("SIGNAL<AMOUNT"));
        config::parse::<server::Options>(&example("server", &keys::all::<server::Options>())).unwrap();
    }
}
