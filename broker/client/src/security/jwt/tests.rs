//! Tests with the tokens of RFC 7515, and with tokens that have an extra, missing or wrong claim.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::json;

use super::*;

const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);

fn mk_rules() -> TokenRules {
    TokenRules {
        audiences: vec!["kafka".to_owned(), "other".to_owned()],
        issuer: Some("https://idp".to_owned()),
        clock_skew: Duration::from_secs(30),
        user_claim: "sub".to_owned(),
        scope_claim: "scope".to_owned(),
        scopes: Vec::new(),
    }
}

/// Returns a new signing key and a key set with its public key. `more` holds extra JWK fields.
fn mk_key(more: Value) -> (EncodingKey, KeySet) {
    let pair = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new()).unwrap();
    let key = EncodingKey::from_ec_der(pair.as_ref());
    let mut public = serde_json::to_value(Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap()).unwrap();
    public.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let others =
        [json!({"kty": "oct", "k": "c2VjcmV0", "kid": "k"}), json!({"kty": "new", "kid": "k"}), json!(1)];
    let listed: Vec<Value> = others.into_iter().chain([public]).collect();
    (key, KeySet::parse(json!({"keys": listed}).to_string().as_bytes()).unwrap_or_default())
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// Returns claims that [`mk_rules`] accepts, with `changes` applied.
fn mk_claims(changes: &Value) -> Value {
    let now = seconds(SystemTime::now());
    let mut claims = json!({
        "sub": " alice ", "aud": ["kafka", "b"], "iss": "https://idp", "iat": now, "exp": now + 60, "scope": "a b",
    });
    claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    claims
}

/// RFC 7515, appendix A.2 and A.3.
#[test]
fn signatures_of_the_rfc_are_verified() {
    let keys = json!({"keys": [
        {"kty": "RSA", "e": "AQAB", "n": concat!(
            "ofgWCuLjybRlzo0tZWJjNiuSfb4p4fAkd_wWJcyQoTbji9k0l8W26mPddxHmfHQp-Vaw-4qPCJrcS2mJPMEzP1Pt0Bm4d4QlL-yRT-SFd2lZS",
            "-pCgNMsD1W_YpRPEwOWvG6b32690r2jZ47soMZo9wGzjb_7OMg0LOL-bSf63kpaSHSXndS5z5rexMdbBYUsLA9e-KXBdQOS-UTo7WTBEMa2R2C",
            "apHg665xsmtdVMTBQY4uDZlxvb3qCo5ZwKh9kG4LT6_I5IhlJH7aGhyxXFvUK-DWNmoudF8NAco9_h9iaGNj8q2ethFkMLs91kzk2PAcDTW9gb",
            "54h4FRWyuXpoQ",
        )},
        {
            "kty": "EC",
            "crv": "P-256",
            "x": "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU",
            "y": "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0",
        },
    ]});
    let keys = KeySet::parse(keys.to_string().as_bytes()).unwrap();
    let claims =
        "eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ";
    let rsa = concat!(
        "cC4hiUPoj9Eetdgtv3hF80EGrhuB__dzERat0XF9g2VtQgr9PJbu3XOiZj5RZmh7AAuHIm4Bh-0Qc_lF5YKt_O8W2Fp5jujGbds9uJdbF9CUAr7t1d",
        "nZcAcQjbKBYNX4BAynRFdiuB--f_nZLgrnbyTyWzO75vRK5h6xBArLIARNPvkSjtQBMHlb1L07Qe7K0GarZRmB_eSN9383LcOLn6_dO--xi12jzDwus",
        "C-eOkHWEsqtFZESc6BfI7noOPqvhJ1phCnvWh6IeYI2w9QOYEUipUTI8np6LbgGY9Fs98rqVt5AXLIhWkWywlVmtVrBp0igcN_IoypGlUPQGe77Rw",
    );
    let ec = "DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q";
    let lenient = TokenRules {
        audiences: Vec::new(),
        issuer: Some("joe".to_owned()),
        clock_skew: 60 * YEAR,
        ..mk_rules()
    };
    for (header, signature) in [("eyJhbGciOiJSUzI1NiJ9", rsa), ("eyJhbGciOiJFUzI1NiJ9", ec)] {
        let token = format!("{header}.{claims}.{signature}");
        assert_eq!(lenient.check(&token, &keys), Err("the token has no iat".into()), "{header}");
        let strict = TokenRules { clock_skew: Duration::ZERO, ..lenient.clone() };
        assert_eq!(strict.check(&token, &keys), Err(EXPIRED.into()), "{header}");
        let changed = format!("{header}.{claims}.A{}", &signature[1..]);
        assert_eq!(lenient.check(&changed, &keys), Err("the signature of the token is wrong".into()));
    }
}

