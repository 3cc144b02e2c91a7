//! system-upgrade-controller upgrades a cluster of the previous release with the Plans of the release files.
//!
//! `SYSTEM_UPGRADE_CONTROLLER` names a statically linked build of the controller. m1 and m2 have `withAgent`, m3 has both
//! units, and m4 is a node with the paths of the package.

use std::path::Path;

use test_support::wait;

use super::machine::Machine;
use super::workload::{self, Client};

const KUBECTL: &str = "kubectl -n system-upgrade";
const WENT_BACK: &str = "this machine runs the previous program again";
const IS_PREVIOUS: &str = "cmp -s /root/previous $(command -v trireme)";

const CONTROLLER: &str = "
apiVersion: v1
kind: Pod
metadata: {name: controller, namespace: system-upgrade}
spec:
  nodeName: m1
  containers:
    - name: controller
      image: trireme/hello
      command: [/controller, --name=controller, --namespace=system-upgrade]
      volumeMounts: [{name: program, mountPath: /controller}]
  volumes: [{name: program, hostPath: {path: /root/controller}}]
";
/// A pod that crashes while its machine has the file /run/canary/fault.
const CANARY: &str = "
apiVersion: v1
kind: Pod
metadata: {name: canary-NODE}
spec:
  nodeName: NODE
  containers:
    - name: canary
      image: trireme/hello
      command: [sh, -c, 'cat /machine/fault && exit 1; pause']
      livenessProbe: {exec: {command: [sh, -c, 'cat /machine/fault && exit 1; true']}, periodSeconds: 2, timeoutSeconds: 30, failureThreshold: 1}
      volumeMounts: [{name: run, mountPath: /machine}]
  volumes: [{name: run, hostPath: {path: /run/canary, type: DirectoryOrCreate}}]
";

