use super::*;

const HEAD: &str = "kind: Cluster\napiVersion: kind.x-k8s.io/v1alpha4\n";

fn of_kind(body: &str) -> Result<ClusterFile> {
    kind::translate(&config_file::parse(&format!("{HEAD}{body}"))?, Path::new("/"), &|port| port < 1024)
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
        ("apiVersion: k3d.io/v1alpha5\nkind: Simple", "from-kind.md"),
        ("# nothing\n", "empty"),
        ("allowLogins: [ghcr.io/team]", "host of a registry"),
        ("allowLogins: [ghcr]", "host of a registry"),
        (&format!("{HEAD}nodes: [{{role: worker}}]"), "control-plane"),
        (&format!("{HEAD}nodes: 3"), "nodes"),
        (&format!("{HEAD}nodes: {{role: worker}}"), "control-plane"),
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
  # [plugins."io.containerd.grpc.v1.cri".registry.mirrors."docker.io"] endpoint = ["http://old.example"]
kubeadmConfigPatches:
- "{kind: JoinConfiguration, nodeRegistration: {kubeletExtraArgs: [{name: node-labels, value: joined=yes}]}}"
- "{kind: ClusterConfiguration, apiServer: {certSANs: [k.example], extraArgs: {oidc-client-id: a}}}"
nodes:
- kubeadmConfigPatches: ["{kind: InitConfiguration, nodeRegistration: {kubeletExtraArgs: {node-labels: 'a=1,b=2'}}}"]
- role: worker
  labels: {tier: 1}
  extraMounts: [{hostPath: usr, containerPath: /files, readOnly: y}]
  extraPortMappings: [{containerPort: 53, hostPort: 5353, listenAddress: "::1", protocol: UDP}]
"#,
    )
    .unwrap();
    assert_eq!((file.servers, file.nodes, file.port, &file.ignored), (Some(1), Some(2), Some(7443), &vec![]));
    assert_eq!(
        labels(&file),
        [
            "a=1,b=2,node-role.kubernetes.io/control-plane=,node.kubernetes.io/exclude-from-external-load-balancers=",
            "joined=yes,tier=1"
        ]
    );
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
        ("networking: {kubeProxyMode: ipvs}", "networking.kubeProxyMode"),
        ("containerdConfigPatches: ['config_path = 1']", "containerdConfigPatches[0].config_path"),
        (
            "kubeadmConfigPatches: ['etcd: {local: {dataDir: /a}}']",
            "kubeadmConfigPatches[0].etcd.local.dataDir",
        ),
        ("kubeadmConfigPatchesJSON6902: [{kind: A, patch: b}]", "kubeadmConfigPatchesJSON6902[0]"),
        ("nodes: [{image: a}]", "nodes[0].image"),
        (
            "nodes: [{extraMounts: [{hostPath: /, containerPath: /var/lib/kubelet/a}]}]",
            "nodes[0].extraMounts[0]",
        ),
        ("nodes: [{extraPortMappings: [{containerPort: 80}]}]", "nodes[0].extraPortMappings[0]"),
    ] {
        let ignored = of_kind(body).unwrap().ignored;
        assert_eq!(Vec::from_iter(ignored.iter().filter_map(|line| line.split(": ").next())), [path]);
    }
}

#[test]
fn unknown_values_of_kind_and_what_cannot_be_given_are_refused() {
    let mount = |fields: &str| format!("nodes: [{{extraMounts: [{{hostPath: /a, {fields}}}]}}]");
    let port = |fields: &str| format!("nodes: [{{extraPortMappings: [{{containerPort: 80, {fields}}}]}}]");
    for (body, expected) in [
        ("nodez: 1".to_owned(), "did you mean `nodes`"),
        ("nodes: [{labels: [a]}]".to_owned(), "labels"),
        ("nodes: [{role: master}]".to_owned(), "control-plane, worker"),
        ("networking: {disableDefaultCNI: ture}".to_owned(), "true or false"),
        ("networking: {kubeProxyMode: non}".to_owned(), "kubeProxyMode"),
        ("networking: {podSubnet: 10.0.0.0/8}".to_owned(), "overlaps"),
        ("networking: {serviceSubnet: 10.0.0/8}".to_owned(), "serviceSubnet"),
        ("containerdConfigPatches: ['[plugins']".to_owned(), "containerdConfigPatches[0]"),
        (
            "kubeadmConfigPatches: ['apiServer: {extraArgs: {encryption-provider-config: /a}}']".to_owned(),
            "--server-arg",
        ),
        (mount("containerPath: /a, readOnly: ture"), "true or false"),
        (mount("containerPath: /a, readOnyl: true"), "did you mean `readOnly`"),
        (mount("containerPath: /a, propagation: Both"), "Bidirectional"),
        (mount("containerPath: a"), "absolute"),
        (mount("containerPath: /var/local-path-provisioner"), "--data-dir"),
        (port("hostPort: 80"), "only root"),
        (port("hostPort: 70000"), "65535"),
        (port("hostPort: 8080, protocol: SCTP"), "TCP or UDP"),
    ] {
        let error = format!("{:#}", of_kind(&body).unwrap_err());
        assert!(error.contains(expected), "{body}: {error}");
    }
}

#[test]
fn nodes_get_the_names_and_taints_of_kind() {
    let untainted = "{kubeadmConfigPatches: ['{kind: InitConfiguration, nodeRegistration: {taints: []}}']}";
    for (body, given, expected) in [
        (String::new(), None, "kind-control-plane"),
        (
            "name: a\nnodes: [{role: worker}, {}, {role: worker}]".to_owned(),
            None,
            "a-worker a-control-plane! a-worker2",
        ),
        (format!("name: a\nnodes: [{untainted}, {{}}]"), Some("b"), "b-control-plane b-control-plane2!"),
    ] {
        let mut file = of_kind(&body).unwrap();
        kind::name_nodes(&mut file, given).unwrap();
        let show = |node: &NodeSetup| {
            node.name.clone().unwrap()
                + &node.taints.concat().replace("node-role.kubernetes.io/control-plane:NoSchedule", "!")
        };
        assert_eq!(Vec::from_iter(file.setup.nodes.iter().map(show)).join(" "), expected);
    }
}

#[test]
fn each_value_of_a_repeated_flag_applies() {
    let patch = "'apiServer: {extraArgs: [{name: oidc-required-claim, value: a=1}, {name: oidc-required-claim, value: b=2}]}'";
    let file =
        of_kind(&format!("kubeadmConfigPatches: [{patch}]\nnodes: [{{kubeadmConfigPatches: [{patch}]}}]"))
            .unwrap();
    assert_eq!(file.server_args, ["--oidc-required-claim=a=1", "--oidc-required-claim=b=2"]);
}
