//! The life of a cluster of three machines that have the Debian package, with the commands of the documentation.

use std::time::Instant;

use test_support::wait::{check, until};

use super::machine::Machine;
use super::workload::{self, Client};

const VIRTUAL_IP: &str = "192.0.2.100";
const DATA: &str = "/var/lib/trireme/server";

pub fn run() {
    let workstation = &Machine::workstation();
    let mut machines: Vec<Machine> = (1..=3).map(|number| workstation.add(number)).collect();
    let before: Vec<_> = machines.iter().map(Machine::state).collect();
    install(workstation, &machines);
    check_manifests(workstation, &machines[0]);
    check_tools(workstation, &machines);
    kill_the_leader(workstation, &machines);
    upgrade(workstation, &machines);

    println!("a machine loses its power, and is replaced");
    lead(workstation, &machines[2]);
    let lost = machines.pop().expect("three machines");
    let start = Instant::now();
    lost.sh("ip link delete eth0");
    wait_for_virtual_ip(workstation);
    println!("the virtual IP moves from a lost machine in {:.1?}", start.elapsed());
    let address = lost.address.clone();
    drop(lost);
    machines[0].sh(&format!("trireme admin member delete {address}"));
    workstation.until("kubectl delete node m3 --ignore-not-found");
    machines.push(workstation.add(4));
    let before = [&before[..2], &[machines[2].state()]].concat();
    install_package(workstation, &machines[2]);
    join(workstation, &machines[2]);
    workload::wait_for_nodes(workstation, 3);
    workload::wait_until_served(workstation, &machines);

    restore(workstation, &machines);
    recover(workstation, &machines);
    change_address(workstation, &machines[1]);
    become_passive(workstation, &machines[0], &machines[2]);
    println!("everything is removed");
    for (machine, before) in machines.iter().zip(&before) {
        machine.refuses("trireme reset", "nothing was changed");
        machine.sh("trireme reset --yes --purge && apt-get -y purge trireme");
        machine.assert_no_trace(before);
    }
}

fn install_package(workstation: &Machine, machine: &Machine) {
    workstation.sh(&format!("scp dist/trireme_*_$(dpkg --print-architecture).deb {}:", machine.name));
    machine.sh("apt-get install -y ./trireme_*.deb");
    machine.sh(&format!("printf 'withAgent: true\\nvirtualIp: {VIRTUAL_IP}\\n' >/etc/trireme/server.yaml"));
}

fn join(workstation: &Machine, machine: &Machine) {
    let name = &machine.name;
    workstation.until(&format!(
        "ssh {VIRTUAL_IP} trireme admin token create --role server >token; scp token {name}:/etc/trireme/"
    ));
    machine.sh(&format!(
        "grep -q join /etc/trireme/server.yaml ||
             printf 'join: [https://{VIRTUAL_IP}:6443]\\ntokenFile: /etc/trireme/token\\n' >>/etc/trireme/server.yaml
         trireme check
         systemctl enable --now trireme-server"
    ));
}

fn install(workstation: &Machine, machines: &[Machine]) {
    let first = &machines[0];
    let start = Instant::now();
    workstation.sh("cd dist && sha256sum --check --ignore-missing SHA256SUMS");
    install_package(workstation, first);
    first.sh("sed s/192.0.2.100/192.0.2.1/ /etc/trireme/server.yaml >other.yaml");
    first.refuses("trireme check --server-config other.yaml", "another machine has the address");
    first.sh("trireme check && systemctl enable --now trireme-server");
    workstation.until(&format!("mkdir -p .kube && scp m1:{DATA}/admin.kubeconfig .kube/config"));
    workstation.sh(&format!("grep {VIRTUAL_IP} .kube/config; scp m1:/usr/share/doc/trireme/examples/hello.yaml .; kubectl apply -f hello.yaml"));
    workstation.until("kubectl -n hello get pods | grep Running");
    println!("first running pod after {:.1?}", start.elapsed());
    for machine in &machines[1..] {
        install_package(workstation, machine);
        join(workstation, machine);
    }
    workload::wait_for_nodes(workstation, 3);
    println!("three ready machines after {:.1?}", start.elapsed());
    workstation.sh("kubectl -n hello rollout restart deployment/hello && kubectl -n hello rollout status deployment/hello");
    workload::expose(workstation, machines);
    first.sh("trireme config check; sed s/192.0.2/198.51.100/ /etc/trireme/server.yaml >other.yaml");
    first.refuses("trireme check --server-config other.yaml", "unused address of the servers' subnet");
}

