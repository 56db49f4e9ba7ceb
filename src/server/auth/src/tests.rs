//! Credentials of all kinds against configurations as users write them.

use std::sync::Arc;

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD as B64};
use koios_config::{Transport, WebConfig};
use koios_model::{Clock, ManualClock};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

fn policy(access: &str, clock: Arc<dyn Clock>) -> AccessPolicy {
    let config = koios_config::parse(&format!("koios: {{security: {{access: {access}}}}}"), "k.yml").unwrap();
    AccessPolicy::new(config.koios.security.access.unwrap(), koios_model::Labels::empty(), &clock)
}

#[tokio::test]
async fn a_password_counts_for_its_user_and_only_while_the_file_has_it() {
    let (auth, hash) = (Authenticator::new(ManualClock::at(0)), bcrypt::hash("pä:ss", 4).unwrap());
    let login = async |user: &str, sent: &str| {
        let web = WebConfig::parse(&format!("basic_auth_users: {{{user}: {hash}}}"), "w").unwrap();
        let header = format!("bAsIc {}", STANDARD.encode(sent));
        let sent = Credentials { authorization: Some(header.as_bytes()), certificate: None };
        auth.identify(sent, &web, None).await.is_ok()
    };
    for (user, sent, want) in [
        ("ann", "ann:pä:ss", true),
        ("ann", "ann:pä", false),
        ("ann", "ann", false),
        ("ann", "bob:pä:ss", false),
        ("bob", "ann:pä:ss", false),
        ("bob", "bob:pä:ss", true),
    ] {
        assert_eq!([login(user, sent).await, login(user, sent).await], [want; 2], "{user} {sent}");
    }
}

#[tokio::test]
async fn a_token_ends_with_its_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "\u{feff}0123456789abcdef\r\n").unwrap();
    let entry = format!("{{name: a, token_file: {:?}, roles: [write], tenants: [t]}}", file.path());
    let policy = policy(&format!("{{principals: [{entry}]}}"), ManualClock::at(0));
    let found = policy.of_token("0123456789abcdef").await.unwrap();
    assert!(found.has(Role::Write) && !found.has(Role::Read) && found.rights[0].tenants == ["t"]);
    std::fs::write(&file, "\n").unwrap();
    assert!(policy.check_files()[0].contains("at least 16"));
    assert!(policy.of_token("0123456789abcdef").await.is_err() && policy.of_token("").await.is_err());
}

/// A key of an identity provider, and its public part.
fn provider_key(id: &str) -> (EcdsaKeyPair, Value) {
    let key = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let public = json!({"kty": "EC", "crv": "P-256", "kid": id, "x": B64.encode(x), "y": B64.encode(y)});
    (key, public)
}

fn token(key: &EcdsaKeyPair, algorithm: &str, id: &str, claims: &Value) -> String {
    let signed =
        [&json!({"alg": algorithm, "kid": id}), claims].map(|part| B64.encode(part.to_string())).join(".");
    format!(
        "{signed}.{}",
        B64.encode(key.sign(&aws_lc_rs::rand::SystemRandom::new(), signed.as_bytes()).unwrap())
    )
}

/// Serves a document that is both the discovery document and the key set. Returns the issuer.
async fn provider(key: Arc<Mutex<Value>>) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let issuer = format!("http://{}", listener.local_addr().unwrap());
    let url = format!("{issuer}/keys");
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            assert!(client.read(&mut [0; 4096]).await.unwrap() > 0);
            let body = json!({"jwks_uri": url, "keys": [{"kty": "new"}, *key.lock()]});
            client.write_all(format!("HTTP/1.0 200 OK\r\n\r\n{body}").as_bytes()).await.unwrap();
        }
    });
    issuer
}

