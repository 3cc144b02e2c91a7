//! Tests of configuration files, tokens and claims, without sockets.

use api::json::{Map, Value, json};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm,
    KeyPair, RSA_PKCS1_SHA256, RSA_PSS_SHA512, RsaEncoding, RsaKeyPair,
};

use super::compile::CompiledClaims;
use super::config::ConfigError;
use super::jose::{JoseError, KeySet, Token};
use super::*;

/// A key used only in these tests.
const RSA_KEY: &str = "MIIEvwIBADANBgkqhkiG9w0BAQEFAASCBKkwggSlAgEAAoIBAQD2ryygdCJbi+ge+zBVTwOO1StsfAykznp6E/ymF52XB2euJh9JwrevrFy6wh\
     PttEQR+NJGjAbGCdoBYTQ9KTdri6Yuyh6tWhXiHJfFL0QWPBNQ3ZHh1FH7eiqQhDn9+b8J6NaFdEP0PkoFBpaVpMSDHrLxO+apckK4+iRwLPDC\
     n4h0xgnDNmHbtulu3KlJfr2sOUo2W/sNJmAiSkJ3YnOo/6YOM8cdjhwSGXkOD2jM4HKEpKtZfTRP37X4kvRA/ntRj5V38CIL2j/FdwU5cegfAA\
     ifqvYpx+mKBev1OklD34ucCxqK+ErSLcvhtknGSwJQ6GZGcb+csBOCfH69Fw4LAgMBAAECggEAGe42CbPLfMYLI16SKRWCMTx1MRUlGxndRAHf\
     1/G5jguoOWUmetFuD5hVswf9okoFscHvEJ1dhOm6MdTu8dLoUXS/hkGW0fAbRsZsqbybMp8kBKcV06BG8eFYohJUKj9bdoY0LpkXH5CApWCY6a\
     gFRCcw9iyuxXcOTnV06RnAQSThFQ2hAT2Nza9J3T51/NIia+bIpf4386bGaBxx4/NBSI67Q8Nod2utS7Vz/70AbHW4rAgQ1D3k4BEJmGDEMZ+J\
     SlGNcxO2RZ7joEAl4ZSFvq5Tc1Nz5YxOF2244PbS/f9rB2l6sKEOwRmS5Tc/DE1HMVIUS4a72tC8SBRpQ89HeQKBgQD8bAk9HXGnmATtX4pwPV\
     TpcyCmvaNp2IvS6zhJTfO3ZHMTp86HSK4QR8iBYe2YcTEmRmMre2HF7OI2RWADdiLhSWnRKWqGzLzQiWwbU9zTVY6M8K0BEoqInx4iaey8b+cV\
     eTqHF79VgW8Xb/Tu6EeD3TE6Oo0IKY1T6vbf4YeajwKBgQD6LlFUGmUmDwj+mqlkqefvIEPpC2+yeBkB3ePbWCNdZ0s2e7NjxbVSYZtWPT6bf5\
     0fEKHcwgYiPvKWDieo3zteNWC/3HhAtfLp3BChqqFoDnK0XdYv6ocn7EmLrun2CVrvsebU2U/yTK6m0G966qLbl3Q5B7r4knC1Ox1fOvgCxQKB\
     gQDoADghls1eV0e4EIcCECzaADmzZzspzqD887qhDWeCWG24VBRrnO53AjMUT7h70xV0c180mMtNiiKD9RGBPPRkEgCTALjrOoQUOypEl7iv+M\
     PzYEXyZWM0nOKqiKbQrx06TFjxz27JHRTI+tqpNo58cTGMrkHvjZla1uue6/+hmwKBgQDfVkPiKaIMZLWp3FXF+GuFrC8TttLi5pWkdfo4UKlZ\
     c6HQJIPTWKbywRHT3d6rIDQajFWC5m5lWf5jeIVtGsM76bjR7jYnxoXwwTTTrahjZSp+25oesmYvfJ93JBHWQym7+vvPHaRh8JSldENg3l++Wq\
     k1VDJUPx6AmyIwZksK5QKBgQCUMns9t68X9suaqGA9oIfvyDddevr1blEf7UwCxp+VPD8JVjA6fdwRrUhW9+L/xpDqxU1dPSUZGueac6+cc5V9\
     EDlRWorWqsbWzGuRSVd7iLPnRCMXVYT1z1w2wijN4rjRTxi33ahhSayTErf2J0+BGUOSUm2wmch63n0qaCfmcA==";

