//! Reads single flags: turns text into typed values, or records an error.
//!
//! If a value is wrong, the reader returns the default and continues, so that all errors are
//! found. The caller must check `errors` before it uses the result.
//!
//! The reader knows kinds of values, not what a flag means. That is in `resolve` and the `*_flags`
//! modules.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::time::Duration;

use callboard_config::{PortChoice, ServerCertificate};
use callboard_os::env::ProcessEnv;
use callboard_os::program_name::ProgramName;
use callboard_util::parse::{duration, quantity};

use super::flags::FlagValues;
use super::usage_errors::UsageErrors;

/// The maximum length of a name in bytes. Names are part of paths and records.
pub const MAX_NAME_BYTES: usize = 128;

/// Reads the values of one command line.
pub struct FlagReader<'a> {
    pub flags: &'a FlagValues,
    pub env: &'a ProcessEnv,
    pub program: ProgramName,
    pub errors: UsageErrors,
    /// Warnings to log once logging has started.
    pub notices: Vec<String>,
    /// Informational messages to log once logging has started.
    pub remarks: Vec<String>,
}

impl<'a> FlagReader<'a> {
    pub fn new(flags: &'a FlagValues, env: &'a ProcessEnv, program: ProgramName) -> Self {
        Self {
            flags,
            env,
            program,
            errors: UsageErrors::default(),
            notices: Vec::new(),
            remarks: Vec::new(),
        }
    }

    /// Reads a name that becomes part of a path.
    pub fn name(&mut self, flag: &str, default: &str) -> String {
        if self.flags.is_blank(flag) {
            self.reject_blank(flag);
        }

        let name = self.flags.text(flag).unwrap_or(default).to_owned();
        if !name.is_empty() && path_safe(&name) != name {
            let problem = format!(
                "not a name: letters, digits, '-', '_' and '.', not starting with '.', at most \
                 {MAX_NAME_BYTES} bytes"
            );
            self.errors.add(format!("--{flag} {name:?}"), problem);
        }
        name
    }

    pub fn paths(&self, flag: &str) -> Vec<PathBuf> {
        self.flags
            .list(flag)
            .into_iter()
            .map(PathBuf::from)
            .collect()
    }

    /// Reads a port, or returns `None` if the flag is absent. `-1` and `0` mean any free port.
    pub fn port(&mut self, flag: &str) -> Option<PortChoice> {
        match self.flags.text(flag)?.parse::<i64>() {
            Ok(-1 | 0) => Some(PortChoice::preferred(0)),
            Ok(number @ 1..=65_535) => u16::try_from(number).ok().map(PortChoice::fixed),
            Ok(_) | Err(_) => {
                self.reject(
                    flag,
                    "not a port: give a number from 1 to 65535, or 0 for any free one",
                );
                None
            }
        }
    }

    /// Reads a list of IP addresses, or returns `None` if the flag is absent.
    pub fn addresses(&mut self, flag: &str) -> Option<Vec<IpAddr>> {
        let values = self.flags.list(flag);
        let mut addresses = Vec::new();
        for value in &values {
            let bare = value
                .strip_prefix('[')
                .and_then(|v| v.strip_suffix(']'))
                .unwrap_or(value);
            match bare.parse::<IpAddr>() {
                Ok(ip) => addresses.push(ip),
                Err(_) if bare.eq_ignore_ascii_case("localhost") => {
                    addresses.extend(callboard_config::loopback())
                }
                Err(_) => {
                    self.errors.add(
                        format!("--{flag} {value}"),
                        "not an IP address: write for example 127.0.0.1",
                    );
                }
            }
        }

        // Remove duplicates, keeping the order.
        let mut seen = BTreeSet::new();
        addresses.retain(|ip| seen.insert(*ip));
        // A wildcard address includes all others of its family, and these could then not be bound,
        // so they are dropped.
        let wildcard = |ip: IpAddr| match ip {
            IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        };
        addresses.retain(|ip| *ip == wildcard(*ip) || !seen.contains(&wildcard(*ip)));

        (!values.is_empty()).then_some(addresses)
    }

