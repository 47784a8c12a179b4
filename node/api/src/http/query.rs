//! The parameters of a request's query string in the Dapr API.

use std::collections::BTreeMap;

use callboard_http::error::ApiError;
use callboard_http::escaping::query_unescape;

/// The decoded parameters. If a name occurs more than once, the last value counts.
pub struct QueryParameters(BTreeMap<String, String>);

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

    /// The request metadata from parameters of the form `metadata.<name>=`.
    pub(crate) fn metadata(&self) -> impl Iterator<Item = (String, String)> {
        self.0.iter().filter_map(|(name, value)| Some((name.strip_prefix("metadata.")?.to_owned(), value.clone())))
    }
}
