//! Allocation of node ports, and of health-check node ports of load balancers.

use std::collections::{BTreeSet, HashMap};

use api::Status;
use api::json::{Value, json};
use bytes::Bytes;
use rand::RngExt;
use store::{Op, Precondition, Put};

use super::{Ranges, invalid};
use crate::storage::View;
use crate::write::{TxnAdditions, Write};

/// Prefix of internal keys, one per reserved port.
const RESERVED_PORTS: &str = "/trireme/nodeports/";

fn number(value: &Value) -> Option<u16> {
    value.as_u64().and_then(|n| u16::try_from(n).ok()).filter(|n| *n != 0)
}

/// Uses `get_mut`, because indexing would insert a null for a missing field.
fn ports_mut(spec: &mut Value) -> impl Iterator<Item = &mut Value> {
    spec.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten()
}

fn needs_ports(spec: &Value) -> bool {
    match spec["type"].as_str() {
        Some("NodePort") => true,
        Some("LoadBalancer") => spec["allocateLoadBalancerNodePorts"] != false,
        _ => false,
    }
}

fn needs_health_port(spec: &Value) -> bool {
    spec["type"] == "LoadBalancer" && spec["externalTrafficPolicy"] == "Local"
}

/// Returns all node ports of a Service.
pub(super) fn node_ports_of(service: &Value) -> BTreeSet<u16> {
    let spec = &service["spec"];
    if !matches!(spec["type"].as_str(), Some("NodePort" | "LoadBalancer")) {
        return BTreeSet::new();
    }
    let ports = spec["ports"].as_array().into_iter().flatten();
    ports.filter_map(|p| number(&p["nodePort"])).chain(number(&spec["healthCheckNodePort"])).collect()
}

pub(super) fn allocate(
    ranges: &Ranges,
    write: &Write<'_>,
    view: &View,
    service: &mut Value,
    old: Option<&Value>,
    additions: &mut TxnAdditions,
) -> Result<(), Status> {
    check_numbers(write, service)?;
    let before = old.map(node_ports_of).unwrap_or_default();
    remove_unused_node_ports(service, &before);
    keep_previous_node_ports(service, old);
    let mut now = node_ports_of(service);
    for port in &now {
        check_requested_port(ranges, write, view, service, *port, &before)?;
    }
    allocate_missing(ranges, view, service, &mut now)?;
    for port in now.difference(&before) {
        let put = reservation(*port, write.namespace, &service["metadata"]["name"]);
        additions.preconditions.push(Precondition::Absent { key: put.key.clone() });
        additions.ops.push(Op::Put(put));
    }
    for port in before.difference(&now) {
        release_port(view, *port, additions);
    }
    Ok(())
}

/// Refuses requested node ports that are no port numbers.
fn check_numbers(write: &Write<'_>, service: &Value) -> Result<(), Status> {
    let spec = &service["spec"];
    let ports = spec["ports"].as_array().into_iter().flatten().enumerate().filter(|_| needs_ports(spec));
    let ports = ports.map(|(i, port)| (format!("spec.ports[{i}].nodePort"), &port["nodePort"]));
    let health = needs_health_port(spec)
        .then(|| ("spec.healthCheckNodePort".to_owned(), &spec["healthCheckNodePort"]));
    match ports.chain(health).find(|(_, port)| !port.is_null() && **port != 0 && number(port).is_none()) {
        Some((path, port)) => {
            Err(invalid(write, service, &path, port.clone(), api::formats::names::range(1, 65535)))
        }
        None => Ok(()),
    }
}

/// Returns the internal object that reserves a node port for a Service.
pub(super) fn reservation(port: u16, namespace: &str, name: &Value) -> Put {
    let holder = json!({"service": format!("{namespace}/{name}")});
    let value = Bytes::from(holder.to_string());
    Put { key: format!("{RESERVED_PORTS}{port}"), value, ..Put::default() }
}

/// Removes allocated node ports from a Service whose type no longer has any.
fn remove_unused_node_ports(service: &mut Value, before: &BTreeSet<u16>) {
    let spec = &mut service["spec"];
    if !matches!(spec["type"].as_str(), Some("NodePort" | "LoadBalancer")) {
        for port in ports_mut(spec) {
            if number(&port["nodePort"]).is_some_and(|n| before.contains(&n)) {
                port.as_object_mut().map(|p| p.remove("nodePort"));
            }
        }
    }
    if !needs_health_port(spec)
        && let Some(spec) = spec.as_object_mut()
        && spec.get("healthCheckNodePort").and_then(number).is_some_and(|n| before.contains(&n))
    {
        spec.remove("healthCheckNodePort");
    }
}

