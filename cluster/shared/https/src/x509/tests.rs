//! Chains made by `openssl`. Go's `crypto/x509` gives the same verdicts, except in the rows that say otherwise.

use std::sync::Arc;

use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConnection, Connection, Error, ServerConfig, ServerConnection};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use test_support::openssl::{Issued, Request};

use super::{Roots, Usage};
use crate::{ClientVerifier, certificate_problem, config_with_roots, parse_certificates, parse_identity};

const NAME: &str = "hook.shop.svc";
const CA: Request<'_> = Request::new("/CN=ca", "basicConstraints=critical,CA:TRUE");
const MIDDLE: Request<'_> = Request { subject: "/CN=middle", ..CA };
const LEAF: Request<'_> = Request::new("/CN=hook", "subjectAltName=DNS:hook.shop.svc");
const OWN_CA: Request<'_> = leaf("subjectAltName=DNS:hook.shop.svc\nbasicConstraints=critical,CA:TRUE");
const PSS: &str = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:32";
const EXPIRED: &str = "-days -1";

const fn leaf(extensions: &str) -> Request<'_> {
    Request { extensions, ..LEAF }
}

const fn ca(extensions: &str) -> Request<'_> {
    Request { extensions, ..CA }
}

const fn with_key<'r>(request: Request<'r>, key: &'r str, options: &'r str) -> Request<'r> {
    Request { key, options, ..request }
}

/// Issues a chain that begins with its CA.
fn issue(requests: &[Request<'_>]) -> Vec<Issued> {
    let dir = tempfile::tempdir().unwrap();
    let mut chain: Vec<Issued> = Vec::new();
    for request in requests {
        chain.push(request.issue(chain.last(), dir.path()));
    }
    chain
}

fn der(issued: &Issued) -> CertificateDer<'static> {
    parse_certificates(issued.certificate.as_bytes()).unwrap().remove(0)
}

fn roots(issued: &Issued) -> Roots {
    Roots::default().with([der(issued)])
}

fn reason(verified: Result<(), Error>) -> String {
    match verified {
        Ok(()) => "valid".to_owned(),
        Err(Error::InvalidCertificate(why)) => certificate_problem(&why),
        Err(other) => other.to_string(),
    }
}

/// Verifies the last certificate as a server's, with the first as the trusted one.
fn verdict(chain: &[Issued], name: &str) -> String {
    let sent: Vec<_> = chain.iter().rev().map(der).collect();
    let name = ServerName::try_from(name).unwrap();
    reason(roots(&chain[0]).verify_server(&sent[0], &sent[1..], &name, UnixTime::now()))
}

