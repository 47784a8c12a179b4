//! Two policies for simple credentials. `VerifyAPIKey` admits a request with a known key, and
//! describes the key's owner in flow variables. `BasicAuthentication` only encodes or decodes a
//! user and a password; it verifies nothing.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::StatusCode;

use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::directory::{ClientDirectory, ClientRefusal, KnownClient};
use crate::environment::ApiKey;
use crate::fault::FlowFault;
use crate::variable::{FlowState, VariableId};

/// Checks a key against the `apiKeys` of the environment, and then against the keys of developer
/// apps, which are the API clients registered in the `ClientDirectory`.
#[derive(Debug, Clone)]
pub struct VerifyApiKey {
    key_variable: VariableId,
    /// The keys of the environment, each with the variables to set if it matches.
    keys: BTreeMap<String, Vec<(VariableId, String)>>,
}

impl VerifyApiKey {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let key_variable = element
            .child("APIKey")
            .and_then(|key| key.attribute("ref"))
            .unwrap_or("request.queryparam.apikey");
        KnownClient::declare_variables(&compiler.policy_name, &mut compiler.names);

        let mut keys = BTreeMap::new();
        for ApiKey {
            key,
            app,
            proxies,
            attributes,
        } in compiler.environment.api_keys.clone()
        {
            // A key whose value is not available on this node never matches.
            let Some(key) = key.text().map(str::to_owned) else {
                continue;
            };
            let proxy = compiler.proxy_prefix.strip_suffix('/').unwrap_or_default();
            if proxies.is_some_and(|names| !names.iter().any(|name| name == proxy)) {
                continue;
            }

            let builtin = [
                ("client_id", key.clone()),
                ("app.name", app.clone()),
                ("developer.app.name", app),
            ];
            let builtin = builtin
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value));
            let describes_owner =
                |name: &str| name.starts_with("apiproduct.") || name.starts_with("developer.");
            let variables: Vec<(String, String)> = builtin.chain(attributes).collect();

            let short_names = variables
                .iter()
                .filter(|(name, _)| name == "client_id" || describes_owner(name.as_str()));
            // These are also set without the prefix `verifyapikey.<policy>.`, because the quotas
            // and logs of bundles use such short names.
            let short_names = short_names.flat_map(|(name, value)| {
                [(name.clone(), value), (format!("apigee.{name}"), value)]
            });
            let short_names: Vec<_> = short_names
                .map(|(name, value)| (compiler.output(&name), value.clone()))
                .collect();

            let variables = variables.into_iter();
            let variables = variables
                .map(|(name, value)| (compiler.policy_variable("verifyapikey", &name), value));
            keys.insert(key, variables.chain(short_names).collect());
        }

        Self {
            key_variable: compiler.variable(key_variable),
            keys,
        }
    }

    pub fn run(
        &self,
        step: &str,
        state: &mut FlowState,
        directory: &ClientDirectory,
    ) -> Result<(), FlowFault> {
        let Some(key) = state.text(self.key_variable).filter(|key| !key.is_empty()) else {
            let name = state.names().name(self.key_variable);
            let text = format!("Failed to resolve API Key variable {name}");
            return Err(unauthorized("steps.oauth.v2.FailedToResolveAPIKey", &text));
        };

        let Some(variables) = self.keys.get(&key) else {
            return verify_app_key(&key, step, state, directory);
        };
        for (variable, value) in variables {
            state.set(*variable, value.as_str());
        }
        Ok(())
    }
}

/// Verifies the key of a developer app, and that one of its products allows the request.
fn verify_app_key(
    key: &str,
    step: &str,
    state: &mut FlowState,
    directory: &ClientDirectory,
) -> Result<(), FlowFault> {
    let client = directory
        .client(key, state.clock.now())
        .map_err(|refusal| match refusal {
            ClientRefusal::UnknownKey => unauthorized("oauth.v2.InvalidApiKey", "Invalid ApiKey"),
            ClientRefusal::AppNotApproved => unauthorized(
                "keymanagement.service.invalid_client-app_not_approved",
                "App is not approved",
            ),
            ClientRefusal::DeveloperNotActive => unauthorized(
                "keymanagement.service.DeveloperStatusNotActive",
                "Developer Status is not Active",
            ),
        })?;

    if client.credential.api_products.is_empty() {
        let code = "keymanagement.service.consumer_key_missing_api_product_association";
        return Err(FlowFault::new(
            StatusCode::BAD_REQUEST,
            code,
            "The key has no API product",
        ));
    }
    let Some(grant) = client.find_grant(state, |_| true)? else {
        return Err(unauthorized(
            "oauth.v2.InvalidApiKeyForGivenResource",
            "Invalid ApiKey for given resource",
        ));
    };

    client.set_variables(step, Some(&grant), state);
    Ok(())
}

fn unauthorized(code: &str, text: &str) -> FlowFault {
    FlowFault::new(StatusCode::UNAUTHORIZED, code, text)
}

/// Makes or reads a header `Authorization: Basic ...`.
#[derive(Debug, Clone)]
pub struct BasicAuthentication {
    encodes: bool,
    user: VariableId,
    password: VariableId,
    header: VariableId,
    ignores_unresolved: bool,
}

impl BasicAuthentication {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let encodes = !element
            .child_text("Operation")
            .is_some_and(|operation| operation.eq_ignore_ascii_case("decode"));
        let mut credential_variable = |name: &str| {
            let reference = element
                .child(name)
                .and_then(|child| child.attribute("ref"))
                .unwrap_or_default()
                .to_owned();
            if encodes {
                compiler.variable(&reference)
            } else {
                compiler.output(&reference)
            }
        };
        let (user, password) = (credential_variable("User"), credential_variable("Password"));
        let header = element.child_text(if encodes { "AssignTo" } else { "Source" });
        let header = header.unwrap_or("request.header.authorization");

        Self {
            encodes,
            user,
            password,
            header: if encodes {
                compiler.output(header)
            } else {
                compiler.variable(header)
            },
            ignores_unresolved: element.child_flag("IgnoreUnresolvedVariables", false),
        }
    }

    pub fn run(&self, step: &str, state: &mut FlowState) -> Result<(), FlowFault> {
        let fault =
            |code: &str, text: String| Err(FlowFault::for_step("basicauthentication", code, text));

        if self.encodes {
            let mut parts = Vec::new();
            for variable in [self.user, self.password] {
                match state.text(variable) {
                    Some(text) => parts.push(text),
                    None if self.ignores_unresolved => parts.push(String::new()),
                    None => {
                        let name = state.names().name(variable);
                        let text = format!("Unresolved variable : {name}");
                        return fault("UnresolvedVariable", text);
                    }
                }
            }
            state.set(
                self.header,
                format!("Basic {}", BASE64_STANDARD.encode(parts.join(":"))),
            );
            return Ok(());
        }

        let header = state.text(self.header).unwrap_or_default();
        let encoded = header
            .split_once(' ')
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"));
        let decoded = encoded.and_then(|(_, encoded)| BASE64_STANDARD.decode(encoded.trim()).ok());
        let decoded = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
        let Some((user, password)) = decoded.as_deref().and_then(|text| text.split_once(':'))
        else {
            let name = state.names().name(self.header);
            let text =
                format!("BasicAuthentication[{step}]: source {name} has no user and password");
            return fault("InvalidBasicAuthenticationSource", text);
        };

        state.set(self.user, user);
        state.set(self.password, password);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
