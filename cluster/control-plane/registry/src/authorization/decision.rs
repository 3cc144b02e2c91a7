//! Decisions of authorizers: verdict, reason and evaluation errors.

use api::Status;

use super::attributes::{Attributes, Target};
use api::user::User;

/// Verdict of an authorizer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Allow,
    /// Denied, without asking the remaining authorizers.
    Deny,
    /// Left to the remaining authorizers; denied if none of them allows it.
    NoOpinion,
}

/// Decision of one authorizer or of the whole chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    pub verdict: Verdict,
    /// Human-readable reason, shown in access reviews, in 403 responses and in the audit log. May be empty.
    pub reason: String,
    /// Evaluation errors, for example of a webhook that did not respond. May be empty.
    pub error: String,
}

impl Decision {
    pub fn allow(reason: impl Into<String>) -> Self {
        Self { verdict: Verdict::Allow, reason: reason.into(), error: String::new() }
    }

    pub fn no_opinion(reason: impl Into<String>) -> Self {
        Self { verdict: Verdict::NoOpinion, reason: reason.into(), error: String::new() }
    }

    pub fn is_allowed(&self) -> bool {
        self.verdict == Verdict::Allow
    }

    /// Combines this decision with the `earlier` one, which had no opinion: an allow or deny replaces it; otherwise
    /// the reasons and errors of both are kept.
    pub fn after(self, earlier: Decision) -> Decision {
        if self.verdict != Verdict::NoOpinion {
            return self;
        }
        let joined = |a: String, b: String, between: &str| match (a.is_empty(), b.is_empty()) {
            (true, _) => b,
            (_, true) => a,
            _ => format!("{a}{between}{b}"),
        };
        Decision {
            verdict: Verdict::NoOpinion,
            reason: joined(earlier.reason, self.reason, "\n"),
            error: joined(earlier.error, self.error, ", "),
        }
    }

    /// Returns an error unless the request is allowed: 403, or 500 if an authorizer failed.
    pub fn required(&self, user: &User, attributes: &Attributes<'_>) -> Result<(), Status> {
        match (self.is_allowed(), self.error.is_empty()) {
            (true, _) => Ok(()),
            (false, false) => Err(Status::internal(self.error.clone())),
            (false, true) => Err(forbidden(user, attributes, &self.reason)),
        }
    }
}

/// Returns the 403 status of a request that no authorizer allowed.
fn forbidden(user: &User, attributes: &Attributes<'_>, reason: &str) -> Status {
    let who = &user.name;
    let verb = attributes.verb;
    let with_reason = |message: String| {
        // Escaped, so that a browser does not interpret the message as HTML.
        let message = message.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        if reason.is_empty() { message } else { format!("{message}: {reason}") }
    };
    match &attributes.target {
        Target::Url(path) => {
            Status::forbidden("", "", "", with_reason(format!("User {who:?} cannot {verb} path {path:?}")))
        }
        Target::Resource { group, resource, subresource, namespace, name, .. } => {
            let full = match *subresource {
                "" => (*resource).to_owned(),
                sub => format!("{resource}/{sub}"),
            };
            let place = match *namespace {
                "" => "at the cluster scope".to_owned(),
                ns => format!("in the namespace {ns:?}"),
            };
            let why = format!("User {who:?} cannot {verb} resource {full:?} in API group {group:?} {place}");
            Status::forbidden(group, resource, name, with_reason(why))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decision_replaces_earlier_reasons_and_errors() {
        let silent = || Decision::no_opinion("");
        let because = |reason: &str| Decision::no_opinion(reason);
        let broken = |error: &str| Decision { error: error.to_owned(), ..silent() };
        let deny = Decision { verdict: Verdict::Deny, ..because("no") };
        let table = [
            (silent(), silent(), silent()),
            (because("a"), silent(), because("a")),
            (because("a"), because("b"), because("a\nb")),
            (broken("x"), because("b"), Decision { error: "x".into(), ..because("b") }),
            (broken("x"), broken("y"), broken("x, y")),
            (because("a"), Decision::allow("yes"), Decision::allow("yes")),
            (broken("x"), Decision::allow(""), Decision::allow("")),
            (because("a"), deny.clone(), deny),
        ];
        for (earlier, later, expected) in table {
            assert_eq!(later.clone().after(earlier.clone()), expected, "{earlier:?} {later:?}");
        }
    }

    #[test]
    fn forbidden_message_has_the_reason_and_escapes_html() {
        let user = User::new("<ada>", &[]);
        let target = Target::resource("", "pods", "shop", "");
        let attributes = Attributes { verb: "list", target };
        let refused = Decision::no_opinion("not today").required(&user, &attributes).unwrap_err();
        assert_eq!(
            refused.message,
            "pods is forbidden: User \"&lt;ada&gt;\" cannot list resource \"pods\" in API group \"\" in the namespace \"shop\": not today"
        );
        let broken = Decision { error: "down".into(), ..Decision::no_opinion("") };
        assert_eq!(broken.required(&user, &attributes).unwrap_err().code, 500);
        assert!(Decision::allow("").required(&user, &attributes).is_ok());
    }
}
