//! Encodings of all messages between peers. If a test fails, members of the previous release can no longer read a
//! message: keep its encoding, and send another one only from a cluster version on that all members have.

use std::collections::{BTreeMap, BTreeSet};

use openraft::raft::{AppendError, ConflictHint, SnapshotResponse, TransferLeaderError};
use openraft::vote::RaftLeaderId;
use serde::Serialize;

use super::frame::{self, Kind};
use super::introduction::{Introduction, LogAtStart};
use super::raft_messages::{
    AppendRequest, Message, SentAppendResponse, SentVoteRequest, SnapshotStart, StreamResult,
    TransferRequest, TransferResponse, VoteRequest, VoteResponse,
};
use super::wire::{
    AppendRef, Forward, ForwardOutcome, HealthCheckRequest, HealthCheckResponse, Hello, LeaderFailureRequest,
    LeaderFailureResponse, MembershipRequest, MembershipResponse, ReadIndexError, Welcome,
};
use crate::common::codec::{self, Raw};
use crate::common::member::Member;
use crate::disk::DiskSpace;
use crate::error::MembershipError;
use crate::raft::{
    Command, Entry, LeaderId, LogId, Membership, Payload, Peer, SnapshotMeta, StoredMembership, Types, Vote,
};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn encoded(value: &impl Serialize) -> String {
    hex(&codec::encode(value))
}

fn sent<M: Message>(message: M) -> String {
    let bytes = codec::encode(&message.to_sent());
    let back = M::from_sent(codec::decode(&bytes).expect("decodes"));
    assert_eq!(codec::encode(&back.to_sent()), bytes);
    hex(&bytes)
}

fn log_id(index: u64) -> LogId {
    LogId::new(LeaderId::new(5, 2), index)
}

fn vote() -> Vote {
    Vote::new_committed(5, 2)
}

/// Checks names of messages with their bytes now, and those that the previous release sends.
fn check(table: &[(&str, String, &str)]) {
    let changed: Vec<_> = table.iter().filter(|(_, found, expected)| found != expected).collect();
    assert!(changed.is_empty(), "{changed:#?}");
}

const REPORT: &str = r#"{"release":"0.2.0","totalBytes":1,"logAtStart":{"term":5,"lastIndex":9},"allowsQuiescence":true,"recipientLostLog":false}"#;

#[test]
fn messages_of_raft() {
    let entries = vec![
        Entry { log_id: log_id(8), payload: Payload::Blank },
        Entry { log_id: log_id(9), payload: Payload::Normal(Command(bytes::Bytes::from_static(b"xy"))) },
    ];
    let append =
        AppendRequest { vote: vote(), prev_log_id: Some(log_id(7)), leader_commit: Some(log_id(6)), entries };
    let node = Peer { addr: "h:1".to_owned(), directory_id: 7 };
    let membership = Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, node)])).expect("valid");
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(9)),
        last_membership: StoredMembership::new(Some(log_id(3)), membership),
    };
    let stale = TransferLeaderError::<Types>::VoteChanged { expected: vote(), actual: Vote::new(6, 3) };
    let unsynced = TransferLeaderError::LogNotFlushed { expected: Some(log_id(9)), actual: None };
    let request =
        VoteRequest { vote: vote(), last_log_id: Some(log_id(9)), leadership_transfer_from: Some(vote()) };
    let conflict: StreamResult =
        Err(AppendError::Conflict { log_id: log_id(7), hint: Some(ConflictHint::new(vec![log_id(3)])) });
    let higher: StreamResult = Err(AppendError::HigherVote(vote()));
    check(&[
        ("append", encoded(&AppendRef::of(&append)), "0502010105020701050206020502080005020901027879"),
        ("appended", encoded(&SentAppendResponse::of(&Ok(Some(log_id(9))))), "00"),
        ("partly", encoded(&SentAppendResponse::PartialSuccess(Some(log_id(7)))), "0101050207"),
        ("conflict", encoded(&SentAppendResponse::of(&conflict)), "02"),
        ("higher", encoded(&SentAppendResponse::of(&higher)), "03050201"),
        ("matched", sent::<StreamResult>(Ok(Some(log_id(9)))), "0001050209"),
        ("conflict", sent(conflict), "0100050207"),
        ("higher", sent(higher), "0101050201"),
        ("vote", encoded(&SentVoteRequest::of(&request)), "0502010105020901"),
        (
            "vote without a transfer",
            encoded(&SentVoteRequest::of(&VoteRequest::new(vote(), None))),
            "0502010000",
        ),
        ("voted", sent(VoteResponse::new(vote(), None, true)), "0502010100"),
        ("transfer", sent(TransferRequest::new(vote(), 3, Some(log_id(9)))), "0502010301050209"),
        ("transferred", sent::<TransferResponse>(Ok(())), "00"),
        ("stale", sent::<TransferResponse>(Err(stale)), "0100050201060300"),
        ("unsynced", sent::<TransferResponse>(Err(unsynced)), "01010105020900"),
        (
            "snapshot",
            encoded(&SnapshotStart::new(vote(), meta, 300)),
            "0502010105020901050203010101010103683a310700fb2c01",
        ),
        ("installed", sent(SnapshotResponse::<Types>::new(vote())), "050201"),
    ]);
}

