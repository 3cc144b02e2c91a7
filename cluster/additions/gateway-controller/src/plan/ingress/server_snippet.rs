//! The rules that the `server-snippet` of a host adds.

use super::{
    class::Class,
    host::Host,
    rules::HostSettings,
    snippets::{Snippet, SnippetLocation},
};
use crate::plan::builder::Builder;
use gateway::config::{Filter, Rule};

/// `route` is the Ingress of the snippet.
pub fn add_rules<'p>(
    builder: &mut Builder,
    host: &mut Host<'_, 'p>,
    (route, snippet): (String, &'p Snippet),
    (class, settings): (&Class, &HostSettings<'_>),
) {
    let needs_tls = !settings.certificates.is_empty();
    let certificates =
        needs_tls.then_some(Filter::RequireTls).into_iter().chain(settings.certificates.clone());
    let common = Vec::from_iter(certificates.chain(settings.headers.clone()));
    if !snippet.steps.is_empty() || snippet.keeps_unusual_names {
        let rule = Rule {
            route: route.clone(),
            filters: common.clone(),
            script: Some(builder.script(&snippet.steps)),
            is_preamble: true,
            keeps_unusual_names: snippet.keeps_unusual_names,
            ..Rule::default()
        };
        host.preamble = Some(builder.rule(rule));
    }
    let blocked =
        (!class.blocked.is_empty()).then(|| Filter::Sources { allow: vec![], deny: class.blocked.clone() });
    let blocked = blocked.map(|filter| builder.share(filter));
    for location @ SnippetLocation { body, .. } in &snippet.locations {
        let mut filters = common.clone();
        filters.extend(body.header_filter().into_iter().chain(blocked.clone()));
        filters.extend(if body.lists_addresses { body.sources() } else { settings.sources.clone() });
        // Without `proxy_pass`, nginx looks for a file.
        filters.push(Filter::Refuse(404));
        let script = (!body.steps.is_empty()).then(|| builder.script(&body.steps));
        let rule = builder.rule(Rule { route: route.clone(), filters, script, ..Rule::default() });
        host.locations.push((location, rule));
    }
}
