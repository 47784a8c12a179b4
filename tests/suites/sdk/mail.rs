//! `bindings.smtp` with a real mail server, which demands TLS and a login. Python's mail parser
//! reads the result.

use std::fs;
use std::process::Command;

use callboard_tests::docs::root;
use callboard_tests::node::{Setup, binding};
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::tls::Authority;
use callboard_tests::wait::eventually;
use serde_json::{Value, json};

use super::STARTED_WITHIN;

#[tokio::test]
#[ignore = "needs Debian's python3-aiosmtpd: run by `make sdk-all`"]
async fn a_mail_reaches_a_real_server_over_tls_and_with_a_login() {
    let (directory, port) = (
        tempfile::tempdir().expect("a folder"),
        ports::free().to_string(),
    );
    let authority = Authority::new("mail");
    let (certificate, key) = authority.issue_for("mail.example.com");
    for (name, text) in [
        ("certificate.pem", certificate),
        ("key.pem", key),
        ("authority.pem", authority.pem()),
    ] {
        fs::write(directory.path().join(name), text).expect("write a file");
    }
    let mut command = Command::new("/usr/bin/python3");
    command
        .arg(root().join("tests/sdk/mail_server.py"))
        .arg(&port)
        .arg(directory.path());
    let mut server = Process::start(&mut command, &directory.path().join("server"));
    eventually(STARTED_WITHIN, "the mail server listens", async || {
        assert!(server.is_running(), "{}", server.log());
        server.log().contains("listening").then_some(())
    })
    .await;

    let mut setup = Setup::default().env(
        "SSL_CERT_FILE",
        directory.path().join("authority.pem").display().to_string(),
    );
    // The certificate is also for 127.0.0.1, but not for `localhost`.
    for (name, host, password, unverified) in [
        ("verified", "127.0.0.1", "mellon", "false"),
        ("unverified", "localhost", "mellon", "true"),
        ("other-name", "localhost", "mellon", "false"),
        ("other-password", "127.0.0.1", "friend", "false"),
    ] {
        let settings = [
            ("host", host),
            ("port", port.as_str()),
            ("user", "tom"),
            ("password", password),
            ("skipTLSVerify", unverified),
            ("emailFrom", "Shop <shop@example.com>"),
        ];
        setup = setup.resource(&format!("{name}.yaml"), &binding(name, "smtp", &settings));
    }
    let node = setup.ready().await;
    let send = async |name: &str| {
        let bill = json!({"filename": "bill.bin", "data": "AP8="});
        let data = json!({"body": "Grüße\n.\nfrom the shop", "attachments": [bill]});
        let (to, subject) = ("a@example.com;b@example.com", format!("Grüße, {name}"));
        let metadata = json!({"emailTo": to, "emailBCC": "c@example.com", "subject": subject});
        let body = json!({"operation": "create", "data": data, "metadata": metadata});
        node.post(&format!("/v1.0/bindings/{name}"))
            .json(&body)
            .send()
            .await
    };
    let file = directory.path().join("mail.json");
    send("other-name").await.expect_error(
        500,
        "ERR_INVOKE_OUTPUT_BINDING",
        "failed to verify certificate",
    );
    send("other-password")
        .await
        .expect_error(500, "ERR_INVOKE_OUTPUT_BINDING", "535");
    assert!(!file.exists());
    for name in ["verified", "unverified"] {
        send(name).await.expect_empty();
        let seen: Value = serde_json::from_slice(&fs::read(&file).expect("a mail")).expect("JSON");
        let expected = json!({
            "recipients": ["a@example.com", "b@example.com", "c@example.com"],
            "subject": format!("Grüße, {name}"),
            "bcc": null,
            "html": ["Grüße", ".", "from the shop"],
            "attachments": {"bill.bin": "00ff"},
        });
        assert_eq!(seen, expected);
    }
    assert!(!node.log().contains("mellon"));
}
