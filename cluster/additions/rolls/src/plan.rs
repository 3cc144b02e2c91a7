//! Compares the sources of a workload with the digests in its annotation, and decides when to roll it.

use super::sources::{Kind, Source};
use crate::settings::Interest;
use ring::hmac;
use rules::rolls::WAITING;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// Time without a further change that ends a burst.
const QUIET: Duration = Duration::from_secs(5);
/// Longest time from the first change to the roll.
const LONGEST_BURST: Duration = Duration::from_secs(60);
/// Entry of [`Digests`] that identifies their key.
const KEY: &str = "key";

/// Digests of the data that the pods have started with, by `KIND/NAME` of the source.
pub(super) type Digests = BTreeMap<String, String>;

/// Key of one workload's digests. Without it they reveal nothing about the data, and no other workload has the same.
pub(super) struct DigestKey(hmac::Key);

impl DigestKey {
    /// `seed`: a secret of the servers.
    pub fn new(seed: &[u8], workload_uid: &str) -> Self {
        let purpose = format!("trireme configuration digests 1 {workload_uid}");
        let key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, seed), purpose.as_bytes());
        Self(hmac::Key::new(hmac::HMAC_SHA256, key.as_ref()))
    }

    fn digest(&self, name: &str, hash: &str) -> String {
        hex::encode(&hmac::sign(&self.0, format!("{name} {hash}").as_bytes()).as_ref()[..8])
    }
}

/// Source that a workload's rules select.
#[derive(Debug)]
pub(super) struct Followed {
    pub kind: Kind,
    pub name: String,
    pub interest: Interest,
    /// `None` if it does not exist.
    pub source: Option<Source>,
}

/// Input of a decision.
pub(super) struct Snapshot<'a> {
    pub key: &'a DigestKey,
    pub recorded: &'a Digests,
    pub followed: &'a [Followed],
    /// Revision at which the pod template has changed; 0 if it is unknown.
    pub template_revision: u64,
    pub pause: Option<Duration>,
    /// Burst of the last plan.
    pub burst: Option<&'a Burst>,
    /// Revision of the workload.
    pub revision: u64,
    /// Set while the last roll is in progress.
    pub is_rolling: bool,
}

/// Changes that wait for a roll. A new leader finds them again, and begins the wait anew.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Burst {
    changed: Digests,
    first: Instant,
    last: Instant,
}

/// Planned state of a workload.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Digests to record.
    pub digests: Digests,
    pub roll: Option<Roll>,
    /// Sources whose changes begin to wait for the roll in progress.
    pub deferred: Vec<String>,
    pub burst: Option<Burst>,
    pub again_after: Option<Duration>,
}

/// Roll of a workload.
#[derive(Debug)]
pub(super) struct Roll {
    /// New value of the annotation of the pod template. It is the same if the same change is found again, so that a tool that
    /// keeps restoring old digests causes no further rolls.
    pub stamp: String,
    /// New value of the label of the pod template.
    pub label: String,
    /// Changed sources.
    pub sources: Vec<String>,
}

/// Converts digests to the key `new`, if theirs is `old`. Changed sources are marked as waiting, which needs no key.
pub(super) fn convert(
    recorded: &Digests,
    followed: &[Followed],
    old: &DigestKey,
    new: &DigestKey,
) -> Option<Digests> {
    if recorded.get(KEY) != Some(&old.digest(KEY, "")) {
        return None;
    }
    let mut converted = Digests::from([(KEY.to_owned(), new.digest(KEY, ""))]);
    for one in followed.iter().filter(|one| one.source.is_some() || one.interest.is_optional) {
        let name = one.kind.qualify(&one.name);
        let hash = one.source.as_ref().map_or("", |source| &source.hash);
        if let Some(digest) = recorded.get(&name) {
            let is_unchanged = *digest == old.digest(&name, hash);
            let waiting = format!("{WAITING}{}", digest.trim_start_matches(WAITING));
            let digest = if is_unchanged { new.digest(&name, hash) } else { waiting };
            converted.insert(name, digest);
        }
    }
    Some(converted)
}