pub fn run() {
    let controller = std::env::var_os("SYSTEM_UPGRADE_CONTROLLER")
        .expect("SYSTEM_UPGRADE_CONTROLLER names a statically linked build of system-upgrade-controller");
    let workstation = &Machine::workstation();
    let machines: Vec<Machine> = (1..=4).map(|number| workstation.add(number)).collect();
    install_previous(workstation, &machines);
    install_controller(workstation, &machines[0], Path::new(&controller));
    let containers = workload::containers(workstation);
    let clients = Client::of_example(workstation, &machines);

    stop_at_a_server_that_does_not_start(workstation, &machines);
    wait_for_a_server_without_the_label(workstation, &machines);
    stop_at_a_worse_verdict(workstation, &machines[2], "servers");
    // The Job of m4 starts as soon as m3 has succeeded.
    apply(workstation, "third");
    stop_at_a_worse_verdict(workstation, &machines[3], "nodes");
    let servers = Vec::from_iter(machines[..3].iter().map(processes));
    apply(workstation, "fourth");
    kill_the_pod_of_the_job(workstation, &machines[3]);
    let output = log(workstation, "m4", "upgrade", "Attempt with .*-fourth");
    assert!(output.contains("Nothing to do"), "{output}");
    eventually(
        workstation,
        &format!("{KUBECTL} wait --timeout=2s --for=condition=Complete plan/trireme-nodes"),
    );
    assert_eq!(Vec::from_iter(machines[..3].iter().map(processes)), servers, "a second run restarts nothing");
    assert_upgraded(&machines, "m1 m2 m3 m4");
    for machine in &machines {
        machine.sh("program=$(command -v trireme); cmp previous $program.previous; test ! -e $program.next
             test ! -e /var/lib/trireme/agent/upgrade.log");
    }
    workstation.sh("! kubectl get nodes | grep SchedulingDisabled");
    workload::assert_none_lost(clients);
    assert_eq!(workload::containers(workstation), containers);
}

fn install_previous(workstation: &Machine, machines: &[Machine]) {
    workstation.sh("echo 'Ciphers aes128-gcm@openssh.com' >/root/.ssh/config; mkdir release
         tar -xzf dist/trireme-*-$(dpkg --print-architecture).tar.gz -C release --strip-components=1");
    let previous = Path::new(env!("CARGO_TARGET_TMPDIR")).join("previous-without-symbols");
    let mut strip = std::process::Command::new("strip");
    test_support::run(strip.arg("-o").arg(&previous).arg(test_support::releases::previous()));
    let units: [&[&str]; 4] = [&["server"], &["server"], &["server", "agent"], &["agent"]];
    for (machine, units) in machines.iter().zip(units) {
        let name = &machine.name;
        let dir = if name == "m4" { "/usr/bin" } else { "/usr/local/bin" };
        machine.copy(&previous, "/root/previous");
        workstation.sh(&format!(
            "scp release/systemd/* {name}:/etc/systemd/system/; scp dist/*-$(dpkg --print-architecture).oci.tar {name}:"
        ));
        machine.sh(&format!(
            "install previous {dir}/trireme; sed -i s,/usr/local/bin,{dir}, /etc/systemd/system/trireme-*; mkdir /etc/trireme"
        ));
        if units == ["server"] {
            machine.sh("echo 'withAgent: true' >/etc/trireme/server.yaml");
        }
        for unit in units {
            if name != "m1" {
                let role = if *unit == "agent" { "node" } else { "server" };
                workstation.until(&format!(
                    "ssh m1 trireme admin token create --role {role} >token; scp token {name}:/etc/trireme/{role}-token"
                ));
                machine.sh(&format!(
                    "printf 'join: [https://192.0.2.11:6443]\\ntokenFile: /etc/trireme/{role}-token\\n' >>/etc/trireme/{unit}.yaml"
                ));
            }
            machine.sh(&format!("systemctl enable --now trireme-{unit}"));
        }
    }
    std::fs::remove_file(previous).expect("removed");
    workstation.sh("mkdir -p .kube && scp m1:/var/lib/trireme/server/admin.kubeconfig .kube/config");
    workload::wait_for_nodes(workstation, 4);
    for machine in machines {
        machine.until("trireme image import *.oci.tar && rm *.oci.tar");
    }
    workstation.sh("kubectl apply -f release/examples/hello.yaml");
    workload::expose(workstation, machines);
}

fn install_controller(workstation: &Machine, first: &Machine, program: &Path) {
    first.copy(program, "/root/controller");
    workstation.sh("kubectl create namespace system-upgrade
         kubectl create clusterrolebinding controller --clusterrole=cluster-admin --serviceaccount=system-upgrade:default");
    for objects in [CONTROLLER.to_owned(), CANARY.replace("NODE", "m3"), CANARY.replace("NODE", "m4")] {
        workstation.until(&format!("kubectl apply -f - <<'END'{objects}END"));
    }
    workstation.until("kubectl wait --timeout=2s --for=condition=Ready pod/canary-m3 pod/canary-m4");
    workstation.until("kubectl wait --timeout=2s --for=condition=Established crd/plans.upgrade.cattle.io");
}

/// Applies the Plans with a suffix in their version, and with a shorter timeout.
fn apply(workstation: &Machine, attempt: &str) {
    // The program of a debug build needs the machine's libraries.
    let libraries = match std::env::var_os("TRIREME_DIST") {
        Some(_) => "",
        None => {
            "/image:/a\\    volumes: [{name: lib, source: /lib, destination: /lib}, {name: lib64, source: /lib64, destination: /lib64}]"
        }
    };
    workstation.until(&format!(
        r#"sed -e '/ version:/s/"$/-{attempt}"/' -e 's/--from-plan/&, --timeout=45s/' -e '{libraries}' \
             dist/*-$(dpkg --print-architecture).plan.yaml | kubectl apply -f -"#
    ));
}

fn stop_at_a_server_that_does_not_start(workstation: &Machine, machines: &[Machine]) {
    println!("the release does not start");
    for machine in &machines[..2] {
        before_each_start(machine, "server", IS_PREVIOUS);
    }
    let before = Vec::from_iter(machines.iter().map(processes));
    apply(workstation, "first");
    let failed = eventually(
        workstation,
        &format!("{KUBECTL} get plan trireme-servers -o jsonpath='{{.status.applying[0]}}' | grep m"),
    );
    println!("{}", log(workstation, &failed, "upgrade", WENT_BACK));
    let after = Vec::from_iter(machines.iter().map(processes));
    for ((machine, before), after) in machines.iter().zip(&before).zip(&after) {
        assert_eq!(before != after, machine.name == failed, "{} was restarted", machine.name);
    }
    // Two retries of the Job.
    eventually(
        workstation,
        &format!("test $({KUBECTL} get pods -l upgrade.cattle.io/node={failed} | grep -c Error) -ge 3"),
    );
    assert_eq!(Vec::from_iter(machines.iter().map(processes)), after, "a retry restarts nothing");
    assert_upgraded(machines, "");
    println!("{}", log(workstation, "m3,m4", "prepare", &format!("has not succeeded on {failed}")));
    for machine in &machines[..2] {
        before_each_start(machine, "server", "true");
    }
}

fn wait_for_a_server_without_the_label(workstation: &Machine, machines: &[Machine]) {
    println!("the Plans get another version");
    apply(workstation, "second");
    println!("{}", log(workstation, "m3,m4", "prepare", "192.0.2.13:2380 runs release"));
    println!("{}", log(workstation, "m1,m2", "upgrade", "Verdict on the cluster"));
    assert_upgraded(machines, "m1 m2");
    for machine in &machines[2..] {
        before_each_start(
            machine,
            "agent",
            &format!("rm -f /run/canary/fault; {IS_PREVIOUS} || touch /run/canary/fault"),
        );
    }
    workstation.sh("kubectl label node m3 node-role.kubernetes.io/control-plane=");
}

/// The new release starts on this machine, but a pod crashes with it.
fn stop_at_a_worse_verdict(workstation: &Machine, machine: &Machine, plan: &str) {
    let name = &machine.name;
    println!("a pod crashes on {name}");
    let output = log(workstation, name, "upgrade", WENT_BACK);
    println!("{output}");
    assert!(output.contains(&format!("a new problem lasts: pod/canary-{name}")), "{output}");
    machine.sh(&format!(
        "{IS_PREVIOUS}; for pid in {}; do cmp previous /proc/$pid/exe; done",
        processes(machine)
    ));
    workstation
        .sh(&format!("{KUBECTL} get plan trireme-{plan} -o jsonpath='{{.status.applying}}' | grep {name}"));
    before_each_start(machine, "agent", "true");
    // After so many restarts, one more would keep it down for minutes.
    workstation.sh(&format!("kubectl delete pod canary-{name} --wait=false"));
}

/// The upgrade goes on without its pod, and the next pod of the Job finds it done.
fn kill_the_pod_of_the_job(workstation: &Machine, machine: &Machine) {
    println!("the pod of the Job is killed");
    eventually(machine, &format!("systemctl is-active trireme-upgrade | grep activating; ! {IS_PREVIOUS}"));
    machine.sh("kill -KILL $(pgrep -f 'upgrade --from-pla[n]')");
    workstation.until(&format!("{KUBECTL} get pods -l upgrade.cattle.io/node={} | grep Error", machine.name));
}

fn before_each_start(machine: &Machine, unit: &str, script: &str) {
    let dir = format!("/etc/systemd/system/trireme-{unit}.service.d");
    machine.sh(&format!(
        "echo '{script}' >before-start; mkdir -p {dir}
         printf '[Service]\\nExecStartPre=sh /root/before-start\\n' >{dir}/test.conf; systemctl daemon-reload"
    ));
}

/// Returns the IDs of the main processes of the services.
fn processes(machine: &Machine) -> String {
    machine.sh("systemctl show --value -p MainPID trireme-server trireme-agent | grep '^[1-9]' | xargs")
}

#[track_caller]
fn assert_upgraded(machines: &[Machine], expected: &str) {
    let is_upgraded = |machine: &&Machine| {
        let script = format!(
            "for pid in {}; do cmp -s previous /proc/$pid/exe && echo old || echo new; done | uniq",
            processes(machine)
        );
        let programs = machine.sh(&script);
        assert!(programs == "old" || programs == "new", "{}: {programs}", machine.name);
        programs == "new"
    };
    let names = Vec::from_iter(machines.iter().filter(is_upgraded).map(|machine| machine.name.as_str()));
    assert_eq!(names.join(" "), expected);
}

/// Waits for a pod of a Job on one of the `nodes` whose container prints `text`, and returns that log.
#[track_caller]
fn log(workstation: &Machine, nodes: &str, container: &str, text: &str) -> String {
    eventually(
        workstation,
        &format!(
            "for pod in $({KUBECTL} get pods -o name -l 'upgrade.cattle.io/node in ({nodes})'); do
                 {KUBECTL} logs $pod -c {container} >log 2>&1 || true
                 if grep -q '{text}' log; then exec cat log; fi
             done
             {KUBECTL} get plans,pods -o wide; cat log; false"
        ),
    )
}

/// Repeats a script for as long as the upgrades of several machines take.
#[track_caller]
fn eventually(machine: &Machine, script: &str) -> String {
    wait::until_emulated(script, || machine.try_sh(script))
}
