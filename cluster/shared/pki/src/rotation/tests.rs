use super::*;

fn fingerprints(ca: &[&str], sa: &[&str]) -> Fingerprints {
    let own = |list: &[&str]| list.iter().map(|t| (*t).to_owned()).collect::<Vec<_>>();
    BTreeMap::from([(Kind::Ca, own(ca)), (Kind::PeerCa, own(&["p"])), (Kind::ServiceAccount, own(sa))])
}

fn at(hours: i64) -> Timestamp {
    Timestamp::from_second(1_700_000_000 + hours * 3600).unwrap()
}

fn report(id: u64, fingerprints: &Fingerprints) -> (u64, Report) {
    (id, Report { member: id, fingerprints: fingerprints.clone(), ..Report::default() })
}

/// Three members with the same keys; the CAs are valid for ten more years.
fn facts(own: &Fingerprints) -> RotationInput {
    let far = at(24 * 3650);
    RotationInput {
        own: own.clone(),
        members: (1..=3).map(|id| (id, format!("h{id}:2380"))).collect(),
        reports: (1..=3).map(|id| report(id, own)).collect(),
        issuer: "kubernetes".to_owned(),
        ca_expirations: BTreeMap::from([(Kind::Ca, far), (Kind::PeerCa, far)]),
        ..RotationInput::default()
    }
}

fn agreed(phase: Phase, fingerprints: &Fingerprints) -> State {
    State {
        phase,
        since: at(0),
        number: 4,
        fingerprints: fingerprints.clone(),
        distribute_seconds: 3600,
        grace_seconds: 7200,
        ..State::default()
    }
}

fn waits_for(step: Step) -> Vec<String> {
    match step {
        Step::Wait(reasons) => reasons,
        other => panic!("{other:?}"),
    }
}

#[test]
fn rotation_passes_through_all_phases() {
    let old = fingerprints(&["a"], &["s"]);
    let both = fingerprints(&["a", "b"], &["s", "t"]);
    let turned = fingerprints(&["b", "a"], &["t", "s"]);
    let new = fingerprints(&["b"], &["t"]);
    assert_eq!(
        plan(None, None, &facts(&old), at(0)),
        Step::StoreState(State { since: at(0), fingerprints: old.clone(), ..State::default() })
    );
    let stable = agreed(Phase::Stable, &old);
    assert_eq!(waits_for(plan(Some(&stable), None, &facts(&old), at(1))), Vec::<String>::new());
    let order = Order { kinds: vec![Kind::Ca], distribute_seconds: Some(60), grace_seconds: None };
    assert_eq!(plan(Some(&stable), Some(&order), &facts(&old), at(1)), Step::CreateKeys(order.clone()));
    let begun = distributing(&stable, both.clone(), &order, at(1));
    assert_eq!((begun.number, begun.distribute_seconds, begun.grace_seconds), (5, 60, GRACE_SECONDS));

    let distributing = agreed(Phase::Distributing, &both);
    let Step::StoreState(overlapping) = plan(Some(&distributing), None, &facts(&both), at(1)) else {
        panic!()
    };
    assert_eq!((overlapping.phase, &overlapping.fingerprints), (Phase::Overlapping, &turned));
    let Step::StoreState(done) = plan(Some(&overlapping), None, &facts(&turned), at(3)) else { panic!() };
    assert_eq!((done.phase, &done.fingerprints), (Phase::Stable, &new));
}

#[test]
fn rotation_waits_for_outdated_servers_nodes_and_namespaces() {
    let old = fingerprints(&["a"], &["s"]);
    let both = fingerprints(&["a", "b"], &["s"]);
    let state = agreed(Phase::Distributing, &both);
    let late = |change: fn(&mut RotationInput)| {
        let mut facts = facts(&fingerprints(&["a", "b"], &["s"]));
        change(&mut facts);
        facts
    };
    let slow = late(|f| f.reports.extend([report(3, &fingerprints(&["a"], &["s"]))]));
    let silent = late(|f| drop(f.reports.remove(&2)));
    let node = late(|f| {
        drop(f.nodes.insert("n1".into(), NodeReport { trusts: vec!["a".into()], ..NodeReport::default() }))
    });
    let bundle = late(|f| f.outdated_namespaces.push("default".into()));
    for (facts, reason) in [
        (slow, "server 3 (h3:2380)"),
        (silent, "server 2 (h2:2380)"),
        (node, "node n1"),
        (bundle, "the kube-root-ca.crt of namespace default"),
    ] {
        assert_eq!(waits_for(plan(Some(&state), None, &facts, at(1))), [reason]);
    }
    // A removed member is not waited for, and its report is ignored.
    let mut without = facts(&both);
    without.members.remove(&3);
    without.reports.extend([report(3, &old)]);
    assert!(matches!(plan(Some(&state), None, &without, at(1)), Step::StoreState(_)));
    // Too early, unless an order shortens the time.
    let early = waits_for(plan(Some(&state), None, &facts(&both), at(0)));
    assert!(early[0].starts_with("the time "), "{early:?}");
    let hurry = Order { distribute_seconds: Some(0), ..Order::default() };
    assert!(matches!(plan(Some(&state), Some(&hurry), &facts(&both), at(0)), Step::StoreState(_)));

    // While a node presents a certificate of the old CA, that CA stays trusted.
    let turned = fingerprints(&["b", "a"], &["s"]);
    let state = agreed(Phase::Overlapping, &turned);
    let mut facts = facts(&turned);
    let mut shown = CertificateInfo {
        usage: String::new(),
        subject: String::new(),
        issuer: "old".into(),
        not_before: at(0),
        not_after: at(1),
        fingerprint: String::new(),
    };
    facts
        .nodes
        .insert("n1".into(), NodeReport { certificates: vec![shown.clone()], ..NodeReport::default() });
    assert_eq!(waits_for(plan(Some(&state), None, &facts, at(2))), ["node n1"]);
    shown.issuer = "kubernetes".into();
    facts.nodes.insert("n1".into(), NodeReport { certificates: vec![shown], ..NodeReport::default() });
    assert!(matches!(plan(Some(&state), None, &facts, at(2)), Step::StoreState(_)));
}

