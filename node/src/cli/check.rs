//! `run --check`: finds the errors that would stop a start, without starting anything, and
//! reports all of them together.
//!
//! Checks the flags, the log filter, the resource and configuration files, the proxies of the HTTP
//! ingress, and whether the data directory could be used. Creates, locks, binds and sends nothing,
//! so a check may run while its node runs. Does not check ports and the app, because they may be
//! different when the node starts.

use std::io::Write;
use std::path::PathBuf;

use callboard_cluster::keyring::TOKEN_FILE;
use callboard_config::Config;
use callboard_http::server::tls;
use callboard_ingress_server::follow;
use callboard_os::data_dir;
use callboard_resources::Error as ResourceError;

use super::cluster_flags::names_other_machine;
use super::logging;
use super::resolve::NodeLaunch;
use super::usage_errors::UsageErrors;
use crate::boot::exposure;

/// Whether the node would join other machines with mTLS, but has no credential for that.
fn lacks_join_token(launch: &NodeLaunch) -> bool {
    let mtls = &launch.config.mtls;
    let has_file = |directory: &PathBuf| directory.join(TOKEN_FILE).is_file();
    mtls.enabled
        && names_other_machine(&launch.config.join)
        && !mtls.has_credential()
        && !launch.data.candidates().iter().any(has_file)
}

/// Runs all checks. Prints `ok` and returns exit code 0 if they find no error.
///
/// # Errors
///
/// The `errors` of the command line, and all that this check finds.
pub fn run(launch: &NodeLaunch, mut errors: UsageErrors) -> Result<u8, UsageErrors> {
    match logging::init(&launch.log) {
        Ok(()) => super::startup::log_notices(launch),
        Err(error) => errors.add_error(error),
    }

    // With a wrong flag this could check the wrong directory.
    if errors.is_empty()
        && let Err(error) = data_dir::check(&launch.data, &launch.config.cluster)
    {
        errors.add_error(error);
    }
    if errors.is_empty()
        && let Err(error) = super::earlier_data::check(&launch.data, &launch.config)
    {
        errors.add_error(error);
    }
    if lacks_join_token(launch) {
        let remedy = "a node needs it to reach other machines; see `callboard help mtls`, or give \
                      --enable-mtls=false";
        errors.add("CALLBOARD_JOIN_TOKEN", remedy);
    }
    if let Some(child) = launch.child.as_ref().filter(|child| child.is_missing()) {
        errors.add(child.program.to_string_lossy(), "there is no such program");
    }

    for (flags, certificate) in [
        ("--api-tls-cert, --api-tls-key", &launch.config.api_tls),
        (
            "--registry-tls-cert, --registry-tls-key",
            &launch.config.registry.tls,
        ),
    ] {
        if let Some(error) = certificate
            .as_ref()
            .and_then(|certificate| tls::check(certificate).err())
        {
            errors.add(flags, error.to_string());
        }
    }

    let ignored = check_resources(launch, &mut errors);
    for problem in follow::problems(&launch.config.ingress) {
        errors.add(problem.subject, problem.reason);
    }
    if errors.is_empty()
        && let Err(error) = crate::boot::read_trace_settings(&launch.config)
    {
        errors.add_error(error);
    }

    if !errors.is_empty() {
        return Err(errors);
    }

    print_checklist(launch);
    // If stdout is closed, the exit code still gives the result.
    let _ = match ignored {
        0 => writeln!(std::io::stdout(), "ok"),
        count => {
            writeln!(
                std::io::stdout(),
                "ok, but {count} resources or parts of them have no effect, as the log says"
            )
        }
    };
    Ok(0)
}

/// Prints the security checklist to stderr, without effect on the exit code. It is skipped where no
/// token is needed, as on a laptop.
fn print_checklist(launch: &NodeLaunch) {
    if launch.config.wants_operator_token() {
        let items = exposure::checklist(&launch.config, &launch.data).join("\n  ");
        let _ = writeln!(
            std::io::stderr(),
            "The checklist of `callboard help security`:\n  {items}"
        );
    }
}

