//! `callboard provisioner`: generates the chart's tokens and the injector's certificate inside the
//! cluster.
//!
//! The chart renders no Secret, so all its renderings are equal, and no sync by a tool such as Argo
//! CD can replace or prune a token. This is a control loop rather than a Job, because a sync may
//! remove the webhook's `caBundle` at any time, and `kubectl apply` runs no hooks. It generates
//! only what is missing.
//!
//! The join token, the secret by which a storage node enters the cluster, stays in the release's
//! namespace. Each namespace with apps gets tokens of its own, and the public key that follows from
//! the join token, by which its sidecars recognise the cluster.
//!
//! A Secret that was deleted may return with a new join token, which does not fit the running
//! cluster. The key of a generated token therefore never overwrites a different key.
//!
//! It writes by server-side apply. Unlike a POST, an apply has the object's name in its URL, so
//! even the right to create is limited to the chart's own Secrets. A write fails if its Secret has
//! changed since it was read, so two provisioners cannot overwrite each other's tokens.
//!
//! Source: "Server-Side Apply" in the documentation of Kubernetes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use callboard_base::tasks::ShutdownSignal;
use callboard_config::secrets::KubernetesAccess;
use callboard_network::mtls::{AuthorityKey, token};
use callboard_os::env::ProcessEnv;
use callboard_resources::kubernetes_api::{self, KubernetesError};
use clap::Args;
use serde_json::{Value, json};

use crate::cli::cluster_flags::{SERVICE_ACCOUNT, kubernetes_access_with};

const RECONCILE_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// After this many failed passes in a row the process ends, so that its pod shows the failure.
const MAX_FAILURES: u32 = 30;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const FIELD_MANAGER: &str = "callboard-provisioner";
/// The label that names the release of a Secret. Argo CD would prune a Secret with the usual label,
/// `app.kubernetes.io/instance`.
const RELEASE_LABEL: &str = "callboard/secret-of";
const JOIN_TOKEN: &str = "join-token";
/// The key of the generated token, which exists only in the release's namespace. Its value equals
/// that of [`JOIN_TOKEN`] until an operator writes another token there.
const GENERATED_JOIN_TOKEN: &str = "generated-join-token";
/// The key of `--cluster-authority`.
const AUTHORITY: &str = "cluster-authority";
/// The keys of the random tokens in the release's namespace, and in a namespace with apps.
const RELEASE_TOKENS: [&str; 3] = ["api-token", "app-token", "ingress-token"];
const APP_TOKENS: [&str; 2] = ["api-token", "app-token"];

#[derive(Debug, Args)]
pub struct ProvisionerArgs {
    /// Id of the release, which is also the name of its MutatingWebhookConfiguration
    #[arg(long, value_name = "ID")]
    release: String,
    /// Namespace of the release
    #[arg(long, value_name = "NAME")]
    namespace: String,
    /// Another namespace that gets API tokens and the public key of the cluster; repeatable
    #[arg(long, value_name = "NAME")]
    app_namespace: Vec<String>,
    /// Secret for the tokens [default: generate none]
    #[arg(long, value_name = "NAME")]
    tokens: Option<String>,
    /// Service of the injector, and the Secret for its certificate [default: generate none]
    #[arg(long, value_name = "NAME")]
    injector: Option<String>,
    /// Directory with `token` and `ca.crt` for Kubernetes
    #[arg(long, value_name = "DIR", default_value = SERVICE_ACCOUNT)]
    kubernetes_credentials: PathBuf,
}

/// Keeps the Secrets complete until `shutdown`, and returns the exit code.
///
/// # Errors
///
/// The process does not run in a pod, or [`MAX_FAILURES`] passes in a row have failed.
pub async fn run(
    args: ProvisionerArgs,
    env: &ProcessEnv,
    shutdown: &ShutdownSignal,
) -> anyhow::Result<u8> {
    let access = kubernetes_access_with(&args.kubernetes_credentials, env)
        .context("KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set: this is no pod")?;
    let provisioner = SecretProvisioner {
        args,
        access,
        last_join_token: None,
    };

    shutdown
        .graceful
        .run_until_cancelled(provisioner.run())
        .await
        .transpose()?;
    Ok(0)
}

struct SecretProvisioner {
    args: ProvisionerArgs,
    access: KubernetesAccess,
    /// The join token that was last seen in the release's namespace. It is restored if the Secret
    /// is deleted while this process runs.
    last_join_token: Option<ReleaseJoinToken>,
}

#[derive(Clone)]
struct ReleaseJoinToken {
    base64: String,
    /// Whether the provisioner generated the token, as opposed to an operator writing it.
    is_generated: bool,
}

impl ReleaseJoinToken {
    /// Returns the value of `--cluster-authority` for this token, in base64.
    fn authority(&self) -> anyhow::Result<String> {
        let text = BASE64_STANDARD.decode(&self.base64)?;
        let secret = token::decode(&String::from_utf8_lossy(&text))?;

        let key = AuthorityKey::of_secret(&secret)?;
        Ok(BASE64_STANDARD.encode(token::encode_authority(&key)))
    }
}

