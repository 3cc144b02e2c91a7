//! `trireme config check` with files as people write them.

use crate::cluster::support::local::{program, text};

const VALID: &str = "is valid";
const TOKEN: &str =
    "T10000000000000000000000000000000000000000000000000000000000000000::abcdef.0123456789abcdef";

const SERVER: &[(&str, &str)] = &[
    ("backupSchedule: off", VALID),
    ("backupSchedule: 0 0 31 2 *", "a time that occurs"),
    ("backupTarget: nas:/backups", "must be an absolute path or s3://"),
    ("logArchive: ~/logs", "must be an absolute path or s3://"),
    ("dataDir: ~/server", "write the whole path"),
    ("historyMaxBytes: 8Mi\nconsole: 0\nanonymousAuth: No\nnodeStartupGracePeriod: 1d", VALID),
    ("historyMaxBytes: 1_000_000", VALID),
    ("historyMaxBytes: 64", "must be at least 64Ki"),
    ("quotaBackendBytes: 512m", "line 2: quotaBackendBytes: must be whole bytes"),
    ("console: disabled", "must be true or false"),
    ("tls-san: [a.example]", VALID),
    ("encryption-provider-config: encryption.yaml", VALID),
    ("tlsSan: a.example, b.example\n---\n", VALID),
    ("tlsSan: https://a.example", "without a scheme"),
    ("disable: [traefik]", "line 2: unknown field `disable`: remove it"),
    ("cluster-init: true\nwrite-kubeconfig-mode: 644", "line 3: unknown field `write-kubeconfig-mode`"),
    ("tlsSan: a\ntls-san: b", "line 3: tls-san conflicts with tlsSan in line 2"),
    ("auditPolicyFile: missing.yaml\nauditLogPath: audit.log", "missing.yaml"),
];

const AGENT: &[(&str, &str)] = &[
    ("upstreamDns: [192.0.2.53]", VALID),
    ("imageMaximumGcAge: 7d\ncontainerLogMaxSize: 20Mi\nlogRetentionSize: 0", VALID),
    ("logRetentionSize: 512m", "must be whole bytes"),
    ("containerLogMaxSize: 10", "must be at least 4Ki"),
    ("systemReserved: [memory=500m]", "must be whole bytes"),
    ("evictionHard: [memory.available<100m]", "must be whole bytes"),
    ("systemReserved: [cpu=1m]\nmachine:", VALID),
    ("nodeLabels: ['disk=ssd,zone=a']", VALID),
    ("node-labels: {disk: ssd}", VALID),
    ("tokenFile: token", VALID),
    ("token: abcdef", "invalid token"),
    ("nodeLabels: [node-role.kubernetes.io/worker=true]", "kubectl label node"),
    ("nodeLabels: [disk=very fast]", "invalid label disk=very fast"),
    ("cpuManagerPolicy: static", "there is no equivalent"),
    ("name: Node_1", "invalid node name"),
    ("maxPdos: 10", "line 3: unknown field `maxPdos`: did you mean `maxPods`?"),
];

const REGISTRIES: &[(&str, &str)] = &[
    ("mirrors: {m.example: {endpoint: https://m.example}}\nconfigs: {}\nauths: {}", VALID),
    ("configs: {m.example: {tls: {cert_file: '', key_file: '', ca_file: ''}}}", VALID),
    ("configs:\n  docker.io:\n  '*': {tls: {insecure_skip_verify: true}}", VALID),
    ("configs: {m.example: {tls: {ca_file: missing.pem}}}", "missing.pem"),
    ("mirrors: {docker.io: {endpoint: ['htps://m.example']}}", "htps"),
];

const OLD_ENCRYPTION: &str = "apiVersion: v1\nkind: EncryptionConfig\nresources: [{resources: [secrets], providers: [{identity: {}}]}]";

/// Saves a text as editors on Linux and on Windows do.
const ENCODINGS: [fn(&str) -> Vec<u8>; 2] = [
    |text| text.into(),
    |text| {
        format!("\u{feff}{text}").replace('\n', "\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect()
    },
];

pub fn all() {
    let dir = tempfile::tempdir().expect("a directory");
    for encode in ENCODINGS {
        let write =
            |name: &str, text: &str| std::fs::write(dir.path().join(name), encode(text)).expect("a file");
        let check = |role: &str, lines: &str, expected: &str| {
            let address = match role {
                "server" => "advertiseAddress: 192.0.2.10",
                _ => "nodeIp: 192.0.2.21\njoin: https://192.0.2.10:6443",
            };
            write("file.yaml", &format!("{address}\n{lines}"));
            let arguments = ["config", "check", &format!("--{role}-config=file.yaml")];
            let output = program().args(arguments).current_dir(&dir).output().expect("the program runs");
            let is_expected =
                output.status.success() == (expected == VALID) && text(&output).contains(expected);
            assert!(is_expected, "{lines}\nexpected {expected:?}: {}", text(&output));
        };
        write("token", &format!("{TOKEN}\n"));
        write("encryption.yaml", OLD_ENCRYPTION);
        SERVER.iter().for_each(|(lines, expected)| check("server", lines, expected));
        AGENT.iter().for_each(|(lines, expected)| check("agent", lines, expected));
        for (lines, expected) in REGISTRIES {
            write("registries.yaml", lines);
            check("agent", "registries: registries.yaml", expected);
        }
    }
}
