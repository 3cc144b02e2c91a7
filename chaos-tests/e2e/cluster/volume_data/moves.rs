//! `kubectl drain` moves the volume with every acknowledged row, also if a process is killed in any phase.

use faults::monitor::health;
use rules::volume_transfer::Phase::{self, Committed, Copying, Finishing, Placing, Prepared, Stopping};
use test_support::wait;

use super::application::POSTGRES;
use super::lab::{CLAIM, Lab};
use super::transfers::Volume;
use crate::cluster::admin::succeeded;

#[derive(Clone, Copy, PartialEq)]
pub enum Victim {
    Source,
    Target,
    Leader,
}

pub fn run(victim: Victim) {
    let lab = Lab::start(3, POSTGRES);
    drain(&lab, None);
    for phase in [Placing, Copying, Stopping, Finishing, Prepared, Committed] {
        drain(&lab, Some((victim, phase)));
    }
}

/// Drains the node of the application, and uncordons it.
pub fn drain(lab: &Lab, fault: Option<(Victim, Phase)>) {
    let volume = Volume::of_claim(lab, CLAIM);
    let old = volume.directory();
    let [source, target] = lab.nodes();
    let earlier = lab.restarts().len();
    let line = format!("drain {source} --ignore-daemonsets --timeout=180s");
    if let Some((victim, phase)) = fault {
        let host = match victim {
            Victim::Source => source.to_owned(),
            Victim::Target => target.to_owned(),
            Victim::Leader => lab.cluster.leader(),
        };
        println!("    drain of {source}, with kill -9 of {host} in the phase {phase:?}");
        volume.hold(phase);
        let cluster = &lab.cluster;
        let output = std::thread::scope(|scope| {
            let kubectl = scope.spawn(|| cluster.try_k(&line));
            kill_in_phase(lab, &volume, &host, phase);
            kubectl.join().expect("kubectl runs")
        });
        // kubectl gives up if its server dies during a request.
        let is_repeated = victim == Victim::Leader && !output.status.success();
        succeeded(&if is_repeated { cluster.try_k(&line) } else { output });
    } else {
        lab.cluster.k(&line);
    }
    assert_ne!(volume.directory(), old, "the drain has ended before the move");
    volume.assert_has_left(&old);
    lab.assert_nothing_lost();
    let starts = lab.restarts().split_off(earlier);
    assert!(!starts.is_empty() && starts.iter().all(|node| node == target), "starts on {starts:?}");
    lab.cluster.k(&format!("uncordon {source}"));
}

/// The process stays away until the move needs it, or has ended without it.
fn kill_in_phase(lab: &Lab, volume: &Volume<'_>, host: &str, phase: Phase) {
    let daemons = lab.daemons();
    let held = volume.await_transfer("the move reaches the phase", |own| own.phase == phase);
    lab.cluster.kill(host);
    volume.await_transfer("the move is still in the phase", |own| own.phase == phase);
    volume.release();
    volume.await_transfer("the move ends or waits", |own| own.has_ended() || own.blocked_since_s.is_some());
    daemons.start(host).expect("the process starts");
    let ended = volume.await_transfer("the move ends", |own| own.has_ended());
    assert!(ended.id == held.id && ended.phase == Phase::Done, "the move has not resumed: {ended:?}");
    wait::until("all hosts are back", || {
        health::servers(&daemons.api).and_then(|()| health::nodes(&daemons.api))
    });
}
