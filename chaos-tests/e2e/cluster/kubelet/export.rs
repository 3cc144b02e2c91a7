//! The steps of docs/start/migration.md#export-to-kubernetes. The control plane of Kubernetes runs as processes with the arguments of kubeadm's
//! manifests, because its images are not available.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use test_support::machine::{Machine, SERVER};
use test_support::wait::{check, until};

use crate::cluster::images::BUSYBOX;
use crate::cluster::support::local::{Cluster, program};

const TRIREME: &str = env!("CARGO_BIN_EXE_trireme");
const KUBECTL: &str = "kubectl --kubeconfig /etc/kubernetes/super-admin.conf";
const KINDS: &str = "deployments,replicasets,statefulsets,daemonsets,controllerrevisions,pods,jobs,cronjobs,hpa,pdb,services,\
                     endpointslices,ingresses,networkpolicies,secrets,configmaps,serviceaccounts,pvc,rolebindings,widgets";
const WORKLOADS: &str = "replicasets,controllerrevisions,pods";

pub fn run() {
    super::require(&[
        "etcd",
        "etcdctl",
        "kube-apiserver",
        "kube-controller-manager",
        "kube-scheduler",
        "kubectl",
    ]);
    let cluster = crate::cluster::start(&[]);
    cluster.k_with_input("-n box apply -f -", &include_str!("export.yaml").replace("IMAGE", BUSYBOX));
    cluster.k("wait --for=condition=Established crd/widgets.example.com");
    cluster.k_create("-n box", &json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"}, "spec": {"size": 3}}));
    for workload in ["deployment/web", "statefulset/db", "daemonset/agent"] {
        cluster.k(&format!("-n box rollout status {workload} --timeout=120s"));
    }
    cluster.k("-n box wait --for=condition=Complete job/once --timeout=120s");
    let token = cluster.k("-n box create token default");
    let machine = super::boot(&cluster, 1);
    let expected = export(&cluster, &machine);

    start(&machine, "kube-apiserver");
    until("kube-apiserver is ready", || machine.try_sh(&format!("{KUBECTL} get --raw /readyz")));
    let get = |kinds: &str| {
        objects(&machine.sh(&format!("{KUBECTL} -n box get {kinds} -o json --show-managed-fields")))
    };
    assert_same(&get(KINDS), &expected);
    let server = "--server https://10.200.0.51:6443 --certificate-authority /etc/kubernetes/pki/ca.crt";
    let user =
        machine.sh(&format!("kubectl --kubeconfig /dev/null {server} --token {} auth whoami", token.trim()));
    assert!(user.contains("system:serviceaccount:box:default"), "{user}");

    let before = get(WORKLOADS);
    start_controllers_and_kubelet(&machine);
    let uids = |objects: &BTreeMap<String, Value>| {
        let kept = objects.iter().filter(|(_, object)| object["metadata"]["deletionTimestamp"].is_null());
        Vec::from_iter(kept.map(|(name, object)| format!("{name} {}", object["metadata"]["uid"])))
    };
    assert_eq!(uids(&get(WORKLOADS)), uids(&before), "no workload is rolled");
    import_again(&machine);
}

/// Returns the objects that the cluster has during the export.
fn export(cluster: &Cluster, machine: &Machine) -> BTreeMap<String, Value> {
    test_support::run(
        program().args(["admin", "snapshot", "save", "--kubeconfig"]).arg(cluster.kubeconfig()),
    );
    let server = cluster.host_dir("server-1").display().to_string();
    let notes = machine.sh(&format!(
        "{TRIREME} admin export $(find {server}/../server-*/backups -maxdepth 1 -type f | tail -n 1) --keys-only"
    ));
    assert!(
        notes.contains("local-path-provisioner") && notes.contains("--service-cidr 10.96.0.0/16"),
        "{notes}"
    );
    let version = machine.sh("kubeadm version -o short");
    let init = json!({"apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "InitConfiguration", "patches": {"directory": "/etc/kubernetes/patches"}});
    let settings = json!({
        "apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "ClusterConfiguration", "kubernetesVersion": version.trim(),
        "networking": {"serviceSubnet": "10.96.0.0/16", "podSubnet": "10.244.0.0/16"},
    });
    machine.sh(&format!("printf '%s\\n---\\n%s\\n' '{init}' '{settings}' >kubeadm.yaml"));
    for phase in ["certs all", "kubeconfig all", "etcd local", "control-plane all"] {
        machine.sh(&format!("kubeadm init phase {phase} --config kubeadm.yaml"));
    }
    machine.sh("mv /etc/kubernetes/manifests/* .");
    // The packages have etcd 3.4, which lacks these flags.
    machine.sh("sed -i '/--feature-gates/d; /--watch-progress/d' etcd.yaml");
    start(machine, "etcd");
    until("etcd is ready", || machine.try_sh(&etcdctl("endpoint health")));
    let live =
        format!("{TRIREME} admin export --data-dir {server} --server https://{SERVER} --pki {server}/pki");
    let expected = objects(&cluster.k(&format!("-n box get {KINDS} -o json --show-managed-fields")));
    print!("{}", machine.sh(&live));
    let refusal = machine.try_sh(&live).expect_err("etcd is not empty");
    assert!(refusal.contains("must be empty"), "{refusal}");
    expected
}

fn etcdctl(command: &str) -> String {
    let files = "--cacert etcd/ca.crt --cert apiserver-etcd-client.crt --key apiserver-etcd-client.key";
    format!("cd /etc/kubernetes/pki && etcdctl {files} --endpoints https://127.0.0.1:2379 {command}")
}

/// Runs the command of a static pod.
fn start(machine: &Machine, name: &str) {
    machine.start(
        name,
        &format!("$(sed -n '/- command:/,/image:/s/^    - \\({name}\\|--.*\\)$/\\1/p' {name}.yaml)"),
    );
}

/// Returns when the controllers have seen all workloads, and a new pod has run on the kubelet.
fn start_controllers_and_kubelet(machine: &Machine) {
    start(machine, "kube-controller-manager");
    start(machine, "kube-scheduler");
    machine.sh("kubeadm init phase kubelet-start --config kubeadm.yaml");
    machine.sh("kubeadm init --config kubeadm.yaml --skip-phases preflight,certs,kubeconfig,etcd,control-plane,kubelet-start,wait-control-plane");
    // A change outside of the pod template shows when its controller has compared the template with the revisions.
    for workload in ["deployment/web", "statefulset/db", "daemonset/agent"] {
        let patch = r#"{"spec": {"revisionHistoryLimit": 7}}"#;
        let generation = machine.sh(&format!(
            "{KUBECTL} -n box patch {workload} -p '{patch}' -o jsonpath={{.metadata.generation}}"
        ));
        machine.sh(&format!("{KUBECTL} -n box wait {workload} --for=jsonpath={{.status.observedGeneration}}={generation} --timeout=120s"));
    }
    let spec = json!({"spec": {"hostNetwork": true, "tolerations": [{"operator": "Exists"}], "nodeSelector": {"kubernetes.io/hostname": machine.name}}});
    machine.sh(&format!(
        "{KUBECTL} run new --image {BUSYBOX} --restart Never --overrides '{spec}' --command -- echo joined"
    ));
    until("the pod has run", || {
        machine.try_sh(&format!("{KUBECTL} logs new")).and_then(|log| check(log, |log| log == "joined\n"))
    });
}

fn import_again(machine: &Machine) {
    machine.sh(&etcdctl("snapshot save /var/lib/etcd.db"));
    let report = machine
        .sh(&format!("{TRIREME} admin import /var/lib/etcd.db --pki /etc/kubernetes/pki --data-dir again"));
    assert!(report.contains("Imported") && !report.contains("cannot be read"), "{report}");
}

/// Returns the items of a list by kind and name, without their resource versions.
fn objects(list: &str) -> BTreeMap<String, Value> {
    let list: Value = serde_json::from_str(list).expect("JSON");
    let named = |item: &Value| {
        let mut item = item.clone();
        item["metadata"]["resourceVersion"].take();
        (format!("{} {}", item["kind"], item["metadata"]["name"]), item)
    };
    list["items"].as_array().expect("a list").iter().map(named).collect()
}

fn assert_same(found: &BTreeMap<String, Value>, expected: &BTreeMap<String, Value>) {
    assert_eq!(Vec::from_iter(found.keys()), Vec::from_iter(expected.keys()));
    let mut different = Vec::new();
    expected.iter().for_each(|(name, object)| compare(name, &found[name], object, &mut different));
    // Kubernetes before 1.35 lacks these fields of pods.
    different.retain(|line| {
        !line.contains(".status.allocatedResources: null,") && !line.contains(".status.resources: null,")
    });
    assert!(different.is_empty(), "kube-apiserver, then Trireme:\n{}", different.join("\n"));
}

fn compare(path: &str, a: &Value, b: &Value, different: &mut Vec<String>) {
    if let (Some(left), Some(right)) = (a.as_object(), b.as_object()) {
        for key in left.keys().chain(right.keys().filter(|key| !left.contains_key(*key))) {
            compare(&format!("{path}.{key}"), &a[key], &b[key], different);
        }
    } else if a != b {
        different.push(format!("{path}: {a}, {b}"));
    }
}