    /// Reads a size such as `4Mi`.
    pub fn size(&mut self, flag: &str, default: u64) -> u64 {
        let parse = |text: &str| {
            quantity::parse(text)
                .ok()
                .filter(|bytes| *bytes > 0)
                .ok_or(())
        };
        self.parse_with(
            flag,
            default,
            "not a size: write for example 4Mi or 500k",
            parse,
        )
    }

    /// Reads a size, or else the value of the `legacy` flag in units of `unit` bytes.
    pub fn size_or_legacy(&mut self, flag: &str, legacy: &str, unit: u64, default: u64) -> u64 {
        match self.flags.text(flag) {
            // The default, as in Dapr.
            Some("-1") => return default,
            Some(_) => return self.size(flag, default),
            None => {}
        }

        let number: i64 = self.number(legacy, -1);
        u64::try_from(number)
            .ok()
            .filter(|n| *n > 0)
            .map_or(default, |n| n.saturating_mul(unit))
    }

    /// Reads a duration such as `1m30s`.
    pub fn duration(&mut self, flag: &str, default: Duration) -> Duration {
        self.parse_with(
            flag,
            default,
            "not a duration: write for example 10s or 1m30s",
            duration::parse_go_duration,
        )
    }

    pub fn positive_duration(&mut self, flag: &str, default: Duration) -> Duration {
        let value = self.duration(flag, default);
        if value.is_zero() {
            self.reject(flag, "must be longer than 0s");
        }
        value
    }

    pub fn number<T: std::str::FromStr>(&mut self, flag: &str, default: T) -> T {
        self.parse_with(flag, default, "not a number this flag can take", str::parse)
    }

    /// Parses the value of a flag. If that fails, records `problem` and returns the default.
    fn parse_with<T, E>(
        &mut self,
        flag: &str,
        default: T,
        problem: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> T {
        match self.flags.text(flag).map(parse) {
            None => default,
            Some(Ok(value)) => value,
            Some(Err(_)) => {
                self.reject(flag, problem);
                default
            }
        }
    }

    pub fn switch(&mut self, flag: &str, default: bool) -> bool {
        match self.flags.text(flag).map(parse_bool) {
            None => default,
            Some(Some(value)) => value,
            Some(None) => {
                self.reject(flag, "write true or false");
                default
            }
        }
    }

    /// Records that a flag has an empty value. Using the default instead could select another
    /// node's app or data.
    pub fn reject_blank(&mut self, flag: &str) {
        self.errors.add(
            format!("--{flag}"),
            "empty: give a value, or leave the flag out",
        );
    }

    /// Reads the paths of a server's certificate. Each of the two flags needs the other.
    pub fn certificate(&mut self, chain_flag: &str, key_flag: &str) -> Option<ServerCertificate> {
        match [chain_flag, key_flag].map(|flag| self.flags.text(flag).map(PathBuf::from)) {
            [Some(chain), Some(key)] => return Some(ServerCertificate { chain, key }),
            [Some(_), None] => self.errors.add(
                format!("--{chain_flag}"),
                format!("needs --{key_flag}, too"),
            ),
            [None, Some(_)] => self.errors.add(
                format!("--{key_flag}"),
                format!("needs --{chain_flag}, too"),
            ),
            [None, None] => {}
        }
        None
    }

    /// Records that the value of a flag is invalid.
    pub fn reject(&mut self, flag: &str, problem: &str) {
        let value = self.flags.text(flag).unwrap_or_default();
        self.errors.add(format!("--{flag} {value}"), problem);
    }
}

/// Parses a boolean like Go's `strconv.ParseBool`.
fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Replaces the characters of `name` that the name of a directory should not have.
pub fn path_safe(name: &str) -> String {
    let safe = |(index, c): (usize, char)| match c {
        c if c.is_ascii_alphanumeric() || c == '-' || c == '_' => c,
        '.' if index > 0 => '.',
        _ => '_',
    };
    name.chars()
        .take(MAX_NAME_BYTES)
        .enumerate()
        .map(safe)
        .collect()
}
