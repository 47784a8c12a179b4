//! Sets the flow variables that describe a client whose key or token is valid.
//!
//! Source: Apigee, "VerifyAPIKey policy" and "OAuthV2 policy", each under "Flow variables".

use super::{KnownClient, ProductGrant};
use crate::entity::{DeveloperStatus, EntityAttributes};
use crate::variable::{FlowState, VariableNames};

/// The variables that identify the client. Apigee keeps them for its statistics, and bundles
/// rely on them.
const IDENTITY: [&str; 5] = [
    "apigee.client_id",
    "apigee.developer.app.name",
    "apigee.developer.app.id",
    "apigee.developer.id",
    "apigee.developer.email",
];
const PRODUCT: &str = "apigee.apiproduct.name";

/// Writes each variable of a step under two names: `verifyapikey.<step>.<name>`, and `<name>`.
struct ClientVariables<'a> {
    state: &'a mut FlowState,
    /// A reused name buffer: the prefix of the step, followed by the name of the last variable.
    name: String,
    prefix_len: usize,
}

impl ClientVariables<'_> {
    /// Writes a variable only under the prefix of the step.
    fn set_prefixed(&mut self, namespace: &str, name: &str, value: &str) {
        self.name.truncate(self.prefix_len);
        self.name.push_str(namespace);
        self.name.push_str(name);
        self.state.set_named(&self.name, value);
    }

    fn set(&mut self, namespace: &str, pairs: &[(&str, &str)]) {
        for (name, value) in pairs {
            self.set_prefixed(namespace, name, value);
            self.state.set_named(&self.name[self.prefix_len..], *value);
        }
    }

    fn set_attributes(&mut self, namespace: &str, attributes: &EntityAttributes) {
        for attribute in &attributes.0 {
            self.set(
                namespace,
                &[(attribute.name.as_str(), attribute.value.as_str())],
            );
        }
    }

    fn set_times(&mut self, namespace: &str, created: i64, modified: i64) {
        let (created, modified) = (created.to_string(), modified.to_string());
        self.set(
            namespace,
            &[
                ("created_at", created.as_str()),
                ("last_modified_at", modified.as_str()),
            ],
        );
    }
}

/// Formats a list as Apigee does.
fn format_list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    format!("[{}]", names.collect::<Vec<_>>().join(", "))
}

