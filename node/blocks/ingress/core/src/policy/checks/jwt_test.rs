//! Which tokens `VerifyJWT` accepts, and what `GenerateJWT` makes.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use callboard_jwt::{SignedToken, pem};
use serde_json::{Value, json};

use super::jwt_error::JwtError;
use super::messages_test::outcome;
use crate::flow::CompiledProxy;
use crate::testing::{TestBundle, TestIngress, default_response};

/// The time of the test clock, in seconds.
const NOW: i64 = 1_494_390_266;
const SECRET: &str = "0123456789abcdef0123456789abcdef";
const WITH_SECRET: &str =
    "<Algorithm>HS256</Algorithm><SecretKey><Value ref='propertyset.k.secret'/></SecretKey>";
// Python has made this token. OpenSSL has made the keys, only for these tests.
const OF_PYTHON: &str =
    "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhbm4ifQ.oXgO8QuXJbN8wPn7kSrx5AOcdGI8kDZGnGeb3CZe5bM";
const RSA_PRIVATE: &str = "\
-----BEGIN PRIVATE KEY-----
MIIEvgIBADANBgkqhkiG9w0BAQEFAASCBKgwggSkAgEAAoIBAQDYqkNdCK/CHnya
j6Zx156TKemy6IIncn0FOUL+t1LLaVRHii1n+EDppOkhmCRWDx041kBpzViD0kx0
OIIRMVG2FruhklAs4U40aj7kXClfC1W8+ZImmQh9ACnltHnyVmoEspEMksrhLVtQ
JMwxCJe6c1EMbpqKeT0JxNz0JodSynJbdmrvG3+PTDtC43LX1FVh/2AsMY6scsLQ
uFUKlhlPJplxBZ3etlJLMHkWUA8LhJ09Ajls0QxxkFJNZkPRPYI3ztf8Vco9HMFd
nzonom/LtK6oAZ5QTHSMmyrvFVMQDx6eYu8rr6g7Qdklto72xZCMpfhqVLOcZCMJ
pJj9pQMfAgMBAAECggEAJakGt4OchUnmT7lbbZtUiXD2Ga53fSLV31QSNJMp9Yhz
6VF3zgQlSFdtXHUFD95lrmzzWlCiq5sgxezSkul3Mgbmi1GS1RI+lTbIgsoQOOCQ
AR6CTGo6QvwFzFMgBUMG/5UISF61nAlVv2r+ASHkubh0pIwPGbW0KeAJpfiSeg27
fKmqlO37/dqwqKe09+s1SkXd7f95CMwjfchNm1i1YHuG/yJpBqAPmvO8dZD4jXg7
f96/CxLM3G7e9xE+EcZQFoB7APTN1a5AAT2qk30SUjKNZMV1GsN3mznZEXh05DOV
Oz2jJCMeSVHguM3fMDguUjKOEZVahCMpRtmL2vyyJQKBgQD1Wo7OhwFh2WQFYXxP
MCci14OD4YfFxZzk+eReHxSQKm7lXxaV5wMV39sgM6huEs7UCmWpXW+M3IxnYyQR
9NbeFdBOS+CcYYT3rL3/AN2MlY5t+tsH0c7/60QnGhHXTVV6kgoDgOkcilXA1mpD
Zsx04O7H+jHgR3ofEIegsuzUTQKBgQDiEQaM9zJa1ymyOfuai4Z40Gp8AnLh/JL1
UFrTrdgyijI0INL4WR5CDGZzeam6Mt0RugcY8lDQT4vepXEgV8qApvnixfUWnCOI
CVztDf1JnU2IgPMsNB1JJu5aIdBtmWMIIp71wzKhet8Jin1R6LAR/Nh0UHZVIqZF
3QapMqCbGwKBgQCZJTRcT0KanAHlperc1tam1dS+XejMlsOO3TghU88XCZV80HSd
jruLTNZO7E+mnVDCY9b+91Zom0V8RxK9rpDrwLvsE0qY8fn4SrexUw328Wcc2Occ
o2ZMscIxkgEu3ZOMVVmwxCc9bE+IdY2Qkrrt/XSuGEpHjvX4K+4sbWKMRQKBgAq+
umv61+bfcTjqbp4S4apeZaFNUH6TTbzhO9/x1GPak7ZMlRp+yeRjyH7Wmo2iG0Xb
bLjv042DKmfDv1PFOHfS9++ibxrLAxlVMJiH4LEeC/BgCK7iLz4p3oxkLQ74im95
jcqqo35vY6iFb510DOJd/T/SDz3Ors6FSerC4EVfAoGBALy1MBfD5zAU+OilZp/C
RJbbkx+kP59zPxDLJIIMzlPLZy5fsC3EfN08TTPhY8T089HXrfsxjJMPJye80Pg7
2xQ0q7hCCZjelsVlN7eeTJEveGzMI6GZ5LrcoGZeo8iS+/N81MsfAsil1loWYj4Z
B58W/9AO7djNRkRmc+UmfmIO
-----END PRIVATE KEY-----";
const RSA_PUBLIC: &str = "\
-----BEGIN PUBLIC KEY-----
MIIBIjANBgkqhkiG9w0BAQEFAAOCAQ8AMIIBCgKCAQEA2KpDXQivwh58mo+mcdee
kynpsuiCJ3J9BTlC/rdSy2lUR4otZ/hA6aTpIZgkVg8dONZAac1Yg9JMdDiCETFR
tha7oZJQLOFONGo+5FwpXwtVvPmSJpkIfQAp5bR58lZqBLKRDJLK4S1bUCTMMQiX
unNRDG6aink9CcTc9CaHUspyW3Zq7xt/j0w7QuNy19RVYf9gLDGOrHLC0LhVCpYZ
TyaZcQWd3rZSSzB5FlAPC4SdPQI5bNEMcZBSTWZD0T2CN87X/FXKPRzBXZ86J6Jv
y7SuqAGeUEx0jJsq7xVTEA8enmLvK6+oO0HZJbaO9sWQjKX4alSznGQjCaSY/aUD
HwIDAQAB
-----END PUBLIC KEY-----";
const CURVE_PRIVATE: &str = "\
-----BEGIN EC PRIVATE KEY-----
MHcCAQEEIC+ttvVrWNjNdMSkzKV/+pJt+lyK5UVoZN5F7sgIkCrvoAoGCCqGSM49
AwEHoUQDQgAE3vd0hmtvTwmXMnB13yHRRWne62tanexUlW6V63llxC+OX1CzJwCX
cft7TGtS7TLC0KnpAguqvDERZ0p8+bedXA==
-----END EC PRIVATE KEY-----";
const CURVE_CERTIFICATE: &str = "\
-----BEGIN CERTIFICATE-----
MIIBbTCCAROgAwIBAgIUEwfNPmqmYFF/yfgCl9e8q1S4ABQwCgYIKoZIzj0EAwIw
DDEKMAgGA1UEAwwBYTAeFw0yNjEyMjYxOTAzMTlaFw0yNjEyMjcxOTAzMTlaMAwx
CjAIBgNVBAMMAWEwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAATe93SGa29PCZcy
cHXfIdFFad7ra1qd7FSVbpXreWXEL45fULMnAJdx+3tMa1LtMsLQqekCC6q8MRFn
Snz5t51co1MwUTAdBgNVHQ4EFgQUVpVZI+Ki0ZP2G54xDiaQV0wSAocwHwYDVR0j
BBgwFoAUVpVZI+Ki0ZP2G54xDiaQV0wSAocwDwYDVR0TAQH/BAUwAwEB/zAKBggq
hkjOPQQDAgNIADBFAiEAsv1n4LGmAlzYTCMPYTpFeBobTAuCNtCFM9TkLZLFEwkC
ICcpaHi8bKW1FrU4LeYTfw2QS1CUSMtB8vQdFKywABDQ
-----END CERTIFICATE-----";

