//! Installs a server with its agent from the archive in `/root/release`.

use super::checks::Checks;
use crate::machine::qemu::{BALANCED_ADDRESS, Machine};

/// Lets a script find the installed program, or else that of the archive.
pub const SET_PATH: &str = "PATH=$PATH:/opt/bin:/root/release";

/// Runs `install.sh`. Returns its output; as an error if it fails.
pub fn try_install(machine: &Machine, options: &str) -> Result<String, String> {
    machine.try_sh(&format!(
        "mkdir -p /etc/trireme
         printf 'withAgent: true\nloadBalancerAddresses: [{BALANCED_ADDRESS}/32]\n' >/etc/trireme/server.yaml
         release/install.sh server {options}"
    ))
}

/// Runs `install.sh`. If that fails, starts the server for the other checks, and returns false.
pub fn install(machine: &Machine, checks: &Checks, options: &str) -> bool {
    let is_installed = checks.run("install.sh succeeds", || match try_install(machine, options) {
        Ok(output) => println!("{output}"),
        Err(output) => panic!("{output}"),
    });
    if !is_installed && machine.try_sh("pgrep -f 'trireme serve[r]'").is_err() {
        start_by_hand(machine);
    }
    is_installed
}

/// Starts the server without `trireme check` and without a service manager.
pub fn start_by_hand(machine: &Machine) {
    machine.sh("setsid --fork release/trireme server --config /etc/trireme/server.yaml >/var/log/trireme-server.log 2>&1");
}
