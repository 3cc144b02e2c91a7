//! `docs/reference/commands.md`: all commands and options, from the definitions of the command line.

use clap::{Arg, Command, CommandFactory};

use super::page::{header, meaning_and_default, row, takes_value};
use crate::command_line::Arguments;

const INTRODUCTION: &str = "# Commands

All commands and options of `trireme`. Every command has `--help`, and `trireme --version` prints the version. Every
command also has the [options of the log](../start/install.md#log). The options of
`trireme server` and `trireme agent` can also be set in a [configuration file](configuration.md).

";

/// Most commands have these options with the meaning that they have in `trireme undo`. The page lists them once.
const SELECTION: [&str; 5] = ["kubeconfig", "context", "server", "name", "data-dir"];
const COLUMNS: [&str; 3] = ["option", "meaning", "default"];

pub fn page() -> String {
    let mut program = Arguments::command();
    program.build();
    let mut commands = Vec::new();
    collect(&program, "trireme", &mut commands);
    let mut index = header(&["command", "purpose"]);
    let options = program.find_subcommand("undo").expect("a command").get_arguments();
    let options = options.filter(|arg| arg.get_long().is_some_and(|long| SELECTION.contains(&long)));
    let selection: Vec<String> = options.map(argument_row).collect();
    let mut sections =
        format!("\n## Options that select a cluster\n\n{}{}", header(&COLUMNS), selection.concat());
    for (name, command) in commands {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        index += &row(&[&format!("[`{name}`](#{})", name.replace(' ', "-")), &about]);
        sections += &section(&name, &about, command, &selection);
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

fn section(name: &str, about: &str, command: &Command, selection: &[String]) -> String {
    let arguments = command.get_positionals().map(|arg| {
        let value = if arg.is_last_set() { format!("-- {}...", value_name(arg)) } else { value_name(arg) };
        if arg.is_required_set() { value } else { format!("[{value}]") }
    });
    let usage = [name.to_owned(), "[OPTIONS]".to_owned()].into_iter().chain(arguments);
    let mut text = format!("\n## {name}\n\n{about}\n\n    {}\n", usage.collect::<Vec<_>>().join(" "));
    let visible = |arg: &&Arg| {
        !arg.is_hide_set() && !arg.is_global_set() && !["help", "version"].contains(&arg.get_id().as_str())
    };
    let mut rows: Vec<String> = command.get_arguments().filter(visible).map(argument_row).collect();
    if selection.iter().all(|shared| rows.contains(shared)) {
        rows.retain(|row| !selection.contains(row));
        text += "\nIt has the [options that select a cluster](#options-that-select-a-cluster).\n";
    }
    if !rows.is_empty() {
        text += &format!("\n{}{}", header(&COLUMNS), rows.concat());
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
