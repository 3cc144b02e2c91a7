//! Tables of Corefiles.

use super::*;

fn parse(text: &str) -> Result<Corefile, Problem> {
    let files = [("Corefile", text), ("NodeHosts", "# nodes\n192.0.2.1 node-1 # first\n")];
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
    assert_eq!(file.warnings, []);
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
        (parse("import Corefile"), 1, "too deeply"),
        (in_block("foward . 192.0.2.1"), 2, "expected forward"),
        (in_block("log\nacl"), 3, "`acl`"),
        (in_block("forward ."), 2, "servers"),
        (in_block("forward . tls://192.0.2.1"), 2, "without TLS"),
        (in_block("forward . dns.example.org"), 2, "expected IP"),
        (in_block("forward . {$UPSTREAM}"), 2, "environment"),
        (in_block("template IN A {\n answer \"open\n}"), 3, "quotation"),
    ] {
        let problem = result.unwrap_err();
        assert!(problem.line == line && problem.message.contains(part), "{part}: {problem}");
    }
}

#[test]
fn other_lines_apply_beside_an_ignored_one() {
    for (lines, line, part) in [
        ("forward a.org 192.0.2.1 {\n policy fastest\n}", 3, "policy fastest"),
        ("hosts {\n 192.0.2 a.org\n}", 3, "invalid host"),
        ("hosts {\n 192.0.2.1 *.a.org\n}", 3, "use `template`"),
        ("hosts /etc/hosts", 2, "no such key"),
        ("rewrite type ANY HINFO", 2, "rewrite [stop"),
        ("rewrite name regex ( b", 2, "regular expression"),
        ("template IN A {\n answer \"{{ .Name }} 60 IN A {{ .Group.a }}\"\n}", 3, "VALUE"),
        ("kubernetes a.local b.local", 2, "--cluster-domain"),
        ("k8s_external example.org", 2, "k8s_external"),
        ("import other", 2, "other is ignored"),
    ] {
        let file = in_block(&format!("{lines}\nforward . 192.0.2.53")).unwrap();
        let [warning] = &file.warnings[..] else { panic!("{lines}: {:?}", file.warnings) };
        assert!(warning.line == line && warning.message.contains(part), "{part}: {warning}");
        assert!(
            file.servers[0].forwards.iter().any(|forward| forward.matches(&Domain::new("b.org"))),
            "{lines}"
        );
    }
    assert_eq!(parse("\n.:5353 {\n acl\n}").unwrap().warnings[0].line, 2);
}

#[test]
fn the_custom_config_map_of_k3s_is_imported() {
    let custom = [
        (
            "custom/home.server",
            "\u{feff}(common) {\r log\r}\rhome.org {\r import common\r hosts /etc/coredns/custom/names\r}",
        ),
        ("custom/names", "192.0.2.7 nas.home.org"),
        ("custom/shop.override", "rewrite name shop.org web.org"),
    ];
    let parse = |main: Option<&str>| {
        let files = custom.into_iter().chain(main.map(|text| ("Corefile", text)));
        Corefile::parse(&files.map(|(key, text)| (key.to_owned(), text.to_owned())).collect()).unwrap()
    };
    for main in
        [None, Some(".:53 {\n import /etc/coredns/custom/*.override\n}\nimport /etc/coredns/custom/*.server")]
    {
        let file = parse(main);
        assert_eq!(file.warnings, []);
        assert_eq!(file.servers[0].rewrite(&Domain::new("shop.org")), Some(Domain::new("web.org")));
        assert!(file.servers[1].logs_queries);
        assert!(file.servers[1].hosts.as_ref().unwrap().addresses(&Domain::new("nas.home.org")).is_some());
    }
    let unused = parse(Some(". {\n log\n}")).warnings;
    assert_eq!(
        Vec::from_iter(unused.iter().map(|warning| warning.file.as_str())),
        custom.map(|(key, _)| key)
    );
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