fn bundle(policies: &[&str]) -> TestBundle {
    let keys = json!({"secret": SECRET, "private": RSA_PRIVATE, "public": RSA_PUBLIC});
    TestBundle::new(policies).in_environment(&json!({"propertySets": {"k": keys}}).to_string())
}

fn verifying(elements: &str) -> TestBundle {
    bundle(&[&format!("<VerifyJWT name='V'>{elements}</VerifyJWT>")])
}

fn signed(algorithm: &str, key: &str, header: &Value, claims: &Value) -> String {
    callboard_jwt::sign(
        algorithm,
        key.as_bytes(),
        header.as_object().unwrap().clone(),
        claims.as_object().unwrap(),
    )
    .unwrap()
}

fn shown(ingress: &TestIngress, proxy: &Arc<CompiledProxy>, token: &str) -> String {
    outcome(&ingress.get(
        proxy,
        "/p",
        &[("authorization", format!("Bearer {token}").as_str())],
    ))
}

#[test]
fn keys_are_read_as_openssl_writes_them() {
    let pairs = [
        ("RS256", RSA_PRIVATE, RSA_PUBLIC),
        ("PS512", RSA_PRIVATE, RSA_PUBLIC),
        ("ES256", CURVE_PRIVATE, CURVE_CERTIFICATE),
        ("HS256", SECRET, SECRET),
    ];
    for (algorithm, private, public) in pairs {
        let text = signed(
            algorithm,
            &private.replace('\n', "\\n"),
            &json!({}),
            &json!({"sub": "ann"}),
        );
        let verify = |text: &str| {
            SignedToken::parse(text)
                .unwrap()
                .verify(algorithm, public.as_bytes())
                .map_err(JwtError::from)
        };
        assert_eq!(verify(&text), Ok(()), "{algorithm}");
        let parts: Vec<&str> = text.split('.').collect();
        assert_eq!(
            verify(&[parts[0], "e30", parts[2]].join(".")),
            Err(JwtError::InvalidToken),
            "{algorithm}"
        );
    }
    let token = SignedToken::parse(OF_PYTHON).unwrap();
    assert_eq!(token.verify("HS256", SECRET.as_bytes()), Ok(()));
    assert_eq!(
        token.verify("HS256", b"short").map_err(JwtError::from),
        Err(JwtError::InsufficientKeyLength)
    );
}

