//! What the rules between flags read, and where they record their findings.
//!
//! A rule continues after an error, so that all errors are found. The caller must check `errors`
//! before it uses the result. The rules are in `resolve` and the `*_flags` modules.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use callboard_config::ServerCertificate;
use callboard_os::env::ProcessEnv;
use callboard_os::program_name::ProgramName;

use super::flags::values::ListenAddress;
use super::flags::{FlagValues, NodeFlags};
use super::usage_errors::UsageErrors;

/// One command line, and what has been found in it.
pub struct FlagReader<'a> {
    /// The valid values. A flag with a blank or an invalid value is absent here.
    pub flags: &'a NodeFlags,
    /// The texts as they were given, for messages, and for rules about the mere presence of a flag.
    pub given: &'a FlagValues,
    pub env: &'a ProcessEnv,
    pub program: ProgramName,
    pub errors: UsageErrors,
    /// Warnings to log once logging has started.
    pub notices: Vec<String>,
    /// Informational messages to log once logging has started.
    pub remarks: Vec<String>,
}

impl FlagReader<'_> {
    /// Parses the values, and applies `rules` to them. Returns their result with all errors.
    pub fn apply<T>(
        given: &FlagValues,
        env: &ProcessEnv,
        program: ProgramName,
        rules: impl FnOnce(&mut FlagReader<'_>) -> T,
    ) -> (T, UsageErrors) {
        let (flags, errors) = given.parse();
        let mut reader = FlagReader {
            flags: &flags,
            given,
            env,
            program,
            errors,
            notices: Vec::new(),
            remarks: Vec::new(),
        };
        (rules(&mut reader), reader.errors)
    }

    /// Records that the value of a flag does not fit the other flags.
    pub fn reject(&mut self, flag: &str, problem: &str) {
        let value = self.given.text(flag).unwrap_or_default();
        self.errors.add(format!("--{flag} {value}"), problem);
    }

    /// Rejects each of these flags that is given. The error leaves out its value, which may be a
    /// secret.
    pub fn reject_given(&mut self, flags: &[&str], problem: &str) {
        for flag in flags.iter().filter(|flag| self.given.has(flag)) {
            self.errors.add(format!("--{flag}"), problem);
        }
    }

    /// Rejects each of these flags that has an empty value. Most often a script has failed to fill
    /// a variable, and the default would select other data or remove a protection.
    pub fn reject_blank(&mut self, flags: &[&str]) {
        for flag in flags.iter().filter(|flag| self.given.is_blank(flag)) {
            self.errors.add(
                format!("--{flag}"),
                "empty: give a value, or leave the flag out",
            );
        }
    }

    /// Pairs the values of `--PREFIX-cert` and `--PREFIX-key`, each of which needs the other.
    pub fn certificate(
        &mut self,
        prefix: &str,
        files: [&Option<PathBuf>; 2],
    ) -> Option<ServerCertificate> {
        let (given, missing) = match files.map(Option::clone) {
            [Some(chain), Some(key)] => return Some(ServerCertificate { chain, key }),
            [None, None] => return None,
            [Some(_), None] => ("cert", "key"),
            [None, Some(_)] => ("key", "cert"),
        };
        self.errors.add(
            format!("--{prefix}-{given}"),
            format!("needs --{prefix}-{missing}, too"),
        );
        None
    }
}

/// Returns the addresses to bind for the values of a flag, or `None` if it has none.
pub fn addresses(values: &[ListenAddress]) -> Option<Vec<IpAddr>> {
    let mut addresses = values.concat();
    let mut seen = BTreeSet::new();
    addresses.retain(|ip| seen.insert(*ip));

    // A wildcard address includes all others of its family, and these could then not be bound.
    let wildcard = |ip: IpAddr| match ip {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    addresses.retain(|ip| *ip == wildcard(*ip) || !seen.contains(&wildcard(*ip)));

    (!addresses.is_empty()).then_some(addresses)
}

/// Returns the number if it is above 0. In Dapr's command lines, all others stand for the default.
pub fn positive<T: TryFrom<i64>>(number: Option<i64>) -> Option<T> {
    number.filter(|number| *number > 0)?.try_into().ok()
}