fn part(value: &Value) -> String {
    URL_SAFE_NO_PAD.encode(value.to_string())
}

/// Builds a token from these parts, signed by `sign`.
fn token(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let signed = format!("{}.{}", part(header), part(claims));
    let signature = URL_SAFE_NO_PAD.encode(sign(signed.as_bytes()));
    format!("{signed}.{signature}")
}

fn rsa() -> RsaKeyPair {
    RsaKeyPair::from_pkcs8(&STANDARD.decode(RSA_KEY).unwrap()).unwrap()
}

fn sign_rsa(how: &'static dyn RsaEncoding) -> impl Fn(&[u8]) -> Vec<u8> {
    move |message| {
        let key = rsa();
        let mut signature = vec![0; key.public().modulus_len()];
        key.sign(how, &SystemRandom::new(), message, &mut signature).unwrap();
        signature
    }
}

fn web_key_rsa(id: &str) -> Value {
    let key = rsa();
    let public: ring::rsa::PublicKeyComponents<Vec<u8>> = key.public().into();
    json!({"kty": "RSA", "kid": id, "n": URL_SAFE_NO_PAD.encode(public.n), "e": URL_SAFE_NO_PAD.encode(public.e)})
}

fn ec(algorithm: &'static EcdsaSigningAlgorithm) -> EcdsaKeyPair {
    let random = SystemRandom::new();
    let key = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
    EcdsaKeyPair::from_pkcs8(algorithm, key.as_ref(), &random).unwrap()
}

fn sign_ec(key: &EcdsaKeyPair) -> impl Fn(&[u8]) -> Vec<u8> {
    move |message| key.sign(&SystemRandom::new(), message).unwrap().as_ref().to_vec()
}

fn web_key_ec(id: &str, curve: &str, key: &EcdsaKeyPair) -> Value {
    let point = &key.public_key().as_ref()[1..];
    let (x, y) = point.split_at(point.len() / 2);
    json!({"kty": "EC", "kid": id, "crv": curve, "use": "sig", "x": URL_SAFE_NO_PAD.encode(x), "y": URL_SAFE_NO_PAD.encode(y)})
}

fn check(token: &str, keys: &KeySet) -> Result<Map, JoseError> {
    Token::parse(token)?.verify(keys)
}

/// A P-521 token and its key, generated with OpenSSL, because ring cannot sign with P-521.
const ES512_TOKEN: &str = "eyJhbGciOiJFUzUxMiIsImtpZCI6ImcifQ.eyJzdWIiOiJhZGEifQ.AS7lP5IcymCcswTHndp7vhWdb9WSAnlsmdl06ndfafQY6T\
     XUT7gHBtNjooCzAsehvuRWpbcHWHovHPxBVl98sLKwAHIP6Zm-3VoHTc2lNgg0itxFW8TJEA9O0KT4oVs3AvYmQQE2OnsueKWQvI\
     MrxrNCxHphL9782tLEx7pKgkInps9p";
const ES512_X: &str =
    "AL3IEcIOGARRgihTbTYdcdVvqzr3OgIRJuAKazxzeMRe88uwEjFyB2DDbFBKqK2NDSeqZd92PMz-P-K0qv3HtOSH";
const ES512_Y: &str =
    "AFIL__s1J7FQGMmc-n0P4yOiZtazo8xoiYQuqM_wqx2sYzoTH1UgNgyVFt4rwZzPnCLTzrH5a2rH1vUHTCsZyRIS";

struct Keys {
    p256: EcdsaKeyPair,
    p384: EcdsaKeyPair,
    other: EcdsaKeyPair,
}

type Case = (&'static str, String, Result<(), &'static str>);