#[test]
fn expiring_ca_starts_a_rotation() {
    let old = fingerprints(&["a"], &["s"]);
    let state = agreed(Phase::Stable, &old);
    let mut facts = facts(&old);
    let near = at(24 * 365);
    let far = at(24 * 3650);
    facts.ca_expirations = BTreeMap::from([(Kind::Ca, near), (Kind::PeerCa, far)]);
    let Step::CreateKeys(order) = plan(Some(&state), None, &facts, at(0)) else { panic!() };
    assert_eq!(order.kinds, [Kind::Ca, Kind::ServiceAccount]);
    facts.ca_expirations = BTreeMap::from([(Kind::Ca, far), (Kind::PeerCa, near)]);
    let Step::CreateKeys(order) = plan(Some(&state), None, &facts, at(0)) else { panic!() };
    assert_eq!(order.kinds, [Kind::PeerCa]);
}

#[test]
fn lost_keys_are_created_again() {
    let old = fingerprints(&["a"], &["s"]);
    let both = fingerprints(&["a", "b"], &["s"]);
    let state = agreed(Phase::Distributing, &both);
    let mut lost = facts(&old);
    assert!(
        matches!(plan(Some(&state), None, &lost, at(0)), Step::CreateKeys(order) if order.kinds == [Kind::Ca])
    );
    // While a member may have them, the rotation waits for it.
    lost.reports.remove(&3);
    assert_eq!(waits_for(plan(Some(&state), None, &lost, at(2))).len(), 3);
    // A cluster that was restored with other keys starts with those.
    let other = fingerprints(&["x"], &["y"]);
    let stable = agreed(Phase::Stable, &old);
    let Step::StoreState(founded) = plan(Some(&stable), None, &facts(&other), at(9)) else { panic!() };
    assert_eq!((founded.fingerprints, founded.number), (other, 5));
}

#[test]
fn outdated_state_is_replaced_by_the_last_applied_one() {
    let turned = fingerprints(&["b", "a"], &["s"]);
    let last = agreed(Phase::Overlapping, &turned);
    let present = |number, phase| Some(State { number, ..agreed(phase, &fingerprints(&["a"], &["s"])) });
    for (present, expected) in [
        (None, true),
        (present(3, Phase::Stable), true),
        (present(4, Phase::Distributing), true),
        (present(4, Phase::Overlapping), false),
        (present(4, Phase::Stable), false),
        (present(5, Phase::Distributing), false),
    ] {
        let again = state_to_restore(&last, present.as_ref(), at(9));
        assert_eq!(again.is_some(), expected, "{present:?}");
        if let Some(again) = again {
            assert_eq!(again, State { since: at(9), number: 5, ..last.clone() });
            assert_eq!(state_to_restore(&last, Some(&again), at(9)), None, "once");
        }
    }
}

#[test]
fn missing_key_kinds_are_added_to_the_state_of_older_releases() {
    let old = fingerprints(&["a"], &["s"]);
    let with = |ca: &str| {
        let mut fingerprints = old.clone();
        fingerprints.insert(Kind::FrontProxyCa, vec![ca.to_owned()]);
        fingerprints
    };
    let state = agreed(Phase::Stable, &old);
    // One member does not support the kind: it is not added to the state, and the member is not waited for.
    let mut facts = facts(&with("f"));
    facts.reports.extend([report(3, &old)]);
    assert_eq!(waits_for(plan(Some(&state), None, &facts, at(1))), Vec::<String>::new());
    // Each member has created a CA of its own: the leader's becomes the cluster's, and the others receive it first.
    facts.reports.extend([report(3, &with("g"))]);
    let Step::StoreState(next) = plan(Some(&state), None, &facts, at(1)) else { panic!() };
    assert_eq!((next.phase, next.number, &next.fingerprints), (Phase::Stable, 4, &with("f")));
    let order = Order { kinds: vec![Kind::FrontProxyCa], ..Order::default() };
    assert_eq!(waits_for(plan(Some(&next), Some(&order), &facts, at(1))), Vec::<String>::new());
    facts.reports.extend([report(3, &with("f"))]);
    assert_eq!(plan(Some(&next), Some(&order), &facts, at(1)), Step::CreateKeys(order));
}
