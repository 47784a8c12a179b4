//! Where a node finds its Dapr resources, such as Components, and the settings of its traces: in
//! the files that its configuration names.

use callboard_config::Config;
use callboard_os::own_files::OwnFiles;
use callboard_resources::reload::ResourceSource;
use callboard_telemetry::traces::settings;
use callboard_telemetry::traces::settings::ExportSettings;

/// Returns the source from which the node loads its resources.
pub(crate) fn resource_source(config: &Config) -> ResourceSource {
    ResourceSource {
        directories: config.resources.clone(),
        configurations: config.configurations.clone(),
        has_config_flag: config.has_explicit_configuration,
        ignored_middleware: config.ignored_middleware.clone(),
        forwarded: config.forwarded_components().to_vec(),
        app_speaks_grpc: config
            .app
            .as_ref()
            .is_some_and(|app| app.protocol.is_grpc()),
        needs_default_store: config.default_store,
        confirms_built_in: config.confirms_built_in,
        confirms_built_in_broker: config.confirms_built_in_broker,
        app_id: config.app_id.clone(),
        namespace: std::env::var("NAMESPACE")
            .ok()
            .filter(|name| !name.is_empty()),
        env: |name| std::env::var(name).ok(),
        secrets: config.secrets.clone(),
        own_files: OwnFiles::from_config(config),
    }
}

/// Reads the destinations of traces. The list is empty if the node exports none.
pub(crate) fn read_trace_settings(config: &Config) -> anyhow::Result<Vec<ExportSettings>> {
    let env = |name: &str| std::env::var(name).ok();
    let spec = callboard_resources::tracing(&config.configurations, env)?;
    settings::resolve(&spec, env, &config.app_id, &config.node_name)
        .map_err(|error| anyhow::anyhow!("traces: {error}"))
}