/// Checks all resources together. If that fails, checks each directory and file separately, because
/// reading stops at the first error. Returns how many have no effect.
fn check_resources(launch: &NodeLaunch, usage_errors: &mut UsageErrors) -> usize {
    let config = &launch.config;
    let first_error = match crate::boot::resource_source(config).check() {
        Ok(report) => {
            for fault in report.faults {
                usage_errors.add(fault.subject, fault.reason);
            }
            // Only a node can ask the cluster which Components have data, so use its record.
            let directories = launch.data.candidates();
            let settled: Vec<_> = directories
                .iter()
                .flat_map(|path| callboard_cluster::import_mark::settled_components(path))
                .collect();
            for component in &report.unchosen {
                if !settled.contains(&component.name) {
                    usage_errors.add_error(component.clone());
                }
            }
            crate::boot::redis_warning::check(&report.redis_stores, &config.namespace, &settled);
            return report.ignored;
        }
        Err(first_error) => first_error,
    };

    let load_error = |resources: &[PathBuf], configurations: &[PathBuf]| {
        let config = Config {
            resources: resources.to_vec(),
            configurations: configurations.to_vec(),
            ..config.clone()
        };
        // A pipeline has its middleware only when all files are read together, so `WithoutEffect`
        // means nothing here.
        let error = crate::boot::resource_source(&config).load().err();
        error.filter(|error| !matches!(error, ResourceError::WithoutEffect(_)))
    };

    let directories = config
        .resources
        .chunks(1)
        .filter_map(|directory| load_error(directory, &[]));
    let files = config
        .configurations
        .chunks(1)
        .filter_map(|file| load_error(&[], file));
    let mut errors: Vec<ResourceError> = directories.chain(files).collect();
    if errors.is_empty() {
        // Only reading them together shows a conflict between two directories.
        errors.push(first_error);
    }

    for error in errors {
        match error {
            // No single flag is at fault.
            ResourceError::Duplicate { .. } => usage_errors.add("start", error.to_string()),
            ResourceError::Read { .. }
            | ResourceError::Configuration { .. }
            | ResourceError::WithoutEffect(_) => usage_errors.add_error(error),
        }
    }
    0
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use callboard_os::env::ProcessEnv;
    use callboard_os::program_name::ProgramName;

    use super::*;
    use crate::cli::flags::FlagValues;
    use crate::cli::resolve;

    fn checked(flags: &[(&'static str, &Path)]) -> Result<u8, UsageErrors> {
        let mut given = FlagValues::default();
        for (flag, value) in flags {
            given.set(flag, value.to_string_lossy());
        }
        let (launch, errors) = resolve::resolve_lenient(
            given,
            &ProcessEnv::from([("HOME", "/tmp")]),
            ProgramName::Callboard,
            None,
        );
        run(&launch, errors)
    }

    const ENDPOINT: &str = "apiVersion: dapr.io/v1alpha1\nkind: HTTPEndpoint\nmetadata:\n  name: other\n\
                            spec:\n  baseUrl: http://other.example\n";

    #[test]
    fn an_ignored_resource_is_a_mistake() {
        let directory = tempfile::tempdir().unwrap();
        let resiliency = |spec: &str| {
            format!(
                "apiVersion: dapr.io/v1alpha1\nkind: Resiliency\nmetadata:\n  name: r\nspec:\n{spec}"
            )
        };
        for (spec, what) in [
            (
                "  policies:\n    retries:\n      often:\n        policy: linear\n",
                "linear",
            ),
            (
                "  targets:\n    apps:\n      shop:\n        retry: often\n",
                "often",
            ),
        ] {
            fs::write(directory.path().join("r.yaml"), resiliency(spec)).unwrap();
            let errors = checked(&[("resources-path", directory.path())])
                .unwrap_err()
                .to_string();
            assert!(errors.contains(what), "{errors}");
        }
    }

    #[test]
    fn a_valid_start_is_ok_and_the_check_creates_nothing() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("one.yaml"), ENDPOINT).unwrap();
        let data = dir.path().join("data");
        assert_eq!(
            checked(&[("data-dir", &data), ("resources-path", dir.path())]),
            Ok(0)
        );
        assert!(!data.exists());
    }

    #[test]
    fn mistakes_of_all_kinds_are_reported_together() {
        let dir = tempfile::tempdir().unwrap();
        let (file, none) = (dir.path().join("file"), dir.path().join("none"));
        fs::write(&file, "kind: [").unwrap();
        let found = checked(&[
            ("resources-path", &none),
            ("config", &file),
            ("config", &none),
            ("data-dir", &file),
        ]);
        let found = found.unwrap_err();
        let lines: Vec<String> = found.iter().map(ToString::to_string).collect();
        assert_eq!(lines.len(), 4, "{lines:#?}");
        for (line, path) in lines.iter().zip([&file, &none, &file, &none]) {
            assert!(
                line.contains(&path.display().to_string()),
                "{path:?} is not in {line}"
            );
        }
        let found = checked(&[
            ("app-port", Path::new("x")),
            ("resources-path", &none),
            ("data-dir", &file),
        ]);
        assert_eq!(
            found.unwrap_err().iter().count(),
            2,
            "with wrong flags the data directory is not checked"
        );
    }

    #[test]
    fn a_resource_that_is_defined_in_two_folders_is_a_mistake() {
        let dir = tempfile::tempdir().unwrap();
        let directories = ["a", "b"].map(|name| dir.path().join(name));
        for directory in &directories {
            fs::create_dir(directory).unwrap();
            fs::write(directory.join("one.yaml"), ENDPOINT).unwrap();
        }
        let data = dir.path().join("data");
        let flags = [
            ("resources-path", &*directories[0]),
            ("resources-path", &*directories[1]),
            ("data-dir", &*data),
        ];
        let found = checked(&flags).unwrap_err().to_string();
        assert!(found.contains("defined twice"), "{found}");
    }
}
