//! This program as the CNI plugin of a container runtime beside `trireme agent --network-only`. It passes each call to the agent.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Error, Result};
use serde::Deserialize;
use serde_json::{Value, json};

const VERSION: &str = "1.0.0";
/// Error code of the CNI specification: try again later.
const TEMPORARY: u32 = 11;

#[derive(Deserialize)]
struct Configuration {
    socket: PathBuf,
}

/// Returns whether the program was started by the name of the plugin.
pub fn is_called() -> bool {
    std::env::args_os().next().is_some_and(|program| Path::new(&program).ends_with(agent::CNI_PLUGIN))
}

/// Executes the call in the environment, and prints its result or its error.
pub fn run() -> ExitCode {
    match call() {
        Ok(Value::Null) => {}
        Ok(result) => println!("{result}"),
        Err(error) => {
            println!("{}", json!({"cniVersion": VERSION, "code": TEMPORARY, "msg": format!("{error:#}")}));
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

fn call() -> Result<Value> {
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    let request = agent::CniRequest {
        command: variable("CNI_COMMAND"),
        container_id: variable("CNI_CONTAINERID"),
        netns: variable("CNI_NETNS").into(),
        interface: variable("CNI_IFNAME"),
        arguments: variable("CNI_ARGS"),
    };
    if matches!(request.command.as_str(), "VERSION" | "") {
        return Ok(json!({"cniVersion": VERSION, "supportedVersions": [VERSION]}));
    }
    let configuration: Configuration =
        serde_json::from_reader(std::io::stdin()).context("invalid network configuration")?;
    request.send(&configuration.socket).map_err(Error::msg)
}
