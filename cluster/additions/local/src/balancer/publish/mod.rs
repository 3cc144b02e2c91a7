//! Publishes the LoadBalancer Services of a local cluster on its host, and with them its Ingresses and Gateways.
//!
//! Invariants
//! - Connections are opened only in the switch's namespace, and only to the pool of load balancers and the user's own targets.
//! - No object selects a listen address, or a host port outside of one fixed range. A tenant therefore cannot stand in for a
//!   program of the host, such as a registry or the API of another cluster.
//! - Ports and connections are limited for each namespace, and in total, so that the API keeps its file descriptors.
//! - Only a current list of Services closes a port. Until then, the recorded ports are served.
//!
//! Map
//! - `options`, with `mapping`: the ports that the user chooses; `node_ports`: opens those that lead to nodes
//! - `plan`: the ports that Services ask for; `records`: their host ports, and the file with them
//! - `table`: the open ports; `forward`: relays TCP and UDP; `budget`: limits connections
//! - `controller`: follows the Services, and writes their conditions and events

mod budget;
mod controller;
mod forward;
mod mapping;
mod node_ports;
mod options;
mod plan;
mod records;
mod table;
#[cfg(test)]
mod tests;

pub use controller::run;
pub use mapping::{PortMapping, Target};
pub use node_ports::open_node_ports;
pub use options::{HTTP_PORT, HTTPS_PORT, Options};
pub use records::{HOST_PORTS, PORTS_FILE};
