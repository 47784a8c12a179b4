//! The parts from which a block builds the matcher of its HTTP routes.

use std::borrow::Cow;

use callboard_http::escaping::{UnescapeError, path_unescape};
use callboard_util::parse::any_byte;
use http::Method;

/// The first segment of a path of the Dapr API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiVersion {
    /// `/v1.0`
    Stable,
    /// `/v1.0-alpha1`
    Alpha1,
    /// `/v1.0-alpha2`
    Alpha2,
    /// `/v1.0-beta1`
    Beta1,
}

impl ApiVersion {
    /// Splits a path into its version and the part after the following slash.
    pub fn split(path: &str) -> Option<(Self, &str)> {
        let (suffix, rest) = path.strip_prefix("/v1.0")?.split_once('/')?;
        let version = match suffix {
            "" => Self::Stable,
            "-alpha1" => Self::Alpha1,
            "-alpha2" => Self::Alpha2,
            "-beta1" => Self::Beta1,
            _ => return None,
        };
        Some((version, rest))
    }
}

/// An HTTP method, as most routes of Dapr distinguish them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteVerb {
    /// `GET`
    Get,
    /// `POST` or `PUT`
    Write,
    /// `DELETE`
    Delete,
    /// Any other method.
    Other,
}

impl RouteVerb {
    /// Classifies `method`.
    pub fn from_method(method: &Method) -> Self {
        match *method {
            Method::GET => Self::Get,
            Method::POST | Method::PUT => Self::Write,
            Method::DELETE => Self::Delete,
            _ => Self::Other,
        }
    }
}

/// A parameter of the path has an invalid escape.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("failed to unescape request parameter \"{parameter}\". Error: {cause}")]
pub struct RouteError {
    /// Dapr's name for the parameter.
    pub parameter: &'static str,
    /// The invalid escape.
    pub cause: UnescapeError,
}

/// Percent-decodes the `segment` that holds `parameter`. A `+` stays a plus.
///
/// # Errors
///
/// The segment has an invalid escape.
pub fn unescape<'a>(parameter: &'static str, segment: &'a str) -> Result<Cow<'a, str>, RouteError> {
    path_unescape(segment).map_err(|cause| RouteError { parameter, cause })
}

/// Strips `prefix` from an uncleaned path in which `name_count` names precede a key.
///
/// Returns `None` if a name is `.` or `..`, because such a path must be cleaned before it is
/// matched.
#[inline]
pub fn strip_keyed_prefix<'a>(path: &'a str, prefix: &str, name_count: usize) -> Option<&'a str> {
    let rest = path.strip_prefix(prefix)?;
    let mut names = rest.split('/').take(name_count);
    let has_dot_segment = any_byte(rest.as_bytes(), |byte| byte == b'.')
        && names.any(|name| matches!(name, "." | ".."));
    (!has_dot_segment).then_some(rest)
}
