//! Which tokens a key set accepts.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};

use super::super::settings;
use super::*;

const NOW: i64 = 1_800_000_000;

// OpenSSL has made this key and its two tokens.
const MODULUS: &str = "\
    t4icBpmyWneq5lyGFPMnc1Dv-Xz51sZSrtIW4_C7ZNFgEZoy2TF6m9mMvKER9euTgkHOaTWJO5fDiy9dVQniPar30pCl-cBeXWi_9cqU1CPc4zEF\
    Xp6DxTK3uxI4LCzxUneevUasR1H_HRi-ie4Cp39WuEGTJGCbvS7Si1RN6yimjHf_R7xA4CjGV0z-rLFD8HWVceeOs2EIiIU17T21VnFsh_bH4qpa\
    vSKQsDz2ucwQLJDHWnsR3ycHFP0zJP1HEqeqCC5lUc59ILt_h5oxzz-5qO1kFzsmgw_S-97jYXjf4yREWPBbqXFkvx_Z2xZljrsLSmlYiI5yifRl\
    o6F_mQ";
const RS256: &str = "\
    eyJhbGciOiJSUzI1NiIsImtpZCI6ImsifQ.eyJpc3MiOiJodHRwOi8vaXNzdWVyIiwiYXVkIjoic2hvcCJ9.An7sWDEiXgqrTCS8bfnIBu8tNPWs\
    tLBtbNxUbA2OTVNxuyEoZFnJK2CivF2IXRfQ7buQnq5yxE2hteNIdEwC_wHT0JGpxwGyPIlB91ismEZsS2rFtq5v2-bCDpM3qcULNxLPj9w2aVbo\
    6qzgA-FxoXsa0AtL7PmBqcH59HDJ549IzQ0FWzQVK1UqFkIQx31U2dYzvk4UwOW_5IEbO9MbmeG7YOOZimK88cn60iBbwPSyWyahMjcG52tWSLej\
    01baBryA-vtJTy7BcQ8dvkyVd3gnNPKMALoDGNR44O5vNLjTNNyAinStcRI95gwt4EMULh5nTLp2ZOi7JBqJv1op3Q";
const PS256: &str = "\
    eyJhbGciOiJQUzI1NiIsImtpZCI6ImsifQ.eyJpc3MiOiJodHRwOi8vaXNzdWVyIiwiYXVkIjoic2hvcCJ9.HdkbW_a_1vsf3VcyPXb0uIFt3d8u\
    rcmWzhFvVIYoSlVONM-pgkU4hg9X0dOYEKRkDMmPKnPbNNiDQmuJtpqvqvCEdDvp3UYx488ELDNznJH07t3yYBtRxIkbg7U1tnafLmd6X8SfOYq8\
    gEGqCPeuS23acV6-UqsSSRjD3t8gw3NSXQgim-KzLM3vNFihMBs6_D6al6cfSoZYgOfKIpdqVfR5OHaWTRscKTZKCqp56w4aZXLt5EJ9idvNyETF\
    cGYER5m0Cozn9oUJ0cPq0vWq1v-MDS_a3675sEUgDFn7MMCRxvwT3pcPoiSkec75g5viVb3UbRB7NwqMW5YHdA-rEA";