#[track_caller]
fn assert_verdicts(rows: &[(&[Request<'_>], &str)]) {
    for (row, (requests, expected)) in rows.iter().enumerate() {
        let found = verdict(&issue(requests), NAME);
        assert!(
            found == *expected || (*expected != "valid" && found.contains(expected)),
            "row {row}: {found}"
        );
    }
}

#[test]
fn certificates_that_go_accepts_are_valid() {
    let chains: &[&[Request<'_>]] = &[
        &[OWN_CA],
        &[LEAF],
        &[CA, OWN_CA],
        &[CA, MIDDLE, LEAF],
        &[ca(""), LEAF],
        &[with_key(CA, "P-521", "-sha512"), with_key(LEAF, "P-521", "-sha512")],
        &[with_key(CA, "P-521", ""), LEAF],
        &[CA, with_key(LEAF, "P-384", "-sha512")],
        &[with_key(CA, "P-384", ""), with_key(LEAF, "P-256", "-sha512")],
        &[with_key(CA, "ED25519", ""), LEAF],
        &[with_key(CA, "2048", "-sha1"), LEAF],
        &[with_key(CA, "2048", ""), with_key(LEAF, "P-256", PSS)],
        &[with_key(CA, "1024", ""), LEAF],
        &[with_key(CA, "1024", ""), with_key(LEAF, "P-256", "-sha384")],
        &[with_key(CA, "1536", ""), with_key(LEAF, "P-256", "-sha512")],
        &[with_key(CA, "1024", ""), with_key(LEAF, "P-256", PSS)],
        &[with_key(CA, "1025", ""), with_key(LEAF, "P-256", PSS)],
        &[ca("basicConstraints=CA:TRUE,pathlen:1"), MIDDLE, LEAF],
        &[ca("basicConstraints=CA:TRUE\nnameConstraints=critical,permitted;DNS:shop.svc"), LEAF],
        &[CA, leaf("subjectAltName=DNS:*.SHOP.svc\nextendedKeyUsage=anyExtendedKeyUsage")],
        &[CA, leaf("subjectAltName=DNS:hook.shop.svc,DNS:under_score\n1.2.3.4=ASN1:NULL")],
    ];
    assert_verdicts(&chains.iter().map(|chain| (*chain, "valid")).collect::<Vec<_>>());
}

#[test]
fn issuers_need_the_right_to_issue() {
    let middle = |extensions| Request { extensions, ..MIDDLE };
    let constrained = |constraint| format!("basicConstraints=CA:TRUE\nnameConstraints=critical,{constraint}");
    let other_domain = constrained("permitted;DNS:op.svc");
    let excluded = constrained("excluded;DNS:hook.shop.svc");
    let other_range = constrained("permitted;IP:10.0.0.0/255.0.0.0");
    assert_verdicts(&[
        (&[ca("basicConstraints=CA:FALSE"), LEAF], "not authorized"),
        (&[ca("subjectAltName=DNS:ca"), LEAF], "not authorized"),
        (&[CA, middle("basicConstraints=CA:FALSE"), LEAF], "not authorized"),
        (&[CA, middle("subjectAltName=DNS:middle"), LEAF], "not authorized"),
        (&[CA, middle(""), LEAF], "not authorized"),
        (&[CA, middle("basicConstraints=CA:TRUE\nkeyUsage=digitalSignature"), LEAF], "not authorized"),
        (&[ca("basicConstraints=CA:TRUE,pathlen:0"), MIDDLE, LEAF], "path length"),
        (&[CA, middle("basicConstraints=CA:TRUE\nextendedKeyUsage=clientAuth"), LEAF], "key usage"),
        (&[ca(&other_domain), LEAF], "not authorized"),
        (&[ca(&other_domain), MIDDLE, LEAF], "not authorized"),
        (&[CA, middle(&excluded), LEAF], "not authorized"),
        (&[ca(&excluded), leaf("subjectAltName=DNS:*.shop.svc")], "not authorized"),
        (&[ca(&other_range), leaf("subjectAltName=DNS:hook.shop.svc,IP:192.0.2.1")], "not authorized"),
    ]);
}

#[test]
fn malformed_constraints_and_mailboxes_are_refused() {
    let only_shop = "basicConstraints=CA:TRUE\nnameConstraints=permitted;email:shop.svc";
    assert_verdicts(&[
        (&[ca("basicConstraints=CA:TRUE\n2.5.29.30=DER:30:00"), LEAF], "empty name constraints"),
        (&[ca(only_shop), leaf("subjectAltName=DNS:hook.shop.svc,email:ada@shop.svc")], "valid"),
        (
            &[ca(only_shop), leaf("subjectAltName=DNS:hook.shop.svc,email:ada@bank@shop.svc")],
            "not authorized",
        ),
    ]);
}

#[test]
fn name_constraints_are_parsed_completely_or_refused() {
    // The subtree `svc`. `A0` begins the permitted ones, `A1` the excluded ones.
    let svc = "30:05:82:03:73:76:63";
    for (bytes, expected) in [
        (format!("30:09:A0:07:{svc}"), "valid"),
        (format!("30:14:A0:07:{svc}:A1:09:{svc}:05:00"), "invalid NameConstraints"),
        (format!("30:0B:A0:00:A1:07:{svc}"), "invalid NameConstraints"),
        (format!("30:09:A0:07:{svc}:A1:07:{svc}"), "invalid NameConstraints"),
    ] {
        let extensions = format!("basicConstraints=CA:TRUE\n2.5.29.30=DER:{bytes}");
        assert_verdicts(&[(&[ca(&extensions), LEAF], expected)]);
    }
}

#[test]
fn a_required_policy_must_pass_through_the_chain() {
    const REQUIRED: &str = "policyConstraints=critical,requireExplicitPolicy:0";
    let (one, two, any) =
        ("certificatePolicies=1.2.1", "certificatePolicies=1.2.2", "certificatePolicies=2.5.29.32.0");
    let mapping = "policyMappings=1.2.1:1.2.2";
    let no_mapping = "policyConstraints=requireExplicitPolicy:0,inhibitPolicyMapping:0";
    let rows: [(&[&[&str]], &str, bool); 14] = [
        (&[&[one]], two, true),
        (&[&[REQUIRED, one]], one, true),
        (&[&[REQUIRED, one]], two, false),
        (&[&[REQUIRED, one]], "", false),
        (&[&[REQUIRED, any]], two, true),
        (&[&[REQUIRED, one]], any, true),
        (&[&[REQUIRED, one, "inhibitAnyPolicy=0"]], any, false),
        (&[&[REQUIRED, one, mapping]], two, true),
        (&[&[REQUIRED, one, mapping]], one, false),
        (&[&[no_mapping, one], &[one, mapping]], two, false),
        (&[&[], &[REQUIRED, one]], one, false),
        (&[&["policyConstraints=requireExplicitPolicy:2"]], "", true),
        (&[&["policyConstraints=requireExplicitPolicy:2"], &[]], "", false),
        (&[&[one, "policyMappings=1.2.1:2.5.29.32.0"]], one, false),
    ];
    for (middles, of_leaf, is_valid) in rows {
        let texts =
            Vec::from_iter(middles.iter().map(|own| format!("basicConstraints=CA:TRUE\n{}", own.join("\n"))));
        let of_leaf = format!("{}\n{of_leaf}", LEAF.extensions);
        let middles = texts.iter().zip(["/CN=upper", "/CN=lower"]);
        let middles = middles.map(|(extensions, subject)| Request { subject, extensions, ..CA });
        let chain = Vec::from_iter([CA].into_iter().chain(middles).chain([leaf(&of_leaf)]));
        let expected = if is_valid { "valid" } else { "certificate chain has invalid policies" };
        assert_eq!(verdict(&issue(&chain), NAME), expected, "{texts:?} {of_leaf}");
    }
    // The constraints of a trusted CA do not count.
    assert_verdicts(&[(&[ca(&format!("basicConstraints=CA:TRUE\n{REQUIRED}")), LEAF], "valid")]);
}

/// Go has no such limit.
#[test]
fn the_work_for_name_constraints_is_limited() {
    let subtrees = ["permitted;DNS:shop.svc"; 500].join(",");
    let constraints = format!("basicConstraints=CA:TRUE\nnameConstraints={subtrees}");
    let names = |count| format!("subjectAltName={}", vec!["DNS:hook.shop.svc"; count].join(","));
    assert_verdicts(&[
        (&[ca(&constraints), leaf(&names(500))], "valid"),
        (&[ca(&constraints), leaf(&names(501))], "too many names"),
    ]);
}

#[test]
fn certificates_that_go_refuses_are_refused() {
    assert_verdicts(&[
        (&[CA, with_key(LEAF, "P-256", EXPIRED)], "expired"),
        (&[with_key(OWN_CA, "P-256", EXPIRED)], "expired"),
        (&[with_key(CA, "P-256", EXPIRED), LEAF], "expired"),
        (&[CA, with_key(MIDDLE, "P-256", EXPIRED), LEAF], "expired"),
        (&[CA, with_key(LEAF, "P-256", "-sha1")], "signature algorithm"),
        (&[CA, leaf("subjectAltName=DNS:hook.shop.svc\nextendedKeyUsage=clientAuth")], "key usage"),
        (&[CA, leaf("subjectAltName=DNS:hook.shop.svc\n1.2.3.4=critical,ASN1:NULL")], "critical extension"),
        (&[ca("basicConstraints=CA:TRUE\n1.2.3.4=critical,ASN1:NULL"), LEAF], "critical extension"),
        (&[CA, Request::new("/CN=hook.shop.svc", "")], "not valid for"),
        (&[leaf("subjectAltName=DNS:other.shop.svc\nbasicConstraints=CA:TRUE")], "not valid for"),
        (&[CA, leaf("subjectAltName=DNS:*.svc")], "not valid for"),
        (&[CA, leaf("subjectAltName=DNS:h*.shop.svc")], "not valid for"),
        (&[with_key(CA, "1016", ""), LEAF], "1,024 to 8,192 bits"),
    ]);
}

#[test]
fn an_address_needs_an_address_in_the_certificate() {
    let chain = issue(&[CA, leaf("subjectAltName=DNS:192.0.2.1,IP:192.0.2.2,IP:2001:db8::1")]);
    for (address, is_valid) in
        [("192.0.2.1", false), ("192.0.2.2", true), ("2001:db8::1", true), ("::1", false)]
    {
        assert_eq!(verdict(&chain, address) == "valid", is_valid, "{address}");
    }
}

#[test]
fn another_key_under_a_trusted_name_is_refused() {
    for requests in [
        &[OWN_CA][..],
        &[CA, LEAF],
        &[CA, MIDDLE, LEAF],
        &[with_key(CA, "P-521", ""), LEAF],
        &[with_key(CA, "1024", ""), LEAF],
    ] {
        let chain = [&issue(requests)[..1], &issue(requests)].concat();
        assert_eq!(verdict(&chain, NAME), "certificate signed by unknown authority");
    }
}

#[test]
fn no_changed_byte_leaves_a_certificate_valid() {
    let chain = issue(&[CA, LEAF]);
    let roots = roots(&chain[0]);
    let whole = der(&chain[1]).to_vec();
    let signed = super::parse(&whole).unwrap().tbs_certificate.as_ref().len();
    for at in (4..4 + signed).chain(whole.len() - 64..whole.len()) {
        let mut changed = whole.clone();
        changed[at] ^= 1;
        assert!(roots.verify(&changed.into(), &[], Usage::Server, UnixTime::now()).is_err(), "byte {at}");
    }
}

#[test]
fn only_own_cas_are_trusted_before_their_time() {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut late = rcgen::CertificateParams::new([]).unwrap();
    (late.is_ca, late.not_before) =
        (rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained), rcgen::date_time_ymd(3000, 1, 1));
    let late = Issued { certificate: late.self_signed(&key).unwrap().pem(), key: key.serialize_pem() };
    let issued = der(&LEAF.issue(Some(&late), tempfile::tempdir().unwrap().path()));
    let verify = |roots: Roots| reason(roots.verify(&issued, &[], Usage::Server, UnixTime::now()));
    assert!(verify(roots(&late)).ends_with("is before 3000-01-01T00:00:00Z"));
    assert_eq!(verify(roots(&late).valid_early()), "valid");
}

/// Runs a handshake with TLS 1.2 and one with TLS 1.3. `forged`: the side that signs with another key.
fn handshakes(ca: &Issued, server: &Issued, client: &Issued, forged: Option<Usage>) -> [String; 2] {
    let identity = |issued: &Issued, side| {
        let mut identity = parse_identity(issued.certificate.as_bytes(), issued.key.as_bytes()).unwrap();
        if forged == Some(side) {
            identity.key = parse_identity(ca.certificate.as_bytes(), ca.key.as_bytes()).unwrap().key;
        }
        Arc::new(SingleCertAndKey::from(identity))
    };
    [&TLS12, &TLS13].map(|version| {
        let serving = ServerConfig::builder_with_provider(crate::provider())
            .with_protocol_versions(&[version])
            .unwrap();
        let serving = serving.with_client_cert_verifier(Arc::new(ClientVerifier::with_roots(roots(ca))));
        let serving = serving.with_cert_resolver(identity(server, Usage::Server));
        let calling = config_with_roots(roots(ca)).with_client_cert_resolver(identity(client, Usage::Client));
        let mut sides: [Connection; 2] = [
            ClientConnection::new(Arc::new(calling), NAME.try_into().unwrap()).unwrap().into(),
            ServerConnection::new(Arc::new(serving)).unwrap().into(),
        ];
        while sides.iter().any(|side| side.is_handshaking()) {
            let mut bytes = Vec::new();
            while sides[0].write_tls(&mut bytes).unwrap() > 0 {}
            let mut unread = &bytes[..];
            while !unread.is_empty() {
                sides[1].read_tls(&mut unread).unwrap();
                if let Err(error) = sides[1].process_new_packets() {
                    return reason(Err(error));
                }
            }
            sides.swap(0, 1);
        }
        reason(Ok(()))
    })
}

#[test]
fn both_sides_prove_that_they_have_their_keys() {
    let dir = tempfile::tempdir().unwrap();
    for key in ["P-256", "P-384", "P-521", "ED25519", "1024", "2048"] {
        let ca = with_key(CA, key, "").issue(None, dir.path());
        let server = with_key(LEAF, key, "").issue(Some(&ca), dir.path());
        let version_1 = with_key(Request::new("/CN=jane", ""), key, "").issue(Some(&ca), dir.path());
        assert_eq!(handshakes(&ca, &server, &version_1, None), ["valid"; 2], "{key}");
        for side in [Usage::Server, Usage::Client] {
            assert_eq!(
                handshakes(&ca, &server, &version_1, Some(side)),
                ["invalid signature"; 2],
                "{key} {side:?}"
            );
        }
        let mismatch = parse_identity(server.certificate.as_bytes(), ca.key.as_bytes()).unwrap_err();
        assert_eq!(mismatch, "the key does not belong to the certificate");
    }
}

#[test]
fn a_servers_certificate_does_not_identify_a_client() {
    let chain = issue(&[CA, leaf("subjectAltName=DNS:hook.shop.svc\nextendedKeyUsage=serverAuth")]);
    let refused = "certificate specifies an incompatible key usage";
    assert_eq!(handshakes(&chain[0], &chain[1], &chain[1], None), [refused; 2]);
}
