//! The parameters of a request's query string in the Dapr API.

use std::collections::BTreeMap;

use callboard_http::error::ApiError;
use callboard_http::escaping::query_unescape;

/// The decoded parameters. If a name occurs more than once, the last value wins.
pub struct QueryParameters(BTreeMap<String, String>);

impl QueryParameters {
    /// Parses the text after `?`. A name without `=` has an empty value.
    ///
    /// # Errors
    ///
    /// 400 if a name or a value has an invalid escape.
    pub fn parse(text: &str) -> Result<Self, ApiError> {
        // Validate first, because `form_urlencoded` accepts malformed escapes.
        query_unescape(text).map_err(ApiError::bad_request)?;
        Ok(Self(
            form_urlencoded::parse(text.as_bytes())
                .into_owned()
                .collect(),
        ))
    }

    /// Returns all values of a parameter that may occur more than once, in their order.
    ///
    /// # Errors
    ///
    /// 400 if a name or a value has an invalid escape.
    pub fn all_values(text: &str, name: &str) -> Result<Vec<String>, ApiError> {
        query_unescape(text).map_err(ApiError::bad_request)?;
        let pairs = form_urlencoded::parse(text.as_bytes()).filter(|(other, _)| other == name);
        Ok(pairs.map(|(_, value)| value.into_owned()).collect())
    }

    /// Returns the value of a parameter, or `None` if it is absent; an empty value is `Some`.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the request metadata from parameters of the form `metadata.<name>=`.
    pub fn metadata(&self) -> impl Iterator<Item = (String, String)> {
        self.0.iter().filter_map(|(name, value)| {
            Some((name.strip_prefix("metadata.")?.to_owned(), value.clone()))
        })
    }
}
