//! Command line of the program: one module per subcommand.

use anyhow::Result;
use clap::{CommandFactory, Parser, Subcommand};

use crate::{admin, agent, balancer, down, gateway, image, logs, node, server, status, up, why};

/// Kubernetes, rowed by three: a Kubernetes-compatible cluster in one binary.
#[derive(Parser, Debug)]
#[command(name = "trireme", version = crate::release::RELEASE, propagate_version = true)]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Create or repair a local cluster for tests: several servers and nodes on this machine.
    Up(up::Options),
    /// Stop the local cluster.
    Down(down::Options),
    /// Show the servers and nodes on this machine.
    Status(status::Options),
    /// Explain what holds up a pod, workload, Service, claim, node or namespace.
    Why(why::Options),
    /// Search the logs of all pods, also of deleted ones.
    Logs(logs::Options),
    /// Run commands in the network of a server or node of the local cluster.
    #[command(subcommand)]
    Node(node::Action),
    /// Manage images of the local cluster's nodes, or of the agent on this machine.
    #[command(subcommand)]
    Image(image::Action),
    /// Run an API server.
    Server(Box<server::Options>),
    /// Run a node agent.
    Agent(Box<agent::Options>),
    /// Run the proxy of a Gateway or an IngressClass. The servers start it in pods.
    Gateway(gateway::Options),
    /// Administer a cluster: members, snapshots, certificates, tokens, encryption keys, recovery.
    #[command(subcommand)]
    Admin(admin::Action),
    /// Forward connections from the host to a local cluster.
    #[command(hide = true)]
    Balancer(balancer::Options),
    /// Print the completion script for a shell.
    Completion {
        /// Name of the shell.
        shell: clap_complete::Shell,
    },
}

impl Arguments {
    /// Returns whether the command is a long-running process, whose memory use matters.
    pub fn is_daemon(&self) -> bool {
        matches!(
            self.command,
            Command::Server(_) | Command::Agent(_) | Command::Gateway(_) | Command::Balancer(_)
        )
    }

    /// Runs the command.
    pub fn run(self) -> Result<()> {
        match self.command {
            Command::Up(options) => up::run(&options),
            Command::Down(options) => down::run(&options),
            Command::Status(options) => status::run(&options),
            Command::Why(options) => why::run(&options),
            Command::Logs(options) => logs::run(options),
            Command::Node(action) => node::run(action),
            Command::Image(action) => image::run(action),
            Command::Server(options) => server::run(&options),
            Command::Agent(options) => agent::run(&options),
            Command::Gateway(options) => gateway::run(options),
            Command::Admin(action) => admin::run(action),
            Command::Balancer(options) => balancer::run(options),
            Command::Completion { shell } => {
                clap_complete::generate(shell, &mut Arguments::command(), "trireme", &mut std::io::stdout());
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Arguments::command().debug_assert();
    }
}
