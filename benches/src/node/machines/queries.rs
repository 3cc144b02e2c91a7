//! Rows of the cluster DNS. dnsmasq runs on the same node, behind a Service, so that both get their packets by the same path.

use std::net::{Ipv4Addr, UdpSocket};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use test_support::{debian, wait};

use super::api::{create, delete};
use super::data::Process;
use super::node::Meter;
use super::pods::POD;
use super::results::{Results, Sample, Unit};
use super::{Turn, UPSTREAM_DNS};
use crate::api::objects::NAMESPACE;
use crate::node::cluster::in_network_of;

pub const PEER: &str = "dnsmasq";
const CLUSTER_DNS: &str = "10.96.0.10";
/// Cluster IP of dnsmasq, and its port on the node.
const PEER_IP: &str = "10.96.0.53";
const PEER_PORT: u16 = 5300;
/// Address of all outside names.
const OUTSIDE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const IN_FLIGHT: usize = 32;

/// Query for an A record, and its address. Without one, the name does not exist.
type Query = (Vec<u8>, Option<Ipv4Addr>);

pub fn compare(turn: &Turn<'_>, results: &mut Results) -> Result<()> {
    let count = turn.size(100, 2);
    let domain = format!("{NAMESPACE}.svc.cluster.local");
    let address = |n: usize| Ipv4Addr::from_bits(Ipv4Addr::new(10, 96, 16, 1).to_bits() + n as u32);
    let service = |name: &str, ip: String| {
        let spec = json!({"clusterIP": ip, "ports": [{"port": 53, "protocol": "UDP"}]});
        create("services", &json!({"metadata": {"name": name}, "spec": spec}))
    };
    let mut requests = Vec::from_iter((0..count).map(|n| service(&format!("s{n}"), address(n).to_string())));
    let node = &turn.node.machine;
    let slice = json!({"metadata": {"name": PEER, "labels": {"kubernetes.io/service-name": PEER}}, "addressType": "IPv4",
        "ports": [{"port": PEER_PORT, "protocol": "UDP"}], "endpoints": [{"addresses": [node.address]}]});
    requests.extend([service(PEER, PEER_IP.to_owned()), create("endpointslices", &slice)]);
    turn.api.send(&requests)?;

    let hosts = turn.dir.join("hosts");
    std::fs::write(
        &hosts,
        (0..count).map(|n| format!("{} s{n}.{domain}\n", address(n))).collect::<String>(),
    )?;
    let _upstream = dnsmasq(UPSTREAM_DNS, &format!("--address=/example.test/{OUTSIDE}"))?;
    let options = format!(
        "--addn-hosts={} --local=/cluster.local/ --server={}",
        hosts.display(),
        UPSTREAM_DNS.replace(':', "#")
    );
    let peer = in_network_of(node.pid, || dnsmasq(&format!("{}:{PEER_PORT}", node.address), &options))?;
    let pod = [turn.pod(POD, Value::Null, Value::Null)];
    turn.start(&pod)?;
    let (client, total) = (turn.servers(1)[0], turn.args.size(100_000, 200));
    let kinds: [(&str, &dyn Fn(usize) -> Query); 3] = [
        ("a Service", &|n| (query(&format!("s{n}.{domain}")), Some(address(n)))),
        ("NXDOMAIN on the search path", &|n| (query(&format!("h{n}.example.test.{domain}")), None)),
        ("a cached outside name", &|n| (query(&format!("h{n}.example.test")), Some(OUTSIDE))),
    ];
    for (work, make) in kinds {
        let queries = Vec::from_iter((0..count).map(make));
        for (side, server) in [(turn.node.side, CLUSTER_DNS), (PEER, PEER_IP)] {
            let ask = |total| in_network_of(client, || ask(server, &queries, total));
            wait::until("all names resolve", || ask(count));
            let (meter, before) = (Meter::start(turn.node)?, cpu_seconds(&peer)?);
            ask(total).with_context(|| format!("{side}: {work}"))?;
            let rate = total as f64 / meter.elapsed();
            let cpu = if side == PEER { cpu_seconds(&peer)? - before } else { meter.cpu()? };
            results.add(
                side,
                Sample::new(work, &format!("{count} names"), Unit::PerSecond, [rate, cpu / total as f64]),
            );
        }
    }
    turn.remove(&pod)?;
    let mut requests = Vec::from_iter((0..count).map(|n| delete("services", &format!("s{n}"))));
    requests.extend([delete("services", PEER), delete("endpointslices", PEER)]);
    turn.api.send(&requests)
}

fn dnsmasq(address: &str, options: &str) -> Result<Process> {
    let line = format!(
        "--keep-in-foreground --conf-file=/dev/null --pid-file= --user=root --no-resolv --no-hosts --local-ttl=30 \
         --cache-size=10000 --bind-interfaces --listen-address={} {options}",
        address.replace(':', " --port=")
    );
    let mut command = Command::new(debian::program("dnsmasq", "dnsmasq-base"));
    Ok(Process(command.args(line.split(' ')).stdin(Stdio::null()).spawn()?))
}

/// Returns the CPU time of a process with one thread.
fn cpu_seconds(process: &Process) -> Result<f64> {
    let counters = std::fs::read_to_string(format!("/proc/{}/schedstat", process.0.id()))?;
    Ok(counters.split(' ').next().unwrap_or_default().parse::<f64>()? / 1e9)
}

/// Encodes a recursive query for an A record (RFC 1035, section 4.1).
fn query(name: &str) -> Vec<u8> {
    let labels = name.split('.').flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()));
    [0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0].into_iter().chain(labels).chain([0, 0, 1, 0, 1]).collect()
}

/// Sends `total` queries, and checks each response. The ID of a query is its index.
fn ask(server: &str, queries: &[Query], total: usize) -> Result<()> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect((server, 53))?;
    socket.set_read_timeout(Some(Duration::from_secs(2)))?;
    let mut buffer = [0; 512];
    for n in 0..total + IN_FLIGHT {
        if n >= IN_FLIGHT {
            let length = socket.recv(&mut buffer).context("a query was lost")?;
            let (query, address) = queries
                .get(usize::from(u16::from_be_bytes([buffer[0], buffer[1]])))
                .context("an unknown ID")?;
            let (response, code, answers) = (&buffer[..length], buffer[3] & 15, buffer[7]);
            let is_right = match address {
                Some(address) => (code, answers) == (0, 1) && response.ends_with(&address.octets()),
                None => (code, answers) == (3, 0),
            };
            ensure!(
                is_right && response.get(12..query.len()) == query.get(12..),
                "wrong response: {}",
                response.escape_ascii()
            );
        }
        if n < total {
            let index = n % queries.len();
            let query = &queries[index].0;
            buffer[..query.len()].copy_from_slice(query);
            buffer[..2].copy_from_slice(&(index as u16).to_be_bytes());
            socket.send(&buffer[..query.len()])?;
        }
    }
    Ok(())
}
