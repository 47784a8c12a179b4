//! The settings of a route in the ingress's environment file. A route publishes a target under a
//! path, with common checks, so that users need no Apigee bundle for it.
//!
//! An unknown field is an error, because a misspelled check would leave the route open.

use std::fmt;
use std::marker::PhantomData;
use std::num::NonZeroU32;

use serde::de::value::{
    BoolDeserializer, MapAccessDeserializer, SeqAccessDeserializer, StrDeserializer,
};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::secret::EnvironmentValue;

/// A route with its checks. Only `to` is required.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RouteSettings {
    /// The target: `app:ID`, `actor:TYPE`, `service:NAME` or a URL.
    pub to: String,
    /// The allowed HTTP methods such as `GET`, and methods of the actor. If the list has none of
    /// one kind, all of that kind pass.
    pub methods: Option<Vec<String>>,
    /// Requires an API key. With `true`, it is read from the header `x-api-key`.
    pub api_key: Option<ShortOrFull<bool, RouteKey>>,
    /// Requires a bearer token.
    pub jwt: Option<RouteJwt>,
    /// The origins of pages that may call the route.
    pub cors: Option<ShortOrFull<Vec<String>, RouteCors>>,
    /// The rate limit, such as `100/minute`.
    pub rate_limit: Option<ShortOrFull<String, RouteRateLimit>>,
    /// The client addresses and networks that may call the route. Defaults to all.
    pub allow_from: Option<Vec<String>>,
    /// Whether to refuse requests that have crossed a network without TLS.
    pub https_only: bool,
    /// The environment's trust store for an `https` target. Defaults to the machine's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trust_store: Option<String>,
    /// Whether a request's `Idempotency-Key` header becomes the idempotency key of the actor call.
    pub idempotency_key: bool,
    /// Callbacks of the app that clients may call, such as `/paid` or `GET /orders`. The paths are
    /// those of the app.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub open_callbacks: Vec<String>,
    /// Whether to leave the target's `Location` as it is, instead of prefixing the route's path.
    pub keep_redirects: bool,
    /// Whether to gzip text responses for clients that accept it.
    pub compress: bool,
    /// How many calls of the target may run at the same time on one node.
    pub max_concurrent: Option<NonZeroU32>,
}

/// Where a request has its API key.
#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct RouteKey {
    /// The name of a header.
    pub header: Option<String>,
    /// The name of a query parameter.
    pub query: Option<String>,
}

/// Which tokens a route accepts. It needs one of `jwks`, `publicKey` and `secret`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RouteJwt {
    /// The URL of the issuer's keys.
    pub jwks: Option<String>,
    /// The public key in PEM format.
    pub public_key: Option<EnvironmentValue>,
    /// The key for `HS256`.
    pub secret: Option<EnvironmentValue>,
    /// The accepted algorithms. Defaults to `HS256` with a secret, and otherwise to `RS256` and
    /// `ES256`.
    pub algorithms: Vec<String>,
    /// The value of the claim `iss`.
    pub issuer: Option<String>,
    /// A value of the claim `aud`.
    pub audience: Option<String>,
    /// The name of the claim that the id of the actor must equal.
    pub actor_id: Option<String>,
    /// The allowed clock skew between the issuer and the node, in seconds. Defaults to 60.
    pub leeway: Option<u16>,
    /// The name of a query parameter that may have the token.
    pub query: Option<String>,
    /// The name of a cookie that may have the token.
    pub cookie: Option<String>,
}

impl RouteJwt {
    /// The key, if it is not at a URL.
    pub(crate) fn key_mut(&mut self) -> Option<&mut EnvironmentValue> {
        self.secret.as_mut().or(self.public_key.as_mut())
    }
}

/// What pages of other origins may do.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RouteCors {
    /// The allowed origins, such as `https://shop.example.com` or `*`.
    pub origins: Vec<String>,
    /// The request headers that pages may send. Defaults to any.
    pub headers: Option<Vec<String>>,
    /// The headers of a response that pages may read, besides `Retry-After` and those that browsers
    /// always show.
    pub expose: Vec<String>,
    /// Whether pages may send cookies.
    pub credentials: bool,
    /// How long a browser may cache a preflight response, in seconds. Defaults to 1,800.
    pub max_age: Option<u32>,
}

/// How many requests may pass, on all nodes together.
#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct RouteRateLimit {
    /// The number of requests per unit of time.
    pub requests: NonZeroU32,
    /// The unit of time: `second`, `minute`, `hour` or `day`.
    pub per: String,
    /// What is counted separately. Defaults to the API key, or else the user, or else the client.
    pub by: Option<RateLimitScope>,
}

/// What a rate limit counts separately.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum RateLimitScope {
    /// Each address.
    Client,
    /// Each API key.
    Key,
    /// Each value of the claim `sub`.
    User,
    /// Each actor.
    Actor,
    /// All requests share one limit.
    Route,
}

/// A setting that has a short form. Unlike an untagged enum, it reports what is wrong within a
/// mapping.
#[derive(Debug, Clone, Serialize, PartialEq, Eq)]
#[serde(untagged)]
pub enum ShortOrFull<S, F> {
    /// A string, a boolean or a list.
    Short(S),
    /// A mapping.
    Full(F),
}

impl<S, F> ShortOrFull<S, F> {
    pub(crate) fn full_mut(&mut self) -> Option<&mut F> {
        match self {
            Self::Short(_) => None,
            Self::Full(full) => Some(full),
        }
    }
}

impl<'de, S: Deserialize<'de>, F: Deserialize<'de>> Deserialize<'de> for ShortOrFull<S, F> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ShortOrFullVisitor(PhantomData))
    }
}

struct ShortOrFullVisitor<S, F>(PhantomData<(S, F)>);

impl<'de, S: Deserialize<'de>, F: Deserialize<'de>> Visitor<'de> for ShortOrFullVisitor<S, F> {
    type Value = ShortOrFull<S, F>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a mapping, or the short form of this setting")
    }

    fn visit_bool<E: serde::de::Error>(self, value: bool) -> Result<Self::Value, E> {
        S::deserialize(BoolDeserializer::<E>::new(value)).map(ShortOrFull::Short)
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Self::Value, E> {
        S::deserialize(StrDeserializer::<E>::new(text)).map(ShortOrFull::Short)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Self::Value, A::Error> {
        S::deserialize(SeqAccessDeserializer::new(items)).map(ShortOrFull::Short)
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Self::Value, A::Error> {
        F::deserialize(MapAccessDeserializer::new(fields)).map(ShortOrFull::Full)
    }
}
