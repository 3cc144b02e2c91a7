//! Error messages for the user.

/// Formats an error with its causes. Causes that an error's text already ends with are not repeated.
pub fn with_causes(error: &anyhow::Error) -> String {
    // `kube` puts the name of its variant before these causes, and the structure of a `Status` behind it.
    let is_wrapper = |cause: &(dyn std::error::Error + 'static)| {
        matches!(
            cause.downcast_ref(),
            Some(kube::Error::Api(_) | kube::Error::Service(_) | kube::Error::HyperError(_))
        )
    };
    let causes = error.chain().filter(|cause| !is_wrapper(*cause));
    causes.map(ToString::to_string).fold(String::new(), |text, cause| match text.ends_with(&cause) {
        true => text,
        false if text.is_empty() => cause,
        false => format!("{text}: {cause}"),
    })
}

/// Converts an API error to its message, with a hint on how to fix it.
pub fn api_error(error: kube::Error) -> anyhow::Error {
    let kube::Error::Api(status) = error else { return error.into() };
    let hint = match status.code {
        403 => ": this command requires the kubeconfig of an administrator (group system:masters)",
        503 if status.message.contains("no quorum") => {
            ". Start the stopped servers. If most servers are lost permanently, use `trireme admin recover`"
        }
        _ => "",
    };
    anyhow::anyhow!("{}{hint}", status.message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_the_client_show_only_their_messages() {
        let forbidden = kube::Error::Api(kube::core::Status::failure("no access", "Forbidden").boxed());
        assert_eq!(with_causes(&anyhow::anyhow!(forbidden).context("list")), "list: no access: Forbidden");
        assert_eq!(with_causes(&kube::Error::Service("timeout".into()).into()), "timeout");
    }

    #[test]
    fn a_cause_is_not_repeated() {
        let refused = || std::io::Error::other("connection refused");
        let includes_cause = anyhow::anyhow!(refused()).context("connect to a: connection refused");
        assert_eq!(with_causes(&includes_cause), "connect to a: connection refused");
        let without_cause = anyhow::anyhow!(refused()).context("connect to a");
        assert_eq!(with_causes(&without_cause), "connect to a: connection refused");
    }
}