/// A Secret as it was read.
struct ProvisionedSecret {
    name: String,
    path: String,
    /// The `resourceVersion`, or `None` if the Secret does not exist.
    version: Option<String>,
    /// Whether it has the label of this release.
    is_labelled: bool,
    /// The entries of the Secret, with values in base64.
    data: BTreeMap<String, String>,
}

impl SecretProvisioner {
    async fn run(mut self) -> anyhow::Result<()> {
        let mut failures = 0;
        let mut was_complete = false;
        loop {
            let errors = self.reconcile().await;
            for error in &errors {
                tracing::warn!("{error:#}");
            }
            if errors.is_empty() && !was_complete {
                tracing::info!("all secrets are in place");
            }

            was_complete = errors.is_empty();
            failures = if was_complete { 0 } else { failures + 1 };
            ensure!(
                failures < MAX_FAILURES,
                "the secrets are incomplete after {MAX_FAILURES} attempts"
            );

            let interval = if was_complete {
                RECONCILE_INTERVAL
            } else {
                RETRY_INTERVAL
            };
            tokio::time::sleep(interval).await;
        }
    }

    /// Checks and completes all Secrets once, and returns the errors. A failure in one namespace
    /// with apps does not hold up the others.
    async fn reconcile(&mut self) -> Vec<anyhow::Error> {
        let mut errors = Vec::new();
        if let Some(name) = &self.args.injector
            && let Err(error) = self.ensure_certificate(name).await
        {
            errors.push(error);
        }

        let Some(name) = &self.args.tokens else {
            return errors;
        };
        match self.ensure_release_tokens(name).await {
            Ok(join_token) => {
                for namespace in &self.args.app_namespace {
                    if let Err(error) = self.ensure_app_tokens(namespace, name, &join_token).await {
                        errors.push(error);
                    }
                }
                self.last_join_token = Some(join_token);
            }
            Err(error) => errors.push(error),
        }
        errors
    }

    /// Completes the Secret in the release's namespace, and returns its join token.
    async fn ensure_release_tokens(&self, name: &str) -> anyhow::Result<ReleaseJoinToken> {
        let secret = self.read(&self.args.namespace, name).await?;
        let stored = secret.data.get(JOIN_TOKEN).map(|stored| ReleaseJoinToken {
            base64: stored.clone(),
            is_generated: secret.data.get(GENERATED_JOIN_TOKEN) == Some(stored),
        });
        let join_token = stored
            .or_else(|| self.last_join_token.clone())
            .unwrap_or_else(|| {
                tracing::info!("generating a join token for a new cluster");
                ReleaseJoinToken {
                    base64: BASE64_STANDARD.encode(token::encode(&token::generate())),
                    is_generated: true,
                }
            });

        let authority = join_token.authority();
        let authority = authority.with_context(|| format!("{JOIN_TOKEN} of {}", secret.path))?;

        let mut data = secret.data.clone();
        data.insert(AUTHORITY.to_owned(), authority);
        data.insert(JOIN_TOKEN.to_owned(), join_token.base64.clone());
        if join_token.is_generated {
            data.insert(GENERATED_JOIN_TOKEN.to_owned(), join_token.base64.clone());
        }
        add_random_tokens(&mut data, &RELEASE_TOKENS);

        self.write(&secret, &data).await?;
        Ok(join_token)
    }

    /// Completes the Secret in a namespace with apps.
    async fn ensure_app_tokens(
        &self,
        namespace: &str,
        name: &str,
        join_token: &ReleaseJoinToken,
    ) -> anyhow::Result<()> {
        let secret = self.read(namespace, name).await?;
        ensure!(
            !secret.data.contains_key(JOIN_TOKEN),
            "the Secret {namespace}/{name} has a join token, which no namespace with apps may \
             have. Delete the Secret, and rotate that token"
        );

        let authority = join_token.authority()?;
        let mut data = secret.data.clone();
        let former = data.insert(AUTHORITY.to_owned(), authority.clone());
        if former.is_some_and(|former| former != authority) {
            // A Secret of the same name that another tool has made may belong to another cluster.
            ensure!(
                secret.is_labelled,
                "{} has the key of another cluster",
                secret.path
            );
            ensure!(
                !join_token.is_generated,
                "the Secret {namespace}/{name} keeps a key that does not fit the generated join \
                 token. If the cluster is new, delete {namespace}/{name}. If it has kept its \
                 volumes, run `callboard token` in a storage pod, and write the output into the \
                 key {JOIN_TOKEN} of {own}/{name}",
                own = self.args.namespace,
            );
        }

        add_random_tokens(&mut data, &APP_TOKENS);
        self.write(&secret, &data).await
    }

