//! Bootstrap tokens: Secrets of type `bootstrap.kubernetes.io/token` in kube-system.

use api::formats::byte_string;
use api::json::Value;

use api::User;
use registry::storage::View;

const GROUP: &str = "system:bootstrappers";

/// Returns whether `token` has the form of a bootstrap token: `ID.SECRET`.
pub(super) fn is_bootstrap_token(token: &str) -> bool {
    let word = |text: &str| text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
    token
        .split_once('.')
        .is_some_and(|(id, secret)| id.len() == 6 && secret.len() == 16 && word(id) && word(secret))
}

/// Returns the user of a bootstrap token `ID.SECRET`; none if the token is unknown, expired or not usable for
/// authentication.
pub(super) fn user_of_bootstrap_token(view: &View, token: &str) -> Option<User> {
    let (id, secret) = token.split_once('.').filter(|_| is_bootstrap_token(token))?;
    let object = view.get(&format!("/core/secrets/kube-system/bootstrap-token-{id}"))?;
    let stored: Value =
        object.parse_value().inspect_err(|why| tracing::error!("cannot check a join token: {why}")).ok()?;
    if stored["type"] != "bootstrap.kubernetes.io/token"
        || stored["metadata"]["deletionTimestamp"].is_string()
    {
        return None;
    }
    let data = |name: &str| {
        let bytes = byte_string::decode(stored["data"][name].as_str()?).ok()?;
        String::from_utf8(bytes).ok()
    };
    let usable = data("token-id")? == id
        && same_secret(data("token-secret")?.as_bytes(), secret.as_bytes())
        && data("usage-bootstrap-authentication")? == "true"
        && data("expiration")
            .is_none_or(|end| end.parse::<jiff::Timestamp>().is_ok_and(|end| end > jiff::Timestamp::now()));
    if !usable {
        return None;
    }
    let mut user = User::new(&format!("system:bootstrap:{id}"), &[GROUP]);
    let extra = data("auth-extra-groups").unwrap_or_default();
    let is_ours = |group: &&str| group.starts_with("system:bootstrappers:");
    user.groups.extend(extra.split(',').map(str::trim).filter(is_ours).map(str::to_owned));
    Some(user)
}

/// Compares two secrets. The time does not depend on the position of the first difference.
pub(super) fn same_secret(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |acc, (x, y)| acc | (x ^ y)) == 0
}
