//! The checks that the declarations of this crate's calls share.
//!
//! An enrolled ingress runs no workflows, so it passes none of them.

use callboard_types::GatewayIdentity;

/// Whether `sender` is a sidecar of any app of this namespace.
pub(crate) fn is_sidecar_in(sender: &GatewayIdentity, namespace: &str) -> bool {
    !sender.is_ingress() && sender.is_in(namespace)
}

/// Whether `sender` is a sidecar of this app.
pub(crate) fn is_sidecar_of(sender: &GatewayIdentity, namespace: &str, app: &str) -> bool {
    !sender.is_ingress() && sender.is_app(namespace, app)
}

#[cfg(test)]
pub(crate) mod tests {
    use callboard_types::{GatewayRole, ProofId};

    use super::*;

    /// The sidecar of the app `blog` in the namespace `dev`.
    pub fn dev_blog() -> GatewayIdentity {
        GatewayIdentity {
            role: GatewayRole::Sidecar,
            namespace: "dev".to_owned(),
            app_id: "blog".to_owned(),
            proof: ProofId(1),
        }
    }

    /// Checks that a rule allows the sidecar of `dev/blog` to name only that app.
    pub fn assert_only_own_app(allows: impl Fn(String, String, &GatewayIdentity) -> bool) {
        let apps = [("dev", "blog"), ("dev", "shop"), ("prod", "blog")];
        let allowed =
            apps.map(|(namespace, app)| allows(namespace.into(), app.into(), &dev_blog()));
        assert_eq!(allowed, [true, false, false]);
    }

    #[test]
    fn an_ingress_is_no_sidecar_of_its_namespace_or_its_app() {
        let ingress = GatewayIdentity {
            role: GatewayRole::Ingress,
            ..dev_blog()
        };

        assert!(is_sidecar_in(&dev_blog(), "dev"));
        assert!(!is_sidecar_in(&ingress, "dev"));
        assert!(is_sidecar_of(&dev_blog(), "dev", "blog"));
        assert!(!is_sidecar_of(&ingress, "dev", "blog"));
    }
}
