//! Reads the secrets that the ingress's environment file names: files and environment variables of
//! this node.
//!
//! A proxy can send such a value to any client. So an environment must not name the node's own
//! tokens and keys.

use std::io::Read;
use std::path::Path;

use callboard_ingress_core::secret::SecretSource;
use callboard_os::env::ProcessEnv;
use callboard_os::own_files::OwnFiles;

use super::environment::{LoadedEnvironment, check_source};
use super::error::SourceProblem;

/// The maximum size of a file with a secret. A trust store may have many certificates.
const MAX_SECRET_BYTES: u64 = 1 << 20;

/// The variables and files of this node, without those that an environment may not read.
#[derive(Clone)]
pub(crate) struct NodeSecrets {
    variables: ProcessEnv,
    own_files: OwnFiles,
}

impl NodeSecrets {
    pub fn from_process(own_files: OwnFiles) -> Self {
        Self {
            variables: ProcessEnv::from_process(),
            own_files,
        }
    }

    /// Reads all named secrets again. One that cannot be read has no value afterwards: removing a
    /// file revokes a key.
    pub fn reload_into(&self, environment: &mut LoadedEnvironment) {
        environment.missing_secrets.clear();
        for (source, text) in environment.settings.named_secrets() {
            let result = self.read(source);
            if let Err(reason) = &result {
                environment
                    .missing_secrets
                    .push(SourceProblem::new(source, reason));
            }
            *text = result.ok();
        }
    }

    fn read(&self, source: &SecretSource) -> Result<String, String> {
        check_source(source)?;

        let text = match source {
            SecretSource::Env(name) => self
                .variables
                .get(name)
                .ok_or("it is not set, or empty")?
                .to_owned(),
            SecretSource::File(path) => self
                .read_file(Path::new(path))
                .map_err(|error| error.to_string())?,
        };

        if text.is_empty() {
            Err("it is empty".to_owned())
        } else {
            Ok(text)
        }
    }

    /// Reads a file, and trims the trailing line breaks, which editors and `echo` add.
    fn read_file(&self, path: &Path) -> std::io::Result<String> {
        // Check the type first, because opening a pipe could block forever.
        let metadata = path.metadata()?;
        if !metadata.is_file() || metadata.len() > MAX_SECRET_BYTES {
            return Err(std::io::Error::other(format!(
                "it is no regular file of at most {} MiB",
                MAX_SECRET_BYTES >> 20
            )));
        }

        let mut bytes = Vec::new();
        let file = self.own_files.open(path)?;
        file.take(MAX_SECRET_BYTES).read_to_end(&mut bytes)?;
        let text = callboard_util::text::decode(&bytes)?;
        Ok(text.trim_end_matches(['\n', '\r']).to_owned())
    }
}

#[cfg(test)]
mod tests {
    use callboard_os::own_files::REFUSAL_REASON;

    use super::*;

    #[test]
    fn an_environment_reads_files_and_variables_but_not_those_of_the_node() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        std::fs::create_dir(at("data")).unwrap();
        for (name, text) in [
            ("data/token", "s3cret"),
            ("database", "from a file\r\n"),
            ("empty", "\n"),
        ] {
            std::fs::write(at(name), text).unwrap();
        }
        std::os::unix::fs::symlink(at("data/token"), at("link")).unwrap();
        std::os::unix::fs::symlink("/proc/self/environ", at("variables")).unwrap();
        let variables =
            ProcessEnv::from([("KEY", "from a variable"), ("DAPR_API_TOKEN", "s3cret")]);
        let secrets = NodeSecrets {
            variables,
            own_files: OwnFiles {
                secrets: vec![at("data")],
                ..OwnFiles::default()
            },
        };
        let file = |name: &str| secrets.read(&SecretSource::File(at(name).display().to_string()));
        let variable = |name: &str| secrets.read(&SecretSource::Env(name.to_owned()));
        assert_eq!(file("database").unwrap(), "from a file");
        assert_eq!(variable("KEY").unwrap(), "from a variable");
        for own in ["data/token", "data/../data/token", "link", "variables"] {
            assert_eq!(file(own).unwrap_err(), REFUSAL_REASON, "{own}");
        }
        assert_eq!(variable("DAPR_API_TOKEN").unwrap_err(), REFUSAL_REASON);
        for missing in ["empty", "none", ".", "/dev/zero"] {
            assert!(file(missing).is_err(), "{missing}");
        }
        assert!(variable("NONE").is_err());
    }

    #[test]
    fn an_environment_that_names_a_token_of_the_node_is_invalid() {
        for source in [
            "env: APP_API_TOKEN",
            "env: CALLBOARD_JOIN_TOKEN",
            "file: /proc/1/environ",
            "file: data/token",
        ] {
            let text = format!("apiKeys: [{{key: {{{source}}}}}]");
            assert!(
                LoadedEnvironment::parse(&text, "", None).is_err(),
                "{source}"
            );
        }
        assert!(
            LoadedEnvironment::parse("apiKeys: [{key: {file: /not/on/this/node}}]", "", None)
                .is_ok()
        );
    }
}
