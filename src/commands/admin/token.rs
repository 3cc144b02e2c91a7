//! `trireme admin token`: manages join tokens.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::well_known::BOOTSTRAP_TOKEN_TYPE;
use base::Secret;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::jiff::Timestamp;
use pki::{JoinRole, JoinToken, TokenOptions, ca_hash};
use serde_json::{Value, json};

use super::connect::{Target, is_loopback};
use crate::support::release::USER_AGENT;
use terminal::duration;
use terminal::output::{self, OutputFormat};
use terminal::requests::{SECRETS, api_error, create_token, request};

const SINGLE_USE_ANNOTATION: &str = "trireme.io/single-use";
const MIN_TTL: Duration = Duration::from_secs(60);
/// A server's token gives access to all keys of the cluster, and a longer lifetime makes a leak more likely.
const MAX_SERVER_TTL: Duration = Duration::from_secs(7 * 86_400);

#[derive(clap::Subcommand, Debug)]
pub enum Action {
    /// Create a token and print it.
    Create {
        /// Role of the joining machine: server or node.
        #[arg(long, value_enum)]
        role: Role,
        /// Lifetime of the token (15m, 24h, 365d), at most 7d for servers. With 0, a token for nodes does not expire.
        #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = duration::parse)]
        ttl: Duration,
        /// Allow several servers to join with the token until it expires. Node tokens always allow this.
        #[arg(long)]
        reusable: bool,
        /// Description of the token's purpose.
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        description: String,
        #[command(flatten)]
        target: Target,
    },
    /// List the tokens, without their secrets.
    #[command(visible_alias = "get")]
    List {
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
        #[command(flatten)]
        target: Target,
    },
    /// Delete a token. It becomes invalid immediately.
    Delete {
        /// ID of the token, as shown by `list`, or the whole token.
        token: Secret,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub enum Role {
    Node,
    Server,
}

/// Runs the subcommand.
pub fn run(action: &Action) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(execute(action))
}

async fn execute(action: &Action) -> Result<()> {
    match action {
        Action::Create { role, ttl, reusable, description, target } => {
            let (role, single_use) = match role {
                Role::Node => (JoinRole::Node, false),
                Role::Server => (JoinRole::Server, !reusable),
            };
            let terms = TokenOptions {
                role,
                ttl: lifetime(role, *ttl)?,
                single_use,
                description: description.clone(),
            };
            let cluster = target.cluster()?;
            let ca_pem = cluster.ca_pem().context(
                "a join token pins the cluster's CA: use a kubeconfig with certificate-authority-data",
            )?;
            let hash = ca_hash(ca_pem)?;
            let server = target.public_url(&cluster);
            let key_hash = pki::ca_key_hash(ca_pem)?;
            let token = create_token(&cluster.client(USER_AGENT)?, hash, &terms).await?;
            println!("{}", token.expose());
            print_instructions(&terms, &server, key_hash);
            Ok(())
        }
        Action::List { output, target } => {
            let path = format!("{SECRETS}?fieldSelector=type%3D{}", BOOTSTRAP_TOKEN_TYPE.replace('/', "%2F"));
            let list: Value =
                target.client()?.request(request("GET", &path, None)?).await.map_err(api_error)?;
            print(*output, &list)
        }
        Action::Delete { token, target } => {
            let id = token_id(token.expose())?;
            let path = format!("{SECRETS}/{}", JoinToken::secret_name(&id));
            let deleted: Result<Value, _> = target.client()?.request(request("DELETE", &path, None)?).await;
            deleted.map_err(api_error).with_context(|| format!("delete token {id}"))?;
            println!("Token {id} was deleted.");
            Ok(())
        }
    }
}

/// Returns the lifetime for a value of `--ttl`. As in kubeadm, 0 means no expiry.
fn lifetime(role: JoinRole, ttl: Duration) -> Result<Duration> {
    match role {
        JoinRole::Node if ttl.is_zero() => Ok(TokenOptions::NO_EXPIRY),
        JoinRole::Node if ttl < MIN_TTL => bail!("--ttl must be at least 1m, or 0 for no expiry"),
        JoinRole::Server if !(MIN_TTL..=MAX_SERVER_TTL).contains(&ttl) => {
            bail!("--ttl must be between 1m and 7d for servers, which receive all keys of the cluster")
        }
        JoinRole::Node | JoinRole::Server => Ok(ttl),
    }
}

/// Prints how to use the token to standard error.
fn print_instructions(terms: &TokenOptions, server: &str, key_hash: [u8; 32]) {
    let (command, what) = match terms.role {
        JoinRole::Node => ("agent", "nodes"),
        JoinRole::Server if terms.single_use => ("server", "one server"),
        JoinRole::Server => ("server", "servers"),
    };
    let period = if terms.ttl == TokenOptions::NO_EXPIRY {
        "until you delete it or rotate the CA".to_owned()
    } else {
        format!("within {}", duration::format(terms.ttl))
    };
    eprintln!(
        "\nThe token allows {what} to join {period}. Copy it to a file on the joining machine, and run there:\n\n    \
         trireme {command} --join {server} --token-file FILE\n"
    );
    if terms.role == JoinRole::Node {
        eprintln!(
            "For a node with a kubelet, add --network-only, and also run:\n\n    \
             kubeadm join {} --token \"$(cut -d: -f3 FILE)\" --discovery-token-ca-cert-hash sha256:{}\n",
            server.trim_start_matches("https://"),
            hex::encode(key_hash)
        );
    }
    if is_loopback(server) {
        eprintln!(
            "({server} is reachable only from this machine: replace it by an address that the other machine reaches.)"
        );
    }
}

/// Returns the ID in `T1HASH::ID.SECRET`, `ID.SECRET` or `ID`.
fn token_id(token: &str) -> Result<String> {
    let bearer = token.trim().rsplit("::").next().unwrap_or_default();
    let id = bearer.split('.').next().unwrap_or_default();
    match id.len() == 6 && id.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit()) {
        true => Ok(id.to_owned()),
        false => bail!("invalid token ID {id:?}: must be six characters of a-z and 0-9"),
    }
}