#[test]
fn messages_of_the_store() {
    let space = Some(DiskSpace { free: 1, total: 300 });
    let id = 3;
    let addr = "h:1".to_owned();
    let hello = Hello { from: 1, to: 2, advertise: addr.clone(), directory_id: 7, membership_index: Some(4) };
    let member =
        Member { id, addr: addr.clone(), voter: true, matched: Some(9), behind: Some(0), silent_ms: None };
    let members: MembershipResponse = Some(Ok(vec![member]));
    let catching_up: MembershipResponse = Some(Err(MembershipError::CatchingUp { id, behind: Some(1) }));
    let report = Introduction {
        release: "0.2.0".to_owned(),
        total_bytes: Some(1),
        log_at_start: Some(LogAtStart { term: 5, last_index: 9 }),
        state: None,
        is_passive: false,
        allows_quiescence: true,
        recipient_lost_log: false,
    };
    let disks = vec![(id, DiskSpace { free: 1, total: 300 })];
    let no_space = HealthCheckResponse::LeaderWithoutSpace { disks, is_quiescent: true };
    let check_request = HealthCheckRequest { membership_index: Some(4), low_space: space };
    check(&[
        (
            "frame",
            hex(&frame::encode(Kind::HealthCheck, 258, &1_u8)),
            "0b000000482a296a0213020100000000000001",
        ),
        ("hello", encoded(&hello), "010203683a31070104"),
        ("welcome", encoded(&Welcome { directory_id: 7 }), "07"),
        ("forward", encoded(&Forward(vec![Raw(b"ab"), Raw(b"c")])), "020261620163"),
        ("committed", encoded(&ForwardOutcome::Committed), "00"),
        ("not logged", encoded(&ForwardOutcome::NotLogged), "01"),
        ("unknown", encoded(&ForwardOutcome::Unknown), "02"),
        ("undecodable", encoded(&ForwardOutcome::Undecodable), "03"),
        ("last vote", encoded(&Some(vote())), "01050201"),
        ("read index", encoded(&Ok::<u64, ReadIndexError>(9)), "0009"),
        ("not leader", encoded(&Err::<u64, _>(ReadIndexError::NotLeader)), "0100"),
        ("no quorum", encoded(&Err::<u64, _>(ReadIndexError::NoQuorum("r".to_owned()))), "01010172"),
        ("add", encoded(&MembershipRequest::Add { id, addr: addr.clone() }), "000303683a31"),
        ("remove", encoded(&MembershipRequest::Remove { id }), "0103"),
        ("learner", encoded(&MembershipRequest::AddLearner { id, addr }), "020303683a31"),
        ("promote", encoded(&MembershipRequest::Promote { id }), "0303"),
        ("lead", encoded(&MembershipRequest::TransferLeadership { id: None }), "0400"),
        ("list", encoded(&MembershipRequest::List), "05"),
        ("introduce", encoded(&MembershipRequest::Introduce { report: b"{}".to_vec() }), "06027b7d"),
        ("compact", encoded(&MembershipRequest::Compact { index: 9 }), "0709"),
        ("members", encoded(&members), "0100010303683a31010109010000"),
        ("catching up", encoded(&catching_up), "010104030101"),
        ("failed?", encoded(&LeaderFailureRequest { leader: 2, term: 5 }), "0205"),
        (
            "failed",
            encoded(&LeaderFailureResponse { confirmed: true, last_log_id: Some(log_id(9)) }),
            "0101050209",
        ),
        ("health?", encoded(&check_request), "01040101fb2c01"),
        ("leader", encoded(&HealthCheckResponse::Leader { low_space: None }), "0000"),
        ("no leader", encoded(&HealthCheckResponse::NotLeader), "01"),
        ("removed", encoded(&HealthCheckResponse::Removed { membership_index: 4 }), "0204"),
        ("quiescent", encoded(&HealthCheckResponse::QuiescentLeader { low_space: None }), "0300"),
        ("no space", encoded(&no_space), "04010301fb2c0101"),
        ("report", String::from_utf8(report.to_bytes()).expect("JSON"), REPORT),
    ]);
}

#[test]
fn a_report_of_another_release_is_read() {
    let newer = Introduction::from_bytes(br#"{"release":"9.0.1","colour":"red"}"#);
    assert_eq!(newer, Introduction { release: "9.0.1".to_owned(), ..Introduction::default() });
    assert_eq!(Introduction::from_bytes(b"?"), Introduction::default());
}