    /// Generates the injector's certificate if it is missing, and sets the webhook's `caBundle`.
    ///
    /// The certificate is self-signed and does not expire. Only the API server trusts it, and only
    /// for this webhook.
    async fn ensure_certificate(&self, name: &str) -> anyhow::Result<()> {
        let host = format!("{name}.{}.svc", self.args.namespace);
        let secret = self.read(&self.args.namespace, name).await?;

        let mut data = secret.data.clone();
        if !["ca.crt", "tls.crt", "tls.key"]
            .into_iter()
            .all(|key| data.contains_key(key))
        {
            let generated = rcgen::generate_simple_self_signed([host.clone()])?;
            let certificate = BASE64_STANDARD.encode(pem("CERTIFICATE", generated.cert.der()));
            let key =
                BASE64_STANDARD.encode(pem("PRIVATE KEY", &generated.signing_key.serialize_der()));
            data.insert("ca.crt".to_owned(), certificate.clone());
            data.insert("tls.crt".to_owned(), certificate);
            data.insert("tls.key".to_owned(), key);
        }
        self.write(&secret, &data).await?;

        self.ensure_ca_bundle(&host, &data["ca.crt"])
            .await
            .context("set the caBundle of the webhook")
    }

    /// Makes the API server trust `bundle` when it calls the webhook.
    async fn ensure_ca_bundle(&self, webhook: &str, bundle: &str) -> Result<(), KubernetesError> {
        let name = &self.args.release;
        let path =
            format!("/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations/{name}");
        let current: Value = kubernetes_api::get(&self.access, &path, REQUEST_TIMEOUT).await?;
        if current["webhooks"][0]["clientConfig"]["caBundle"] == bundle {
            return Ok(());
        }

        let object = json!({
            "apiVersion": "admissionregistration.k8s.io/v1",
            "kind": "MutatingWebhookConfiguration",
            "metadata": { "name": name },
            "webhooks": [{ "name": webhook, "clientConfig": { "caBundle": bundle } }],
        });
        let path = format!("{path}?fieldManager={FIELD_MANAGER}&force=true");
        kubernetes_api::apply(&self.access, &path, &object, REQUEST_TIMEOUT).await
    }

    /// Reads a Secret. One that does not exist is returned without a version and without entries.
    async fn read(&self, namespace: &str, name: &str) -> anyhow::Result<ProvisionedSecret> {
        let path = format!("/api/v1/namespaces/{namespace}/secrets/{name}");
        let object = match kubernetes_api::get(&self.access, &path, REQUEST_TIMEOUT).await {
            Err(KubernetesError::NotFound) => Value::Null,
            result => result.with_context(|| format!("read {path}"))?,
        };

        let release = object["metadata"]["labels"][RELEASE_LABEL].as_str();
        ensure!(
            release.is_none_or(|id| id == self.args.release),
            "{path} belongs to another release"
        );

        let entries = object["data"].as_object().into_iter().flatten();
        Ok(ProvisionedSecret {
            name: name.to_owned(),
            path,
            version: object["metadata"]["resourceVersion"]
                .as_str()
                .map(str::to_owned),
            is_labelled: release.is_some(),
            data: entries
                .filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())))
                .collect(),
        })
    }

    /// Writes `data` unless the Secret has it. Fails if the Secret has changed since it was read.
    async fn write(
        &self,
        secret: &ProvisionedSecret,
        data: &BTreeMap<String, String>,
    ) -> anyhow::Result<()> {
        if secret.is_labelled && secret.data == *data {
            return Ok(());
        }

        // The secret stores of sidecars refuse a Secret with the first label, so apps cannot read
        // these tokens through them.
        let labels =
            json!({ "app.kubernetes.io/name": "callboard", RELEASE_LABEL: self.args.release });
        let mut metadata = json!({ "name": secret.name, "labels": labels });
        let path = match &secret.version {
            Some(version) => {
                metadata["resourceVersion"] = json!(version);
                format!("{}?fieldManager={FIELD_MANAGER}&force=true", secret.path)
            }
            // There is no version to compare. With a unique field manager and without `force`, the
            // write conflicts with any client that has created the Secret meanwhile.
            None => format!(
                "{}?fieldManager={FIELD_MANAGER}-{}",
                secret.path,
                random_token()
            ),
        };

        let object =
            json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data });
        let written = kubernetes_api::apply(&self.access, &path, &object, REQUEST_TIMEOUT).await;
        written.with_context(|| format!("write {}", secret.path))?;
        tracing::info!(path = secret.path, "wrote a Secret");
        Ok(())
    }
}

/// Generates a token for each of these keys that `data` lacks.
fn add_random_tokens(data: &mut BTreeMap<String, String>, keys: &[&str]) {
    for key in keys {
        data.entry((*key).to_owned())
            .or_insert_with(|| BASE64_STANDARD.encode(random_token()));
    }
}

/// Returns 256 random bits as letters, digits, `-` and `_`.
pub(super) fn random_token() -> String {
    BASE64_URL_SAFE_NO_PAD.encode(token::generate().0)
}

/// Encodes as in RFC 7468: 48 bytes make a line of 64 characters.
fn pem(label: &str, der: &[u8]) -> String {
    let lines: Vec<_> = der
        .chunks(48)
        .map(|chunk| BASE64_STANDARD.encode(chunk))
        .collect();
    format!(
        "-----BEGIN {label}-----\n{}\n-----END {label}-----\n",
        lines.join("\n")
    )
}
