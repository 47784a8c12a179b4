//! Translates a route's settings into a proxy bundle, so that routes reuse the Apigee policies and
//! need no checks of their own. A route is the short way to publish a target: an entry of the
//! environment file instead of a bundle.
//!
//! Cheap checks come first. A preflight request ends at CORS, before credentials are required. A
//! limit by address also counts requests with wrong credentials; any other limit counts only those
//! that have passed all checks.

use std::net::IpAddr;

use http::{HeaderName, StatusCode};
use ipnet::IpNet;

use crate::bundle::{BundleFiles, BundleKind};
use crate::fault::plain_error;
use crate::route_settings::{
    RateLimitScope, RouteCors, RouteJwt, RouteKey, RouteRateLimit, RouteSettings, ShortOrFull,
};
use crate::template::escape_xml;

/// The property set and the property that hold the JWT key.
pub const KEY_PROPERTY: (&str, &str) = ("route", "key");
/// The HTTP methods. Any other word in `methods` names an actor method.
pub const VERBS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];
/// The default of `jwt.leeway`, in seconds.
const DEFAULT_LEEWAY_SECS: u16 = 60;
/// The empty condition, with which a step always runs.
const ALWAYS: &str = "";
const NO_HEADERS: &str = "";

/// A bundle under construction. Each policy is named after its setting.
struct RouteBundle<'a> {
    route: &'a RouteSettings,
    files: BundleFiles,
    steps: String,
}

/// Builds a bundle with the checks of this route, and without a target.
///
/// # Errors
///
/// A setting is invalid, or has no meaning for this route.
pub fn build_route_bundle(base_path: &str, route: &RouteSettings) -> Result<BundleFiles, String> {
    let mut bundle = RouteBundle {
        route,
        files: BundleFiles::new(BundleKind::Proxy),
        steps: String::new(),
    };

    if route.methods.as_ref().is_some_and(Vec::is_empty) {
        return Err("methods is empty".to_owned());
    }
    let (mut verbs, actor_methods): (Vec<&str>, Vec<&str>) = route
        .methods
        .iter()
        .flatten()
        .map(String::as_str)
        .partition(|name| VERBS.contains(name));
    if verbs.contains(&"GET") && !verbs.contains(&"HEAD") {
        verbs.push("HEAD");
    }

    let limit = route
        .rate_limit
        .as_ref()
        .map(|setting| bundle.rate_limit(setting))
        .transpose()?;

    bundle.add_address_check()?;
    bundle.add_cors(&verbs)?;
    bundle.add_http_method_check(&verbs);
    if let Some((RateLimitScope::Client, quota)) = &limit {
        bundle.add_step("Quota", "rateLimit", quota, ALWAYS);
    }
    bundle.add_api_key_check()?;
    if let Some(jwt) = &route.jwt {
        bundle.add_jwt_check(jwt)?;
    }
    bundle.add_actor_method_check(&actor_methods)?;
    if let Some((scope, quota)) = &limit
        && *scope != RateLimitScope::Client
    {
        bundle.add_step("Quota", "rateLimit", quota, ALWAYS);
    }
    bundle.add_idempotency_key()?;

    let RouteBundle {
        mut files, steps, ..
    } = bundle;
    let connection = element("HTTPProxyConnection", &text_element("BasePath", base_path));
    let flow = element("PreFlow", &element("Request", &steps));
    let endpoint = format!("<ProxyEndpoint name='default'>{connection}{flow}</ProxyEndpoint>");
    files
        .files
        .insert("proxies/default.xml".to_owned(), endpoint.into());
    Ok(files)
}