fn header(alg: &str, kid: &str) -> Value {
    json!({"alg": alg, "kid": kid})
}

fn cases_by_algorithm(keys: &Keys, claims: &Value, good: &str) -> Vec<Case> {
    let Keys { p256, p384, .. } = keys;
    let hmac = |message: &[u8]| {
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, p256.public_key().as_ref());
        ring::hmac::sign(&key, message).as_ref().to_vec()
    };
    vec![
        ("RS256", good.to_owned(), Ok(())),
        ("PS512", token(&header("PS512", "r"), claims, sign_rsa(&RSA_PSS_SHA512)), Ok(())),
        ("ES256", token(&header("ES256", "e"), claims, sign_ec(p256)), Ok(())),
        ("ES384", token(&header("ES384", "f"), claims, sign_ec(p384)), Ok(())),
        ("ES512", ES512_TOKEN.to_owned(), Ok(())),
        (
            "ES512, other claims",
            ES512_TOKEN.replace(&part(claims), &part(&json!({"sub": "eve"}))),
            Err("failed to verify"),
        ),
        (
            "ES512 without a signature",
            token(&header("ES512", "g"), claims, |_| vec![0; 132]),
            Err("failed to verify"),
        ),
        ("no key named", token(&json!({"alg": "ES256"}), claims, sign_ec(p256)), Ok(())),
        (
            "none",
            token(&header("none", "e"), claims, |_| Vec::new()),
            Err("algorithm \"none\" is not allowed"),
        ),
        (
            "None",
            token(&header("None", "e"), claims, |_| Vec::new()),
            Err("algorithm \"None\" is not allowed"),
        ),
        (
            "HS256 with the public key",
            token(&header("HS256", "e"), claims, hmac),
            Err("\"HS256\" is not allowed"),
        ),
        ("EdDSA", token(&header("EdDSA", "e"), claims, sign_ec(p256)), Err("\"EdDSA\" is not allowed")),
        ("no algorithm", token(&json!({"kid": "e"}), claims, sign_ec(p256)), Err("\"\" is not allowed")),
    ]
}

fn cases_by_key_and_format(keys: &Keys, claims: &Value, good: &str) -> Vec<Case> {
    let Keys { p256, other, .. } = keys;
    vec![
        ("unknown key", token(&header("ES256", "z"), claims, sign_ec(p256)), Err("no key with id \"z\"")),
        (
            "key of another kind",
            token(&header("ES256", "r"), claims, sign_ec(p256)),
            Err("no key with id \"r\""),
        ),
        (
            "key of another curve",
            token(&header("ES384", "e"), claims, sign_ec(p256)),
            Err("no key with id \"e\""),
        ),
        (
            "key for encryption",
            token(&header("RS256", "x"), claims, |_| vec![0; 256]),
            Err("no key with id \"x\""),
        ),
        (
            "another's signature",
            token(&header("ES256", "e"), claims, sign_ec(other)),
            Err("failed to verify"),
        ),
        ("no signature", token(&header("ES256", "e"), claims, |_| Vec::new()), Err("failed to verify")),
        ("other claims", good.replace(&part(claims), &part(&json!({"sub": "eve"}))), Err("failed to verify")),
        (
            "critical",
            token(&json!({"alg": "ES256", "crit": ["b64"], "b64": false}), claims, sign_ec(p256)),
            Err("critical"),
        ),
        ("padding", format!("{good}="), Err("not base64url")),
        ("garbage", "a.b.c".to_owned(), Err("not base64url")),
        ("two parts", "a.b".to_owned(), Err("expected three parts")),
        ("four parts", format!("{good}.x"), Err("expected three parts")),
        ("too long", format!("{good}{}", "A".repeat(MAX_TOKEN_BYTES)), Err("longer than")),
    ]
}

