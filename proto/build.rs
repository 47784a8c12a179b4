//! Compiles the wire and disk definitions with protox: no `protoc` is needed.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

use prost::Message;
use prost_types::FileDescriptorSet;

/// Our own definitions, relative to `wire/`.
const OWN_PROTOS: &[&str] = &["disk.proto", "calls.proto", "peer.proto", "raft.proto"];
/// Definitions of other projects that we are compatible with, the two services of Dapr's API first.
const EXTERNAL_PROTOS: &[&str] = &[
    "dapr/proto/runtime/v1/dapr.proto",
    "taskhub/service.proto",
    "dapr/proto/runtime/v1/appcallback.proto",
    "google/rpc/status.proto",
    "google/rpc/error_details.proto",
    "otlp.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=wire");
    let descriptors = protox::compile(OWN_PROTOS.iter().chain(EXTERNAL_PROTOS), ["wire"])?;

    // The test of the field numbers reads this file.
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    // By reflection, clients see only the Dapr API.
    fs::write(
        out.join("dapr.bin"),
        protox::compile(&EXTERNAL_PROTOS[..2], ["wire"])?.encode_to_vec(),
    )?;
    fs::write(out.join("nesting.rs"), nesting_table(&descriptors))?;

    let mut config = prost_build::Config::new();
    config.bytes(["."]);
    config.enable_type_names();
    // Few turns bring an event or a key, and inline they would make every forwarded request larger
    // in memory.
    config.boxed(".callboard.calls.v1.Turn.event");
    config.boxed(".callboard.calls.v1.Turn.key");
    // Tags are stored, and the same tags must give the same bytes.
    config.btree_map(["tags"]);
    tonic_prost_build::configure().compile_fds_with_config(descriptors, config)?;
    Ok(())
}

/// Generates the source of the `NESTING` table in `src/fields.rs`: for each message type, which of
/// its fields are messages, and of which type.
fn nesting_table(descriptors: &FileDescriptorSet) -> String {
    let mut messages = BTreeMap::new();
    let mut scopes: Vec<_> = descriptors
        .file
        .iter()
        .map(|file| (file.package().to_owned(), &file.message_type))
        .collect();

    while let Some((scope, declared)) = scopes.pop() {
        for message in declared {
            let name = format!("{scope}.{}", message.name())
                .trim_start_matches('.')
                .to_owned();
            scopes.push((name.clone(), &message.nested_type));
            messages.insert(name, &message.field);
        }
    }

    let find_row = |name: &str| {
        messages
            .keys()
            .position(|candidate| candidate == name.trim_start_matches('.'))
    };
    let rows = messages.iter().map(|(name, fields)| {
        let nested = fields
            .iter()
            .filter_map(|field| Some((field.number(), find_row(field.type_name())?)));
        format!("({name:?}, &{:?})", nested.collect::<Vec<_>>())
    });
    format!("&[{}]", rows.collect::<Vec<_>>().join(",\n"))
}