impl KnownClient<'_> {
    /// Declares the variables that a step sets when it identifies a client.
    pub(crate) fn declare_variables(step: &str, names: &mut VariableNames) {
        names.sources.write_family(format!("verifyapikey.{step}."));
        for name in IDENTITY.into_iter().chain([PRODUCT]) {
            names.sources.write(name);
        }
    }

    /// Sets `apigee.client_id` and `apigee.developer.*`.
    pub(crate) fn set_identity(&self, state: &mut FlowState) {
        let values = [
            self.id,
            &self.app.name,
            &self.app.app_id,
            &self.developer_id(state),
            &self.developer.email,
        ];
        for (name, value) in IDENTITY.into_iter().zip(values) {
            state.set_named(name, value);
        }
    }

    fn developer_id(&self, state: &FlowState) -> String {
        format!(
            "{}@@@{}",
            state.facts.proxy.organization, self.developer.developer_id
        )
    }

    /// Sets `client_id`, `app.*`, `developer.*` and `apiproduct.*`, also below
    /// `verifyapikey.<step>.`.
    pub(crate) fn set_variables(
        &self,
        step: &str,
        grant: Option<&ProductGrant<'_>>,
        state: &mut FlowState,
    ) {
        let Self { app, developer, .. } = *self;
        let developer_id = self.developer_id(state);
        self.set_identity(state);

        let name = format!("verifyapikey.{step}.");
        let mut out = ClientVariables {
            state,
            prefix_len: name.len(),
            name,
        };
        out.set_prefixed("", "DisplayName", step);

        // Developers may choose their own attributes. These are written first, so that the built-in
        // variables overwrite them, and they may not pose as variables of the product.
        for attribute in app
            .attributes
            .0
            .iter()
            .filter(|attribute| !attribute.name.starts_with("apiproduct."))
        {
            out.set_prefixed("", &attribute.name, &attribute.value);
        }
        out.set_attributes("app.", &app.attributes);
        out.set_attributes("developer.", &developer.attributes);

        out.set("", &[("client_id", self.id)]);
        out.set_prefixed("", "client_secret", self.secret().unwrap_or_default());
        out.set_prefixed("", "redirection_uris", &app.callback_url);
        self.set_app_variables(&mut out);
        self.set_developer_variables(&developer_id, &mut out);
        if let Some(grant) = grant {
            set_product_variables(grant, &app.app_id, &mut out);
        }
    }

    fn set_app_variables(&self, out: &mut ClientVariables<'_>) {
        let Self { app, developer, .. } = *self;
        let products = format_list(self.products().map(|product| product.name.as_str()));
        let scopes = format_list(app.scopes.iter().map(String::as_str));
        let app_fields = [
            ("name", app.name.as_str()),
            ("id", app.app_id.as_str()),
            (
                "DisplayName",
                app.attributes
                    .get("DisplayName")
                    .unwrap_or(app.name.as_str()),
            ),
            ("callbackUrl", app.callback_url.as_str()),
            ("status", app.status.name()),
            ("apiproducts", products.as_str()),
            ("scopes", scopes.as_str()),
            ("appFamily", "default"),
            ("appType", "Developer"),
            ("appParentId", developer.developer_id.as_str()),
        ];

        out.set("app.", &app_fields);
        out.set_times("app.", app.created_at, app.last_modified_at);
    }

    fn set_developer_variables(&self, developer_id: &str, out: &mut ClientVariables<'_>) {
        let Self { app, developer, .. } = *self;
        let apps = format_list(
            self.directory
                .apps_for(developer)
                .into_iter()
                .map(|app| app.name.as_str()),
        );
        let status = if developer.status == DeveloperStatus::Active {
            "active"
        } else {
            "inactive"
        };
        out.set("app.", &[("appParentStatus", status)]);

        let developer_fields = [
            ("id", developer_id),
            ("email", developer.email.as_str()),
            ("userName", developer.user_name.as_str()),
            ("firstName", developer.first_name.as_str()),
            ("lastName", developer.last_name.as_str()),
            ("status", status),
            ("apps", apps.as_str()),
            ("app.name", app.name.as_str()),
            ("app.id", app.app_id.as_str()),
        ];
        out.set("developer.", &developer_fields);
        out.set_times(
            "developer.",
            developer.created_at,
            developer.last_modified_at,
        );
    }
}

fn set_product_variables(grant: &ProductGrant<'_>, app_id: &str, out: &mut ClientVariables<'_>) {
    let product = grant.product;
    out.state.set_named(PRODUCT, product.name.as_str());
    out.set_attributes("apiproduct.", &product.attributes);
    out.set("apiproduct.", &[("name", product.name.as_str())]);

    let mut quota = [
        &product.quota,
        &product.quota_interval,
        &product.quota_time_unit,
    ];
    let mut quota_counter = format!("{app_id} {}", product.name);
    if let Some((index, group)) = grant.group {
        out.set_attributes("apiproduct.operation.attributes.", &group.attributes);
        let methods = grant
            .operation
            .map(|operation| operation.methods.join(","))
            .unwrap_or_default();
        out.set(
            "apiproduct.operation.",
            &[
                ("resource", grant.resource()),
                ("methods", methods.as_str()),
            ],
        );
        if !group.quota.limit.is_empty() {
            quota = [
                &group.quota.limit,
                &group.quota.interval,
                &group.quota.time_unit,
            ];
            quota_counter = format!("{quota_counter} {index}");
        }
    }

    for (name, value) in ["limit", "interval", "timeunit"].into_iter().zip(quota) {
        // An empty value stays unset, so that a `Quota` policy falls back to its own number.
        if !value.is_empty() {
            out.set("apiproduct.developer.quota.", &[(name, value.as_str())]);
        }
    }
    out.set_prefixed("apiproduct.developer.quota.", "counter", &quota_counter);
}