#[test]
fn tokens_are_verified_with_matching_keys_only() {
    let keys = Keys {
        p256: ec(&ECDSA_P256_SHA256_FIXED_SIGNING),
        p384: ec(&ECDSA_P384_SHA384_FIXED_SIGNING),
        other: ec(&ECDSA_P256_SHA256_FIXED_SIGNING),
    };
    let set = KeySet::parse(&json!({"keys": [
        web_key_rsa("r"), web_key_ec("e", "P-256", &keys.p256), web_key_ec("f", "P-384", &keys.p384),
        {"kty": "EC", "crv": "P-521", "kid": "g", "x": ES512_X, "y": ES512_Y},
        {"kty": "oct", "kid": "h", "k": "c2VjcmV0"}, {"kty": "RSA", "kid": "x", "use": "enc", "n": "AQAB", "e": "AQAB"},
    ]}));
    let set = set.unwrap();
    let claims = json!({"sub": "ada"});
    let good = token(&header("RS256", "r"), &claims, sign_rsa(&RSA_PKCS1_SHA256));
    let cases = cases_by_algorithm(&keys, &claims, &good)
        .into_iter()
        .chain(cases_by_key_and_format(&keys, &claims, &good));
    for (what, token, expected) in cases {
        let found = check(&token, &set).map(|_| ()).map_err(|e| e.to_string());
        println!("{what}: {}", found.as_ref().map_or_else(String::as_str, |()| "accepted"));
        match (found, expected) {
            (Ok(()), Ok(())) => {}
            (Err(why), Err(part)) if why.contains(part) => {}
            (found, expected) => panic!("{what}: {found:?}, not {expected:?}"),
        }
    }
    let twice = URL_SAFE_NO_PAD.encode(r#"{"sub":"ada","sub":"root"}"#);
    let signed = format!("{}.{twice}", part(&header("ES256", "e")));
    let twice = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(sign_ec(&keys.p256)(signed.as_bytes())));
    assert!(check(&twice, &set).unwrap_err().to_string().contains("duplicate name"));
}

fn file(jwt: &str) -> String {
    format!("apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\njwt:\n- {jwt}\n")
}

fn read(text: &str) -> Result<(Configuration, Vec<CompiledClaims>), ConfigError> {
    Configuration::parse(text, &["https://own".to_owned()])
}

const ISSUER: &str = "issuer: {url: 'https://i', audiences: [a]}";
const NAME: &str = "claimMappings: {username: {claim: sub, prefix: ''}}";

fn with_issuer(fields: &str) -> String {
    jwt(&format!("issuer: {{{fields}}}"), NAME)
}

fn jwt(issuer: &str, rest: &str) -> String {
    file(&format!("{issuer}\n  {rest}"))
}

fn assert_all_rejected(table: &[(String, &str)]) {
    for (text, expected) in table {
        let error = read(text).map(|_| ()).unwrap_err().to_string();
        assert!(error.contains(expected), "{expected}\n{error}\n{text}");
    }
}

#[test]
fn invalid_issuers_are_rejected_with_field_paths() {
    let issuer = with_issuer;
    assert_all_rejected(&[
        (issuer("audiences: [a]"), "jwt[0].issuer.url: Required value"),
        (
            issuer("url: 'http://i', audiences: [a]"),
            "jwt[0].issuer.url: Invalid value: \"http://i\": URL scheme must be https",
        ),
        (issuer("url: 'https://u:p@i', audiences: [a]"), "URL must not contain a username or password"),
        (issuer("url: 'https://i?q=1', audiences: [a]"), "URL must not contain a query"),
        (issuer("url: 'https://i#f', audiences: [a]"), "URL must not contain a fragment"),
        (
            issuer("url: 'https://own', audiences: [a]"),
            "URL must not overlap with disallowed issuers: [https://own]",
        ),
        (
            issuer("url: 'https://i', discoveryURL: 'https://i/', audiences: [a]"),
            "jwt[0].issuer.discoveryURL: Invalid value: \"https://i/\": discoveryURL must be different from URL",
        ),
        (
            issuer("url: 'https://i'"),
            "jwt[0].issuer.audiences: Required value: at least one jwt[0].issuer.audiences is required",
        ),
        (
            issuer("url: 'https://i', audiences: [a, a], audienceMatchPolicy: MatchAny"),
            "jwt[0].issuer.audiences[1]: Duplicate value: \"a\"",
        ),
        (
            issuer("url: 'https://i', audiences: [a, b]"),
            "jwt[0].issuer.audienceMatchPolicy: Invalid value: \"\": audienceMatchPolicy must be MatchAny for multiple audiences",
        ),
        (
            issuer("url: 'https://i', audiences: [a], audienceMatchPolicy: All"),
            "audienceMatchPolicy must be empty or MatchAny for single audience",
        ),
        (
            issuer("url: 'https://i', audiences: [a], certificateAuthority: x"),
            "jwt[0].issuer.certificateAuthority: Invalid value: \"<omitted>\"",
        ),
    ]);
    assert!(read(&jwt(ISSUER, NAME)).is_ok());
}

