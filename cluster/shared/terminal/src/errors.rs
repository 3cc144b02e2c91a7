//! Error messages for the user.

/// Formats an error with its causes. Causes that an error's text already ends with are not repeated.
pub fn with_causes(error: &anyhow::Error) -> String {
    error.chain().map(ToString::to_string).fold(String::new(), |text, cause| match text.ends_with(&cause) {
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
    fn a_cause_is_not_repeated() {
        let refused = || std::io::Error::other("connection refused");
        let includes_cause = anyhow::anyhow!(refused()).context("connect to a: connection refused");
        assert_eq!(with_causes(&includes_cause), "connect to a: connection refused");
        let without_cause = anyhow::anyhow!(refused()).context("connect to a");
        assert_eq!(with_causes(&without_cause), "connect to a: connection refused");
    }
}
