//! Reads and checks the flags of continuous backups, so that a wrong destination or key stops the
//! start instead of leaving the user without backups.

use std::path::PathBuf;
use std::time::Duration;

use callboard_backup::continuous_backup::ContinuousBackup;
use callboard_backup::{BackupUrl, KEY_VARIABLE, SECRETS};
use callboard_config::BackupConfig;

use super::flag_reader::FlagReader;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const WEEK: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Reads the backup flags. Returns `None` if the node makes no backups.
///
/// A wrong URL or key is an error, so this reads the key's file.
pub fn read(reader: &mut FlagReader<'_>) -> Option<BackupConfig> {
    reader.reject_blank(&["backup-to", "backup-key-file"]);

    let flags = &reader.flags.storage;
    let Some(url) = flags.backup_to.clone() else {
        for flag in ["backup-every", "backup-keep"] {
            if reader.given.has(flag) {
                reader.reject(flag, "it has no effect without --backup-to");
            }
        }
        return None;
    };
    for name in [KEY_VARIABLE, "CALLBOARD_BACKUP_KEY_FILE"] {
        if reader.env.is_blank(name) {
            reader
                .errors
                .add(name, "empty: give a value, or remove the variable");
        }
    }

    let location = BackupUrl::parse(&url).ok();
    let variables = reader.env.names().filter(|name| {
        location
            .as_ref()
            .is_some_and(|location| location.reads_variable(name))
    });
    let config = BackupConfig {
        directory: location
            .as_ref()
            .and_then(|location| location.directory().map(PathBuf::from)),
        variables: variables.map(str::to_owned).collect(),
        url,
        interval: flags.backup_every.unwrap_or(DAY),
        retention: flags.backup_keep.unwrap_or(WEEK),
        key_file: flags.backup_key_file.clone(),
        key: reader.env.get(KEY_VARIABLE).map(str::to_owned),
    };

    let has_key = config.key_file.is_some() || config.key.is_some();
    if !has_key && !flags.backup_without_secrets {
        let problem = format!(
            "give --backup-key-file, with a key from `openssl rand -base64 32`. Or give \
             --backup-without-secrets, to leave out {SECRETS}"
        );
        reader.errors.add("--backup-to", problem);
    }
    if let Err(error) = ContinuousBackup::open(&config) {
        // The message leaves out the value, because the URL may contain a secret.
        reader.errors.add("--backup-to", error.to_string());
    }
    Some(config)
}

/// Rejects all settings of backups, because this node is an enrolled gateway. It may not read the
/// data of the cluster, and must not hold the key of its backups.
pub fn reject_for_enrolled(reader: &mut FlagReader<'_>) {
    const PROBLEM: &str = "an enrolled gateway makes no backups: give this to the storage nodes";

    reader.reject_given(
        &[
            "backup-to",
            "backup-every",
            "backup-keep",
            "backup-key-file",
        ],
        PROBLEM,
    );
    if reader.env.get(KEY_VARIABLE).is_some() {
        reader.errors.add(KEY_VARIABLE, PROBLEM);
    }
}

#[cfg(test)]
mod tests {
    use callboard_os::env::ProcessEnv;
    use callboard_os::program_name::ProgramName;

    use super::*;
    use crate::cli::flags::FlagValues;

    fn read_flags(flags: &[(&'static str, &str)]) -> Result<Option<BackupConfig>, String> {
        let (mut given, env) = (
            FlagValues::default(),
            ProcessEnv::from([("NAMESPACE", "default")]),
        );
        flags
            .iter()
            .for_each(|(name, value)| given.set(name, *value));
        let (config, errors) = FlagReader::apply(&given, &env, ProgramName::Callboard, read);
        if errors.is_empty() {
            Ok(config)
        } else {
            Err(errors.to_string())
        }
    }

    #[test]
    fn a_backup_that_could_not_work_stops_the_start() {
        let to = ("backup-to", "/backups");
        assert_eq!(read_flags(&[]), Ok(None));
        assert!(read_flags(&[to]).unwrap_err().contains("--backup-key-file"));
        let keyless = ("backup-without-secrets", "true");
        assert_eq!(
            read_flags(&[to, keyless])
                .unwrap()
                .map(|config| (config.interval, config.retention)),
            Some((DAY, WEEK))
        );
        for flags in [
            &[("backup-to", ""), keyless][..],
            &[("backup-to", "ftp://user:s3cret@host/backups"), keyless],
            &[("backup-keep", "1h")],
            &[to, keyless, ("backup-every", "0s")],
            &[to, ("backup-key-file", "")],
            &[to, ("backup-key-file", "/no/such/key")],
        ] {
            assert!(
                !read_flags(flags).unwrap_err().contains("s3cret"),
                "{flags:?}"
            );
        }
    }

    #[test]
    fn an_enrolled_gateway_takes_no_setting_of_backups() {
        let errors = |flags: &FlagValues, variable| {
            let env = ProcessEnv::from([(variable, "s3cret")]);
            let ((), errors) =
                FlagReader::apply(flags, &env, ProgramName::Callboard, reject_for_enrolled);
            (!errors.is_empty()).then(|| errors.to_string())
        };
        assert_eq!(errors(&FlagValues::default(), "NAMESPACE"), None);
        assert!(errors(&FlagValues::default(), KEY_VARIABLE).is_some());

        for (flag, value) in [
            ("backup-to", "s3cret"),
            ("backup-every", "7h"),
            ("backup-keep", "7h"),
            ("backup-key-file", "s3cret"),
        ] {
            let mut flags = FlagValues::default();
            flags.set(flag, value);
            let text = errors(&flags, "NAMESPACE").unwrap();
            assert!(text.contains(flag) && !text.contains(value), "{text}");
        }
    }
}
