//! The entry point, which runs a measurement, the echo app, the plain proxy, or the supervisor of
//! these processes.

use std::ffi::OsString;
use std::process::ExitCode;

use callboard_os::env::ProcessEnv;
use callboard_os::supervisor;
use clap::Parser;

use crate::args::BenchArgs;
use crate::{
    app, cost, dapr_api, ingress, plain_proxy, pubsub, registry, scaling, table, workflow,
};

/// Runs the subcommand given on the command line, and returns the exit code of the process.
pub fn main() -> ExitCode {
    let argv: Vec<OsString> = std::env::args_os().collect();
    let env = ProcessEnv::from_process();

    // Clap skips its first argument as the program's name. Here that is the subcommand.
    let subcommand_args = argv.iter().skip(1);
    let result = match argv.get(1).and_then(|arg| arg.to_str()) {
        Some(supervisor::SUBCOMMAND) => return supervisor::main(subcommand_args.skip(1).cloned()),
        Some(app::SUBCOMMAND) => {
            return exit_code(
                "echo",
                app::run(app::EchoOptions::parse_from(subcommand_args)).map(|()| 0),
            );
        }
        Some(plain_proxy::SUBCOMMAND) => {
            plain_proxy::run(plain_proxy::PlainProxyArgs::parse_from(subcommand_args)).map(|()| 0)
        }
        Some(table::SUBCOMMAND) => {
            table::run(&table::TableBenchArgs::parse_from(subcommand_args), &env)
        }
        Some(cost::SUBCOMMAND) => {
            cost::run(&cost::CostBenchArgs::parse_from(subcommand_args), &env)
        }
        Some(scaling::SUBCOMMAND) => scaling::run(
            &scaling::ScalingBenchArgs::parse_from(subcommand_args),
            &env,
        ),
        Some(registry::SUBCOMMAND) => registry::run(
            &registry::RegistryBenchArgs::parse_from(subcommand_args),
            &env,
        ),
        Some(pubsub::SUBCOMMAND) => {
            pubsub::run(&pubsub::PubsubBenchArgs::parse_from(subcommand_args), &env)
        }
        Some(workflow::SUBCOMMAND) => workflow::run(
            &workflow::WorkflowBenchArgs::parse_from(subcommand_args),
            &env,
        ),
        Some(ingress::SUBCOMMAND) => ingress::run(
            &ingress::IngressBenchArgs::parse_from(subcommand_args),
            &env,
        ),
        Some(_) | None if table::is_implied_by(argv.get(1..).unwrap_or_default()) => {
            table::run(&table::TableBenchArgs::parse(), &env)
        }
        Some(_) | None => dapr_api::run(BenchArgs::parse(), &env),
    };

    exit_code("callboard-bench", result)
}

/// Prints the error, if there is one, after the name of the program.
fn exit_code(program: &str, result: anyhow::Result<u8>) -> ExitCode {
    match result {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("{program}: {error:#}");
            ExitCode::FAILURE
        }
    }
}
