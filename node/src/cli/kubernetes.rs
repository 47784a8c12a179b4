//! Kubernetes support: the parts of the binary that the Helm chart in `deploy/helm` uses.
//!
//! [`injector`] is the webhook that adds a node to the pods of apps; `sidecar` decides what it
//! adds, and `annotations` reads what the pod requests. [`zone`] finds the zone of a storage node.
//! [`provisioner`] generates the Secrets. There is no custom resource: Kubernetes itself brings
//! Secrets and ConfigMaps into the pods.
//!
//! The chart is `deploy/helm/callboard`. Its webhook turns a pod's annotations into a native
//! sidecar (`sidecar.rs`). It has no rights and reads no Secret. The ingress has gateways of its
//! own.

mod annotations;
pub mod injector;
pub mod provisioner;
mod sidecar;
pub mod zone;
