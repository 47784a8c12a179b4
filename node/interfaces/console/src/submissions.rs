//! Recognises a form that is sent twice, so that its action runs only once.
//!
//! Each rendered form has a random id. The console's script gives it a new one when it has shown a
//! result. So a repeat is a submission whose user has not seen the result of the first.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};

use parking_lot::Mutex;

use crate::forms::FormValues;

/// The hidden field with the id of a form.
pub const SUBMISSION_FIELD: &str = "submission";
/// How many submissions are remembered.
const MAX_REMEMBERED: usize = 1_024;

/// The hashes of the latest submissions.
#[derive(Default)]
pub struct RecentSubmissions {
    hasher: RandomState,
    hashes: Mutex<VecDeque<u64>>,
}

impl RecentSubmissions {
    /// Records a submission, and removes its id from `form`. Returns whether the same form was sent
    /// before with the same values.
    pub fn is_repeat(&self, action: &str, form: &mut FormValues) -> bool {
        let Some(id) = form.0.remove(SUBMISSION_FIELD) else {
            return false;
        };

        let hash = self.hasher.hash_one((id, action, &form.0));
        let mut hashes = self.hashes.lock();
        if hashes.contains(&hash) {
            return true;
        }
        hashes.truncate(MAX_REMEMBERED - 1);
        hashes.push_front(hash);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_form_with_the_same_values_is_a_repeat() {
        let submissions = RecentSubmissions::default();
        let is_repeat = |fields: &str| {
            submissions.is_repeat(
                "fire",
                &mut FormValues::parse(fields).expect("valid fields"),
            )
        };

        assert!(!is_repeat("submission=1&name=a"));
        assert!(is_repeat("submission=1&name=a"));
        assert!(!is_repeat("submission=1&name=b"));
        assert!(!is_repeat("submission=2&name=a"));
        assert!(!is_repeat("name=a") && !is_repeat("name=a"));
    }
}
