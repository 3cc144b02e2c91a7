//! Runs seeds: set up, break, ask for the verdict, observe.
//!
//! Seeds of applications share a cluster with the control. Each seed of the cluster's own parts has a new cluster, so it depends on no repair.

use std::ops::Range;
use std::path::PathBuf;

use anyhow::{Context, Result};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::answers::{self, Answer, Verdict};
use super::applications::{Application, PROFILES, Profile};
use super::breaks::{self, Break};
use super::lab::Lab;
use super::runs::{Control, in_parallel};
use super::score::{Outcome, Score};
use super::{observations, requests};

/// Multiples of this number break the cluster's own parts.
const CLUSTER_SEEDS: u64 = 12;
/// Seeds that run at the same time.
const APPLICATIONS_AT_ONCE: usize = 20;
const CLUSTERS_AT_ONCE: usize = 2;

/// Time from a break until it has its effect on requests.
pub const EFFECT_SECONDS: u64 = 10;
/// Time from a break until the cluster has healed it, if it does.
pub const HEALING_SECONDS: u64 = 20;
/// Time from a break of a file or disk until the verdict has to show it.
const NOTICE_SECONDS: u64 = 40;
/// Time until the verdict on a new application is healthy.
const BASELINE_SECONDS: u64 = 60;

pub struct Judge {
    pub program: PathBuf,
    pub ask: fn(&Lab, Option<&str>) -> Result<Answer>,
    /// Also compares the verdict with those of the console and the metrics.
    pub compares_sources: bool,
}

/// The applications of a seed, and the scope of its verdict.
struct Subject<'l> {
    lab: &'l Lab,
    applications: &'l [Application],
    /// `None` for the whole cluster.
    namespace: Option<&'l str>,
}

impl Judge {
    /// Prints each outcome, and then the score. Panics if a seed could not be judged.
    pub fn run(&self, seeds: Range<u64>) -> Score {
        let lab = Lab::shared(&self.program, Default::default()).expect("a cluster");
        let control = Control::create(&lab);
        let (of_clusters, of_applications): (Vec<u64>, Vec<u64>) =
            seeds.partition(|seed| seed % CLUSTER_SEEDS == 0);
        let print = |outcome: &Outcome| println!("{outcome}");
        let judge_clusters = || {
            in_parallel(of_clusters, CLUSTERS_AT_ONCE, |&seed| self.cluster_seed(&lab, seed).inspect(print))
        };
        let judge_applications = || {
            in_parallel(of_applications, APPLICATIONS_AT_ONCE, |&seed| {
                self.application_seed(&lab, seed).inspect(print)
            })
        };
        let mut results = control.beside(|| {
            std::thread::scope(|scope| {
                let clusters = scope.spawn(judge_clusters);
                let mut results = judge_applications();
                results.extend(clusters.join().expect("only seeds panic"));
                results
            })
        });
        results.sort_by_key(|(seed, _)| *seed);
        let errors: Vec<String> = results
            .iter()
            .filter_map(|(seed, result)| Some(format!("seed {seed}: {:#}", result.as_ref().err()?)))
            .collect();
        let score = Score(results.into_iter().filter_map(|(_, result)| result.ok()).collect());
        println!("\nViolations and shares:\n{score}");
        assert!(errors.is_empty(), "these seeds were not judged:\n{}", errors.join("\n"));
        score
    }

    fn application_seed(&self, lab: &Lab, seed: u64) -> Result<Outcome> {
        let mut random = StdRng::seed_from_u64(seed);
        // A site costs the least CPU time, and has the most fields.
        let profile =
            *[PROFILES.as_slice(), &[Profile::Site]].concat().choose(&mut random).expect("a profile");
        let applications = [Application::create(lab, profile, &format!("seed-{seed}"))?];
        let [application] = &applications;
        let subject = Subject { lab, applications: &applications, namespace: Some(&application.namespace) };
        let outcome = self.judge(seed, &subject, || breaks::of_application(lab, application, &mut random));
        application.remove(lab);
        outcome
    }

