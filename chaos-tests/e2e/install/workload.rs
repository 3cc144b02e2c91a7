//! The example application, and clients that count its lost requests.

use super::machine::Machine;

pub const NODE_PORT: u16 = 30_080;

/// Waits until `count` nodes exist, all of them Ready.
pub fn wait_for_nodes(workstation: &Machine, count: usize) {
    workstation.until(&format!(
        "kubectl get nodes --no-headers >nodes; cat nodes; test $(grep -c ' Ready ' nodes) = {count}; test $(wc -l <nodes) = {count}"
    ));
}

/// Gives the example a node port, and waits until each of the machines serves it there.
pub fn expose(workstation: &Machine, machines: &[Machine]) {
    let ports = format!(r#"[{{"port": 80, "nodePort": {NODE_PORT}}}]"#);
    workstation.sh(&format!(
        r#"kubectl -n hello patch service hello -p '{{"spec": {{"type": "NodePort", "ports": {ports}}}}}'"#
    ));
    wait_until_served(workstation, machines);
}

/// Waits until all replicas are ready, and each of the machines reaches them.
pub fn wait_until_served(workstation: &Machine, machines: &[Machine]) {
    workstation.until("kubectl -n hello get pods --no-headers >pods; cat pods; test $(grep -c '1/1 *Running' pods) = 3; test $(wc -l <pods) = 3");
    for Machine { name, .. } in machines {
        workstation.until(&format!("curl -fsS -m 2 --fail-early -H 'Connection: close' 'http://{name}:{NODE_PORT}/?[1-30]' >/dev/null"));
    }
}

/// Returns the IDs of the example's containers.
pub fn containers(workstation: &Machine) -> String {
    workstation.until("kubectl -n hello get pods -o jsonpath='{..containerID}'")
}

/// Sends 20 requests a second, each on a new connection and without a retry.
pub struct Client<'w> {
    workstation: &'w Machine,
    name: String,
}

impl<'w> Client<'w> {
    /// Starts a client of the example on each machine's node port.
    pub fn of_example(workstation: &'w Machine, machines: &[Machine]) -> Vec<Self> {
        let start = |name: &str| Self::start(workstation, name, &format!("http://{name}:{NODE_PORT}/"));
        machines.iter().map(|machine| start(&machine.name)).collect()
    }

    /// `request`: options of curl that end with the URL.
    pub fn start(workstation: &'w Machine, name: &str, request: &str) -> Self {
        workstation.sh(&format!(
            "rm -f {name}.log; systemd-run --unit=client-{name} -p StandardError=file:/root/{name}.log curl -s -m 10 --rate 20/s \
             --http1.1 -H 'Connection: close' -o /dev/null -w '%{{stderr}}%{{http_code}} %{{errormsg}}\\n' {request}'?[1-100000]'"
        ));
        workstation.until(&format!("test -s {name}.log"));
        Client { workstation, name: name.to_owned() }
    }

    /// Stops it. Returns the number of requests, and the errors.
    pub fn stop(self) -> (usize, Vec<String>) {
        let log = self.workstation.sh(&format!("systemctl stop client-{0}; head -n -1 {0}.log", self.name));
        let failed = (1..).zip(log.lines()).filter(|(_, line)| line.trim() != "200");
        (log.lines().count(), failed.map(|(number, line)| format!("request {number}: {line}")).collect())
    }
}

/// Stops the clients, and asserts that every request was answered.
#[track_caller]
pub fn assert_none_lost(clients: Vec<Client<'_>>) {
    let (counts, errors): (Vec<usize>, Vec<Vec<String>>) = clients.into_iter().map(Client::stop).unzip();
    println!("{} requests to the example, {} lost", counts.iter().sum::<usize>(), errors.concat().len());
    assert!(counts.iter().all(|count| *count > 0) && errors.concat().is_empty(), "{counts:?}: {errors:?}");
}