fn print(output: OutputFormat, list: &Value) -> Result<()> {
    let now = Timestamp::now();
    let tokens: Vec<Value> =
        list["items"].as_array().into_iter().flatten().map(|s| describe(s, now)).collect();
    if output.is_structured() {
        return output.print(&tokens);
    }
    if tokens.is_empty() {
        println!("There are no tokens. Create one with `trireme admin token create`.");
        return Ok(());
    }
    let mut table = output::table(&["ID", "ROLE", "EXPIRES IN", "USE", "DESCRIPTION"]);
    for token in tokens {
        let text = |field: &str| token[field].as_str().unwrap_or_default().to_owned();
        let expires = match token["secondsLeft"].as_i64() {
            None => "never".to_owned(),
            Some(left) => {
                u64::try_from(left).map_or("expired".to_owned(), |s| duration::format(Duration::from_secs(s)))
            }
        };
        let usage = if token["singleUse"] == true { "once" } else { "unlimited" };
        table.add_row([text("id"), text("role"), expires, usage.to_owned(), text("description")]);
    }
    println!("{table}");
    Ok(())
}

/// Describes a token by its Secret, without the token's secret part.
fn describe(secret: &Value, now: Timestamp) -> Value {
    let data = |field: &str| {
        let bytes = STANDARD.decode(secret["data"][field].as_str().unwrap_or_default()).unwrap_or_default();
        String::from_utf8(bytes).unwrap_or_default()
    };
    let groups = data("auth-extra-groups");
    let is = |role: JoinRole| groups.split(',').any(|group| group.trim() == role.group());
    let role = match (is(JoinRole::Node), is(JoinRole::Server)) {
        (true, true) => "node, server",
        (true, false) => "node",
        (false, true) => "server",
        (false, false) => "other",
    };
    let expiry = data("expiration").parse::<Timestamp>().ok();
    // Only a joining server consumes a token.
    let single_use =
        is(JoinRole::Server) && secret["metadata"]["annotations"][SINGLE_USE_ANNOTATION] == "true";
    json!({
        "id": data("token-id"), "role": role, "description": data("description"), "expires": expiry,
        "secondsLeft": expiry.map(|expiry| expiry.as_second() - now.as_second()),
        "singleUse": single_use,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_is_found_in_every_form_of_a_token() {
        for text in ["abc123", "abc123.0123456789abcdef", "T1ff::abc123.0123456789abcdef\n"] {
            assert_eq!(token_id(text).unwrap(), "abc123");
        }
        for invalid in ["", "ABC123", "abc12", "abc1234"] {
            assert!(token_id(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_listed_token_does_not_contain_its_secret() {
        let token = JoinToken::generate([1; 32]);
        let ttl = Duration::from_secs(3600);
        let terms =
            TokenOptions { role: JoinRole::Server, ttl, single_use: true, description: "for s2".into() };
        let listed = describe(&token.secret_object(&terms), Timestamp::now());
        assert_eq!((&listed["id"], &listed["role"]), (&token.id.clone().into(), &"server".into()));
        assert_eq!(listed["singleUse"], true);
        assert!((3590..=3600).contains(&listed["secondsLeft"].as_i64().unwrap()));
        assert!(!listed.to_string().contains(token.secret.expose()));
    }

    #[test]
    fn only_tokens_for_nodes_outlive_a_week() {
        for (text, expires) in [("0", false), ("365d", true)] {
            let ttl = duration::parse(text).unwrap();
            assert!(lifetime(JoinRole::Server, ttl).is_err());
            let ttl = lifetime(JoinRole::Node, ttl).unwrap();
            let terms =
                TokenOptions { role: JoinRole::Node, ttl, single_use: true, description: String::new() };
            let secret = JoinToken::generate([1; 32]).secret_object(&terms);
            assert_eq!(secret["data"].get("expiration").is_some(), expires);
            assert_eq!(describe(&secret, Timestamp::now())["singleUse"], false, "nodes consume no token");
        }
        assert!(lifetime(JoinRole::Node, Duration::from_secs(59)).is_err());
    }
}