#[tokio::test]
async fn tokens_of_an_identity_provider_are_checked_and_its_keys_are_followed() {
    let ((old, old_public), (new, new_public)) = (provider_key("1"), provider_key("2"));
    let (published, clock) = (Arc::new(Mutex::new(old_public)), ManualClock::at(1_000_000));
    let issuer = provider(published.clone()).await;
    let entry = "{name: sre, oidc_claims: {realm.roles: sre}, roles: [admin]}";
    let oidc = format!("{{issuer: '{issuer}', audience: koios, tenants_claim: org}}");
    let policy = policy(&format!("{{oidc: {oidc}, principals: [{entry}]}}"), clock.clone());
    let claims = json!({"iss": issuer, "aud": ["x", "koios"], "exp": 2000, "sub": "ann", "org": "a", "realm": {"roles": ["sre"]}});
    let with = async |name: &str, value: Value| {
        let mut changed = claims.clone();
        changed[name] = value;
        policy.of_token(&token(&old, "ES256", "1", &changed)).await
    };
    let ann = with("nbf", json!(1010)).await.unwrap();
    assert!(ann.name == "ann" && ann.has(Role::Read) && ann.rights[0].tenants == ["a"], "{ann:?}");
    assert_eq!(
        with("realm", json!("sre")).await,
        Ok(Principal { name: "ann".into(), ..Principal::default() })
    );
    assert_eq!(with("org", json!(["/all staff", "a"])).await, Ok(ann), "names of no tenant are left out");
    for (name, value) in [
        ("org", json!("/all staff")),
        ("iss", json!("x")),
        ("aud", json!("x")),
        ("org", Value::Null),
        ("exp", json!(900)),
        ("exp", Value::Null),
        ("nbf", json!(1100)),
        ("nbf", json!("1")),
    ] {
        assert!(matches!(with(name, value).await, Err(Refusal::Unauthenticated(_))), "{name}");
    }
    let counts =
        async |key, algorithm, id| policy.of_token(&token(key, algorithm, id, &claims)).await.is_ok();
    for (key, algorithm) in [(&new, "ES256"), (&old, "none"), (&old, "HS256"), (&old, "RS256")] {
        assert!(!counts(key, algorithm, "1").await, "{algorithm}");
    }
    *published.lock() = new_public;
    assert!(!counts(&new, "ES256", "2").await, "the provider is not asked for each token");
    clock.advance_ms(6000);
    assert!(counts(&new, "ES256", "2").await && !counts(&old, "ES256", "1").await);
    *published.lock() = Value::Null;
    clock.advance_ms(600_000);
    assert!(!counts(&old, "ES256", "1").await && counts(&new, "ES256", "2").await, "the last keys stay");
    assert_eq!(policy.check_files().len(), 1);
}

#[tokio::test]
async fn each_kind_of_key_verifies_its_tokens_only() {
    use aws_lc_rs::signature::{self, Ed25519KeyPair, RsaKeyPair};
    let random = aws_lc_rs::rand::SystemRandom::new();
    let rsa = RsaKeyPair::generate(aws_lc_rs::rsa::KeySize::Rsa2048).unwrap();
    let curve = EcdsaKeyPair::generate(&signature::ECDSA_P384_SHA384_FIXED_SIGNING).unwrap();
    let edwards = Ed25519KeyPair::generate().unwrap();
    let (x, y) = curve.public_key().as_ref()[1..].split_at(48);
    let modulus = B64.encode(rsa.public_key().modulus().big_endian_without_leading_zero());
    let keys = json!({"keys": [
        {"kty": "RSA", "use": "sig", "n": modulus, "e": "AQAB"},
        {"kty": "EC", "crv": "P-384", "x": B64.encode(x), "y": B64.encode(y)},
        {"kty": "OKP", "crv": "Ed25519", "x": B64.encode(edwards.public_key())},
    ]});
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, keys.to_string()).unwrap();
    let oidc = format!("{{oidc: {{issuer: 'https://i', audience: koios, jwks_file: {:?}}}}}", file.path());
    let policy = policy(&oidc, ManualClock::at(0));
    for algorithm in ["RS256", "PS256", "ES384", "EdDSA"] {
        let [signed, other] = ["ann", "bob"].map(|name| {
            let claims = json!({"iss": "https://i", "aud": "koios", "exp": 9, "sub": name});
            [json!({"alg": algorithm}), claims].map(|part| B64.encode(part.to_string())).join(".")
        });
        let with_rsa = |padding| {
            let mut bytes = [0; 256];
            rsa.sign(padding, &random, signed.as_bytes(), &mut bytes).unwrap();
            B64.encode(bytes)
        };
        let signature = match algorithm {
            "RS256" => with_rsa(&signature::RSA_PKCS1_SHA256),
            "PS256" => with_rsa(&signature::RSA_PSS_SHA256),
            "ES384" => B64.encode(curve.sign(&random, signed.as_bytes()).unwrap()),
            _ => B64.encode(edwards.sign(signed.as_bytes())),
        };
        assert_eq!(policy.of_token(&format!("{signed}.{signature}")).await.expect(algorithm).name, "ann");
        assert!(policy.of_token(&format!("{other}.{signature}")).await.is_err(), "{algorithm}");
    }
}

#[test]
fn the_rate_limit_allows_a_burst_and_then_one_request_in_each_interval() {
    let limit = WebConfig::parse("rate_limit: {interval: 0.5s, burst: 3}", "w").unwrap().rate_limit.unwrap();
    let clock = ManualClock::at(0);
    let limiter = RateLimiter::new(clock.clone());
    for (pause_ms, want) in [(0, 3), (499, 0), (1, 1), (60_000, 3)] {
        clock.advance_ms(pause_ms);
        assert_eq!((0..9).filter(|_| limiter.allows(limit)).count(), want);
    }
}