/// `tests/reference/Tokens.java` signed the tokens, and recorded whether jose4j accepts them.
#[test]
fn keys_and_tokens_get_the_verdicts_of_jose4j() {
    for line in include_str!("../../../../../tests/reference/tokens.tsv").lines() {
        let cells: Vec<&str> = line.split('\t').collect();
        let [name, verdict, keys, token] = cells[..] else { panic!("{line}") };
        let keys = KeySet::parse(format!("\u{feff}{keys} \r\n").as_bytes()).unwrap_or_default();
        let checked = mk_rules().check(token, &keys);
        assert_eq!(checked.is_ok(), verdict == "accepted", "{name}: {checked:?}");
        let other_claims = BASE64_URL_SAFE_NO_PAD.encode(mk_claims(&json!({})).to_string());
        let forged = token.replace(token.split('.').nth(1).unwrap(), &other_claims);
        assert!(mk_rules().check(&forged, &keys).is_err(), "{name}");
    }
}

#[test]
fn unicode_spaces_are_part_of_a_user_or_scope() {
    let (key, keys) = mk_key(json!({"kid": "k"}));
    let header = Header { kid: Some("k".to_owned()), ..Header::new(Algorithm::ES256) };
    for name in ["admin\u{a0}", "\u{2003}admin", "admin\u{85}"] {
        let claims = mk_claims(&json!({"sub": name, "scope": [name]}));
        let token = jsonwebtoken::encode(&header, &claims, &key).unwrap();
        assert_eq!(mk_rules().check(&token, &keys).unwrap().user, name);
        let rules = TokenRules { scopes: vec!["admin".to_owned()], ..mk_rules() };
        assert!(rules.check(&token, &keys).unwrap_err().missing_scopes.is_some());
    }
}

#[test]
fn every_claim_is_validated() {
    let (key, keys) = mk_key(json!({"kid": "k"}));
    let sign = |claims: &Value| {
        let header = Header { kid: Some("k".to_owned()), ..Header::new(Algorithm::ES256) };
        jsonwebtoken::encode(&header, claims, &key).unwrap()
    };
    let now = seconds(SystemTime::now());
    let accepted = mk_rules().check(&sign(&mk_claims(&json!({}))), &keys).unwrap();
    assert_eq!((&*accepted.user, seconds(accepted.expires_at) >= now + 60), ("alice", true));
    for (changes, expected) in [
        (json!({"exp": now - 20}), "expired before it was issued"),
        (json!({"exp": now - 20, "iat": now - 100}), ""),
        (json!({"exp": now - 40, "iat": now - 100}), EXPIRED),
        (json!({"exp": null}), "no exp"),
        (json!({"exp": "soon"}), "no exp"),
        (json!({"exp": 1e300}), "no exp"),
        (json!({"exp": u64::MAX}), "not a valid time"),
        (json!({"iat": null}), "no iat"),
        (json!({"iat": -1}), "not a valid time"),
        (json!({"nbf": now + 100}), "not valid yet"),
        (json!({"nbf": now + 20}), ""),
        (json!({"aud": "other"}), ""),
        (json!({"aud": ["b"]}), "another audience"),
        (json!({"aud": null}), "no aud"),
        (json!({"iss": "https://idp/"}), "unexpected issuer"),
        (json!({"iss": null}), "no iss"),
        (json!({"sub": null}), "no sub"),
        (json!({"sub": 7}), "no sub"),
        (json!({"sub": "  "}), "no sub"),
        (json!({"scope": null}), ""),
        (json!({"scope": ["a", "b"]}), ""),
        (json!({"scope": ["a", " a"]}), "twice"),
        (json!({"scope": ""}), "empty"),
    ] {
        let reason = mk_rules().check(&sign(&mk_claims(&changes)), &keys).err().map(|it| it.reason);
        let reason = reason.unwrap_or_default();
        assert!(reason.contains(expected) && reason.is_empty() == expected.is_empty(), "{changes}: {reason}");
    }
    let open = TokenRules { audiences: Vec::new(), issuer: None, ..mk_rules() };
    let reason = open.check(&sign(&mk_claims(&json!({}))), &keys).unwrap_err().reason;
    assert!(reason.contains("sasl.oauthbearer.expected.audience is not set"), "{reason}");
    assert!(open.check(&sign(&mk_claims(&json!({"aud": null, "iss": null}))), &keys).is_ok());
}

