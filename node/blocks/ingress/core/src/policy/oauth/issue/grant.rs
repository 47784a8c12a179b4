//! Issues codes and tokens: the grants of RFC 6749, with PKCE (RFC 7636).
//!
//! The tokens are stored before the code or the refresh token is marked as used. So a crash between
//! the two writes loses nothing, and a request that loses the race to mark it never reveals its
//! tokens.
//!
//! A second use revokes the family (all tokens that descend from the same grant), because the node
//! cannot tell the client from a thief. Only a request that is valid in every other respect does
//! that. Otherwise a used code from a log would be enough to end the session of a user.
//!
//! `records` defines what is stored, including revocation marks, which revoke many tokens at once,
//! and partners, which link an access token and its refresh token.

use http::StatusCode;
use http::header::{CACHE_CONTROL, HeaderValue, LOCATION};
use serde_json::{Map, Value};

use crate::directory::KnownClient;
use crate::message::{HttpMessage, header_value, pairs};
use crate::outside::Outside;
use crate::outside::tokens::TokenFreshness;
use crate::policy::oauth::profile::{
    OAuthFields, attribute_fields, field, set_fields, standard_fields, variable_prefix,
};
use crate::policy::oauth::records::{
    CodeBinding, OAuthTokenKind, OAuthTokenStatus, TokenRecord, add_record, change_record, digest,
    read_marks, read_stored, revoke_family, write_record,
};
use crate::policy::oauth::refusal::{GrantRefusal, json_response, oauth_fault};
use crate::policy::oauth::settings::{IssueSettings, OAuthParameter};
use crate::policy::oauth::signed::AccessTokenKey;
use crate::variable::FlowState;
use crate::variable::context::FlowClock;

const INVALID_CODE: &str = "Invalid Authorization Code";
const INVALID_REFRESH_TOKEN: &str = "Invalid Refresh Token";

/// A code or a refresh token that a request exchanges.
struct ExchangedGrant {
    text: String,
    record: TokenRecord,
    revision: u64,
}

/// One request for a token or a code.
pub(super) struct GrantRequest<'a, O> {
    pub(super) step: &'a str,
    pub(super) settings: &'a IssueSettings,
    pub(super) key: Option<&'a AccessTokenKey>,
    pub(super) client: KnownClient<'a>,
    pub(super) state: &'a mut FlowState,
    pub(super) outside: &'a O,
    pub(super) now: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OAuthGrant {
    /// A request for an authorization code.
    CodeRequest,
    Implicit,
    ClientCredentials,
    Password,
    /// The exchange of an authorization code for tokens.
    Code,
    Refresh,
}

impl OAuthGrant {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::CodeRequest | Self::Code => "authorization_code",
            Self::Implicit => "implicit",
            Self::ClientCredentials => "client_credentials",
            Self::Password => "password",
            Self::Refresh => "refresh_token",
        }
    }
}