#[test]
fn invalid_mappings_are_rejected_with_field_paths() {
    let mapped = |mappings: &str| jwt(ISSUER, &format!("claimMappings: {{{mappings}}}"));
    let username = "username: {claim: sub, prefix: ''}";
    let extra = |key: &str| mapped(&format!("{username}, extra: [{{key: '{key}', valueExpression: '1'}}]"));
    assert_all_rejected(&[
        (
            jwt(ISSUER, "claimMappings: {}"),
            "jwt[0].claimMappings.username: Required value: claim or expression is required",
        ),
        (
            mapped("username: {claim: sub}"),
            "jwt[0].claimMappings.username.prefix: Required value: prefix is required when claim is set",
        ),
        (
            mapped("username: {claim: sub, expression: claims.sub}"),
            "jwt[0].claimMappings.username: Invalid value: \"\": claim and expression can't both be set",
        ),
        (
            mapped("username: {expression: claims.sub, prefix: x}"),
            "jwt[0].claimMappings.username.prefix: Invalid value: \"x\": may not be specified when expression is set",
        ),
        (
            mapped("username: {expression: 'claims.'}"),
            "jwt[0].claimMappings.username.expression: Invalid value: \"claims.\": compilation failed",
        ),
        (mapped("username: {expression: claims.email}"), "claims.email_verified must be used in"),
        (
            extra("foo"),
            "jwt[0].claimMappings.extra[0].key: Invalid value: \"foo\": must be a domain-prefixed path",
        ),
        (extra("Acme.io/foo"), "must be lowercase"),
        (extra("a.k8s.io/foo"), "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use"),
    ]);
}

#[test]
fn invalid_rules_are_rejected_with_field_paths() {
    let ruled = |rules: &str| jwt(ISSUER, &format!("{NAME}\n  claimValidationRules: [{rules}]"));
    assert_all_rejected(&[
        (ruled("{}"), "jwt[0].claimValidationRules[0]: Required value: claim or expression is required"),
        (
            ruled("{claim: a, message: m}"),
            "jwt[0].claimValidationRules[0].message: Invalid value: \"m\": may not be specified when claim is set",
        ),
        (
            ruled("{expression: 'true', requiredValue: m}"),
            "claimValidationRules[0].requiredValue: Invalid value: \"m\": may not be specified when expression is set",
        ),
        (
            ruled("{expression: claims.a}"),
            "jwt[0].claimValidationRules[0].expression: Invalid value: \"claims.a\": must evaluate to bool",
        ),
        (ruled("{claim: a}, {claim: a}"), "jwt[0].claimValidationRules[1].claim: Duplicate value: \"a\""),
        (
            jwt(ISSUER, &format!("{NAME}\n  userValidationRules: [{{}}]")),
            "jwt[0].userValidationRules[0].expression: Required value",
        ),
        (jwt(ISSUER, NAME).replace("jwt:", "jwts:"), "unknown field"),
        (
            format!("{}- {ISSUER}\n  {NAME}\n", jwt(ISSUER, NAME)),
            "jwt[1].issuer.url: Duplicate value: \"https://i\"",
        ),
        (
            format!("{}anonymous: {{enabled: false, conditions: [{{path: /x}}]}}\n", jwt(ISSUER, NAME)),
            "anonymous.conditions: Invalid value: enabled should be set to true when conditions are defined",
        ),
        (
            jwt(ISSUER, NAME).replace("/v1\n", "/v9\n"),
            "no kind \"AuthenticationConfiguration\" is registered",
        ),
    ]);
}

