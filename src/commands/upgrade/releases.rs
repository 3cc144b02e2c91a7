//! Refuses an upgrade that skips a release: servers and nodes run only beside those of the previous one.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use base::Version;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use serde_json::Value;

/// A server, a node or a program, with its release.
pub type Running = (String, Version);

/// Returns the release of a program.
pub fn of_program(program: &Path) -> Result<Version> {
    printed_by(program).map(|(version, _)| version)
}

/// Returns the release of a program, and its full name, such as `0.6.1+3f2c1a9`.
pub fn printed_by(program: &Path) -> Result<(Version, String)> {
    let output = Command::new(program).arg("--version").output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    text.split_whitespace()
        .find_map(|word| Some((Version::parse(word)?, word.to_owned())))
        .with_context(|| format!("it prints no version: {text:?}"))
}

/// Compares the full names of two releases by their three numbers. Builds have no order.
pub fn is_older(release: &str, other: &str) -> bool {
    let numbers = |name: &str| {
        Vec::from_iter(name.split(['.', '-', '+']).take(3).map_while(|part| part.parse::<u16>().ok()))
    };
    numbers(release) < numbers(other)
}

/// Refuses to go back to a `program` that would run without the `keys` that the server has taken over.
pub fn check_takeover(keys: &[&str], program: &Path) -> Result<()> {
    const FIRST_WITH_TAKEOVER: Version = Version { major: 0, minor: 6 };
    if keys.is_empty() || !program.exists() {
        return Ok(());
    }
    let release = of_program(program).context("read the release of the previous program")?;
    anyhow::ensure!(
        release >= FIRST_WITH_TAKEOVER,
        "nothing was changed, because release {release} would run without the settings that this server has taken over: {}. \
         Copy them from another server to server.yaml and server.env (--force continues anyway)",
        keys.join(", ")
    );
    Ok(())
}

/// Returns the servers that have reported their release, from the list of the store's members.
pub fn of_members(list: &Value) -> Vec<Running> {
    let release = |member: &Value| {
        let version = Version::parse(member["release"].as_str()?)?;
        Some((format!("the server at {}", member["addr"].as_str()?), version))
    };
    list["members"].as_array().into_iter().flatten().filter_map(release).collect()
}

/// Returns the nodes without those that have a kubelet.
pub fn of_nodes(nodes: &[Node]) -> Vec<Running> {
    let release = |node: &Node| {
        let version = api::trireme_version(&node.status.as_ref()?.node_info.as_ref()?.kubelet_version)?;
        Some((format!("the Node {}", node.name_any()), version))
    };
    nodes.iter().filter_map(release).collect()
}

/// Returns an error that names the oldest release, if `new` does not run beside it.
pub fn check(new: Version, running: &[Running]) -> Result<()> {
    let Some((name, oldest)) = running.iter().min_by_key(|(_, version)| *version) else { return Ok(()) };
    new.check_beside(*oldest).with_context(|| format!("nothing was changed, because {name} is too old"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn releases_are_ordered_by_their_numbers() {
        for (release, other, expected) in [
            ("0.6.0", "0.6.1", true),
            ("0.9.3+f", "0.10.0+a", true),
            ("0.6.0+1", "0.6.0+2", false),
            ("0.6.0", "0.5.7", false),
        ] {
            assert_eq!(is_older(release, other), expected, "{release} {other}");
        }
    }

    #[test]
    fn the_oldest_server_or_node_decides() {
        for (server, node, too_old) in [
            (json!("0.4.0+f1791b0"), "v1.36.2+trireme.0.4.0-f1791b0", None),
            (json!("0.5.0"), "v1.30.0", None),
            (Value::Null, "v1.36.2+trireme.0.5.0", None),
            (json!("0.3.0"), "v1.36.2+trireme.0.4.0", Some("the server at a:2380")),
            (json!("0.4.0"), "v1.36.2+trireme.0.3.2", Some("the Node n")),
            (json!("0.3.0"), "v1.36.2+trireme", Some("the Node n")),
        ] {
            let mut object: Node = serde_json::from_value(json!({"metadata": {"name": "n"}})).unwrap();
            object.status.get_or_insert_default().node_info.get_or_insert_default().kubelet_version =
                node.into();
            let members = json!({"members": [{"addr": "a:2380", "release": server}]});
            let running = [of_members(&members), of_nodes(&[object])].concat();
            let error = check(Version { major: 0, minor: 5 }, &running).err().map(|error| error.to_string());
            let expected = too_old.map(|name| format!("nothing was changed, because {name} is too old"));
            assert_eq!(error, expected, "{server} {node}");
        }
    }
}
