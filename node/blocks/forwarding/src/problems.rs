//! The kinds of problems of forwarding. Each has a row in `deploy/docs/problems.md`.

callboard_base::problem_kinds! {
    /// The daprd of `--forward-to` does not respond, refuses the token, sends calls back, or reports
    /// that a Component has failed.
    FORWARDING_FAILED = warning("forwarding-failed", 325);
    /// That daprd has other Components or another app than the node expects, or runs actors or jobs.
    FORWARDING_MISMATCH = warning("forwarding-mismatch", 326).mergeable();
}
