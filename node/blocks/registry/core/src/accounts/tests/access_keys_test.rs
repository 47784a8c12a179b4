//! Access keys, and the requests that they sign.

use base64::prelude::{BASE64_STANDARD, Engine};
use ring::hmac;

use super::*;
use crate::accounts::ROOT;
use crate::accounts::model::{AccountAccessKey, account_key};
use crate::keys::is_secret;

/// Requests of Alibaba Cloud's Python SDK, with the key `root.1` and the secret `secret`.
const RECORDED: [&str; 2] = [
    include_str!("../../../../../../../tests/fuzz/seeds/registry_accounts/signed-v2"),
    include_str!("../../../../../../../tests/fuzz/seeds/registry_accounts/signed-v3"),
];
const RECORDED_AT: i64 = 1_798_740_217;
const LIST: &str = "/pop/v1/sam/service/listAppServices?NamespaceId=default&ServiceType=";
const UNKNOWN_KEY: &str = "InvalidAccessKeyId.NotFound";

impl AccountClient {
    /// The response to a request line with headers.
    fn send_head(&mut self, head: &str) -> Value {
        let (line, headers) = head.split_once('\n').unwrap();
        let headers = headers.lines().filter_map(|line| line.split_once(": "));
        let headers = headers
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect();
        let uri = line.trim_start_matches("GET ").parse().unwrap();
        let (response, _) = self.registry.run(&RegistryRequest::new(
            &Method::GET,
            &uri,
            headers,
            Bytes::new(),
            self.now,
            0,
        ));
        serde_json::from_slice(&response.body).unwrap()
    }

    fn signed(&mut self, key: &Value, path: &str) -> Value {
        let [id, secret] =
            ["accessKeyId", "accessKeySecret"].map(|field| key[field].as_str().unwrap());
        let date = "Thu, 01 Jan 1970 00:00:00 GMT";
        let secret = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
        let tag = BASE64_STANDARD.encode(hmac::sign(
            &secret,
            format!("GET\n\n\n\n{date}\n{path}").as_bytes(),
        ));
        self.send_head(&format!(
            "GET {path}\ndate: {date}\nauthorization: acs {id}:{tag}"
        ))
    }
}

#[test]
fn a_signature_of_the_sdk_holds_for_its_request_and_for_15_minutes() {
    const ADMITTED: &str = "InvalidApplication.NotFound";
    const EXPIRED: &str = "InvalidTimeStamp.Expired";
    let mut client = AccountClient::root();
    client.registry.write(|draft| {
        let mut root = draft.get(&account_key(ROOT)).unwrap().unwrap();
        for (id, secret) in [("root.1", "secret"), ("root.2", "other")] {
            root.access_keys.push(AccountAccessKey {
                id: id.into(),
                secret: secret.into(),
                create_time: String::new(),
            });
        }
        draft.put(&account_key(ROOT), &root);
    });
    for head in RECORDED {
        for (age, code) in [
            (-901, EXPIRED),
            (901, EXPIRED),
            (-900, ADMITTED),
            (900, ADMITTED),
        ] {
            client.now = RECORDED_AT + age;
            assert_eq!(client.send_head(head)["Code"], code, "{age} {head}");
        }
        let of_http2 = head
            .replace("host: 127.0.0.1:25001\n", "")
            .replace("/pop", "https://127.0.0.1:25001/pop");
        assert_eq!(client.send_head(&of_http2)["Code"], ADMITTED);
        for (signed, sent) in [
            ("AppId=shop", "AppId=bank"),
            ("AppId=shop", "AppId=bank&AppId=shop"),
            ("describeAppServiceDetail", "listAppServices"),
            ("18:03:37", "18:03:38"),
            ("root.1", "root.2"),
        ] {
            assert_eq!(
                client.send_head(&head.replace(signed, sent))["Code"],
                "SignatureDoesNotMatch",
                "{sent}"
            );
        }
        assert_eq!(
            client.send_head(&head.replace("root.1", "root.3"))["Code"],
            UNKNOWN_KEY
        );
    }
}

#[test]
fn a_key_reads_the_catalogue_with_the_rights_of_its_account_and_ends_with_it() {
    let mut client = AccountClient::root();
    client.create_account("a.b", "developer");
    let [deleted, key] =
        [(); 2].map(|()| client.call("POST /v4/accounts/a.b/access-keys", Value::Null));
    assert_ne!(deleted["accessKeySecret"], key["accessKeySecret"]);
    let delete = format!(
        "DELETE /v4/accounts/a.b/access-keys/{}",
        deleted["accessKeyId"].as_str().unwrap()
    );
    assert_eq!(
        [(); 2].map(|()| client.code(&delete, Value::Null)),
        ["", "400001"]
    );
    assert_eq!(client.signed(&deleted, LIST)["Code"], UNKNOWN_KEY);
    assert_eq!(client.signed(&key, LIST)["Code"], "200");
    assert_eq!(
        client.signed(&key, &LIST.replace("default", "bank"))["Code"],
        "NoPermission"
    );
    assert_eq!(
        client.signed(&key, "/v4/accounts/a.b/access-keys")["errorCode"],
        "401201"
    );
    client.call("PUT /v4/accounts/a.b", json!({"status": "inactive"}));
    assert_eq!(client.signed(&key, LIST)["Code"], "NoPermission");
    client.call("DELETE /v4/accounts/a.b", Value::Null);
    client.create_account("a.b", "developer");
    assert_eq!(client.signed(&key, LIST)["Code"], UNKNOWN_KEY);
}

#[test]
fn a_secret_is_shown_once_and_only_secret_rows_have_it() {
    let mut client = AccountClient::root();
    let key = client.call(
        &format!("POST /v4/accounts/{ROOT}/access-keys"),
        Value::Null,
    );
    let secret = key["accessKeySecret"].as_str().unwrap();
    for path in ["", "/root", &format!("/{ROOT}/access-keys")] {
        let response = client
            .call(&format!("GET /v4/accounts{path}"), Value::Null)
            .to_string();
        assert!(
            response.contains("createTime") && !response.contains(secret),
            "{response}"
        );
    }
    let rows = client.registry.rows.rows.iter();
    let holders = rows.filter(|(_, (_, value))| String::from_utf8_lossy(value).contains(secret));
    assert_eq!(
        holders.map(|(key, _)| is_secret(key)).collect::<Vec<_>>(),
        [true]
    );
}

#[test]
fn an_account_has_five_keys_and_manages_only_its_own() {
    let mut client = AccountClient::root();
    client.create_account("dev", "developer");
    client.log_in("dev");
    let codes = [(); 6].map(|()| client.code("POST /v4/accounts/dev/access-keys", Value::Null));
    assert_eq!(codes, ["", "", "", "", "", "400100"]);
    for (verb, id) in [("POST", ""), ("GET", ""), ("DELETE", "/root.1")] {
        assert_eq!(
            client.code(
                &format!("{verb} /v4/accounts/{ROOT}/access-keys{id}"),
                Value::Null
            ),
            "403001"
        );
    }
}
