use super::*;

const HEAD: &str = "kind: Cluster\napiVersion: kind.x-k8s.io/v1alpha4\n";

fn of_kind(body: &str) -> Result<ClusterFile> {
    let document = as_json(&config_file::parse(&format!("{HEAD}{body}"))?);
    kind::translate(document, Path::new("/"), &|port| port < 1024)
}

fn labels(file: &ClusterFile) -> Vec<String> {
    let text =
        |node: &NodeSetup| Vec::from_iter(node.labels.iter().map(|(key, value)| format!("{key}={value}")));
    file.setup.nodes.iter().map(|node| text(node).join(",")).collect()
}

#[test]
fn paths_begin_at_the_directory_of_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let base = dir.path().canonicalize().unwrap();
    std::fs::create_dir(base.join("k8s")).unwrap();
    std::fs::write(base.join("app.tar"), "").unwrap();
    let text = "name: shop\nnodes:\n- labels: {fast: true}\n-\n- mounts: [k8s:/own:ro]\npublish: [8080:30080]\n\
        mounts: .:/src\nallowHostPorts: [5432]\nimages: [app.tar, app:1]\nmanifests: k8s\n\
        registries: {configs: {r.example: {auth: {username: u, password: 012}}}}";
    let file = parse(text, &base).unwrap();
    assert_eq!((file.nodes, labels(&file)), (Some(3), ["fast=true", "", ""].map(String::from).into()));
    let at = base.display();
    assert_eq!(file.setup.host_path_map(2), [format!("/own={at}/k8s:ro"), format!("/src={at}")]);
    assert_eq!(file.images, [format!("{at}/app.tar"), "app:1".to_owned()]);
    assert_eq!((file.setup.manifests, file.setup.host_ports), (vec![base.join("k8s")], vec![5432]));
    let hosts =
        host::user_settings::registries::parse(file.setup.registries.unwrap().expose()).unwrap().hosts;
    assert_eq!(hosts["r.example"].auth.as_ref().unwrap().password.expose(), "012");
    assert_eq!(parse("nodes: 4", &base).unwrap().nodes, Some(4));
}

#[test]
fn errors_name_the_invalid_part() {
    for (text, expected) in [
        ("mount: []", "mounts"),
        ("registriez: {}", "registries"),
        ("servers: 0", "1 to 9"),
        ("nodes: [{label: {}}]", "labels"),
        ("nodes: [{labels: {a: 'b c'}}]", "label a=b c"),
        ("publish: [80]", "publish \"80\""),
        ("manifests: [/etc/passwd]", "end with .yaml"),
        ("images: [./missing.tar]", "missing.tar"),
        ("\nregistries: {mirrors: {a: {endpoint: 'ftp://b'}}}", "line 2: registries"),
        ("apiVersion: k3d.io/v1alpha5\nkind: Simple", "not that of kind"),
        (&format!("{HEAD}nodes: [{{role: worker}}]"), "control-plane"),
        (&format!("{HEAD}nodes: 3"), "must be a list"),
        (&format!("{HEAD}nodes: {{role: worker}}"), "must be a list"),
        (&format!("{HEAD}networking: {{ipFamily: both}}"), "ipFamily"),
    ] {
        let error = format!("{:#}", parse(text, Path::new("/")).unwrap_err());
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn a_file_of_kind_becomes_nodes_ports_and_options() {
    let file = of_kind(
        r#"
networking: {apiServerPort: 7443, podSubnet: 10.1.0.0/16, disableDefaultCNI: true, kubeProxyMode: none}
containerdConfigPatches:
- |
  [plugins."io.containerd.grpc.v1.cri".registry.mirrors."docker.io"]
    endpoint = ["https://a.example", "https://b.example"]
kubeadmConfigPatches:
- "{kind: JoinConfiguration, nodeRegistration: {kubeletExtraArgs: [{name: node-labels, value: joined=yes}]}}"
- "{kind: ClusterConfiguration, apiServer: {certSANs: [k.example], extraArgs: {oidc-client-id: a}}}"
nodes:
- kubeadmConfigPatches: ["{kind: InitConfiguration, nodeRegistration: {kubeletExtraArgs: {node-labels: 'a=1,b=2'}}}"]
- role: worker
  labels: {tier: 1}
  extraMounts: [{hostPath: usr, containerPath: /files, readOnly: true}]
  extraPortMappings: [{containerPort: 53, hostPort: 5353, listenAddress: "::1", protocol: UDP}]
"#,
    )
    .unwrap();
    assert_eq!((file.servers, file.nodes, file.port, &file.ignored), (Some(1), Some(2), Some(7443), &vec![]));
    assert_eq!(labels(&file), ["a=1,b=2,node-role.kubernetes.io/control-plane=", "joined=yes,tier=1"]);
    assert_eq!(file.setup.published, ["[::1]:5353:node-2:53/udp".parse().unwrap()]);
    assert_eq!([0, 1].map(|index| file.setup.host_path_map(index).concat()), ["", "/files=/usr:ro"]);
    assert_eq!(file.server_args, ["--cluster-cidr=10.1.0.0/16", "--oidc-client-id=a"]);
    assert_eq!(file.agent_args, ["--cluster-cidr=10.1.0.0/16", "--pod-network=cni", "--service-proxy=off"]);
    assert_eq!(file.tls_san, ["k.example"]);
    assert_eq!(
        host::user_settings::registries::parse(file.setup.registries.unwrap().expose()).unwrap().mirrors["docker.io"].len(),
        2
    );
    assert_eq!(of_kind("").unwrap().nodes, Some(1));
}

#[test]
fn each_field_of_kind_without_an_effect_is_named() {
    for (body, path) in [
        ("featureGates: {A: true}", "featureGates.A"),
        ("nodez: 1", "nodez"),
        ("networking: {kubeProxyMode: ipvs}", "networking.kubeProxyMode"),
        ("networking: {podSubnet: 10.0.0.0/8}", "networking.podSubnet"),
        ("containerdConfigPatches: ['config_path = 1']", "containerdConfigPatches[0]"),
        (
            "kubeadmConfigPatches: ['etcd: {local: {dataDir: /a}}']",
            "kubeadmConfigPatches[0].etcd.local.dataDir",
        ),
        ("kubeadmConfigPatchesJSON6902: [{kind: A, patch: b}]", "kubeadmConfigPatchesJSON6902[0]"),
        ("nodes: [{image: a}]", "nodes[0].image"),
        ("nodes: [{labels: [a]}]", "nodes[0].labels[0]"),
        ("nodes: [{extraMounts: [{hostPath: /nowhere, containerPath: /a}]}]", "nodes[0].extraMounts[0]"),
        (
            "nodes: [{extraMounts: [{hostPath: /, containerPath: /var/lib/kubelet/a}]}]",
            "nodes[0].extraMounts[0]",
        ),
        (
            "nodes: [{extraPortMappings: [{containerPort: 80, hostPort: 80}]}]",
            "nodes[0].extraPortMappings[0]",
        ),
        ("nodes: [{extraPortMappings: [{containerPort: 80}]}]", "nodes[0].extraPortMappings[0]"),
    ] {
        let ignored = of_kind(body).unwrap().ignored;
        assert_eq!(Vec::from_iter(ignored.iter().filter_map(|line| line.split(": ").next())), [path]);
    }
}