#[test]
fn a_policy_is_strict_where_it_says_nothing_and_mistakes_are_errors() {
    let read = |text: &str| koios_config::parse(&format!("koios: {{security: {{{text}}}}}"), "k.yml");
    assert_eq!(policy("", ManualClock::at(0)).anonymous(), Principal::default());
    let zones =
        read("zones: {pairs: [{zones: [a, b], transport: plain}]}").unwrap().koios.security.zones.unwrap();
    assert_eq!(
        ["a", "b", "c"].map(|to| zones.between("b", to)),
        [Transport::Plain, Transport::Mtls, Transport::Mtls]
    );
    for (text, want) in [
        ("zones: {other: tls}", "did you mean `mtls`"),
        ("zones: {pairs: [{zones: [a], transport: plain}]}", "two zones"),
        ("access: {principals: [{name: a, user: a, token: hidden}]}", "exactly one"),
        ("access: {principals: [{name: a, oidc_claims: {a: b}}]}", "identity provider"),
        ("access: {anonymous: {roles: [reed]}}", "did you mean `read`"),
        ("access: {oidc: {issuer: a}}", "`audience` is missing"),
    ] {
        let error = read(text).unwrap_err().to_string();
        assert!(error.contains(want) && !error.contains("hidden"), "{error}");
    }
}

#[tokio::test]
async fn a_withdrawn_key_ends_without_a_request_and_a_reload_keeps_the_keys() {
    let ((old, mut old_public), (new, mut new_public)) = (provider_key(""), provider_key(""));
    for key in [&mut old_public, &mut new_public] {
        key.as_object_mut().unwrap().remove("kid");
    }
    let (published, clock) = (Arc::new(Mutex::new(old_public.clone())), ManualClock::at(0));
    let issuer = provider(published.clone()).await;
    let access = format!(
        "{{oidc: {{issuer: '{issuer}', audience: koios}}, principals: [{{name: a, oidc_claims: {{scp: b}}, roles: [read]}}]}}"
    );
    let (first, claims) =
        (policy(&access, clock.clone()), json!({"iss": issuer, "aud": "koios", "exp": 9000, "scp": "a b"}));
    let reads = async |policy: &AccessPolicy, key| {
        policy.of_token(&token(key, "ES256", "", &claims)).await.is_ok_and(|who| who.has(Role::Read))
    };
    assert!(reads(&first, &old).await);
    *published.lock() = new_public;
    clock.advance_ms(6000);
    assert!(reads(&first, &new).await, "a key without an ID is replaced");
    *published.lock() = old_public;
    let reloaded = policy(&access, clock.clone()).with_keys_of(Some(&first));
    assert!(reads(&reloaded, &new).await);
    clock.advance_ms(301_000);
    reloaded.refresh_keys();
    // This token waits for the fetch that the clock has begun.
    assert!(reads(&reloaded, &old).await && !reads(&reloaded, &new).await);
}

#[test]
fn claimed_tenants_get_no_role_that_an_entry_gives_for_another_tenant() {
    let right = |role, tenants: &[&str]| Right {
        roles: [role].into_iter().collect(),
        tenants: tenants.iter().map(|name| (*name).to_owned()).collect(),
        ..Right::default()
    };
    for others in [&[][..], &["billing"]] {
        let mut who = Principal {
            rights: vec![right(Role::Admin, &["shop"]), right(Role::Read, others)],
            ..Default::default()
        };
        who.add_claimed_tenants(&["search".to_owned()]);
        assert_eq!(who.rights.last(), Some(&right(Role::Read, &["search"])));
        assert_eq!(who.rights[0], right(Role::Admin, &["shop"]));
    }
}

#[test]
fn no_mistake_and_no_claimed_tenant_lifts_the_selectors() {
    let access = |fields: &str| format!("{{principals: [{{name: a, user: a, tenants: [t], {fields}}}]}}");
    for fields in ["selectors: []", "selectors: null", "roles: [read, admin], selectors: [up]"] {
        let text = format!("koios: {{security: {{access: {}}}}}", access(fields));
        assert!(
            koios_config::parse(&text, "k.yml").unwrap_err().to_string().contains("`selectors`"),
            "{fields}"
        );
    }
    let invalid =
        ["", "{}", "{a=}", "sum(up)", "{a!='b'} or up", "{__tenant_id__!='a'}"].map(|text| (text, None));
    for (text, matcher) in
        [("up", Some(r#"__name__="up""#)), (" {A!='b'}", Some(r#"A!="b""#))].into_iter().chain(invalid)
    {
        let policy = policy(&access(&format!("roles: [read], selectors: [\"{text}\"]")), ManualClock::at(0));
        assert_eq!(policy.check_files().is_empty(), matcher.is_some(), "{text}");
        let mut who = policy.of_user("a");
        who.add_claimed_tenants(&["claimed".to_owned()]);
        assert_eq!(who.rights.len(), matcher.map_or(0, |_| 2));
        for right in who.rights {
            let texts = right
                .selectors
                .unwrap()
                .into_iter()
                .map(|all| String::from_iter(all.iter().map(ToString::to_string)));
            assert_eq!(Vec::from_iter(texts), matcher.as_slice(), "{text}");
        }
    }
}
