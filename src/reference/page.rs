//! Markdown of the reference pages.

use clap::{Arg, ArgAction};

/// Formats a table row.
pub fn row(cells: &[&str]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| cell.replace('|', "\\|").replace('<', "&lt;")).collect();
    format!("| {} |\n", cells.join(" | "))
}

/// Returns the header of a table.
pub fn header(columns: &[&str]) -> String {
    row(columns) + &row(&vec!["---"; columns.len()])
}

/// Returns the meaning and the default of an option. The help text ends with the default: `Port [default: 6443]`.
pub fn meaning_and_default(arg: &Arg) -> (String, String) {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let (meaning, default) = match help.split_once(" [default: ") {
        Some((meaning, rest)) => (meaning, rest.trim_end_matches(['.', ']']).to_owned()),
        None => (help.as_str(), String::new()),
    };
    let mut meaning = meaning.trim_end_matches('.').to_owned() + ".";
    if let Some(variable) = arg.get_env() {
        meaning += &format!(" Environment variable: {}.", variable.display());
    }
    let values: Vec<String> =
        arg.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
    if !values.is_empty() && takes_value(arg) && !is_boolean(arg) {
        meaning += &format!(" Values: {}.", values.join(", "));
    }
    let given: Vec<_> = arg.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    let default = if default.is_empty() && takes_value(arg) { given.join(", ") } else { default };
    (meaning, default)
}

pub fn takes_value(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::Set | ArgAction::Append)
}

fn is_boolean(arg: &Arg) -> bool {
    !takes_value(arg) || arg.get_value_parser().type_id() == std::any::TypeId::of::<bool>()
}
