//! Tables of Corefiles.

use super::*;

fn parse(text: &str) -> Result<Corefile, Problem> {
    let files = [(KEY, text), ("NodeHosts", "# nodes\n192.0.2.1 node-1 # first\n")];
    Corefile::parse(&files.map(|(key, text)| (key.to_owned(), text.to_owned())).into())
}

/// Parses the lines of the block `.`, which begin at line 2.
fn in_block(lines: &str) -> Result<Corefile, Problem> {
    parse(&format!(".:53 {{\n{lines}\n}}"))
}

#[test]
fn the_directives_of_kubeadm_and_k3s_are_read() {
    let file = in_block(
        "import /etc/coredns/custom/*.override\n errors\n health {\n lameduck 5s\n }\n ready\n\
         kubernetes cluster.local in-addr.arpa ip6.arpa {\n pods insecure\n fallthrough in-addr.arpa ip6.arpa\n ttl 30\n }\n\
         hosts /etc/coredns/NodeHosts {\n ttl 60\n reload 15s\n fallthrough\n }\n prometheus :9153\n\
         forward . /etc/resolv.conf {\n max_concurrent 1000\n }\n\
         cache 30 {\n disable success cluster.local\n }\n loop\n reload\n loadbalance",
    )
    .unwrap();
    assert_eq!(file.warnings.iter().map(|warning| warning.line).collect::<Vec<_>>(), [2]);
    let server = &file.servers[0];
    assert_eq!((server.cluster_ttl, &server.forwards[0].to[..]), (Some(30), &[Upstream::Node][..]));
    assert_eq!(["a.org", "a.cluster.local"].map(|name| server.cache_seconds(&Domain::new(name))), [30, 0]);
    let hosts = server.hosts.as_ref().unwrap();
    assert_eq!(hosts.names(&Domain::new("1.2.0.192.in-addr.arpa")).unwrap(), [Domain::new("node-1")]);
}

#[test]
fn problems_name_their_line() {
    for (result, line, part) in [
        (parse(". {\n forward . 192.0.2.1\n"), 1, "no closing"),
        (parse("\n}"), 2, "no block is open"),
        (parse(".:53{\n}"), 2, "no block is open"),
        (parse("a.org {\n log\n}\nA.org.:53 {\n log\n}"), 4, "a.org."),
        (parse("a..org {\n log\n}"), 1, "invalid domain name"),
        (parse(&"a { ".repeat(50)), 1, "too deeply"),
        (parse("import other"), 1, "import"),
        (in_block("log\nacl"), 3, "`acl`"),
        (in_block("forward ."), 2, "servers"),
        (in_block("forward . tls://192.0.2.1"), 2, "without TLS"),
        (in_block("forward . dns.example.org"), 2, "expected IP"),
        (in_block("forward . {$UPSTREAM}"), 2, "environment"),
        (in_block("forward . 192.0.2.1 {\n policy fastest\n}"), 3, "policy fastest"),
        (in_block("hosts {\n 192.0.2 a.org\n}"), 3, "invalid host"),
        (in_block("rewrite type ANY HINFO"), 2, "rewrite [stop"),
        (in_block("rewrite name regex ( b"), 2, "regular expression"),
        (in_block("template IN A {\n answer \"{{ .Name }} 60 IN A {{ .Group.a }}\"\n}"), 3, "VALUE"),
        (in_block("template IN A {\n answer \"open\n}"), 3, "quotation"),
        (in_block("kubernetes a.local b.local"), 2, "--cluster-domain"),
    ] {
        let problem = result.unwrap_err();
        assert!(problem.line == line && problem.message.contains(part), "{part}: {problem}");
    }
    for file in [in_block("autopath @kubernetes"), in_block("hosts /etc/hosts"), parse("\n.:5353 {\n acl\n}")]
    {
        assert_eq!(file.unwrap().warnings[0].line, 2);
    }
}

#[test]
fn the_longest_zone_chooses_the_block() {
    let file =
        parse(". {\n log\n}\ndns://corp.org:53,\n10.16.0.0/15 {\n log\n}\nlab.corp.org fd00::/8 { log }")
            .unwrap();
    for (name, expected) in [
        ("example.org", 0),
        ("notcorp.org", 0),
        ("CORP.org", 1),
        ("a.lab.corp.org", 2),
        ("1.0.17.10.in-addr.arpa", 1),
        ("1.0.18.10.in-addr.arpa", 0),
        (Domain::reverse("fd12::1".parse().unwrap()).as_str(), 2),
    ] {
        assert_eq!(file.server_for(&Domain::new(name)).unwrap().0, expected, "{name}");
    }
}

#[test]
fn names_are_rewritten() {
    for (rules, expected) in [
        ("rewrite name a.old.org b.org", Some("b.org.")),
        ("rewrite name old.org b.org", None),
        ("rewrite name prefix a. b.", Some("b.old.org.")),
        ("rewrite name suffix .old.org .new.org answer auto", Some("a.new.org.")),
        ("rewrite name substring old new", Some("a.new.org.")),
        (
            "rewrite stop {\n name regex (.*)\\.old\\.org {1}.x\n answer name (.*)\\.x {1}.old.org\n}",
            Some("a.x."),
        ),
        ("rewrite name a.old.org b\nrewrite name b c", Some("b.")),
        ("rewrite continue name a.old.org b\nrewrite name b c", Some("c.")),
    ] {
        let found = in_block(rules).unwrap().servers[0].rewrite(&Domain::new("A.old.org"));
        assert_eq!(found.as_ref().map(Domain::as_str), expected, "{rules}");
    }
}
