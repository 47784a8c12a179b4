//! The parameters of a request's query string, and the cursors with which a client continues a listing.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use callboard_http::error::ApiError;
use callboard_http::escaping::query_unescape;
use serde_json::json;

/// The rows of a page if the request has no `limit`.
pub const PAGE: usize = 100;
/// The largest `limit` of a request.
pub const MAX_PAGE: usize = 1_000;

/// The decoded parameters. If a name occurs more than once, the last value counts.
pub struct QueryParameters(pub BTreeMap<String, String>);

impl QueryParameters {
    /// Parses the text after `?`. A name without `=` has an empty value.
    ///
    /// # Errors
    ///
    /// 400 if a name or a value has an invalid escape.
    pub fn parse(text: &str) -> Result<Self, ApiError> {
        let mut values = BTreeMap::new();
        for pair in text.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let decode = |text: &str| query_unescape(text).map(|text| text.into_owned()).map_err(ApiError::bad_request);
            values.insert(decode(name)?, decode(value)?);
        }
        Ok(Self(values))
    }

    /// All values of a parameter that may occur more than once, in their order.
    pub(crate) fn every(text: &str, name: &str) -> Result<Vec<String>, ApiError> {
        let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
        let values = pairs.filter(|(other, _)| *other == name).map(|(_, value)| query_unescape(value));
        values.map(|value| value.map(|text| text.into_owned()).map_err(ApiError::bad_request)).collect()
    }

    /// The value of a parameter. `None` if it is absent; an empty value is `Some`.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The value of a parameter. `None` if it is absent or empty.
    pub fn given(&self, name: &str) -> Option<&str> {
        self.get(name).filter(|value| !value.is_empty())
    }

    /// For a change in which a missing parameter means "all". A caller that sends a parameter that would be ignored has
    /// meant less than that.
    pub(crate) fn refuse_others(&self, known: &[&str]) -> Result<(), ApiError> {
        for (name, value) in &self.0 {
            if !known.contains(&name.as_str()) {
                return Err(ApiError::bad_request(format!("{name} is not one of the parameters {}", known.join(", "))));
            }
            if value.is_empty() {
                return Err(ApiError::bad_request(format!("{name} is empty: give it a value, or leave it out")));
            }
        }
        Ok(())
    }

    /// The request metadata from parameters of the form `metadata.<name>=`.
    pub(crate) fn metadata(&self) -> impl Iterator<Item = (String, String)> {
        self.0.iter().filter_map(|(name, value)| Some((name.strip_prefix("metadata.")?.to_owned(), value.clone())))
    }

    /// How many rows the page may have.
    ///
    /// # Errors
    ///
    /// 400 if `limit` is not a number from 1 to [`MAX_PAGE`].
    pub fn limit(&self) -> Result<usize, ApiError> {
        match self.get("limit") {
            None | Some("") => Ok(PAGE),
            Some(text) => match text.parse() {
                Ok(limit) if (1..=MAX_PAGE).contains(&limit) => Ok(limit),
                Ok(_) | Err(_) => Err(ApiError::bad_request(format_args!("limit is a number from 1 to {MAX_PAGE}"))),
            },
        }
    }

    /// The cursor in `after`, which must have `N` parts.
    ///
    /// # Errors
    ///
    /// 400 if [`cursor`] has not made it, or has made it from another number of parts.
    pub fn after<const N: usize>(&self) -> Result<Option<[String; N]>, ApiError> {
        let Some(text) = self.given("after") else { return Ok(None) };
        let parts =
            URL_SAFE_NO_PAD.decode(text).ok().and_then(|bytes| serde_json::from_slice::<Vec<String>>(&bytes).ok());
        let parts = parts.and_then(|parts| <[String; N]>::try_from(parts).ok());
        parts.map(Some).ok_or_else(|| ApiError::bad_request("after is not a cursor of this listing"))
    }
}

/// Writes a position in a listing as a JSON array in base64url (RFC 4648, section 5), which a URL need not escape.
pub fn cursor(parts: &[&str]) -> String {
    URL_SAFE_NO_PAD.encode(json!(parts).to_string())
}