impl<O: Outside> GrantRequest<'_, O> {
    /// Issues an authorization code, and returns the redirect that delivers it.
    pub(super) async fn issue_code(&mut self) -> Result<HttpMessage, GrantRefusal> {
        let mut binding = self.validate_redirect()?;
        binding.challenge = self.read_challenge()?;
        let mut record = self.first_record(OAuthGrant::CodeRequest).await?;
        self.init_record(
            &mut record,
            OAuthTokenKind::Code,
            self.settings.code_lifetime_ms(self.state),
        );

        // A bundle that keeps a challenge in an attribute implements PKCE in steps of its own.
        let is_challenge = |name: &str| name.contains("challenge") && !name.contains("method");
        binding.is_checked_by_bundle = record
            .attributes
            .iter()
            .any(|(name, value)| is_challenge(name) && !value.is_empty());
        record.binding = Some(binding.clone());

        let code = self.external_or_random_token(self.settings.external_code.as_ref());
        self.store(&code, &record).await?;

        let mut fields = attribute_fields(&record, "");
        fields.extend([
            field("code", &code),
            field("client_id", &record.client_id),
            field("redirect_uri", &binding.redirect_uri),
            field("scope", &record.scope),
            field("state", &binding.state),
        ]);
        set_fields(
            &variable_prefix(OAuthTokenKind::Code, self.step),
            &fields,
            self.state,
        );
        self.client.set_identity(self.state);

        let separator = if binding.redirect_uri.contains('?') {
            '&'
        } else {
            '?'
        };
        redirect(
            &binding,
            separator,
            &[("code", code.as_str()), ("scope", record.scope.as_str())],
        )
    }

    /// Issues an access token, and returns a redirect that carries it in the fragment.
    pub(super) async fn issue_implicit_token(&mut self) -> Result<HttpMessage, GrantRefusal> {
        let binding = self.validate_redirect()?;
        let mut record = self.first_record(OAuthGrant::Implicit).await?;
        let token = self.generate_access_token(&mut record)?;
        self.store(&token, &record).await?;

        let fields = self.set_token_variables(&record, vec![field("access_token", &token)]);
        let names = ["access_token", "token_type", "expires_in", "scope"];
        let parameters: Vec<_> = fields
            .iter()
            .filter(|(name, _)| names.contains(&name.as_str()))
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect();
        redirect(&binding, '#', &parameters)
    }

    /// Issues an access token and, except for client credentials, a refresh token.
    pub(super) async fn issue_tokens(
        &mut self,
        grant: OAuthGrant,
    ) -> Result<HttpMessage, GrantRefusal> {
        if grant == OAuthGrant::Password {
            // Only their presence is required. The flow verifies them in an earlier step.
            self.settings.user_name.read_required(self.state)?;
            self.settings.password.read_required(self.state)?;
        }

        let exchanged = match grant {
            OAuthGrant::Code => Some(self.verify_code().await?),
            OAuthGrant::Refresh => Some(self.load_refresh_token().await?),
            OAuthGrant::CodeRequest
            | OAuthGrant::Implicit
            | OAuthGrant::ClientCredentials
            | OAuthGrant::Password => None,
        };

        let mut record = match &exchanged {
            Some(exchanged) => self.next_record(&exchanged.record).await?,
            None => self.first_record(grant).await?,
        };
        let token = self.generate_access_token(&mut record)?;
        let mut token_fields = vec![field("access_token", &token)];

        let mut to_spend = exchanged;
        if grant != OAuthGrant::ClientCredentials {
            let refresh_token =
                self.external_or_random_token(self.settings.external_refresh.as_ref());
            let policy_reuses_token = self.settings.reuses_refresh_token;
            // A refresh token that stays valid is taken out of `to_spend`, so it is not marked as
            // used.
            let reused = to_spend.take_if(|old| {
                grant == OAuthGrant::Refresh && (policy_reuses_token || old.text == refresh_token)
            });
            let is_reused = reused.is_some();
            let refresh_token = reused.map_or(refresh_token, |old| old.text);

            let refresh_key = OAuthTokenKind::Refresh.key(&refresh_token);
            let mut refresh_record = record.clone();
            refresh_record.partner = Some(record.as_partner(&OAuthTokenKind::Access.key(&token)));
            if is_reused {
                refresh_record = self
                    .reuse_refresh_token(&refresh_key, &refresh_record)
                    .await?;
            } else {
                refresh_record.kind = OAuthTokenKind::Refresh;
                refresh_record.expires_at =
                    self.now + self.settings.refresh_lifetime_ms(self.state);
                self.store(&refresh_token, &refresh_record).await?;
            }

            record.partner = Some(refresh_record.as_partner(&refresh_key));
            token_fields.push(field("refresh_token", refresh_token));
        }

        self.store(&token, &record).await?;
        if let Some(to_spend) = to_spend {
            self.spend(to_spend, &record).await?;
        }

        let fields = self.set_token_variables(&record, token_fields);
        Ok(self.token_response(&record, fields))
    }

    /// Validates the redirect URI, and returns it with the request's `state`.
    ///
    /// If the app has registered callback URLs (separated by commas), only those are accepted.
    fn validate_redirect(&self) -> Result<CodeBinding, GrantRefusal> {
        let requested = self.settings.redirect_uri.read_bounded(self.state)?;
        let registered = &self.client.app.callback_url;
        let is_uri_given = requested.is_some();
        let mut registered_uris = registered.split(',').map(str::trim);
        let redirect_uri = requested.unwrap_or_else(|| {
            registered_uris
                .clone()
                .next()
                .unwrap_or_default()
                .to_owned()
        });
        if redirect_uri.is_empty() {
            return Err(GrantRefusal::InvalidRequest(
                "Redirection URI is required".to_owned(),
            ));
        }

        let allows_any = registered.is_empty() && self.settings.allows_any_uri;
        let is_unregistered = !allows_any && !registered_uris.any(|uri| uri == redirect_uri);
        if is_unregistered || redirect_uri.contains('#') || header_value(&redirect_uri).is_err() {
            return Err(GrantRefusal::InvalidRequest(format!(
                "Invalid redirection uri {redirect_uri}"
            )));
        }

        let state = self
            .settings
            .state
            .read_bounded(self.state)?
            .unwrap_or_default();
        Ok(CodeBinding {
            redirect_uri,
            is_uri_given,
            state,
            ..CodeBinding::default()
        })
    }

    /// Returns the digest that the code verifier must have, if the request uses PKCE.
    fn read_challenge(&self) -> Result<Option<String>, GrantRefusal> {
        let Some(challenge) = self.settings.challenge.read_bounded(self.state)? else {
            return Ok(None);
        };
        match self.settings.challenge_method.read(self.state).as_deref() {
            Some("S256") => Ok(Some(challenge.trim_end_matches('=').to_owned())),
            Some("plain") | None => Ok(Some(digest(&challenge))),
            Some(_) => Err(GrantRefusal::InvalidRequest(
                "code_challenge_method must be S256 or plain".to_owned(),
            )),
        }
    }

    /// Loads the request's authorization code, and checks the redirect URI and the PKCE verifier.
    async fn verify_code(&self) -> Result<ExchangedGrant, GrantRefusal> {
        let unresolved = GrantRefusal::Unresolved("FailedToResolveAuthorizationCode", "code");
        let text = self.settings.code.read(self.state).ok_or(unresolved)?;
        let code = self.load_grant(OAuthTokenKind::Code, text).await?;

        let binding = code.record.binding.clone().unwrap_or_default();
        match self.settings.redirect_uri.read(self.state) {
            None if binding.is_uri_given => return Err(GrantRefusal::Missing("redirect_uri")),
            Some(uri) if uri != binding.redirect_uri => {
                return Err(GrantRefusal::InvalidGrant("Invalid redirect_uri"));
            }
            Some(_) | None => {}
        }

        let verifier = self.settings.verifier.read(self.state);
        let requires_pkce = self.client.is_public() && self.settings.external_status.is_none();
        if requires_pkce && (binding.challenge.is_none() || verifier.is_none()) {
            return Err(GrantRefusal::InvalidGrant(
                "A client without a secret must use PKCE",
            ));
        }

        if let Some(verifier) = &verifier {
            self.state.mask_in_trace(verifier);
        }
        let is_proven = match (binding.challenge, verifier) {
            (Some(challenge), Some(verifier)) => digest(&verifier) == challenge,
            (Some(_), None) => binding.is_checked_by_bundle,
            // An attacker may have removed the challenge from the first request (RFC 9700, section
            // 4.8).
            (None, Some(_)) => binding.is_checked_by_bundle,
            (None, None) => true,
        };
        if is_proven {
            Ok(code)
        } else {
            Err(GrantRefusal::InvalidGrant("Invalid code_verifier"))
        }
    }

    async fn load_refresh_token(&self) -> Result<ExchangedGrant, GrantRefusal> {
        let unresolved = GrantRefusal::Unresolved("FailedToResolveRefreshToken", "refresh_token");
        let text = self
            .settings
            .refresh_token
            .read(self.state)
            .ok_or(unresolved)?;
        self.load_grant(OAuthTokenKind::Refresh, text).await
    }

    /// Loads a code or a refresh token that belongs to this client and has not expired.
    ///
    /// One that is already used is returned too, so that the caller can detect the replay.
    async fn load_grant(
        &self,
        kind: OAuthTokenKind,
        text: String,
    ) -> Result<ExchangedGrant, GrantRefusal> {
        self.state.mask_in_trace(&text);
        let stored =
            read_stored::<TokenRecord>(self.outside, &kind.key(&text), TokenFreshness::Latest)
                .await?;
        let owned_by_client = stored.filter(|(record, _)| record.client_id == self.client.id);
        let (mut record, revision) = owned_by_client.ok_or_else(|| invalid_grant(kind))?;

        if record.is_used() {
            return Ok(ExchangedGrant {
                text,
                record,
                revision,
            });
        }

        if record.family.is_empty() {
            // A record from the backup of an earlier version has no family, so it starts one.
            record.family = digest(&text);
        }
        if record.expires_at <= self.now {
            let is_code = kind == OAuthTokenKind::Code;
            let text = if is_code {
                "Authorization Code expired"
            } else {
                "Refresh Token expired"
            };
            return Err(GrantRefusal::InvalidGrant(text));
        }

        Ok(ExchangedGrant {
            text,
            record,
            revision,
        })
    }

    /// Refuses a code or a refresh token that is already used, and revokes its family.
    async fn refuse_replay(&self, record: &TokenRecord) -> Result<(), GrantRefusal> {
        if !record.is_used() {
            return Ok(());
        }
        if !record.family.is_empty() {
            revoke_family(self.outside, &record.family, self.now).await?;
        }
        Err(invalid_grant(record.kind))
    }

    /// Creates the record for a grant that begins with this request.
    async fn first_record(&self, grant: OAuthGrant) -> Result<TokenRecord, GrantRefusal> {
        let mut record = TokenRecord {
            client_id: self.client.id.to_owned(),
            app_id: self.client.app.app_id.clone(),
            end_user: self.end_user()?,
            grant_type: grant.name().to_owned(),
            scope: self.granted_scope(&self.client.scopes())?,
            products: self.product_names(),
            ..TokenRecord::default()
        };

        let marks = read_marks(self.outside, &record, TokenFreshness::Latest).await?;
        record.approve(&marks, self.now);
        if matches!(grant, OAuthGrant::CodeRequest | OAuthGrant::Password) {
            record.family = random_text(&*self.state.clock);
        }
        Ok(record)
    }

    /// Creates the record that succeeds an exchanged code or refresh token.
    async fn next_record(&self, old: &TokenRecord) -> Result<TokenRecord, GrantRefusal> {
        self.refuse_replay(old).await?;

        let mut record = TokenRecord {
            binding: None,
            partner: None,
            ..old.clone()
        };
        if old.kind == OAuthTokenKind::Refresh {
            record.refresh_count += 1;
        } else if record.end_user.is_empty() {
            record.end_user = self.end_user()?;
        }

        // One read serves both the check and the new record, so no revocation falls between them.
        let marks = read_marks(self.outside, &record, TokenFreshness::Latest).await?;
        // If the end user is new, only the first mark, which is the app's, applies to the old
        // record.
        let old_mark_count = if old.end_user == record.end_user {
            marks.len()
        } else {
            1
        };
        if old.is_revoked(&marks[..old_mark_count]) {
            return Err(invalid_grant(old.kind));
        }

        // A client does not keep a scope that it has lost.
        let allowed = self.client.scopes();
        let retained: Vec<&str> = old
            .scope
            .split(' ')
            .filter(|name| allowed.iter().any(|scope| scope == name))
            .collect();
        record.scope = retained.join(" ");
        record.approve(&marks, self.now);
        Ok(record)
    }

    fn product_names(&self) -> Vec<String> {
        self.client
            .products()
            .map(|product| product.name.clone())
            .collect()
    }

    fn end_user(&self) -> Result<String, GrantRefusal> {
        let Some(parameter) = &self.settings.end_user else {
            return Ok(String::new());
        };
        Ok(parameter.read_bounded(self.state)?.unwrap_or_default())
    }

    /// Returns the requested scopes that are allowed.
    ///
    /// If there are none, returns all allowed scopes, unless the policy refuses invalid ones.
    fn granted_scope(&self, allowed: &[String]) -> Result<String, GrantRefusal> {
        let requested = self.settings.scope.read(self.state).unwrap_or_default();
        let mut granted: Vec<&str> = Vec::new();
        for name in requested.split_whitespace() {
            if allowed.iter().any(|scope| scope == name) && !granted.contains(&name) {
                granted.push(name);
            }
        }

        if !granted.is_empty() {
            return Ok(granted.join(" "));
        }
        let is_refused = self.settings.checks_scope && !requested.is_empty() && !allowed.is_empty();
        if is_refused {
            Err(GrantRefusal::InvalidScope)
        } else {
            Ok(allowed.join(" "))
        }
    }

    /// Sets the record's kind, its validity period and the policy's attributes.
    fn init_record(&self, record: &mut TokenRecord, kind: OAuthTokenKind, lifetime_ms: i64) {
        record.kind = kind;
        record.issued_at = self.now;
        record.expires_at = self.now + lifetime_ms;

        for attribute in &self.settings.attributes {
            attribute.add_to(record, attribute.value.read(self.state));
        }
    }

    /// Initializes `record` as an access token, and returns the token.
    fn generate_access_token(&self, record: &mut TokenRecord) -> Result<String, GrantRefusal> {
        self.init_record(
            record,
            OAuthTokenKind::Access,
            self.settings.access_lifetime_ms(self.state),
        );

        let Some(key) = self.key else {
            return Ok(self.external_or_random_token(self.settings.external_access.as_ref()));
        };
        let token = key.sign(record, self.state)?;
        self.state.mask_in_trace(&token);
        Ok(token)
    }

    /// Returns the token that an external server generated, or else a random one.
    fn external_or_random_token(&self, external: Option<&OAuthParameter>) -> String {
        let external = external.and_then(|parameter| parameter.read(self.state));
        let text = external.unwrap_or_else(|| random_text(&*self.state.clock));
        self.state.mask_in_trace(&text);
        text
    }

    /// Stores a new token within the app's storage quota, unless the policy disables storing.
    async fn store(&self, text: &str, record: &TokenRecord) -> Result<(), GrantRefusal> {
        if !self.settings.is_stored {
            return Ok(());
        }

        if !self
            .outside
            .count_quota(record.storage_quota_request(self.now))
            .await
            .is_allowed
        {
            let text = "The app has too many tokens";
            return Err(oauth_fault(
                StatusCode::TOO_MANY_REQUESTS,
                "temporarily_unavailable",
                text,
            )
            .into());
        }

        if add_record(self.outside, &record.kind.key(text), record).await? {
            return Ok(());
        }
        Err(GrantRefusal::InvalidRequest(
            "The token exists already".to_owned(),
        ))
    }

    /// Links a refresh token that stays valid to the next access token.
    async fn reuse_refresh_token(
        &self,
        key: &str,
        next: &TokenRecord,
    ) -> Result<TokenRecord, GrantRefusal> {
        let change = |stored: &mut TokenRecord| {
            stored.refresh_count += 1;
            stored.partner = next.partner.clone();
            stored.attributes = next.attributes.clone();
            stored.hidden.clone_from(&next.hidden);
        };

        let changed = change_record(self.outside, key, &change).await?;
        let approved = changed.filter(|record| record.status == OAuthTokenStatus::Approved);
        approved.ok_or(GrantRefusal::InvalidGrant(INVALID_REFRESH_TOKEN))
    }

    /// Marks a code or a refresh token as used, unless it has changed since it was checked. The
    /// used record keeps only what is needed to recognize a replay. It lasts at least as long as
    /// `issued` and its refresh token.
    async fn spend(&self, grant: ExchangedGrant, issued: &TokenRecord) -> Result<(), GrantRefusal> {
        let ExchangedGrant {
            text,
            record,
            revision,
        } = grant;
        let TokenRecord {
            kind,
            client_id,
            family,
            binding,
            expires_at,
            ..
        } = record;

        let refreshable_until = issued
            .partner
            .as_ref()
            .map_or(0, |refresh| refresh.expires_at);
        let used = TokenRecord {
            kind,
            client_id,
            family,
            binding: binding.map(|binding| CodeBinding {
                state: String::new(),
                ..binding
            }),
            status: OAuthTokenStatus::Used(self.state.facts.message_id.clone()),
            expires_at: expires_at.max(issued.expires_at).max(refreshable_until),
            ..TokenRecord::default()
        };

        let is_first_use =
            write_record(self.outside, &kind.key(&text), Some(revision), &used).await?;
        if !is_first_use {
            self.refuse_replay(&self.load_grant(kind, text).await?.record)
                .await?;
        }
        if is_first_use {
            Ok(())
        } else {
            Err(invalid_grant(kind))
        }
    }

    /// Sets the variables of an access token, and returns its fields. `token_fields` holds the
    /// tokens themselves.
    fn set_token_variables(
        &mut self,
        record: &TokenRecord,
        token_fields: OAuthFields,
    ) -> OAuthFields {
        let mut fields = standard_fields(record, Some(self.client), self.state);
        fields.extend(token_fields);
        for (name, value) in &mut fields {
            if self.settings.is_rfc_compliant && name == "token_type" {
                "Bearer".clone_into(value);
            }
        }

        let prefix = variable_prefix(OAuthTokenKind::Access, self.step);
        set_fields(&prefix, &attribute_fields(record, ""), self.state);
        set_fields(&prefix, &fields, self.state);
        self.client.set_identity(self.state);
        if let Some((_, token)) = fields.iter().find(|(name, _)| name == "access_token") {
            self.state.set_named("apigee.access_token", token.as_str());
        }
        fields
    }

    /// Builds the JSON response with the tokens.
    ///
    /// Apigee sends all values as strings, whereas RFC 6749 requires lifetimes to be numbers.
    fn token_response(&self, record: &TokenRecord, fields: OAuthFields) -> HttpMessage {
        let visible_attributes = attribute_fields(record, "")
            .into_iter()
            .filter(|(name, _)| !record.hidden.contains(name));
        let mut body = Map::new();
        for (name, value) in visible_attributes.chain(fields) {
            let is_number = self.settings.is_rfc_compliant && name.ends_with("expires_in");
            let value = match value.parse::<i64>() {
                Ok(number) if is_number => Value::from(number),
                Ok(_) | Err(_) => Value::String(value),
            };
            body.insert(name, value);
        }

        body.insert(
            "api_product_list_json".to_owned(),
            record.products.clone().into(),
        );
        json_response(StatusCode::OK, &Value::Object(body))
    }
}

