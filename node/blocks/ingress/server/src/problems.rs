//! The kinds of problems of the ingress. Each has a row in `deploy/docs/problems.md`.

callboard_base::problem_kinds! {
    /// An ingress refuses all requests.
    INGRESS_DOWN = critical("ingress-down", 100);
    /// An ingress cannot serve a bundle, a route or a change, or lacks a secret or a certificate.
    INGRESS_DEGRADED = warning("ingress-degraded", 300);
}