pub(super) fn plan(snapshot: &Snapshot, now: Instant) -> Plan {
    let key_id = snapshot.key.digest(KEY, "");
    // Digests that were copied from another object, or made before the cluster's keys changed, cannot be compared.
    let is_comparable = snapshot.recorded.get(KEY) == Some(&key_id);
    let mut digests = Digests::from([(KEY.to_owned(), key_id)]);
    let mut changed = Digests::new();
    let mut newest = (0, String::new());
    let mut deferred = Vec::new();
    let mark = format!("{WAITING}{}", snapshot.revision);
    for Followed { kind, name, interest, source } in snapshot.followed {
        let name = kind.qualify(name);
        // The digest of a waiting change differs with any key, so its roll is not lost.
        let is_waiting = snapshot.burst.is_some_and(|burst| burst.changed.contains_key(&name));
        let recorded = snapshot
            .recorded
            .get(&name)
            .filter(|digest| is_comparable || is_waiting || digest.starts_with(WAITING));
        // `kubectl rollout undo` removes the digests.
        let recorded = recorded.or(is_waiting.then_some(&mark));
        let (hash, revision) = match source {
            Some(source) if source.is_ignored || (interest.needs_match && !source.is_match) => continue,
            Some(source) => (source.hash.as_str(), Some(source.revision)),
            None if interest.is_optional && (!interest.needs_match || recorded.is_some()) => ("", None),
            // New pods could not start. The source is compared when it is back.
            None => {
                digests.extend(recorded.map(|recorded| (name, recorded.clone())));
                continue;
            }
        };
        let current = snapshot.key.digest(&name, hash);
        // A later change of the template replaces the pods anyway, as in an upgrade of a chart.
        let is_rolled = revision.is_some_and(|revision| revision < snapshot.template_revision);
        match recorded.filter(|recorded| **recorded != current && !is_rolled) {
            None => _ = digests.insert(name, current),
            Some(recorded) => {
                let version = revision.map_or(format!("deleted-{recorded}"), |revision| revision.to_string());
                newest = newest.max((revision.unwrap_or(0), format!("{name}@{version}")));
                // The roll in progress starts pods with this data, so even a change that is reverted needs its own roll.
                let is_deferred = snapshot.is_rolling && !recorded.starts_with(WAITING);
                deferred.extend(is_deferred.then(|| name.clone()));
                digests.insert(name.clone(), if is_deferred { mark.clone() } else { recorded.clone() });
                changed.insert(name, current);
            }
        }
    }
    if changed.is_empty() {
        return Plan { digests, ..Plan::default() };
    }
    let (burst, due) = continue_burst(snapshot, &changed, now);
    let burst = Some(burst);
    if now < due || snapshot.is_rolling {
        return Plan { digests, roll: None, deferred, burst, again_after: (now < due).then(|| due - now) };
    }
    let label = snapshot.key.digest("roll", &newest.1);
    let roll = Roll { stamp: newest.1, label, sources: changed.keys().cloned().collect() };
    digests.extend(changed);
    Plan { digests, roll: Some(roll), deferred, burst, again_after: None }
}