fn check_manifests(workstation: &Machine, server: &Machine) {
    let write = |data: &str| {
        let object = format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: applied}}, {data}}}");
        server.sh(&format!("mkdir -p {DATA}/manifests; echo '{object}' >{DATA}/manifests/a.yaml"));
    };
    write("dada: {key: one}");
    workstation.until(
        "kubectl -n kube-system describe configmap trireme-manifests | grep 'ApplyFailed.*a.yaml.*dada'",
    );
    write("data: {key: two}");
    workstation.until("kubectl get configmap applied -o jsonpath={.data.key} | grep two");
    // It is back in a later step.
    workstation.sh("kubectl delete configmap applied");
}

fn check_tools(workstation: &Machine, machines: &[Machine]) {
    let pod = workstation
        .sh("kubectl -n hello get pods -o jsonpath='{.items[0].metadata.name} {.items[0].spec.nodeName}'");
    let (pod, node) = pod.split_once(' ').expect("two words");
    let machine = machines.iter().find(|machine| machine.name == node).expect("a machine");
    // Neither the server nor the agent answers meanwhile.
    let output = machine.sh(&format!(
        "processes=$(pgrep -f 'trireme (server|agent) --')
         kill -STOP $processes; trap 'kill -CONT $processes' EXIT
         trireme node ps | grep '{pod}.*Running'
         trireme node logs {pod}
         echo input | trireme node exec -i {pod} -- sh -c 'cat - /etc/hello/greeting; exit 7' || echo status $?"
    ));
    assert!(output.ends_with("status 7") && output.contains("input\nRowed by three."), "{output}");
    machine.sh("pgrep -xf '[^ ]*/kubelet --root-dir=/var/lib/kubelet'");
    machine.refuses("trireme node logs other", "no container of this machine matches");

    let bundle = machines[1].sh("trireme admin support bundle.tar.gz && tar -xOzf bundle.tar.gz");
    let token = machines[1].sh("cut -d. -f2 /etc/trireme/token");
    for part in [pod, "trireme-overlay", "Started trireme-server", "apiserver_request_total", "withAgent"] {
        assert!(bundle.contains(part), "the support bundle lacks {part}");
    }
    for secret in ["correct-horse", "PRIVATE KEY", &token] {
        assert!(!bundle.contains(secret), "the support bundle contains {secret}");
    }
}

/// Gives a machine the leadership and the virtual IP.
fn lead(workstation: &Machine, machine: &Machine) {
    // When the holder stops, the leader goes first. Repeated: while the disk is busy, the machine can lose either election.
    until("the machine has the virtual IP", || {
        machine.until(&format!("trireme admin member transfer-leadership {}", machine.address));
        let holder = workstation.until(&format!("ssh -q {VIRTUAL_IP} hostname"));
        if holder != machine.name {
            workstation.sh(&format!("ssh {holder} systemctl restart trireme-server"));
        }
        check(holder, |holder| *holder == machine.name)
    });
}

fn wait_for_virtual_ip(workstation: &Machine) {
    workstation.until(&format!("curl -fsk -m 0.3 https://{VIRTUAL_IP}:6443/readyz"));
}

fn kill_the_leader(workstation: &Machine, machines: &[Machine]) {
    workload::wait_until_served(workstation, machines);
    let leader = &machines[0];
    let containers = workload::containers(workstation);
    lead(workstation, leader);
    // systemd must not start it again before another server has the address.
    let server = leader.sh("systemctl show --value --property=MainPID trireme-server");
    let start = Instant::now();
    leader.sh(&format!("kill -STOP {server}"));
    wait_for_virtual_ip(workstation);
    println!("the virtual IP moves from a frozen server in {:.1?}", start.elapsed());
    leader.until(&format!("! ip address | grep {VIRTUAL_IP}"));
    leader.sh(&format!("kill -KILL {server}"));
    // The agent has outlived its server.
    leader.until("journalctl --unit=trireme-server | grep 'the agent is running'");
    workstation.until(&format!("curl -fsk https://{}:6443/readyz", leader.address));
    assert_eq!(workload::containers(workstation), containers);
}