#[test]
fn a_token_cannot_choose_its_algorithm() {
    let part = |text: &str| BASE64_URL_SAFE_NO_PAD.encode(text);
    let message = format!("{}.e30", part(r#"{"alg":"HS256"}"#));
    let public = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, RSA_PUBLIC.as_bytes());
    let forged = format!(
        "{message}.{}",
        BASE64_URL_SAFE_NO_PAD.encode(ring::hmac::sign(&public, message.as_bytes()))
    );
    let proxy = verifying(
        "<Algorithm>RS256</Algorithm><PublicKey><Value ref='propertyset.k.public'/></PublicKey>",
    );
    let (ingress, proxy) = (TestIngress::default(), proxy.compile());
    let good = signed("RS256", RSA_PRIVATE, &json!({}), &json!({}));
    for (token, expected) in [
        (good.clone(), "200"),
        (forged.clone(), "401 AlgorithmMismatch"),
        (
            format!("{}.e30.", part(r#"{"alg":"none"}"#)),
            "401 AlgorithmMismatch",
        ),
        (
            signed("PS256", RSA_PRIVATE, &json!({}), &json!({})),
            "401 AlgorithmMismatch",
        ),
        (
            signed("RS256", RSA_PRIVATE, &json!({"crit": ["b64"]}), &json!({})),
            "401 UnhandledCriticalHeader",
        ),
        ("e30.e30.".to_owned(), "401 NoAlgorithmFoundInHeader"),
        (format!("{good}, Bearer other"), "401 InvalidToken"),
        ("word".to_owned(), "401 InvalidToken"),
    ] {
        assert_eq!(shown(&ingress, &proxy, &token), expected, "{token}");
    }
    assert_eq!(
        outcome(&ingress.get(&proxy, "/p", &[])),
        "401 FailedToResolveVariable"
    );
    let mistaken = verifying(&WITH_SECRET.replace("k.secret", "k.public")).compile();
    assert_eq!(shown(&ingress, &mistaken, &forged), "401 WrongKeyType");
}

#[test]
fn a_token_needs_its_time_and_its_claims() {
    let rules = "<Issuer>us</Issuer><Audience>shop</Audience><TimeAllowance>30s</TimeAllowance>\
        <RequiredClaims>sub</RequiredClaims><MaxLifespan useIssueTime='true'>1h</MaxLifespan>\
        <AdditionalClaims><Claim name='level' type='number'>3</Claim></AdditionalClaims>";
    let proxy = verifying(&format!("{WITH_SECRET}{rules}")).compile();
    for (claim, value, expected) in [
        ("exp", json!(NOW - 29), "200"),
        ("exp", json!(NOW - 30), "401 TokenExpired"),
        ("exp", json!("never"), "401 InvalidClaim"),
        ("exp", json!(NOW + 3_601), "401 InvalidClaim"),
        ("nbf", json!(NOW + 31), "401 TokenNotYetValid"),
        ("iat", json!(NOW + 31), "401 TokenNotYetValid"),
        ("iss", json!("them"), "401 JwtIssuerMismatch"),
        ("aud", json!(["till", "shop"]), "200"),
        ("aud", json!("shop2"), "401 JwtAudienceMismatch"),
        ("sub", json!(null), "401 InvalidClaim"),
        ("level", json!("3"), "401 InvalidClaim"),
    ] {
        let mut claims = json!({"iss": "us", "aud": "shop", "sub": "ann", "level": 3, "iat": NOW, "exp": NOW + 60});
        claims[claim] = value;
        let token = signed("HS256", SECRET, &json!({}), &claims);
        assert_eq!(
            shown(&TestIngress::default(), &proxy, &token),
            expected,
            "{claims}"
        );
    }
}

#[test]
fn a_generated_token_becomes_variables_and_stays_out_of_traces() {
    let generate = format!(
        "<GenerateJWT name='G'>{WITH_SECRET}<Subject ref='request.queryparam.u'/><Audience>a, \
         b</Audience><Id/><ExpiresIn>90m</ExpiresIn><NotBefore>Wed, 10 May 2017 04:00:00 \
         GMT</NotBefore><AdditionalClaims><Claim name='n' type='number' \
         array='true'>1,2</Claim><Claim name='issuer'>x</Claim></AdditionalClaims></GenerateJWT>"
    );
    let verify = format!(
        "<VerifyJWT name='V'>{WITH_SECRET}<Source>jwt.G.generated_jwt</Source></VerifyJWT>"
    );
    let expected = [
        ("jwt.V.valid", "true"),
        ("jwt.V.claim.subject", "ann"),
        ("jwt.V.claim.issuer", ""),
        ("jwt.V.decoded.claim.aud", r#"["a","b"]"#),
        ("jwt.V.claim.n", "[1,2]"),
        ("jwt.V.claim.notbefore", "1494388800000"),
        ("jwt.V.header.algorithm", "HS256"),
        ("jwt.V.time_remaining_formatted", "01:30:00.000"),
        ("JWT.failed", "false"),
    ];
    let proxy = bundle(&[&generate, &verify])
        .dump(&expected.map(|(name, _)| name))
        .compile();
    let ingress = TestIngress::default();
    let response = ingress.get(&proxy, "/p?u=ann", &[]);
    for (at, (name, value)) in expected.into_iter().enumerate() {
        let found = response
            .headers
            .get(format!("d-{at}"))
            .map_or("", |found| found.to_str().unwrap());
        assert_eq!(found, value, "{name}");
    }
    let trace = format!("{:?}", ingress.trace(&proxy, "/p?u=ann", &[]));
    assert!(!trace.contains(SECRET) && !trace.contains("eyJ"), "{trace}");
    assert_eq!(
        outcome(&ingress.get(&proxy, "/p", &[])),
        "401 FailedToResolveVariable"
    );
}

fn curve_key(id: &str) -> Value {
    let (_, der) = pem::decode_block(CURVE_PRIVATE).unwrap();
    let (x, y) = pem::parse_ec_key_pair(&der).unwrap().1[1..].split_at(32);
    let [x, y] = [x, y].map(|number| BASE64_URL_SAFE_NO_PAD.encode(number));
    json!({"kid": id, "kty": "EC", "crv": "P-256", "x": x, "y": y})
}

#[test]
fn a_token_needs_a_key_id_only_if_the_set_has_several_keys() {
    let token = signed("ES256", CURVE_PRIVATE, &json!({}), &json!({}));
    let keys = ["a", "b"].map(curve_key);
    for (count, expected) in [(1, "200"), (2, "401 KeyIdMissing")] {
        let set = json!({"keys": keys[..count]});
        let proxy = verifying(&format!(
            "<Algorithm>ES256</Algorithm><PublicKey><JWKS>{set}</JWKS></PublicKey>"
        ));
        assert_eq!(
            shown(&TestIngress::default(), &proxy.compile(), &token),
            expected
        );
    }
}

#[test]
fn published_keys_are_fetched_seldom_and_do_not_count_for_ever() {
    let set = json!({"keys": [curve_key("a")]}).to_string();
    let ingress = TestIngress::new(move |_| {
        let mut response = default_response();
        response.set_content(set.clone());
        Ok(response)
    });
    let from = |place: &str| {
        verifying(&format!(
            "<Algorithm>ES256</Algorithm><PublicKey><JWKS {place}/></PublicKey>"
        ))
    };
    let token = |id: &str| signed("ES256", CURVE_PRIVATE, &json!({"kid": id}), &json!({}));
    let proxy = from("uri='http://issuer/keys'").compile();
    for (pause, id, expected, fetches) in [
        (0, "a", "200", 1),
        (4_999, "b", "401 NoMatchingPublicKey", 1),
        (1, "a", "200", 1),
        (0, "b", "401 NoMatchingPublicKey", 2),
        (300_001, "a", "200", 3),
    ] {
        ingress.clock.advance(pause);
        assert_eq!(
            (
                &*shown(&ingress, &proxy, &token(id)),
                ingress.calls.lock().len()
            ),
            (expected, fetches)
        );
    }
    let without_keys = TestIngress::default();
    for (pause, expected) in [
        (3_600_000, "200"),
        (3_600_000, "401 InvalidKeyConfiguration"),
    ] {
        without_keys.clock.advance(pause);
        assert_eq!(shown(&without_keys, &proxy, &token("a")), expected);
    }
    assert!(ingress.last_call().is_trusted);
    let good = token("a");
    let headers = [
        ("authorization", good.as_str()),
        ("keys", "http://inner/keys"),
    ];
    ingress.get(
        &from("uriRef='request.header.keys'").compile(),
        "/p",
        &headers,
    );
    assert!(
        !ingress.last_call().is_trusted,
        "a client has chosen this URL"
    );
}

#[test]
fn a_rule_that_would_not_count_is_refused() {
    for (elements, part) in [
        (
            format!("{WITH_SECRET}<Audiance>shop</Audiance>"),
            "<Audiance>",
        ),
        (
            format!("{WITH_SECRET}<Issuer>a</Issuer><Issuer>b</Issuer>"),
            "a second <Issuer>",
        ),
        (WITH_SECRET.replace("HS256", "none"), "algorithm none"),
        (
            WITH_SECRET.replace("HS256", "HS256,RS256"),
            "InvalidFamiliesForAlgorithm",
        ),
        (WITH_SECRET.replace("HS256", "RS256"), "<PublicKey>"),
        (
            "<Algorithm>HS256</Algorithm><SecretKey><Value>abc</Value></SecretKey>".to_owned(),
            "InvalidSecretInConfig",
        ),
        (
            "<Algorithms><Key>dir</Key></Algorithms>".to_owned(),
            "encrypted",
        ),
    ] {
        let (proxy, problems) = verifying(&elements).try_compile();
        assert!(
            proxy.is_none() && problems.to_string().contains(part),
            "{part}: {problems}"
        );
    }
}
