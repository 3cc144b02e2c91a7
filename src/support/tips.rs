//! Tips for unknown commands and arguments.
//!
//! Invariant: a similar spelling never leads to a command or option that deletes data or disturbs a cluster.

use clap::error::{ContextKind, ContextValue, ErrorKind};

const DESTRUCTIVE: &str = "reset delete remove rm prune restore recover rotate undo upgrade chaos drill move \
                           --purge --force --yes --delete-volumes --in-place";

/// Commands of other tools, and ours in the wrong place.
const TIPS: [(&str, &str); 11] = [
    ("up create start cluster new init", "`trireme local up` creates or starts a cluster on this machine"),
    ("down stop pause", "`trireme local down` stops a local cluster"),
    ("restart", "`trireme local down`, then `trireme local up`, restarts a local cluster"),
    (
        "delete destroy remove rm",
        "`trireme local down` stops a local cluster; with --purge it deletes all its data",
    ),
    (
        "get list ls clusters profile",
        "`trireme local list` lists the local clusters, and kubectl their objects",
    ),
    ("load images image", "`trireme image load NAME` copies an image into a local cluster"),
    ("dashboard ui console", "`trireme console` opens the web console"),
    ("kubeconfig export context", "`trireme local up` writes the context trireme-NAME to your kubeconfig"),
    ("ssh shell", "`trireme local shell node-1` opens a shell in the network of a node"),
    ("node nodes scale", "`trireme local up --nodes N` adds or removes nodes"),
    ("save clone states", "`trireme local --help` lists the commands for local clusters"),
];

/// Returns our name for an unknown subcommand of `parent`, if it is a synonym.
fn synonym(parent: &clap::Command, typed: &str) -> Option<&'static str> {
    let has = |name: &&str| parent.find_subcommand(name).is_some();
    match typed {
        "shell" if parent.get_name() == "node" => Some("trireme local shell"),
        "ls" => Some("list").filter(has),
        "rm" | "remove" => Some("delete").filter(has),
        "lead" => Some("transfer-leadership").filter(has),
        "secrets" => Some("encryption").filter(has),
        _ => None,
    }
}

/// Returns the tip for an unexpected argument of a command, such as `local up`.
fn for_argument(command: &str, argument: &str) -> Option<String> {
    let of_local_reset = ["--name", "--data-dir", "--timeout", "--no-wait"].contains(&argument);
    let is_option = argument.starts_with('-');
    let name = command.trim_start_matches("local ");
    Some(match (name, argument) {
        _ if command == "reset" && (of_local_reset || !is_option) => {
            "`trireme local reset` returns a local cluster to a saved state; `trireme reset` wipes this machine".into()
        }
        ("admin certs rotate", "--no-wait") => "write `--wait=false`".into(),
        _ if is_option => return None,
        ("list", _) => "`trireme local list` lists the local clusters without further words; kubectl lists their objects".into(),
        ("up" | "down" | "status" | "states" | "chaos", "cluster" | "clusters") => {
            format!("omit '{argument}': `trireme local {name}`, and --name NAME selects a cluster")
        }
        ("up", _) if base::config_file::has_manifest_ending(argument) => {
            format!("--config names a cluster file: `trireme local up --config {argument}`")
        }
        ("up" | "down" | "status" | "states" | "chaos", _) => {
            format!("--name selects a cluster: `trireme local {name} --name {argument}`")
        }
        _ => return None,
    })
}

/// Returns the argument, if the error is about an unknown one.
pub fn unknown_argument(error: &clap::Error) -> Option<String> {
    if error.kind() != ErrorKind::UnknownArgument {
        return None;
    }
    error.get(ContextKind::InvalidArg).map(ToString::to_string)
}

/// Replaces the suggestions of an error. `command` has the names of the valid subcommands, such as `local up`, and
/// `parent` is the last of them.
pub fn correct(mut error: clap::Error, command: &str, parent: &clap::Command) -> clap::Error {
    if let Some(tip) = unknown_argument(&error).and_then(|argument| for_argument(command, &argument)) {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::Usage);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    let has = |words: &str, word: &str| words.split(' ').any(|listed| listed == word);
    let typed = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string).unwrap_or_default();
    let applies = error.kind() == ErrorKind::InvalidSubcommand && matches!(command, "" | "local");
    let listed =
        TIPS.into_iter().find(|(words, _)| applies && has(words, &typed)).map(|(_, tip)| tip.to_owned());
    if let Some(tip) = listed.or_else(|| synonym(parent, &typed).map(|name| format!("write `{name}`"))) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    if let Some(ContextValue::Strings(mut similar)) = error.remove(ContextKind::SuggestedSubcommand) {
        // The best match is the last. If it is withheld, the others would only mislead.
        if similar.last().is_some_and(|name| has(DESTRUCTIVE, name)) {
            similar.clear();
        }
        similar.retain(|name| !has(DESTRUCTIVE, name));
        if !similar.is_empty() {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(similar));
        }
    }
    if error.get(ContextKind::SuggestedArg).is_some_and(|option| has(DESTRUCTIVE, &option.to_string())) {
        error.remove(ContextKind::SuggestedArg);
        // The usage repeats the suggested option.
        error.remove(ContextKind::Usage);
    }
    error
}
