//! The random number with which a balancing chain chooses an endpoint.
//!
//! Without `CONFIG_NFT_NUMGEN`, the chain uses `meta random`, which needs up to nine rules in place of one.

use crate::kernel::netlink::RequestError;
use crate::kernel::nft::{Expression as E, Register};

/// Number of draws of [`RandomSource::Meta`] that can miss. Fewer than 0.4% of connections miss them all.
const DRAWS: usize = 8;

/// The expression that provides random numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RandomSource {
    Numgen,
    /// `meta random` is in every kernel with nftables, but has no modulus.
    Meta,
}

impl RandomSource {
    /// Runs a transaction with this source. If the kernel lacks it, changes to the other one and runs the transaction again.
    pub fn commit(
        &mut self,
        transaction: impl Fn(Self) -> Result<(), RequestError>,
    ) -> Result<(), RequestError> {
        match transaction(*self) {
            Err(RequestError::Missing(missing)) if missing.module == "nft_numgen" => {
                tracing::info!("{}: Services choose their endpoints with `meta random`", missing.problem());
                *self = Self::Meta;
                transaction(*self)
            }
            other => other,
        }
    }

    /// Returns the expressions of one or more draws, each for a rule of its own. A rule must not match if its number is `count`
    /// or more. That of the last draw is always less.
    pub fn draws(self, into: Register, count: u32) -> Vec<Vec<E>> {
        let below = |power_of_two: u32| {
            let mask = (power_of_two - 1).to_ne_bytes().to_vec();
            vec![E::RandomBits { into }, E::Bitwise { from: into, into, mask, xor: vec![0; 4] }]
        };
        let range = count.next_power_of_two();
        match self {
            Self::Numgen => vec![vec![E::Random { into, modulus: count }]],
            Self::Meta if range == count => vec![below(range)],
            Self::Meta => std::iter::repeat_n(below(range), DRAWS).chain([below(range / 2)]).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

    use super::super::state::State;
    use super::super::{
        Frontend, Masquerade, Owner, RulesetConfig, ServiceRules, TABLE, Target, ruleset, service::Backend,
    };
    use super::*;
    use crate::addresses::family::Family;
    use crate::addresses::ports::Protocol;
    use crate::kernel::Kernel;
    use crate::kernel::netlink::Socket;
    use crate::kernel::nft::{Batch, missing_expression};

    const SERVICE: (Ipv4Addr, u16) = (Ipv4Addr::new(127, 0, 0, 9), 80);

    /// Returns how many of 300 connections for each endpoint reach each one.
    fn spread(endpoints: usize, affinity_seconds: Option<u32>) -> Vec<usize> {
        let listeners: Vec<_> = (0..endpoints).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        listeners.iter().for_each(|listener| listener.set_nonblocking(true).unwrap());
        let addresses: Vec<SocketAddr> = listeners.iter().map(|one| one.local_addr().unwrap()).collect();
        let backend = Backend {
            endpoints: addresses,
            affinity_seconds,
            masquerade: Masquerade::Never,
            sources: Vec::new(),
        };
        let frontend = Frontend { address: SERVICE.0.into(), protocol: Protocol::Tcp, port: SERVICE.1 };
        let rules =
            ServiceRules { inside: [(frontend, Target::Balance(backend))].into(), ..Default::default() };
        let delta = State::default().update(vec![(Owner::Pod("p".into()), Some(rules))]);
        let cluster_cidr = "10.244.0.0/16".parse().unwrap();
        let mut batch = Batch::new(Family::V4, TABLE);
        ruleset::reset_table(
            &mut batch,
            &RulesetConfig {
                cluster_cidr,
                dns: None,
                has_services: true,
                has_pods: true,
                has_dns_pod: false,
            },
        );
        let socket = Socket::open().unwrap();
        batch.commit(&socket).unwrap();
        let mut source = RandomSource::Numgen;
        let transaction = |source| {
            if source == RandomSource::Numgen {
                return Err(RequestError::Missing(missing_expression("numgen", Family::V4)));
            }
            let mut batch = Batch::new(Family::V4, TABLE);
            ruleset::apply_delta(&mut batch, &delta, source);
            batch.commit(&socket)
        };
        source.commit(transaction).unwrap();
        let mut counts = vec![0; endpoints];
        for _ in 0..300 * endpoints {
            let _client = TcpStream::connect(SERVICE).unwrap();
            counts
                .iter_mut()
                .zip(&listeners)
                .for_each(|(count, one)| *count += usize::from(one.accept().is_ok()));
        }
        counts
    }

    #[tokio::test]
    async fn without_numgen_connections_are_spread_evenly() {
        for (endpoints, affinity_seconds) in [(1, None), (2, None), (3, None), (5, None), (3, Some(60))] {
            let work = move || async move {
                Kernel::open().unwrap().set_loopback_up().await.unwrap();
                spread(endpoints, affinity_seconds)
            };
            let counts = crate::kernel::netns::run_in_new(work).await.unwrap();
            // The bounds are more than six standard deviations from the mean.
            let is_expected = match affinity_seconds {
                None => counts.iter().all(|count| (200..400).contains(count)),
                Some(_) => counts.iter().filter(|count| **count > 0).count() == 1,
            };
            assert!(is_expected, "{counts:?}");
        }
    }
}