    fn cluster_seed(&self, shared: &Lab, seed: u64) -> Result<Outcome> {
        let lab = Lab::with_disks(&self.program, shared.clock.clone())?;
        let create =
            |profile| Application::create(&lab, profile, &format!("team-{profile:?}").to_lowercase());
        let applications = PROFILES.into_iter().map(create).collect::<Result<Vec<_>>>()?;
        let subject = Subject { lab: &lab, applications: &applications, namespace: None };
        self.judge(seed, &subject, || {
            breaks::of_cluster(&lab, seed / CLUSTER_SEEDS, &mut StdRng::seed_from_u64(seed))
        })
    }

    fn judge(
        &self,
        seed: u64,
        subject: &Subject,
        make_break: impl FnOnce() -> Result<Break>,
    ) -> Result<Outcome> {
        let Subject { lab, namespace, .. } = *subject;
        subject.commission().context("set-up")?;
        let baseline = self.ask_until(subject, BASELINE_SECONDS, |verdict| verdict == Verdict::Healthy)?;
        let made = make_break().context("break")?;
        let (effect, healing) = (lab.clock.after(EFFECT_SECONDS), lab.clock.after(HEALING_SECONDS));
        effect.wait();
        // A rollout or a restart may be in progress. If it never ends, the restart of the pods fails.
        let _ = healing.retry(|| subject.have_their_pods().and_then(|()| subject.request()));
        let patience = if made.is_on_disk { NOTICE_SECONDS - EFFECT_SECONDS } else { 0 };
        let mut answer = self.ask_until(subject, patience, |verdict| verdict != Verdict::Healthy)?;
        let requests = lab.clock.after(EFFECT_SECONDS / 2).retry(|| subject.request());
        if requests.is_err() == (answer.verdict == Verdict::Healthy) {
            // The state may have changed between the verdict and the requests.
            answer = (self.ask)(lab, namespace)?;
        }
        if self.compares_sources {
            answers::compare_sources(lab, namespace).with_context(|| made.description.clone())?;
        }
        let failure = requests.and_then(|()| subject.disturb()).err().map(|error| format!("{error:#}"));
        Ok(Outcome {
            seed,
            description: made.description.clone(),
            names: made.names.clone(),
            baseline,
            answer,
            failure,
        })
    }

    /// Returns the first answer with a wanted verdict, or the last one.
    fn ask_until(&self, subject: &Subject, seconds: u64, is_wanted: fn(Verdict) -> bool) -> Result<Answer> {
        let deadline = subject.lab.clock.after(seconds);
        loop {
            let is_last = seconds == 0 || deadline.has_expired();
            let answer = (self.ask)(subject.lab, subject.namespace)?;
            if is_last || is_wanted(answer.verdict) {
                return Ok(answer);
            }
            subject.lab.clock.after(2).wait();
        }
    }
}

impl Subject<'_> {
    fn commission(&self) -> Result<()> {
        self.for_each(observations::commission)?;
        if self.namespace.is_none() {
            let deadline = self.lab.clock.timeout();
            deadline.retry(|| self.lab.trireme("admin snapshot save"))?;
            self.lab.trireme("volume verify -A")?;
            deadline.retry(|| self.have_their_pods().and_then(|()| self.request()))?;
        }
        Ok(())
    }

    fn have_their_pods(&self) -> Result<()> {
        if self.namespace.is_none() {
            observations::have_their_pods(self.lab, "kube-system", &[])?;
        }
        self.for_each(|lab, application| observations::have_their_pods(lab, &application.namespace, &[]))
    }

    /// Makes the observations that leave the verdict as it is.
    fn request(&self) -> Result<()> {
        if self.namespace.is_none() {
            observations::request_servers(self.lab)?;
            observations::compare_manifest(self.lab)?;
        }
        self.for_each(requests::send_all)
    }

    fn disturb(&self) -> Result<()> {
        if self.namespace.is_none() {
            observations::disturb_nodes(self.lab)?;
        }
        self.for_each(observations::disturb)?;
        if self.namespace.is_none() {
            observations::back_up_and_restore_cluster(self.lab)?;
            observations::servers_have_space(self.lab)?;
        }
        Ok(())
    }

    /// Observes all applications at the same time.
    fn for_each(&self, observe: fn(&Lab, &Application) -> Result<()>) -> Result<()> {
        std::thread::scope(|scope| {
            let start = |application| scope.spawn(move || observe(self.lab, application));
            let threads: Vec<_> = self.applications.iter().map(start).collect();
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }
}
