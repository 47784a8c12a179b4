//! Kubernetes support: the parts of the binary that the Helm chart in `deploy/helm/callboard` uses.
//!
//! - [`injector`] is the webhook that adds a node to the pods of apps. It has no rights in
//!   Kubernetes and reads no Secret.
//! - `sidecar` decides what the webhook adds, and `annotations` reads what the pod requests.
//! - [`zone`] finds the zone of a storage node.
//! - [`provisioner`] generates the Secrets. A namespace with apps gets no secret of the cluster:
//!   its pods enrol, and `callboard_resources::pod_review` checks their tokens.
//!
//! There is no custom resource: Kubernetes itself brings Secrets and ConfigMaps into the pods. The
//! ingress runs on gateway nodes of its own.

mod annotations;
pub mod injector;
pub mod provisioner;
mod sidecar;
pub mod zone;