#[test]
fn keys_are_found_by_id_and_use() {
    let sign = |id: Option<&str>, key: &EncodingKey| {
        let header = Header { kid: id.map(str::to_owned), ..Header::new(Algorithm::ES256) };
        jsonwebtoken::encode(&header, &mk_claims(&json!({})), key).unwrap()
    };
    for (jwk_fields, id, is_found) in [
        (json!({"kid": "k"}), Some("k"), true),
        (json!({"kid": "k"}), None, true),
        (json!({"kid": "k", "use": "sig"}), Some("k"), true),
        (json!({"kid": "k", "use": "enc"}), Some("k"), false),
        (json!({"kid": "k", "alg": "ES384"}), Some("k"), false),
        (json!({"kid": "k", "alg": "unheard of"}), Some("k"), false),
        (json!({}), Some("k"), false),
    ] {
        let (key, keys) = mk_key(jwk_fields.clone());
        let token = sign(id, &key);
        assert_eq!(keys.has_key_of(&token), is_found, "{jwk_fields}");
        assert_eq!(mk_rules().check(&token, &keys).is_ok(), is_found, "{jwk_fields}");
    }
    let (key, keys) = mk_key(json!({"kid": "k"}));
    let secret = EncodingKey::from_secret(b"secret").unwrap();
    let shared = Header { kid: Some("k".to_owned()), ..Header::new(Algorithm::HS256) };
    let shared = jsonwebtoken::encode(&shared, &mk_claims(&json!({})), &secret).unwrap();
    assert!(mk_rules().check(&shared, &keys).unwrap_err().reason.contains("no key"), "HMAC keys are ignored");
    let long = mk_rules().check(&sign(Some(&"x".repeat(10_000)), &key), &keys).unwrap_err().reason;
    assert!(long.len() < 200, "{long}");
    assert!(keys.has_key_of("garbage"), "a malformed token must not trigger a key lookup");
}

#[test]
fn documents_without_usable_keys_are_rejected() {
    let many = json!({"keys": vec![json!({}); KEYS_MAX + 1]}).to_string();
    for (document, expected) in [
        ("", "not a set of keys"),
        ("[]", "the list called keys is missing"),
        (r#"{"keys": []}"#, "none of its keys"),
        (r#"{"keys": [{"kty": "oct", "k": "c2VjcmV0"}]}"#, "none of its keys"),
        (&many, "more than"),
    ] {
        let error = KeySet::parse(document.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn unsigned_tokens_must_have_alg_none() {
    let encode = |value: &Value| BASE64_URL_SAFE_NO_PAD.encode(value.to_string());
    let token =
        |header: Value, changes: Value| format!("{}.{}.", encode(&header), encode(&mk_claims(&changes)));
    let none = || json!({"alg": "none"});
    let rules = TokenRules { scopes: vec!["a".to_owned()], ..mk_rules() };
    let now = seconds(SystemTime::now());
    for (token, expected) in [
        (token(none(), json!({"scope": ["a", "b"]})), ""),
        (token(none(), json!({"scope": ["a"], "iat": null})), ""),
        (token(none(), json!({})), "lacks one of the scopes"),
        (token(none(), json!({"scope": ["a"], "iat": now + 100, "exp": now + 200})), "in the future"),
        (token(none(), json!({"scope": ["a"], "iat": null, "exp": now - 40})), EXPIRED),
        (token(json!({"alg": "ES256"}), json!({"scope": ["a"]})), "not an unsigned JWT"),
        (token(none(), json!({"scope": ["a"]})) + "A", "not an unsigned JWT"),
        ("..".to_owned(), "not an unsigned JWT"),
        (String::new(), "not an unsigned JWT"),
    ] {
        let reason = rules.check_unsigned(&token).err().map(|it| it.reason).unwrap_or_default();
        assert!(reason.contains(expected) && reason.is_empty() == expected.is_empty(), "{token}: {reason}");
        let (_, keys) = mk_key(json!({}));
        assert!(mk_rules().check(&token, &keys).is_err(), "the check for signed tokens must reject it");
    }
}
