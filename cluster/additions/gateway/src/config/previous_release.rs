//! Reduces a table to the fields that proxies of release 0.4 read.

use super::{AuthRequest, Config, Filter};

impl Config {
    /// Refuses the requests that need a script, as that release does, and omits the other new settings.
    pub fn reduce_for_previous_release(&mut self) {
        for index in 0..self.rules.len() {
            let rule = &self.rules[index];
            let mut filters =
                rule.filters.iter().chain(rule.backends.iter().flat_map(|backend| &backend.filters));
            if rule.script.is_some() || filters.any(|filter| self.has_script(filter)) {
                self.rules[index].filters.insert(0, Filter::Refuse(503));
            }
        }
        self.scripts.clear();
        self.shared_filters.iter_mut().for_each(reduce);
        for rule in &mut self.rules {
            rule.filters
                .iter_mut()
                .chain(rule.backends.iter_mut().flat_map(|b| &mut b.filters))
                .for_each(reduce);
            (rule.script, rule.is_preamble) = (None, false);
            (rule.keeps_unusual_names, rule.streams_requests) = (false, false);
        }
        self.upstreams.iter_mut().flat_map(|upstream| &mut upstream.tls).for_each(|tls| tls.identity = None);
    }

    fn has_script(&self, filter: &Filter) -> bool {
        match self.filter(filter) {
            Filter::Any(filters) => filters.iter().any(|filter| self.has_script(filter)),
            Filter::Auth(auth) => matches!(auth.request, AuthRequest::Fixed { script: Some(_), .. }),
            _ => false,
        }
    }
}

fn reduce(filter: &mut Filter) {
    match filter {
        Filter::Any(filters) => filters.iter_mut().for_each(reduce),
        Filter::Auth(auth) => {
            if let AuthRequest::Fixed { script, .. } = &mut auth.request {
                *script = None;
            }
        }
        Filter::Replace(_) => *filter = Filter::ResponseHeaders(Default::default()),
        Filter::Headers(templates) => {
            templates.added_to_response.append(&mut templates.added_on_success);
            templates.set_on_success.clear();
        }
        _ => {}
    }
}
