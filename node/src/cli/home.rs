//! `~/.dapr`: if the user names no resources or configuration, the files that `dapr init` creates
//! are used, as by Dapr's own launcher.
//!
//! The user has not named these files for this start and may have forgotten them. So a broken file
//! must neither prevent the start nor take away the default state store. Each broken file is
//! ignored with a warning. One line of the log names all resources that have no effect here, such
//! as secret stores of a cloud.
//!
//! Files that protect something are the exception: a Configuration with access rules, a default
//! store with encryption, and access policies for workflows. They count as if the user had named
//! them, so an error in them cannot remove the protection.

use std::path::PathBuf;

use callboard_config::Config;
use callboard_os::env::ProcessEnv;
use callboard_os::program_name::ProgramName;
use callboard_resources::ResourceFault;
use callboard_resources::reload::UsableFiles;

use super::resolve::NodeLaunch;
use crate::boot;

/// Adds the files in the user's home directory to the files that `launch` reads.
pub fn add_default_files(launch: &mut NodeLaunch, env: &ProcessEnv, program: ProgramName) {
    // Dapr's sidecar `daprd` reads only the files it is given.
    let reads_home = matches!(program, ProgramName::Callboard | ProgramName::Dapr);
    if !reads_home {
        return;
    }

    let home = env.get("HOME").map(PathBuf::from);
    let Some(home) = home.filter(|home| home.is_absolute()) else {
        return;
    };
    let dapr = home.join(".dapr");

    let file = dapr.join("config.yaml");
    if launch.config.configurations.is_empty() && file.is_file() {
        add_configuration(launch, file);
    }

    let directory = dapr.join("components");
    if launch.config.resources.is_empty() && directory.is_dir() {
        add_components(launch, directory);
    }
}

/// Uses the default Configuration, unless it is invalid and has no access rules.
fn add_configuration(launch: &mut NodeLaunch, file: PathBuf) {
    let config = &mut launch.config;
    // A file that cannot be read may have rules, too.
    let has_rules = callboard_resources::read_text(&file)
        .ok()
        .is_none_or(|text| callboard_resources::may_have_rules(&text));
    let candidate = Config {
        resources: Vec::new(),
        configurations: vec![file],
        ..config.clone()
    };

    if let Err(error) = check_configuration(&candidate)
        && !has_rules
    {
        launch
            .notices
            .push(format!("~/.dapr/config.yaml is not used: {error:#}"));
        return;
    }

    launch
        .implicit_files
        .extend(candidate.configurations.iter().cloned());
    config.configurations = candidate.configurations;
}

/// Uses the valid files of the default resource directory, or all of them if they protect
/// something.
fn add_components(launch: &mut NodeLaunch, directory: PathBuf) {
    let config = &mut launch.config;
    let candidate = Config {
        resources: vec![directory],
        ..config.clone()
    };
    let source = boot::resource_source(&candidate);
    if source.may_encrypt_default_store() || source.may_guard_workflows() {
        launch
            .implicit_files
            .extend(candidate.resources.iter().cloned());
        config.resources = candidate.resources;
        return;
    }

    match source.usable_files() {
        Ok(UsableFiles {
            files,
            faults,
            unsupported,
        }) => {
            launch.implicit_files.extend(files.iter().cloned());
            config.resources = files;
            config.default_store = true;
            for ResourceFault { subject, reason } in faults {
                launch
                    .notices
                    .push(format!("{subject} is not used: {reason}"));
            }
            if !unsupported.is_empty() {
                let names = unsupported.join(", ");
                launch.remarks.push(format!(
                    "~/.dapr/components has resources without effect here: {names}"
                ));
            }
        }
        Err(error) => launch
            .notices
            .push(format!("~/.dapr/components is not used: {error}")),
    }
}

