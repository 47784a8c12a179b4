//! Finds the Apigee variables that a proxy reads but that nothing sets here, so that a deployment
//! can report them. Otherwise a migrated bundle would silently see no value.
//!
//! A name counts as Apigee's if its first segment does, which also covers variables that Apigee
//! adds later. Other names belong to the author, who may leave them unset on purpose.

use std::collections::{BTreeMap, BTreeSet};

/// The first segments of the variables that policies set.
const POLICY_ROOTS: &str = "acl apigee assertcondition assignmessage basicauthentication \
                            cross_origin_resource_sharing extractvariables hmac invalidatecache \
                            javascript jsonattack jsontoxml jwt keyvaluemapoperations \
                            lookupcache messagelogging oasvalidation oauthv2 oauthv2accesstoken \
                            oauthv2authcode oauthv2client oauthv2refreshtoken populatecache \
                            raisefault ratelimit regularexpressionprotection responsecache \
                            servicecallout verifyapikey xmlattack xmltojson";
/// The other first segments in Apigee's references.
const OTHER_ROOTS: &str = "apiproxy appgroup application client company current environment \
                           error fault graphql is jws loadbalancing message mint organization \
                           proxy publishmessage request response route router system target tls \
                           variable virtualhost";
/// Apigee's facts about clients and tokens that the node does not keep. They must be listed,
/// because custom attributes can have any name.
const MISSING_FACTS: [&str; 8] = [
    "app.accessType",
    "app.created_by",
    "app.last_modified_by",
    "apiproduct.operation",
    "developer.Company",
    "developer.created_by",
    "developer.last_modified_by",
    "revoke_reason",
];
const MISSING_FAMILIES: [&str; 3] = [".appgroup.", ".company.", ".developer.llmQuota."];
/// An upper bound on the length of Apigee's variable names.
const MAX_NAME_BYTES: usize = 512;

/// What the steps of a proxy read and write, by name.
#[derive(Debug, Clone, Default)]
pub(crate) struct VariableSources {
    /// The Apigee variables that are read, each with the first file that does so.
    readers: BTreeMap<String, String>,
    /// The variables that were read since the last [`locate`](Self::locate).
    recent: Vec<String>,
    written: BTreeSet<String>,
    /// The prefixes under which a step may write any name.
    families: BTreeSet<String>,
    /// Whether a shared flow is being checked without its caller, or the reverse. The missing part
    /// may contain any policy.
    pub(crate) has_unknown_steps: bool,
}

impl VariableSources {
    pub(crate) fn read(&mut self, name: &str) {
        let is_vendor_name = has_root(name, POLICY_ROOTS) || has_root(name, OTHER_ROOTS);
        if name.len() <= MAX_NAME_BYTES && (is_vendor_name || is_missing_fact(name)) {
            self.recent.push(name.to_owned());
        }
    }

    /// Attributes the recent reads to `file`.
    pub(crate) fn locate(&mut self, file: &str) {
        for name in self.recent.drain(..) {
            self.readers.entry(name).or_insert_with(|| file.to_owned());
        }
    }

    pub(crate) fn write(&mut self, name: impl Into<String>) {
        self.written.insert(name.into());
    }

    /// Records that a step writes variables with this prefix, such as the claims of a token.
    pub(crate) fn write_family(&mut self, prefix: impl Into<String>) {
        self.families.insert(prefix.into());
    }

    pub(crate) fn is_written(&self, name: &str) -> bool {
        let is_in_family = name
            .char_indices()
            .any(|(end, _)| self.families.contains(&name[..end]));
        let may_be_written =
            is_in_family || (self.has_unknown_steps && has_root(name, POLICY_ROOTS));
        self.written.contains(name) || (may_be_written && !is_missing_fact(name))
    }

    /// The Apigee variables that are read, each with a file.
    pub(crate) fn readers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.readers
            .iter()
            .map(|(name, file)| (name.as_str(), file.as_str()))
    }
}

fn has_root(name: &str, roots: &str) -> bool {
    name.split_once('.').is_some_and(|(root, _)| {
        roots
            .split_whitespace()
            .any(|candidate| candidate.eq_ignore_ascii_case(root))
    })
}

fn is_missing_fact(name: &str) -> bool {
    let ends_with = |fact: &&str| {
        name.strip_suffix(fact)
            .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    let is_missing = MISSING_FACTS.iter().any(ends_with)
        || MISSING_FAMILIES.iter().any(|family| name.contains(family));

    is_missing
        && [
            "verifyapikey.",
            "oauthv2",
            "app.",
            "apiproduct.",
            "developer.",
        ]
        .iter()
        .any(|start| name.starts_with(start))
}
