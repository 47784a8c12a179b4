//! Enrolled gateways: nodes that have a token for one app, and none of the cluster's keys.

use crate::node::{Node, Setup};

/// The variable in which a gateway gets its token.
pub const ENROLMENT_TOKEN: &str = "CALLBOARD_ENROLMENT_TOKEN";

/// Returns the setup of a storage node without an app, whose cluster enrols gateways.
pub fn storage_setup() -> Setup {
    Setup::new("storage").args(&["--role=storage", "--enable-mtls", "--name-owners"])
}

/// Runs `callboard token` with these arguments at a storage node, and returns the token.
pub async fn print_token(storage: &Node, args: &[&str]) -> String {
    let mut command = storage.client_command(&[&["token"], args].concat());
    let output = tokio::task::spawn_blocking(move || command.output()).await;
    let output = output.expect("it does not panic").expect("run the command");

    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Makes an enrolment token for the sidecars of an app.
pub async fn sidecar_token(storage: &Node, namespace: &str, app_id: &str) -> String {
    print_token(storage, &["--app", app_id, "--namespace", namespace]).await
}

/// Returns the setup of a gateway that enrols at `storage` with `token`.
pub fn with_token(storage: &Node, namespace: &str, app_id: &str, token: &str) -> Setup {
    Setup::new(app_id)
        .arg(format!("--join={}", storage.peer()))
        .env("NAMESPACE", namespace)
        .env(ENROLMENT_TOKEN, token)
}

/// Returns the setup of an enrolled sidecar, with a token of its own.
pub async fn sidecar(storage: &Node, namespace: &str, app_id: &str) -> Setup {
    let token = sidecar_token(storage, namespace, app_id).await;
    with_token(storage, namespace, app_id, &token)
}

/// Returns the setup of an enrolled ingress in the namespace `default`, with a token of its own.
pub async fn ingress(storage: &Node, app_id: &str) -> Setup {
    let args = ["--app", app_id, "--namespace", "default", "--ingress"];
    with_token(
        storage,
        "default",
        app_id,
        &print_token(storage, &args).await,
    )
}
