//! `docs/reference/commands.md`: all commands and options, from the definitions of the command line.

use clap::{Arg, Command, CommandFactory};

use super::page::{header, meaning_and_default, row, takes_value};
use crate::command_line::Arguments;

const INTRODUCTION: &str = "# Commands

All commands and options of `trireme`. Every command has `--help`, and `trireme --version` prints the version. Every
command also has the [options of the log](../start/install.md#log). The options of
`trireme server` and `trireme agent` can also be set in a [configuration file](configuration.md).

";

pub fn page() -> String {
    let mut program = Arguments::command();
    program.build();
    let mut commands = Vec::new();
    collect(&program, "trireme", &mut commands);
    let mut index = header(&["command", "purpose"]);
    let mut sections = String::new();
    for (name, command) in commands {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        index += &row(&[&format!("[`{name}`](#{})", name.replace(' ', "-")), &about]);
        sections += &section(&name, &about, command);
    }
    INTRODUCTION.to_owned() + &index + &sections
}

/// Adds all visible commands that run without a subcommand, with their full names.
fn collect<'c>(command: &'c Command, name: &str, found: &mut Vec<(String, &'c Command)>) {
    let subcommands = command.get_subcommands().filter(|sub| !sub.is_hide_set() && sub.get_name() != "help");
    for sub in subcommands {
        let name = format!("{name} {}", sub.get_name());
        if !sub.is_subcommand_required_set() {
            found.push((name.clone(), sub));
        }
        collect(sub, &name, found);
    }
}

fn section(name: &str, about: &str, command: &Command) -> String {
    let arguments = command.get_positionals().map(|arg| {
        let value = if arg.is_last_set() { format!("-- {}...", value_name(arg)) } else { value_name(arg) };
        if arg.is_required_set() { value } else { format!("[{value}]") }
    });
    let usage = [name.to_owned(), "[OPTIONS]".to_owned()].into_iter().chain(arguments);
    let mut text = format!("\n## {name}\n\n{about}\n\n    {}\n", usage.collect::<Vec<_>>().join(" "));
    let visible = |arg: &&Arg| {
        !arg.is_hide_set() && !arg.is_global_set() && !["help", "version"].contains(&arg.get_id().as_str())
    };
    let rows: String = command.get_arguments().filter(visible).map(argument_row).collect();
    if !rows.is_empty() {
        text += &format!("\n{}{rows}", header(&["option", "meaning", "default"]));
    }
    text
}

fn argument_row(arg: &Arg) -> String {
    let short = arg.get_short().map_or(String::new(), |short| format!("-{short}, "));
    let name = match arg.get_long() {
        Some(long) if takes_value(arg) => format!("{short}--{long} {}", value_name(arg)),
        Some(long) => format!("{short}--{long}"),
        None => value_name(arg),
    };
    let (meaning, default) = meaning_and_default(arg);
    row(&[&format!("`{name}`"), &meaning, &default])
}

fn value_name(arg: &Arg) -> String {
    let names = arg.get_value_names().unwrap_or_default();
    names.first().map_or_else(|| arg.get_id().as_str().to_uppercase(), ToString::to_string)
}