/// Checks everything that a start reads from a Configuration.
fn check_configuration(config: &Config) -> anyhow::Result<()> {
    let env = |name: &str| std::env::var(name).ok();
    callboard_resources::metrics(&config.configurations, env)?;
    callboard_resources::trust_domain(&config.configurations, env)?;
    boot::read_trace_settings(config)?;
    boot::resource_source(config).check()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::cli::flags::FlagValues;
    use crate::cli::resolve;

    const CONFIGURATION: &str = "kind: Configuration\nmetadata: {name: daprConfig}\nspec:\n  tracing:\n    \
                                 samplingRate: \"1\"\n    zipkin: {endpointAddress: http://localhost:9411/api/v2/spans}\n";

    fn component(name: &str, kind: &str) -> String {
        format!(
            "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata:\n  name: {name}\nspec:\n  type: {kind}\n  version: v1\n  \
             metadata:\n  - name: redisHost\n    value: localhost:6379\n"
        )
    }

    /// A home directory with these files below `.dapr`.
    fn home(files: &[(&str, &str)]) -> tempfile::TempDir {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir_all(home.path().join(".dapr/components")).unwrap();
        for (name, text) in files {
            fs::write(home.path().join(".dapr").join(name), text).unwrap();
        }
        home
    }

    fn launch(home: &Path, program: ProgramName, flags: &[(&'static str, &str)]) -> NodeLaunch {
        let mut given = FlagValues::default();
        given.set("app-id", "shop");
        for (flag, value) in flags {
            given.set(flag, *value);
        }
        let env = ProcessEnv::from([("HOME", home.to_str().unwrap())]);
        let (mut launch, _) = resolve::resolve_lenient(given, &env, program, None);
        add_default_files(&mut launch, &env, program);
        launch
    }

    #[test]
    fn the_files_of_dapr_init_are_used_if_no_others_are_named() {
        let home = home(&[
            ("config.yaml", CONFIGURATION),
            (
                "components/statestore.yaml",
                &component("statestore", "state.redis"),
            ),
            (
                "components/pubsub.yaml",
                &component("pubsub", "pubsub.redis"),
            ),
            ("components/keys.yaml", &component("keys", "crypto.jwks")),
        ]);
        let dapr = home.path().join(".dapr");
        for program in [ProgramName::Callboard, ProgramName::Dapr] {
            let launch = launch(home.path(), program, &[]);
            assert_eq!(launch.config.configurations, [dapr.join("config.yaml")]);
            let used = ["components/pubsub.yaml", "components/statestore.yaml"]
                .map(|file| dapr.join(file));
            assert_eq!(launch.config.resources, used);
            assert_eq!(launch.notices, [""; 0]);
            assert!(
                launch.remarks.len() == 1 && launch.remarks[0].contains("crypto.jwks"),
                "{:?}",
                launch.remarks
            );
            assert_eq!(launch.implicit_files.len(), 3);
        }
        let named = launch(
            home.path(),
            ProgramName::Dapr,
            &[("config", "/c.yaml"), ("resources-path", "/r")],
        );
        assert_eq!(named.config.configurations, [Path::new("/c.yaml")]);
        assert_eq!(named.config.resources, [Path::new("/r")]);
        let daprd = launch(home.path(), ProgramName::Daprd, &[]);
        assert!(daprd.config.configurations.is_empty() && daprd.config.resources.is_empty());
    }

    #[test]
    fn unusable_files_in_the_home_directory_are_ignored_with_a_notice() {
        let store = component("statestore", "state.redis");
        for (named, files, used) in [
            ("config.yaml", vec![("config.yaml", "kind: [")], 0),
            (
                "config.yaml",
                vec![("config.yaml", "kind: Configuration\nspec: 7")],
                0,
            ),
            (
                "broken.yaml",
                vec![
                    ("components/broken.yaml", "type: state.redis ["),
                    ("components/s.yaml", &store),
                ],
                1,
            ),
            (
                "components",
                vec![("components/a.yaml", &store), ("components/b.yaml", &store)],
                0,
            ),
        ] {
            let home = home(&files);
            let launch = launch(home.path(), ProgramName::Dapr, &[]);
            assert!(launch.config.configurations.is_empty(), "{named}");
            assert_eq!(launch.config.resources.len(), used, "{named}");
            assert!(
                launch.notices.len() == 1 && launch.notices[0].contains(named),
                "{named}: {:?}",
                launch.notices
            );
        }
    }

    #[test]
    fn a_mistake_in_the_home_directory_removes_neither_rules_nor_encryption() {
        let rules = home(&[("config.yaml", "spec: {accessControl: {defaultAction: deny}")]);
        assert!(
            boot::resource_source(&launch(rules.path(), ProgramName::Dapr, &[]).config)
                .load()
                .is_err()
        );
        let store = component("statestore", "state.redis")
            + "  - {name: primaryEncryptionKey, value: short}\n";
        let stores = home(&[("components/s.yaml", store.as_str())]);
        assert!(
            boot::resource_source(&launch(stores.path(), ProgramName::Dapr, &[]).config)
                .load()
                .unwrap()
                .stores
                .is_empty()
        );
    }

    #[test]
    fn a_pipeline_in_the_home_directory_finds_its_middleware_there() {
        let pipeline =
            "spec: {httpPipeline: {handlers: [{name: limit, type: middleware.http.ratelimit}]}}";
        let limit =
            "kind: Component\nmetadata: {name: limit}\nspec: {type: middleware.http.ratelimit}";
        let home = home(&[("config.yaml", pipeline), ("components/limit.yaml", limit)]);
        let found = boot::resource_source(&launch(home.path(), ProgramName::Dapr, &[]).config)
            .load()
            .unwrap();
        assert!(!found.api_pipeline.is_empty());
    }

    /// In the order of the stores, with the default one at the end.
    #[test]
    fn there_is_a_default_state_store_whatever_the_home_directory_has() {
        let [usual, other, broker] = [
            ("statestore", "state.redis"),
            ("orders", "state.mysql"),
            ("pubsub", "pubsub.redis"),
        ]
        .map(|(name, kind)| component(name, kind));
        let mixed = format!("{broker}---\n{other}");
        for (files, stores) in [
            (vec![], vec!["statestore"]),
            (
                vec![("components/pubsub.yaml", &*broker)],
                vec!["statestore"],
            ),
            (
                vec![
                    ("components/a.yaml", &*usual),
                    ("components/b.yaml", &*other),
                ],
                vec!["statestore", "orders"],
            ),
            (
                vec![("components/a.yaml", &*other)],
                vec!["orders", "statestore"],
            ),
            (
                vec![("components/a.yaml", &*mixed)],
                vec!["orders", "statestore"],
            ),
        ] {
            let home = home(&files);
            if files.is_empty() {
                fs::remove_dir(home.path().join(".dapr/components")).unwrap();
            }
            let launch = launch(home.path(), ProgramName::Dapr, &[]);
            let found = boot::resource_source(&launch.config).load().unwrap();
            assert_eq!(
                found
                    .stores
                    .iter()
                    .map(|store| &*store.name)
                    .collect::<Vec<_>>(),
                stores,
                "{files:?}"
            );
            assert_eq!(launch.notices, [""; 0], "{files:?}");
        }
    }
}