/// Returns the burst with the current changes, and the time at which it ends.
fn continue_burst(snapshot: &Snapshot, changed: &Digests, now: Instant) -> (Burst, Instant) {
    let first = snapshot.burst.map_or(now, |burst| burst.first);
    let last = snapshot.burst.filter(|burst| burst.changed == *changed).map_or(now, |burst| burst.last);
    let due = snapshot.pause.map_or((last + QUIET).min(first + LONGEST_BURST), |pause| first + pause);
    (Burst { changed: changed.clone(), first, last }, due)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Settings of a workload that follows the Secret `db`.
    #[derive(Clone, Copy, Default)]
    struct Workload {
        interest: Interest,
        template_revision: u64,
        pause: Option<Duration>,
    }

    /// Returns the rolls, as `SECONDS=STAMP`, for states `SECONDS:DATA` of the Secret. Its revision is the time. The data `-`
    /// deletes it, `ignored` and `match` set these annotations.
    fn rolls(workload: Workload, states: &str) -> String {
        let key = DigestKey::new(b"seed", "uid");
        let start = Instant::now();
        let mut recorded = Digests::new();
        let mut burst = None;
        let mut source = None;
        let mut rolls = Vec::new();
        for second in 0..200 {
            if let Some(data) = states.split(' ').find_map(|state| state.strip_prefix(&format!("{second}:")))
            {
                let is_ignored = data.contains("ignored");
                let is_match = data.contains("match");
                source = (data != "-").then(|| Source {
                    hash: data.into(),
                    revision: second,
                    is_ignored,
                    is_match,
                });
            }
            let Workload { interest, template_revision, pause } = workload;
            let followed =
                &[Followed { kind: Kind::Secret, name: "db".into(), interest, source: source.clone() }];
            let snapshot = Snapshot {
                key: &key,
                recorded: &recorded,
                followed,
                template_revision,
                pause,
                burst: burst.as_ref(),
                revision: second,
                is_rolling: false,
            };
            let plan = plan(&snapshot, start + Duration::from_secs(second));
            rolls.extend(plan.roll.iter().map(|roll| format!("{second}={}", roll.stamp)));
            (recorded, burst) = (plan.digests, plan.burst.filter(|_| plan.roll.is_none()));
        }
        rolls.join(" ").replace("Secret/db", "").split('-').next().unwrap().to_owned()
    }

    #[test]
    fn a_burst_of_changes_causes_one_roll() {
        let plain = Workload::default();
        let optional = Workload { interest: Interest { is_optional: true, needs_match: false }, ..plain };
        let search = Workload { interest: Interest { is_optional: false, needs_match: true }, ..plain };
        let endless = (0..20).map(|n| format!("{}:{n}", 4 * n)).collect::<Vec<_>>().join(" ");
        for (workload, states, expected) in [
            (plain, "0:a", ""),
            (plain, "0:a 10:a", ""),
            (plain, "0:a 10:b", "15=@10"),
            (plain, "0:a 10:b 13:c 16:d", "21=@16"),
            (plain, "0:a 10:b 13:b", "15=@13"),
            (plain, "0:a 10:b 13:a", ""),
            (plain, "0:a 10:b 30:a", "15=@10 35=@30"),
            (plain, endless.as_str(), "64=@64 81=@76"),
            (Workload { pause: Some(Duration::from_secs(90)), ..plain }, "0:a 10:b 50:c", "100=@50"),
            (Workload { template_revision: 11, ..plain }, "0:a 10:b 30:c", "35=@30"),
            (plain, "0:- 10:a", ""),
            (plain, "0:a 10:- 30:a", ""),
            (plain, "0:a 10:- 30:b", "35=@30"),
            (optional, "0:- 10:a", "15=@10"),
            (optional, "0:a 10:-", "15=@deleted"),
            (plain, "0:a 10:b-ignored 30:c", ""),
            (search, "0:a 10:b 20:c-match 30:d-match", "35=@30"),
        ] {
            assert_eq!(rolls(workload, states), expected, "{states}");
        }
    }

    #[test]
    fn a_change_at_the_moment_of_a_rotation_is_not_lost() {
        let followed = |hash: &str| {
            let source = Some(Source { hash: hash.into(), ..Source::default() });
            [Followed { kind: Kind::Secret, name: "db".into(), interest: Interest::default(), source }]
        };
        let decide = |key: &DigestKey, recorded: &Digests, followed: &[Followed]| {
            plan(
                &Snapshot {
                    key,
                    recorded,
                    followed,
                    template_revision: 0,
                    pause: None,
                    burst: None,
                    revision: 0,
                    is_rolling: false,
                },
                Instant::now(),
            )
        };
        let [old, new] = [b"old", b"new"].map(|seed| DigestKey::new(seed, "uid"));
        let recorded = decide(&old, &Digests::new(), &followed("a")).digests;
        for (hash, is_change) in [("a", false), ("b", true)] {
            let converted = convert(&recorded, &followed(hash), &old, &new).unwrap();
            // The next leader may not have the new key yet.
            for key in [&new, &old] {
                assert_eq!(decide(key, &converted, &followed(hash)).burst.is_some(), is_change);
            }
        }
    }

    #[test]
    fn digests_of_another_key_differ_and_cause_no_new_roll() {
        let source = Some(Source { hash: "a".into(), ..Source::default() });
        let followed =
            &[Followed { kind: Kind::Secret, name: "db".into(), interest: Interest::default(), source }];
        let decide = |seed: &[u8], uid, recorded: &Digests, burst: Option<&Burst>| {
            let key = &DigestKey::new(seed, uid);
            plan(
                &Snapshot {
                    key,
                    recorded,
                    followed,
                    template_revision: 0,
                    pause: None,
                    burst,
                    revision: 0,
                    is_rolling: false,
                },
                Instant::now(),
            )
        };
        let recorded = decide(b"seed", "uid", &Digests::new(), None).digests;
        for other in [decide(b"rotated", "uid", &recorded, None), decide(b"seed", "copy", &recorded, None)] {
            assert_ne!(other.digests["Secret/db"], recorded["Secret/db"]);
            assert_eq!(other.burst, None);
        }
        let mut outdated = recorded;
        outdated.insert("Secret/db".into(), "old".into());
        let waiting = decide(b"seed", "uid", &outdated, None).burst;
        assert!(decide(b"rotated", "uid", &outdated, waiting.as_ref()).burst.is_some());
        assert!(decide(b"seed", "uid", &Digests::new(), waiting.as_ref()).burst.is_some());
    }
}
