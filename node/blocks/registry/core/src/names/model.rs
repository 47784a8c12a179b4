//! The types for `--name-owners`: the names of actor types, consumer groups and services, the apps
//! that own them, and the verdicts on an app's claim to one. The JSON of [`NameOwners`] is a part
//! of the disk format.

use std::collections::BTreeSet;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::keys::{RegistryTable, RowKey};
use crate::request::SidecarCaller;
use crate::store::RowChange;

/// The path of the internal requests about names.
pub const PATH: [&str; 2] = ["internal", "names"];
/// How many names of one kind an app can take. Those that an operator gives it do not count.
pub const MAX_NAMES: usize = 1_024;

/// What a name stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OwnedKind {
    /// An actor type. Its owners host the actors, and use their state and reminders.
    ActorType,
    /// A consumer group. Its owners get the group's events, of all topics and Components.
    ConsumerGroup,
    /// A service name. Its owners create and change the services with this name or alias, in all
    /// projects and applications.
    Service,
}

impl OwnedKind {
    /// Every kind.
    pub const ALL: [Self; 3] = [Self::ActorType, Self::ConsumerGroup, Self::Service];

    /// Returns the spelling used in keys, in commands and in the cluster API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ActorType => "actor-type",
            Self::ConsumerGroup => "consumer-group",
            Self::Service => "service",
        }
    }

    /// The inverse of [`Self::as_str`].
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == text)
    }
}

/// A name within a namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OwnedName {
    /// The kind of the name. Each kind has its own set of names.
    pub kind: OwnedKind,
    /// The name itself, which is case-sensitive.
    pub text: String,
    /// The app that first hosted this actor type, according to the meta group. That may have been
    /// before names had owners.
    pub first_host: Option<String>,
    /// Whether it names a service that all namespaces can discover. No app gets such a name by
    /// using it first.
    pub is_reserved: bool,
}

impl OwnedName {
    /// Creates a name that has no first host, and is not reserved.
    pub fn new(kind: OwnedKind, text: &str) -> Self {
        Self {
            kind,
            text: text.to_owned(),
            first_host: None,
            is_reserved: false,
        }
    }

    pub(super) fn key(&self, namespace: &str) -> RowKey<NameOwners> {
        RowKey::new(
            RegistryTable::NameOwner,
            &[namespace, self.kind.as_str(), &self.text],
        )
    }
}

/// An app's request to use a name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NameClaim {
    /// The name, within the app's namespace.
    pub name: OwnedName,
    /// Whether the name is the `consumerID` of a Component file whose scopes include the app.
    pub is_of_component: bool,
}

impl From<OwnedName> for NameClaim {
    fn from(name: OwnedName) -> Self {
        Self {
            name,
            is_of_component: false,
        }
    }
}

/// Why apps own a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OwnerReason {
    /// An operator has shared or moved it.
    Operator,
    /// The name is the id of the app.
    AppId,
    /// Their Component file names the group. They may use it for as long as the file does.
    Component,
    /// The app has used it first.
    FirstUse,
}

/// The row of a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NameOwners {
    /// The owning apps. It is empty if a client without a sidecar registered the service.
    pub apps: BTreeSet<String>,
    pub reason: OwnerReason,
    /// When the row was written, in seconds since the Unix epoch. That happens daily for a consumer
    /// group in use.
    pub written_at: i64,
    /// The apps that have lost the name last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<FormerOwners>,
}

/// Apps that have lost a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerOwners {
    pub apps: BTreeSet<String>,
    /// The first whole second without the name, since the Unix epoch.
    pub until: i64,
}

/// The period in which an app owned a name, in seconds since the Unix epoch. It ends at `i64::MAX`
/// if the app still has the name.
pub type OwnedPeriod = Range<i64>;

impl NameOwners {
    pub fn new(apps: BTreeSet<String>, reason: OwnerReason, now: i64) -> Self {
        Self {
            apps,
            reason,
            written_at: now,
            former: None,
        }
    }

