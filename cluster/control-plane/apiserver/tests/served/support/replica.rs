//! Servers that each have a member of one store.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use apiserver::{Apiserver, Config};
use pki::{JoinRole, JoinToken, Pki, TokenOptions, join_member, join_server};
use store::{Limits, Store};
use tokio_util::sync::DropGuard;

use super::{Client, controllers, loopback, ready, store_config};

pub struct Replica {
    pub api: Apiserver,
    pub store: Store,
    pub pki: Pki,
    pub peer: SocketAddr,
    _controllers: DropGuard,
}

impl Replica {
    pub async fn open(id: u64, dir: &Path, pki: Pki, join: &[String]) -> Replica {
        let registry = prometheus::Registry::new();
        let config = store_config(id, &pki, &dir.join("store"), registry.clone(), Limits::default());
        let peer = config.peer_listen;
        let store = Store::open(config).await.unwrap();
        match join.is_empty() {
            true => store.init_cluster().await.unwrap(),
            false => join_member(join, &pki, id, &peer.to_string(), false).await.unwrap(),
        }
        let advertise = format!("10.0.0.{id}:6443");
        let mut config = Config::new(&format!("s{id}"), loopback(), &advertise, dir.join("api"), pki.clone());
        config.registry = registry;
        let api = crate::support::start(config, store.clone()).await.unwrap();
        ready(&api).await;
        let _controllers = controllers::start_on_member(&api, &pki, &store);
        Replica { api, store, pki, peer, _controllers }
    }

    fn url(&self) -> String {
        format!("https://{}", self.api.local_addr())
    }

    pub fn admin(&self) -> Client {
        Client { service: self.api.in_process("kubernetes-admin", &["system:masters"]) }
    }
}

/// Starts three servers. The second and third join with tokens.
pub async fn start_three_replicas(dir: &Path) -> Vec<Replica> {
    let first = dir.join("s1");
    let pki = Pki::create(&first.join("pki")).unwrap();
    let mut all = vec![Replica::open(1, &first, pki, &[]).await];
    for id in 2..=3 {
        let urls = [all[0].url()];
        let ttl = Duration::from_secs(600);
        let terms =
            TokenOptions { role: JoinRole::Server, ttl, single_use: true, description: String::new() };
        let token = JoinToken::generate(all[0].pki.ca_hash());
        let secrets = "/api/v1/namespaces/kube-system/secrets";
        all[0].admin().post(secrets, &token.secret_object(&terms)).await.expect(201);
        let folder = dir.join(format!("s{id}"));
        let pki = join_server(&urls, &token, &folder.join("pki")).await.unwrap();
        all.push(Replica::open(id, &folder, pki, &urls).await);
    }
    all
}
