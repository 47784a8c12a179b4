//! The fuzz bodies. Each passes arbitrary bytes to a decoder of external input, and checks the
//! result.
//!
//! Seeds are in `seeds/<name>/`. `make test-all` runs each body with its seeds and mutations of
//! them (`tests/suites/fuzz.rs`); `make fuzz` is guided by coverage. Tests of the crates also use
//! their own bodies.

mod actors;
mod bench;
mod dapr;
mod ingress;
mod node;
mod raft;
mod registry;
mod storage;
mod util;
mod workflow;

pub use actors::*;
pub use bench::*;
pub use dapr::*;
pub use ingress::*;
pub use node::*;
pub use raft::*;
pub use registry::*;
pub use storage::*;
pub use util::*;
pub use workflow::*;

/// Passes the names of all bodies to the macro `$with`.
macro_rules! with_every_body {
    ($with:ident) => {
        $with! {
            storage_codec,
            storage_keyspace,
            raft_records,
            raft_snapshot,
            raft_apply,
            util_quantity,
            util_duration,
            dapr_schedule,
            dapr_reminder,
            actor_timer,
            dapr_actor_config,
            util_json,
            util_names,
            api_route,
            api_transaction,
            api_state,
            api_admin_query,
            server_connection,
            server_upgrade,
            invoke_target,
            invoke_method,
            invoke_headers,
            invoke_url,
            actor_calls,
            app_path,
            app_answer,
            app_events,
            grpc_frames,
            trace_context,
            activation_journal,
            resources,
            resources_trip,
            registry_requests,
            registry_accounts,
            registry_contract,
            registry_messages,
            nacos_messages,
            nacos_envelope,
            ingress_zip,
            ingress_policy,
            ingress_texts,
            cli_answer,
            cli_run_file,
            cli_import_lines,
            cli_import_values,
            backup_lines,
            backup_manifest,
            bench_head,
            workflow_answer,
        }
    };
}
