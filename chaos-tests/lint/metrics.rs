//! `docs/reference/metrics.md` names each metric of the product. `chaos-tests/e2e/cluster/observability` compares its rows with what a
//! cluster serves, but that has no sample of a rare event.

use std::collections::BTreeSet;

use regex::Regex;
use test_support::root;

use crate::tokens::is_test_file;

#[test]
fn every_metric_that_the_code_names_is_documented() {
    let page = std::fs::read_to_string(root().join("docs/reference/metrics.md")).unwrap();
    let documented: BTreeSet<&str> =
        page.lines().filter_map(|row| row.strip_prefix("| `")?.split('`').next()).collect();
    let prefixes: BTreeSet<&str> = documented.iter().filter_map(|name| name.split('_').next()).collect();
    let literal = Regex::new(r#""(([a-z]+)(?:_[a-z0-9]+){2,})""#).unwrap();
    let mut named = BTreeSet::new();
    for path in
        super::sources().iter().filter(|path| path.starts_with(root().join("cluster")) && !is_test_file(path))
    {
        let text = std::fs::read_to_string(path).unwrap();
        let code = text.split("#[cfg(test)]\nmod tests").next().unwrap();
        if code.contains("prometheus::") {
            let names = literal.captures_iter(code).filter(|found| prefixes.contains(&found[2]));
            named.extend(names.map(|found| found[1].to_owned()));
        }
    }
    assert!(named.len() > 150, "only {} metrics were found", named.len());
    named.retain(|name| !documented.contains(name.as_str()));
    assert!(named.is_empty(), "add these to docs/reference/metrics.md: {named:#?}");
}