fn encoded(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

fn token(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let message = format!(
        "{}.{}",
        encoded(header.to_string()),
        encoded(claims.to_string())
    );
    format!("{message}.{}", encoded(sign(message.as_bytes())))
}

fn is_accepted(token: &str, key: &Value) -> bool {
    let check = BearerCheck::new(&settings(&[
        ("issuerURL", "http://issuer"),
        ("clientID", "shop"),
    ]))
    .unwrap();
    let mut headers = HeaderMap::new();
    headers.insert(AUTHORIZATION, format!("bEARER {token}").parse().unwrap());
    let keys: [WebKey; 1] = [serde_json::from_value(key.clone()).unwrap()];
    parse_bearer_token(&headers).is_some_and(|token| check.accepts(&token, &keys, NOW))
}

#[test]
fn a_token_must_be_of_the_issuer_for_the_audience_and_for_this_time() {
    let pair = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let key = json!({"kid": "k", "kty": "OKP", "crv": "Ed25519", "x": encoded(pair.public_key())});
    let sign = |message: &[u8]| pair.sign(message).as_ref().to_vec();
    for (claim, value, is_good) in [
        ("exp", json!(NOW - MAX_CLOCK_SKEW + 1), true),
        ("exp", json!(NOW - MAX_CLOCK_SKEW), false),
        ("exp", json!("never"), false),
        ("exp", json!(null), false),
        ("exp", json!(NOW * 1_000_000), false),
        ("nbf", json!(NOW + MAX_CLOCK_SKEW), true),
        ("nbf", json!(NOW + MAX_CLOCK_SKEW + 1), false),
        ("iat", json!(NOW + MAX_CLOCK_SKEW + 1), false),
        ("aud", json!(["till", "shop"]), true),
        ("aud", json!("shop2"), false),
        ("aud", json!(null), false),
        ("iss", json!("http://issuer/"), false),
    ] {
        let mut claims = json!({"iss": "http://issuer", "aud": "shop"});
        claims[claim] = value;
        let token = token(&json!({"alg": "EdDSA", "kid": "k"}), &claims, sign);
        assert_eq!(is_accepted(&token, &key), is_good, "{claims}");
    }
    for header in [
        json!({"alg": "EdDSA", "kid": "other"}),
        json!({"alg": "EdDSA", "kid": "k", "crit": ["b64"]}),
    ] {
        let token = token(
            &header,
            &json!({"iss": "http://issuer", "aud": "shop"}),
            sign,
        );
        assert!(!is_accepted(&token, &key), "{header}");
    }
}

#[test]
fn only_the_private_key_makes_a_signature() {
    let claims = json!({"iss": "http://issuer", "aud": "shop"});
    let (random, curve) = (SystemRandom::new(), &ECDSA_P256_SHA256_FIXED_SIGNING);
    let secret = EcdsaKeyPair::generate_pkcs8(curve, &random).unwrap();
    let pair = EcdsaKeyPair::from_pkcs8(curve, secret.as_ref(), &random).unwrap();
    let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
    let ec = json!({"kid": "k", "kty": "EC", "crv": "P-256", "x": encoded(x), "y": encoded(y)});
    let header = |algorithm: &str| json!({"alg": algorithm, "kid": "k"});
    let es256 = token(&header("ES256"), &claims, |message| {
        pair.sign(&random, message).unwrap().as_ref().to_vec()
    });
    let rsa = json!({"kid": "k", "kty": "RSA", "n": MODULUS, "e": "AQAB"});
    for (good, key, other_key) in [
        (RS256, &rsa, &ec),
        (PS256, &rsa, &ec),
        (es256.as_str(), &ec, &rsa),
    ] {
        assert!(
            is_accepted(good, key) && !is_accepted(good, other_key),
            "{good}"
        );
        let parts: Vec<&str> = good.split('.').collect();
        let changed =
            encoded(json!({"iss": "http://issuer", "aud": "shop", "sub": "root"}).to_string());
        assert!(
            !is_accepted(&[parts[0], changed.as_str(), parts[2]].join("."), key),
            "{good}"
        );
    }
    for (field, value) in [("alg", "PS256"), ("use", "enc")] {
        let mut key = rsa.clone();
        key[field] = json!(value);
        assert!(!is_accepted(RS256, &key), "{field}");
    }
    let public = hmac::Key::new(
        hmac::HMAC_SHA256,
        &BASE64_URL_SAFE_NO_PAD.decode(MODULUS).unwrap(),
    );
    let hs256 = token(&header("HS256"), &claims, |message| {
        hmac::sign(&public, message).as_ref().to_vec()
    });
    for forged in [hs256, token(&header("none"), &claims, |_| Vec::new())] {
        assert!(!is_accepted(&forged, &rsa), "{forged}");
        assert!(
            !is_accepted(&forged, &json!({"kid": "k", "kty": "oct", "k": MODULUS})),
            "{forged}"
        );
    }
}
