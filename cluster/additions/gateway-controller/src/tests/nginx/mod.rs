//! Comparisons with Debian's nginx, whose configuration follows ingress-nginx and shares no code with the plans.
//! `TRIREME_SEED` selects other cases, and `TRIREME_CASES` more of them.
//!
//! - tests: `matching` compares the choice of the path, `messages` the bytes in both directions, `snippets` their effects
//! - `server` runs nginx; `pair` sends a case through both proxies, with the clients and the backend of `wire`

mod matching;
mod messages;
mod pair;
mod server;
mod snippets;
mod wire;

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}