pub(super) fn missing_parameter(parameter: &str) -> GrantRefusal {
    GrantRefusal::InvalidRequest(format!(
        "The request is missing a required parameter : {parameter}"
    ))
}

fn invalid_grant(kind: OAuthTokenKind) -> GrantRefusal {
    GrantRefusal::InvalidGrant(if kind == OAuthTokenKind::Code {
        INVALID_CODE
    } else {
        INVALID_REFRESH_TOKEN
    })
}

/// Builds the redirect back to the app, with the parameters and the `state` after `separator`.
fn redirect(
    binding: &CodeBinding,
    separator: char,
    parameters: &[(&str, &str)],
) -> Result<HttpMessage, GrantRefusal> {
    let mut query = String::new();
    for (name, value) in parameters
        .iter()
        .copied()
        .chain([("state", binding.state.as_str())])
    {
        if !value.is_empty() {
            pairs::add(&mut query, name, value);
        }
    }

    let location = header_value(&format!("{}{separator}{query}", binding.redirect_uri));
    let location = location.map_err(|error| GrantRefusal::InvalidRequest(error.to_string()))?;
    let mut response = HttpMessage::response(StatusCode::FOUND);
    response.headers.insert(LOCATION, location);
    response
        .headers
        .insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// Returns 32 random letters and digits, which carry 190 bits.
fn random_text(clock: &dyn FlowClock) -> String {
    const LETTERS: &[u8; 62] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
    let letters = |bits: u128| {
        (0..16)
            .map(move |position| char::from(LETTERS[(bits / 62_u128.pow(position) % 62) as usize]))
    };
    letters(clock.random())
        .chain(letters(clock.random()))
        .collect()
}