    pub fn only(app_id: &str, reason: OwnerReason, now: i64) -> Self {
        Self::new([app_id.to_owned()].into(), reason, now)
    }

    /// Returns when the app owned the name, or `None` if it is neither an owner nor a former one.
    pub fn period_for(&self, app_id: &str) -> Option<OwnedPeriod> {
        let changed_at = self.former.as_ref().map_or(i64::MIN, |former| former.until);
        let was_owner = self
            .former
            .as_ref()
            .is_some_and(|former| former.apps.contains(app_id));

        let start = if was_owner { i64::MIN } else { changed_at };
        let end = if self.apps.contains(app_id) {
            i64::MAX
        } else {
            changed_at
        };
        (start < end).then_some(start..end)
    }

    /// Whether the apps have got the name by using it. Only such names count for the limit.
    pub fn is_acquired_by_use(&self) -> bool {
        matches!(self.reason, OwnerReason::Component | OwnerReason::FirstUse)
    }
}

/// The response to a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimVerdict {
    /// The app may use the name.
    Granted,
    /// The app may use the name when the claim is committed. Until then, another app can take it.
    Pending,
    /// The app must not use the name.
    Refused(NameRefusal),
}

/// Why an app must not use a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NameRefusal {
    /// These apps own it. If there are none, it is a service that no app has registered through its
    /// sidecar.
    OwnedBy(BTreeSet<String>),
    /// The name is a group of a Component file, and the subscription is not one of that Component.
    OwnedByComponent,
    /// The name is a service of `--registry-shared-services` that has no owner yet.
    Reserved,
    /// The app has taken as many names of this kind as one app may.
    TooMany,
}

impl NameRefusal {
    /// Returns a description of the refusal, and advice with the command that lifts it.
    pub fn explain(&self, app: &SidecarCaller, name: &OwnedName) -> (String, String) {
        let reason = match self {
            Self::OwnedBy(apps) if apps.is_empty() => "another client has registered it".to_owned(),
            Self::OwnedBy(apps) => format!(
                "it belongs to {}",
                Vec::from_iter(apps.iter().cloned()).join(", ")
            ),
            Self::OwnedByComponent => "it belongs to the apps whose Component names it".to_owned(),
            Self::Reserved => "all namespaces find this service".to_owned(),
            Self::TooMany => format!("the app has {MAX_NAMES} such names"),
        };
        let kind = name.kind.as_str();
        let description = format!(
            "the app {} may not use the {} {:?}, because {reason}",
            app.app_id,
            kind.replace('-', " "),
            name.text
        );

        let [namespace, app_id, text] =
            [&app.namespace, &app.app_id, &name.text].map(|word| shell_quote(word));
        let end_of_flags = if name.text.starts_with('-') {
            "-- "
        } else {
            ""
        };
        let command = format!(
            "callboard names share --namespace {namespace} --with {app_id} {kind} \
             {end_of_flags}{text}"
        );

        (
            description,
            format!("if the app should have it, run `{command}`, or use `callboard names move`"),
        )
    }
}

/// Whether a row change can affect the verdict on a claim. The row of an app is written often, but
/// only its existence counts.
pub fn decides_owners(change: &RowChange) -> bool {
    let is_added_or_removed = change.before.is_none() || change.after.is_none();
    RegistryTable::NameOwner.contains(&change.key)
        || (RegistryTable::KnownApp.contains(&change.key) && is_added_or_removed)
}

pub fn app_key(namespace: &str, app_id: &str) -> RowKey<()> {
    RowKey::new(RegistryTable::KnownApp, &[namespace, app_id])
}

/// Quotes `text` for a shell. An app chooses its names, and an operator pastes the command into a
/// shell.
fn shell_quote(text: &str) -> String {
    let is_plain = text
        .chars()
        .all(|letter| letter.is_ascii_alphanumeric() || "-_.:".contains(letter));
    if is_plain {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
