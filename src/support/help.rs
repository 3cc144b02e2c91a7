//! The first page of `--help`, which groups the commands by their users.

use std::fmt::Write;

/// Headings, and the names of their commands.
const GROUPS: [(&str, &str); 5] = [
    ("For developers, with a cluster on this machine", "local image envtest"),
    ("For users of any cluster", "console why rehearse logs history undo volume"),
    (
        "For administrators of real clusters and their machines",
        "status check config admin node upgrade reset",
    ),
    ("For service managers", "server agent balancer gateway"),
    ("For your shell", "completion"),
];

/// Replaces the list of the program's commands with the groups.
pub fn with_groups(program: clap::Command) -> clap::Command {
    let (header, literal) = (*program.get_styles().get_header(), *program.get_styles().get_literal());
    let mut page = "{before-help}{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    // Writing to a string cannot fail.
    for (heading, names) in GROUPS {
        let _ = writeln!(page, "\n{header}{heading}:{header:#}");
        for command in names.split(' ').filter_map(|name| program.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().unwrap_or_default());
            let _ = writeln!(page, "  {literal}{name:<12}{literal:#}{about}");
        }
    }
    program.help_template(format!("{page}\n{header}Options:{header:#}\n{{options}}"))
}