fn upgrade(workstation: &Machine, machines: &[Machine]) {
    println!("the machines are upgraded");
    let containers = workload::containers(workstation);
    let clients = Client::of_example(workstation, machines);
    for machine in machines {
        // A later package: the same program, but not the same bytes.
        machine.sh("cp /usr/bin/trireme next && echo >>next && cp next /usr/bin/next && mv /usr/bin/next /usr/bin/trireme");
        machine.sh("trireme upgrade && cmp next /proc/$(pgrep -f 'trireme agen[t]')/exe && ! cmp -s next /usr/bin/trireme.previous");
    }
    workload::assert_none_lost(clients);
    assert_eq!(workload::containers(workstation), containers);
    workstation.until("kubectl get configmap applied");
}

fn restore(workstation: &Machine, machines: &[Machine]) {
    println!("a backup is restored");
    lead(workstation, &machines[0]);
    machines[0].sh("trireme admin snapshot save");
    let containers = workload::containers(workstation);
    workstation.sh("kubectl create namespace after-the-backup");
    for machine in machines {
        machine.sh(&format!("systemctl stop trireme-server && mv {DATA} /root/server.old"));
    }
    machines[0].sh(&format!(
        "trireme admin snapshot restore $(ls -t server.old/backups/* | head -1) --data-dir {DATA} && systemctl start trireme-server"
    ));
    machines[1..].iter().for_each(|machine| join(workstation, machine));
    workload::wait_for_nodes(workstation, 3);
    workload::wait_until_served(workstation, machines);
    assert_eq!(workload::containers(workstation), containers);
    workstation.refuses("kubectl get namespace after-the-backup", "NotFound");
    machines[0].until("test $(trireme admin member list | grep -c -E 'voter|leader') = 3");
}

fn recover(workstation: &Machine, machines: &[Machine]) {
    println!("the quorum is lost");
    lead(workstation, &machines[0]);
    for machine in &machines[1..] {
        machine.sh(&format!("systemctl stop trireme-server && rm -r {DATA}"));
    }
    machines[0].until("trireme admin member list | grep Warning");
    machines[0].sh(&format!(
        "systemctl stop trireme-server && trireme admin recover --yes --data-dir {DATA} && systemctl start trireme-server"
    ));
    machines[1..].iter().for_each(|machine| join(workstation, machine));
    workload::wait_for_nodes(workstation, 3);
}

/// Makes a server passive, and active again.
fn become_passive(workstation: &Machine, active: &Machine, machine: &Machine) {
    println!("a server becomes passive");
    // The virtual IP is in another subnet, which an active server refuses.
    machine.sh("cp /etc/trireme/server.yaml other.yaml
         sed -i '/^virtualIp/s/192.0.2/198.51.100/' /etc/trireme/server.yaml
         echo 'passive: true' >>/etc/trireme/server.yaml");
    let report = machine.sh("trireme check || true");
    assert!(!report.contains("unused address of the servers' subnet"), "{report}");
    machine.sh("systemctl restart trireme-server");
    workstation.until(r#"kubectl get --raw /trireme/v1/servers | grep '"passive": *true'"#);
    let endpoints = format!("kubectl get endpointslice kubernetes | grep {}", active.address);
    workstation.until(&format!("{endpoints} | grep -v {}", machine.address));
    machine.sh("cp other.yaml /etc/trireme/server.yaml && systemctl restart trireme-server");
    workstation.until(&format!("{endpoints} | grep {}", machine.address));
}

/// Gives the machine another address, and its own one back.
fn change_address(workstation: &Machine, machine: &Machine) {
    println!("a machine gets another address");
    let name = &machine.name;
    for address in ["192.0.2.50", &machine.address] {
        machine.sh(&format!(
            "ip -4 address flush dev eth0 && ip address add {address}/24 dev eth0 && ip route add default via 192.0.2.1
             systemctl restart trireme-server"
        ));
        machine.until(&format!("trireme admin member list | grep -E '{address}:2380 +(voter|leader)'"));
        workstation.until(&format!("kubectl get node {name} -o wide | grep ' Ready .*{address}'"));
        // The server verifies the node's certificate.
        workstation.until(&format!("kubectl get --raw /api/v1/nodes/{name}/proxy/healthz"));
    }
}
