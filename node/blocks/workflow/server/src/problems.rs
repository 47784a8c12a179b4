//! The kinds of problems of workflows. Each has a row in `deploy/docs/problems.md`.

callboard_base::problem_kinds! {
    /// The rows of a workflow instance cannot be decoded, or do not fit together.
    WORKFLOW_DAMAGED = critical("workflow-damaged", 110);
    /// A worker of workflows has not read or responded to its work.
    WORKER_FAILING = warning("worker-failing", 450);
    /// Workflow instances cannot continue with the code or the limits that their workers have.
    WORKFLOWS_STALLED = warning("workflows-stalled", 480);
    /// The workflow instances of an app fill its share of a node's memory, so further ones wait.
    WORKFLOWS_WITHOUT_MEMORY = warning("workflows-without-memory", 490);
    /// Workflow instances have work for an app that has no worker.
    WORKFLOWS_WITHOUT_WORKER = warning("workflows-without-worker", 500);
}
