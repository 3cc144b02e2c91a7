//! Executes a schedule: each fault on a thread of its own, while daemons that exit are started again.

use anyhow::Result;
use parking_lot::Mutex;

use crate::api::{items, text};
use crate::clock::{Clock, StopRequest};
use crate::fault::{Fault, Injected, Kind, LEADER, Resource};
use crate::findings::Problem;
use crate::injection::{Injection, NotApplicable};
use crate::local_cluster::LocalCluster;
use crate::monitor::health::MEMBERS;
use crate::report::Journal;

/// Executes schedules on one cluster.
pub struct Executor<'a> {
    pub cluster: &'a LocalCluster,
    pub kinds: &'a [&'a Kind<Injection>],
    pub journal: &'a Journal,
    pub clock: Clock,
    pub stop: &'a StopRequest,
}

/// Resources in use: the number of the fault, a host and its part.
type Claims = Mutex<Vec<(usize, String, Resource)>>;

/// Injects the faults of a valid schedule, and records them in the journal. Returns when all are undone.
pub fn execute(executor: &Executor<'_>, schedule: &[Fault]) {
    let claims = Claims::default();
    let clock = executor.clock;
    let mut start = clock.now();
    std::thread::scope(|scope| {
        let mut running = Vec::new();
        for (number, fault) in schedule.iter().enumerate() {
            if !executor.stop.pause(start + fault.at as f64 - clock.now()) {
                return;
            }
            let kind = executor.kinds.iter().find(|kind| kind.name == fault.kind).expect("a valid schedule");
            let claims = &claims;
            if kind.uses != Resource::Everything {
                running.push(scope.spawn(move || executor.inject(kind, fault, number, claims)));
                continue;
            }
            for thread in running.drain(..) {
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            }
            executor.inject(kind, fault, number, claims);
            // Later faults keep their distance from its end.
            start = start.max(clock.now() - (fault.at + fault.seconds) as f64);
        }
    });
}

impl Executor<'_> {
    fn inject(&self, kind: &Kind<Injection>, fault: &Fault, number: usize, claims: &Claims) {
        let mut fault = fault.clone();
        let mut detail = String::new();
        if let Some(host) = fault.hosts.iter_mut().find(|host| *host == LEADER) {
            let leader = self.leader();
            detail = if leader.is_some() { "the leader" } else { "no leader is known" }.to_owned();
            *host = leader.unwrap_or_else(|| self.cluster.hosts.servers[0].clone());
        }
        let hosts = fault.hosts.clone();
        let from = self.clock.now();
        let record = Injected {
            kind: fault.kind.clone(),
            hosts,
            from,
            detail,
            causes: kind.causes,
            ..Default::default()
        };
        self.journal.announce(&record, fault.seconds);
        let cluster = self.cluster.clone();
        let stop = self.stop.clone();
        let injection =
            Injection { cluster, fault, number, clock: self.clock, stop, record: Mutex::new(record) };
        let result =
            claim(claims, number, &injection.fault.hosts, kind.uses).and_then(|()| (kind.inject)(&injection));
        claims.lock().retain(|(owner, ..)| *owner != number);
        let mut record = Injected { to: self.clock.now(), ..injection.record.into_inner() };
        match result {
            Ok(()) => {}
            Err(error) if error.is::<NotApplicable>() => {
                record =
                    Injected { detail: error.to_string(), skipped: true, causes: &[], to: from, ..record };
            }
            Err(error) => {
                let text = format!("{} could not be injected or undone: {error:#}", kind.name);
                self.journal.problem(Problem::new(record.to, "injection", text));
            }
        }
        self.journal.fault(record);
    }

    fn leader(&self) -> Option<String> {
        let list = self.cluster.api.get_twice(MEMBERS).ok()?;
        let leader = items(&list, "/members").iter().find(|member| member["leader"] == true)?;
        let address = text(leader, "/addr").rsplit_once(':')?.0.trim_matches(['[', ']']);
        self.cluster
            .hosts
            .servers
            .iter()
            .find(|server| self.cluster.address(server).to_string() == address)
            .cloned()
    }
}

fn claim(claims: &Claims, number: usize, hosts: &[String], wanted: Resource) -> Result<()> {
    let mut claims = claims.lock();
    if let Some((_, host, _)) =
        claims.iter().find(|(_, host, used)| hosts.contains(host) && used.conflicts_with(wanted))
    {
        let part = format!("{wanted:?}").to_lowercase();
        return Err(NotApplicable(format!("another fault affects the {part} of {host}")).into());
    }
    claims.extend(hosts.iter().map(|host| (number, host.clone(), wanted)));
    Ok(())
}
