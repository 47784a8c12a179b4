//! Fast lookups for headers that few requests have.
//!
//! Each actor call looks up more than a dozen of them. A [`HeaderMap`] hashes the name each time,
//! byte by byte. It is cheaper to compare the name with the few names of the request, because most
//! of them have a different length.

use http::{HeaderMap, HeaderName, HeaderValue};

/// The number of names above which hashing is cheaper than a linear scan.
const MAX_LINEAR_SCAN: usize = 16;

/// Equivalents of [`HeaderMap`] methods that are faster for a long name that is usually absent.
pub trait RareHeaders {
    /// Whether the header is present, like [`HeaderMap::contains_key`].
    fn has_rare(&self, name: &HeaderName) -> bool;
    /// Returns the header's first value, like [`HeaderMap::get`].
    fn get_rare(&self, name: &HeaderName) -> Option<&HeaderValue>;
    /// Removes the header, like [`HeaderMap::remove`].
    fn remove_rare(&mut self, name: &HeaderName) -> Option<HeaderValue>;
}

impl RareHeaders for HeaderMap {
    #[inline]
    fn has_rare(&self, name: &HeaderName) -> bool {
        if self.keys_len() > MAX_LINEAR_SCAN {
            return self.contains_key(name);
        }
        self.keys().any(|other| other == name)
    }

    #[inline]
    fn get_rare(&self, name: &HeaderName) -> Option<&HeaderValue> {
        if self.has_rare(name) {
            self.get(name)
        } else {
            None
        }
    }

    #[inline]
    fn remove_rare(&mut self, name: &HeaderName) -> Option<HeaderValue> {
        if self.has_rare(name) {
            self.remove(name)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_found_among_few_and_among_many() {
        let mut headers = HeaderMap::new();
        for number in 0..2 * MAX_LINEAR_SCAN {
            let name = HeaderName::try_from(format!("x-{number}")).unwrap();
            assert!(!headers.has_rare(&name));
            headers.insert(&name, number.into());
            assert_eq!(headers.get_rare(&name), Some(&number.into()));
            assert_eq!(headers.clone().remove_rare(&name), Some(number.into()));
        }
    }
}