#[test]
fn anonymous_access_is_limited_to_configured_paths() {
    let text = "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\nanonymous: {enabled: true, conditions: [{path: /livez}]}\n";
    let anonymous = read(text).unwrap().0.anonymous.unwrap();
    assert!(anonymous.allows("/livez") && !anonymous.allows("/livez/x") && !anonymous.allows("/api"));
    let disabled = Anonymous { enabled: false, conditions: Vec::new() };
    assert!(Anonymous { enabled: true, ..disabled.clone() }.allows("/api") && !disabled.allows("/livez"));
}

#[test]
fn claims_are_mapped_to_a_user_or_rejected() {
    let by_claims = "claimMappings: {username: {claim: email, prefix: 'i:'}, groups: {claim: roles, prefix: 'g:'}, uid: {claim: sub}}\n  claimValidationRules: [{claim: hd, requiredValue: x}]";
    let by_cel = "claimMappings: {username: {expression: \"claims.sub + '@x'\"}, groups: {expression: claims.roles}, uid: {expression: claims.sub}, extra: [{key: x.io/team, valueExpression: claims.team}, {key: x.io/none, valueExpression: \"''\"}]}\n  claimValidationRules: [{expression: claims.age > 3, message: too young}]\n  userValidationRules: [{expression: \"!user.username.startsWith('system:')\", message: reserved}]";
    let claims = json!({"sub": "ada", "email": "ada@x", "email_verified": true, "roles": ["a", "", "b"], "hd": "x",
        "age": 7, "team": "t", "jti": "1"});
    let with = |name: &str, value: Value| {
        let mut changed = claims.clone();
        changed[name] = value;
        changed
    };
    let known = json!({"authentication.kubernetes.io/credential-id": ["JTI=1"]});
    let teams = json!({"authentication.kubernetes.io/credential-id": ["JTI=1"], "x.io/team": ["t"]});
    let table = [
        (
            by_claims,
            claims.clone(),
            Ok(json!({"username": "i:ada@x", "uid": "ada", "groups": ["g:a", "g:", "g:b"], "extra": known})),
        ),
        (
            by_claims,
            with("roles", json!("one")),
            Ok(json!({"username": "i:ada@x", "uid": "ada", "groups": ["g:one"], "extra": known})),
        ),
        (by_claims, with("email_verified", json!(false)), Err("email not verified")),
        (by_claims, with("email_verified", json!("true")), Err("email not verified")),
        (by_claims, with("email", json!("")), Err("empty username")),
        (by_claims, with("email", json!(7)), Err("parse username claims \"email\"")),
        (by_claims, with("roles", json!({"a": 1})), Err("parse groups claim \"roles\"")),
        (by_claims, with("hd", json!("y")), Err("required claim hd value does not match. Got = y, want = x")),
        (
            by_cel,
            claims.clone(),
            Ok(json!({"username": "ada@x", "uid": "ada", "groups": ["a", "b"], "extra": teams})),
        ),
        (by_cel, with("age", json!(3)), Err("validation expression 'claims.age > 3' failed: too young")),
        (by_cel, with("age", json!("3")), Err("error evaluating claim validation expression")),
        (by_cel, with("sub", json!("system:x")), Err("failed: reserved")),
        (by_cel, with("roles", json!(7)), Err("expression must return a string or a list of strings")),
    ];
    for (config, claims, expected) in table {
        let (_, compiled_claims) = read(&file(&format!("{ISSUER}\n  {config}"))).unwrap();
        let user = compiled_claims[0].user(claims.as_object().unwrap());
        match (user, expected) {
            (Ok(user), Ok(expected)) => assert_eq!(api::json::to_value(user).unwrap(), expected),
            (Err(why), Err(part)) => assert!(why.contains(part), "{part}: {why}"),
            (user, expected) => panic!("{claims}: {user:?}, not {expected:?}"),
        }
    }
}
