//! The fuzz bodies. Each passes arbitrary bytes to a decoder of external input, and checks the result.
//!
//! Seeds are in `seeds/<name>/`. `make test` runs each body with its seeds and mutations of them
//! (`tests/suites/fuzz.rs`); `make fuzz` is guided by coverage. Tests of the crates also use their own bodies.

mod bench;
mod engine;
mod ingress;
mod node;
mod raft;
mod registry;
mod storage;
mod workflow;

pub use bench::*;
pub use engine::*;
pub use ingress::*;
pub use node::*;
pub use raft::*;
pub use registry::*;
pub use storage::*;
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
            engine_quantity,
            engine_duration,
            engine_schedule,
            engine_reminder,
            engine_timer,
            engine_actor_config,
            engine_json,
            engine_names,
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
