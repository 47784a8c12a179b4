//! Runs nodes on loopback with the flags and tokens that the Helm chart sets, so that tests cover
//! that configuration without Kubernetes. A sidecar enrols with a token for its app in place of the
//! token of a pod.

use std::process::Command;

use crate::binary::callboard;
use crate::enrolment::{self, sidecar_token};
use crate::http::TestRequest;
use crate::node::{Node, Setup};

/// The `DAPR_API_TOKEN` of all nodes.
pub const API_TOKEN: &str = "api-token-of-the-chart";

/// One installation of the chart, with one storage node.
pub struct ChartRelease {
    pub storage: Node,
    join_token: String,
}

impl ChartRelease {
    /// Starts the storage node in this namespace.
    pub async fn install(namespace: &str) -> Self {
        let generated = Command::new(callboard())
            .args(["token", "--generate"])
            .output()
            .expect("run the command");
        let join_token = String::from_utf8_lossy(&generated.stdout).trim().to_owned();

        let setup = member_setup("app", namespace, &join_token).args(&[
            "--role=storage",
            "--name-owners",
            "--partitions=2",
        ]);
        let storage = setup.ready().await;
        Self {
            storage,
            join_token,
        }
    }

    /// Returns the setup of a gateway as the sidecar injector adds it to a pod. Its `APP_API_TOKEN`
    /// is `token-of-` followed by the app id.
    pub async fn sidecar(&self, namespace: &str, app_id: &str) -> Setup {
        let token = sidecar_token(&self.storage, namespace, app_id).await;
        enrolment::with_token(&self.storage, namespace, app_id, &token)
            .args(&["--role=gateway", "--enable-console=false"])
            .env("DAPR_API_TOKEN", API_TOKEN)
            .env("APP_API_TOKEN", format!("token-of-{app_id}"))
    }

    /// Returns the setup of a gateway that has the join token. The chart has none, but only such a
    /// gateway may serve both an ingress and an app.
    pub fn full_member(&self, namespace: &str, app_id: &str) -> Setup {
        member_setup(app_id, namespace, &self.join_token)
            .args(&["--role=gateway", "--enable-console=false"])
            .arg(format!("--join={}", self.storage.peer()))
    }
}

/// Builds an authenticated request from an app to its sidecar.
pub fn app_request(sidecar: &Node, method: &str, path: &str) -> TestRequest {
    crate::http::request(sidecar.http(), method, path).header("dapr-api-token", API_TOKEN)
}

fn member_setup(app_id: &str, namespace: &str, join_token: &str) -> Setup {
    Setup::new(app_id)
        .arg("--enable-mtls")
        .env("NAMESPACE", namespace)
        .env("CALLBOARD_JOIN_TOKEN", join_token)
        .env("DAPR_API_TOKEN", API_TOKEN)
}