/// Ports without a node port keep their previous one.
fn keep_previous_node_ports(service: &mut Value, old: Option<&Value>) {
    let Some(old) = old else { return };
    let spec = &mut service["spec"];
    if needs_ports(spec) {
        let known = old["spec"]["ports"].as_array().into_iter().flatten().rev();
        let known: HashMap<(&Value, &Value), &Value> =
            known.map(|port| ((&port["port"], &port["protocol"]), &port["nodePort"])).collect();
        for port in ports_mut(spec) {
            let kept = known.get(&(&port["port"], &port["protocol"])).and_then(|kept| number(kept));
            if let Some(kept) = kept.filter(|_| number(&port["nodePort"]).is_none()) {
                port["nodePort"] = kept.into();
            }
        }
    }
    if needs_health_port(spec)
        && number(&spec["healthCheckNodePort"]).is_none()
        && let Some(kept) = number(&old["spec"]["healthCheckNodePort"])
    {
        spec["healthCheckNodePort"] = kept.into();
    }
}

fn check_requested_port(
    ranges: &Ranges,
    write: &Write<'_>,
    view: &View,
    service: &Value,
    port: u16,
    before: &BTreeSet<u16>,
) -> Result<(), Status> {
    if before.contains(&port) {
        return Ok(());
    }
    let range = &ranges.node_ports;
    let refuse = |why: String| {
        let mut ports = service["spec"]["ports"].as_array().into_iter().flatten();
        let path = match ports.position(|p| number(&p["nodePort"]) == Some(port)) {
            Some(index) => format!("spec.ports[{index}].nodePort"),
            None => "spec.healthCheckNodePort".to_owned(),
        };
        Err(invalid(write, service, &path, port.into(), why))
    };
    if !range.contains(&port) {
        let why = format!(
            "provided port is not in the valid range. The range of valid ports is {}-{}",
            range.start(),
            range.end()
        );
        return refuse(why);
    }
    if view.get(&format!("{RESERVED_PORTS}{port}")).is_some() {
        return refuse("provided port is already allocated".to_owned());
    }
    Ok(())
}

/// Node ports of one port, by protocol. Two protocols suffice to find another one than a given one.
#[derive(Default)]
struct NodePortsByProtocol(Vec<(Value, u16)>);

impl NodePortsByProtocol {
    fn for_other_protocol(&self, protocol: &Value) -> Option<u16> {
        self.0.iter().find(|(other, _)| other != protocol).map(|(_, number)| *number)
    }

    fn add(&mut self, protocol: &Value, number: u16) {
        if self.0.len() < 2 && self.0.iter().all(|(other, _)| other != protocol) {
            self.0.push((protocol.clone(), number));
        }
    }
}

fn allocate_missing(
    ranges: &Ranges,
    view: &View,
    service: &mut Value,
    held: &mut BTreeSet<u16>,
) -> Result<(), Status> {
    let spec = &mut service["spec"];
    if needs_ports(spec) {
        // One node port can serve the same port over TCP and UDP.
        let mut given: HashMap<Value, NodePortsByProtocol> = HashMap::new();
        for port in ports_mut(spec) {
            let taken = match number(&port["nodePort"]) {
                Some(named) => named,
                None => match given
                    .get(&port["port"])
                    .and_then(|shared| shared.for_other_protocol(&port["protocol"]))
                {
                    Some(shared) => shared,
                    None => find_free_port(ranges, view, held)?,
                },
            };
            held.insert(taken);
            port["nodePort"] = taken.into();
            given.entry(port["port"].clone()).or_default().add(&port["protocol"], taken);
        }
    }
    if needs_health_port(spec) && number(&spec["healthCheckNodePort"]).is_none() {
        let taken = find_free_port(ranges, view, held)?;
        held.insert(taken);
        spec["healthCheckNodePort"] = taken.into();
    }
    Ok(())
}

/// Returns a free port, starting at a random one of the range.
fn find_free_port(ranges: &Ranges, view: &View, held: &BTreeSet<u16>) -> Result<u16, Status> {
    let range = ranges.node_ports.clone();
    let start = rand::rng().random_range(range.clone());
    let is_free = |p: &u16| !held.contains(p) && view.get(&format!("{RESERVED_PORTS}{p}")).is_none();
    (start..=*range.end())
        .chain(*range.start()..start)
        .find(is_free)
        .ok_or_else(|| Status::internal("failed to allocate a nodePort: range is full"))
}

pub(super) fn release(view: &View, service: &Value, additions: &mut TxnAdditions) {
    for port in node_ports_of(service) {
        release_port(view, port, additions);
    }
}

fn release_port(view: &View, port: u16, additions: &mut TxnAdditions) {
    let key = format!("{RESERVED_PORTS}{port}");
    if let Some(held) = view.get(&key) {
        additions.preconditions.push(Precondition::AtRevision { key: key.clone(), revision: held.revision });
        additions.ops.push(Op::Delete { key });
    }
}
