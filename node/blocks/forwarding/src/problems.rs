//! The kinds of problems of forwarding. Each has a row in `deploy/docs/problems.md`.

callboard_base::problem_kinds! {
    /// The daprd of `--forward-to` does not respond, refuses the token, or sends calls back.
    FORWARDING_FAILED = warning("forwarding-failed", 325);
}