impl RouteBundle<'_> {
    fn add_address_check(&mut self) -> Result<(), String> {
        let route = self.route;
        let Some(allowed) = &route.allow_from else {
            return Ok(());
        };

        let mut sources = String::new();
        for entry in allowed {
            let network = entry
                .parse::<IpNet>()
                .ok()
                .or_else(|| entry.parse::<IpAddr>().ok().map(IpNet::from));
            let network = network
                .ok_or_else(|| format!("allowFrom: {entry:?} is no address and no network"))?;
            let address = network.addr();
            let mask = network.prefix_len();
            sources.push_str(&format!(
                "<SourceAddress mask='{mask}'>{address}</SourceAddress>"
            ));
        }

        let rules = format!(
            "<IPRules noRuleMatchAction='DENY'>\
             <MatchRule action='ALLOW'>{sources}</MatchRule></IPRules>\
             <ValidateBasedOn>X_FORWARDED_FOR_LAST_IP</ValidateBasedOn>"
        );
        self.add_step("AccessControl", "allowFrom", &rules, ALWAYS);
        Ok(())
    }

    fn add_cors(&mut self, verbs: &[&str]) -> Result<(), String> {
        let cors = match &self.route.cors {
            None => return Ok(()),
            Some(ShortOrFull::Short(origins)) => RouteCors {
                origins: origins.clone(),
                ..RouteCors::default()
            },
            Some(ShortOrFull::Full(cors)) => cors.clone(),
        };

        let is_origin = |origin: &String| {
            origin == "*" || (origin.contains("://") && !origin.contains(['*', '{']))
        };
        if let Some(invalid) = cors.origins.iter().find(|origin| !is_origin(origin)) {
            return Err(format!(
                "cors: {invalid:?} is no origin; write https://HOST, or *"
            ));
        }
        if cors.credentials && cors.origins.iter().any(|origin| origin == "*") {
            return Err("cors: with credentials, name each origin".to_owned());
        }

        // Echo the requested headers, because `*` would not allow `Authorization`.
        let requested_headers =
            || "{request.header.access-control-request-headers.values.string}".to_owned();
        let exposed: Vec<&str> = cors
            .expose
            .iter()
            .map(String::as_str)
            .chain(["Retry-After"])
            .collect();
        let settings = [
            ("AllowOrigins", cors.origins.join(", ")),
            (
                "AllowMethods",
                if verbs.is_empty() {
                    VERBS.join(", ")
                } else {
                    verbs.join(", ")
                },
            ),
            (
                "AllowHeaders",
                cors.headers
                    .as_ref()
                    .map_or_else(requested_headers, |names| names.join(", ")),
            ),
            ("ExposeHeaders", exposed.join(", ")),
            ("AllowCredentials", cors.credentials.to_string()),
            (
                "MaxAge",
                cors.max_age
                    .map(|seconds| seconds.to_string())
                    .unwrap_or_default(),
            ),
        ];

        let xml = settings
            .map(|(name, text)| text_element(name, &text))
            .concat();
        self.add_step("CORS", "cors", &xml, ALWAYS);
        Ok(())
    }

    fn add_http_method_check(&mut self, verbs: &[&str]) {
        if !verbs.is_empty() {
            let mismatches: Vec<String> = verbs
                .iter()
                .map(|verb| format!("request.verb != \"{verb}\""))
                .collect();
            let allow = format!(
                "<Headers><Header name='Allow'>{}</Header></Headers>",
                verbs.join(", ")
            );
            let response = refusal(
                StatusCode::METHOD_NOT_ALLOWED,
                "The route does not take this HTTP method",
                &allow,
            );
            self.add_step(
                "RaiseFault",
                "methods",
                &response,
                &mismatches.join(" and "),
            );
        }
    }

    /// Restricts the actor methods to `methods`. If there are none, only requires that a method is
    /// named.
    fn add_actor_method_check(&mut self, methods: &[&str]) -> Result<(), String> {
        let Some(first) = methods.first() else {
            if self.require_actor_route("methods").is_ok() {
                let response = refusal(
                    StatusCode::NOT_FOUND,
                    "The path needs the id of an actor and a method",
                    NO_HEADERS,
                );
                self.add_step(
                    "RaiseFault",
                    "actorMethods",
                    &response,
                    "ingress.actor.method = \"/\"",
                );
            }
            return Ok(());
        };

        self.require_actor_route(&format!(
            "methods: {first:?} is no HTTP method in capital letters, so it"
        ))?;
        if let Some(invalid) = methods
            .iter()
            .find(|name| name.is_empty() || name.contains('"'))
        {
            return Err(format!("methods: {invalid:?} is no name of a method"));
        }

        let mismatches: Vec<String> = methods
            .iter()
            .map(|name| format!("ingress.actor.method != \"/{name}\""))
            .collect();
        let response = refusal(
            StatusCode::NOT_FOUND,
            "The route does not publish this method",
            NO_HEADERS,
        );
        self.add_step(
            "RaiseFault",
            "actorMethods",
            &response,
            &mismatches.join(" and "),
        );
        Ok(())
    }

    fn add_api_key_check(&mut self) -> Result<(), String> {
        let route = self.route;
        let (variable, kind, name) = match &route.api_key {
            None | Some(ShortOrFull::Short(false)) => return Ok(()),
            Some(ShortOrFull::Short(true)) => ("header", "Header", "x-api-key"),
            Some(ShortOrFull::Full(RouteKey {
                header: Some(name),
                query: None,
            })) => ("header", "Header", &**name),
            Some(ShortOrFull::Full(RouteKey {
                header: None,
                query: Some(name),
            })) => ("queryparam", "QueryParam", &**name),
            Some(ShortOrFull::Full(_)) => {
                return Err("apiKey needs either a header or a query".to_owned());
            }
        };
        if HeaderName::from_bytes(name.as_bytes()).is_err() {
            return Err(format!(
                "apiKey: {name:?} is no name of a header or a parameter"
            ));
        }

        let name = escape_xml(name);
        self.add_step(
            "VerifyAPIKey",
            "apiKey",
            &format!("<APIKey ref='request.{variable}.{name}'/>"),
            ALWAYS,
        );

        // Remove the key, or the target could use it for other routes.
        let removal = format!("<Remove><{kind}s><{kind} name='{name}'/></{kind}s></Remove>");
        self.add_step("AssignMessage", "withoutApiKey", &removal, ALWAYS);
        Ok(())
    }

    /// Verifies the JWT and, with `actorId`, that its claim names the called actor.
    fn add_jwt_check(&mut self, jwt: &RouteJwt) -> Result<(), String> {
        let (property_set, property) = KEY_PROPERTY;
        let value = format!("<Value ref='propertyset.{property_set}.{property}'/>");
        let (key, default_algorithms) = match (&jwt.jwks, &jwt.public_key, &jwt.secret) {
            (Some(url), None, None) if url.contains("://") => (
                element("PublicKey", &format!("<JWKS uri='{}'/>", escape_xml(url))),
                "RS256,ES256",
            ),
            (None, Some(_), None) => (element("PublicKey", &value), "RS256,ES256"),
            (None, None, Some(_)) => (element("SecretKey", &value), "HS256"),
            (_, _, _) => {
                return Err("jwt needs one of: jwks with a URL, publicKey, secret".to_owned());
            }
        };

        let algorithms = if jwt.algorithms.is_empty() {
            default_algorithms.to_owned()
        } else {
            jwt.algorithms.join(",")
        };
        let mut settings = text_element("Algorithm", &algorithms) + &key;
        for (name, expected) in [("Issuer", &jwt.issuer), ("Audience", &jwt.audience)] {
            match expected.as_deref().map(str::trim) {
                Some("") => return Err(format!("jwt: the {} is empty", name.to_ascii_lowercase())),
                Some(expected) => settings.push_str(&text_element(name, expected)),
                None => {}
            }
        }
        settings.push_str(&text_element(
            "TimeAllowance",
            &format!("{}s", jwt.leeway.unwrap_or(DEFAULT_LEEWAY_SECS)),
        ));
        self.add_step("VerifyJWT", "jwt", &settings, ALWAYS);

        let Some(claim) = &jwt.actor_id else {
            return Ok(());
        };
        self.require_actor_route("jwt.actorId")?;
        if claim.is_empty() || claim.contains('\'') {
            return Err(format!("jwt.actorId: {claim:?} is no name of a claim"));
        }

        // Test equality as "each starts with the other". `=` would treat the id 007 as the number
        // 7, and two missing values as equal.
        let claim = format!("'jwt.jwt.decoded.claim.{claim}'");
        let differs = format!("not (ingress.actor.id =| {claim} and {claim} =| ingress.actor.id)");
        let response = refusal(
            StatusCode::FORBIDDEN,
            "The token is not for this actor",
            NO_HEADERS,
        );
        self.add_step("RaiseFault", "actorId", &response, &differs);
        Ok(())
    }

    /// Forwards the client's idempotency key, scoped by route, API key and user.
    ///
    /// The scopes are sent as digests, because a claim may contain any character.
    fn add_idempotency_key(&mut self) -> Result<(), String> {
        if !self.route.idempotency_key {
            return Ok(());
        }
        if !self.route.to.starts_with("actor:") {
            return Err("idempotencyKey needs a route to an actor".to_owned());
        }

        let header = |name: &str, value: &str| {
            format!("<Header name='Callboard-Idempotency-{name}'>{value}</Header>")
        };
        let set = |headers: &str| element("Set", &element("Headers", headers));
        let key = header("Key", "{request.header.idempotency-key.values.string}");
        let client = header(
            "Client",
            "{sha256Hex(apiproxy.name)}/{sha256Hex(client_id)}",
        );
        let has_key = "request.header.idempotency-key != null";
        self.add_step(
            "AssignMessage",
            "idempotencyKey",
            &set(&(key + &client)),
            has_key,
        );

        if self.route.jwt.is_some() {
            let user = header(
                "User",
                "{sha256Hex(jwt.jwt.decoded.claim.iss)}/{sha256Hex(jwt.jwt.decoded.claim.sub)}",
            );
            let has_user = format!("{has_key} and jwt.jwt.decoded.claim.sub != null");
            self.add_step("AssignMessage", "idempotencyUser", &set(&user), &has_user);
        }
        Ok(())
    }

    /// Returns the scope of the rate limit and the XML settings of its `Quota`.
    fn rate_limit(
        &self,
        setting: &ShortOrFull<String, RouteRateLimit>,
    ) -> Result<(RateLimitScope, String), String> {
        let limit = match setting {
            ShortOrFull::Full(limit) => Some(limit.clone()),
            ShortOrFull::Short(text) => text.split_once('/').and_then(|(requests, per)| {
                Some(RouteRateLimit {
                    requests: requests.trim().parse().ok()?,
                    per: per.trim().to_owned(),
                    by: None,
                })
            }),
        };
        let limit =
            limit.filter(|limit| ["second", "minute", "hour", "day"].contains(&limit.per.as_str()));
        let RouteRateLimit { requests, per, by } = limit.ok_or(
            "rateLimit: write a number per second, minute, hour or day, such as 100/minute",
        )?;

        let has_key = !matches!(self.route.api_key, None | Some(ShortOrFull::Short(false)));
        let scope = by.unwrap_or(match (has_key, &self.route.jwt) {
            (true, _) => RateLimitScope::Key,
            (false, Some(_)) => RateLimitScope::User,
            (false, None) => RateLimitScope::Client,
        });
        let identifier = match scope {
            RateLimitScope::Key if !has_key => {
                return Err("rateLimit by key needs apiKey".to_owned());
            }
            RateLimitScope::User if self.route.jwt.is_none() => {
                return Err("rateLimit by user needs jwt".to_owned());
            }
            RateLimitScope::Client => "ingress.client",
            RateLimitScope::Key => "client_id",
            RateLimitScope::User => "jwt.jwt.decoded.claim.sub",
            RateLimitScope::Actor => {
                self.require_actor_route("rateLimit by actor")?;
                "ingress.actor.id"
            }
            RateLimitScope::Route => "",
        };

        let quota = format!(
            "<Allow count='{requests}'/><Interval>1</Interval><TimeUnit>{per}</TimeUnit>\
             <Identifier ref='{identifier}'/><Distributed>true</Distributed>"
        );
        Ok((scope, quota))
    }

    /// Fails unless the route leads to an actor type, so that request paths are `/ID/METHOD`.
    fn require_actor_route(&self, setting: &str) -> Result<(), String> {
        let is_type = self
            .route
            .to
            .strip_prefix("actor:")
            .is_some_and(|kind| !kind.contains('/'));
        if is_type {
            Ok(())
        } else {
            Err(format!("{setting} needs a route to actor:TYPE"))
        }
    }

    /// Adds a policy as the next step. An empty `condition` always holds.
    fn add_step(&mut self, kind: &str, name: &str, settings: &str, condition: &str) {
        // With `flexi`, a client's quota window begins with its first request.
        let window = if kind == "Quota" { " type='flexi'" } else { "" };
        let policy = format!("<{kind} name='{name}'{window}>{settings}</{kind}>");
        self.files
            .files
            .insert(format!("policies/{name}.xml"), policy.into());

        self.steps.push_str(&element(
            "Step",
            &(text_element("Name", name) + &text_element("Condition", condition)),
        ));
    }
}

/// The settings of a `RaiseFault` with a plain error.
fn refusal(status: StatusCode, text: &str, headers: &str) -> String {
    let code = status.as_u16();
    let body = plain_error(status, text);
    format!(
        "<FaultResponse><Set><StatusCode>{code}</StatusCode>{headers}\
         <Payload contentType='application/json'>{body}</Payload></Set></FaultResponse>"
    )
}

fn element(name: &str, inner: &str) -> String {
    format!("<{name}>{inner}</{name}>")
}

fn text_element(name: &str, text: &str) -> String {
    element(name, &escape_xml(text))
}

#[cfg(test)]
mod tests;
