//! Apigee's management API below `developers` and `apps`: developers, their apps, and the API keys
//! of those apps.

use serde_json::{Value, json};

use super::Organization;
use super::call::{
    OrganizationCall, OrganizationError, OrganizationResult, already_exists, created, field,
    invalid, name_field, not_found, ok,
};
use super::documents::{app_json, developer_json};
use crate::directory::ClientDirectory;
use crate::entity::{
    AppCredential, AppDeveloper, ApprovalStatus, ApprovalType, DeveloperApp, DeveloperStatus,
    KeyProduct,
};
use crate::secret::EnvironmentValue;
use crate::variable::context::uuid;

/// The longest key or secret that an operator can import, in bytes.
const MAX_KEY_BYTES: usize = 2_048;

/// Handles `apps`, the read-only view of the apps of all developers.
pub(super) fn handle_all_apps(
    organization: &Organization,
    call: &OrganizationCall<'_>,
    path: &[&str],
) -> OrganizationResult {
    let directory = organization.directory(call.file);
    let mut apps = organization.apps.iter();
    match (call.verb, path) {
        ("GET", []) => {
            call.list_response("app", "appId", apps.map(|app| app_json(app, &directory)))
        }
        ("GET", [id]) => ok(app_json(
            apps.find(|app| app.app_id == *id)
                .ok_or_else(|| not_found("app", id))?,
            &directory,
        )),
        _ => Err(call.unknown_route()),
    }
}

/// Handles `developers` and the paths below it.
pub(super) fn handle_developers(
    organization: &mut Organization,
    call: &OrganizationCall<'_>,
    path: &[&str],
) -> OrganizationResult {
    let directory = organization.directory(call.file);
    let Organization {
        developers, apps, ..
    } = organization;

    let Some((name, rest)) = path.split_first() else {
        return match call.verb {
            "GET" => call.list_response(
                "developer",
                "email",
                developers
                    .iter()
                    .map(|entry| developer_json(entry, &directory)),
            ),
            "POST" => {
                let new = AppDeveloper {
                    developer_id: uuid(call.clock),
                    created_at: call.clock.now(),
                    ..AppDeveloper::default()
                };
                let developer = updated_developer(&new, call, &directory)?;
                developers.push(developer.clone());
                created(developer_json(&developer, &directory))
            }
            _ => Err(call.unknown_route()),
        };
    };

    let developer = directory
        .developer(name)
        .ok_or_else(|| not_found("developer", name))?;
    let email = developer.email.to_ascii_lowercase();
    if let ["apps", rest @ ..] = rest {
        return handle_developer_apps(apps, &email, call, &directory, rest);
    }

    let index = developers
        .iter()
        .position(|entry| entry.developer_id == developer.developer_id);
    let index = index.ok_or_else(|| {
        invalid(format!(
            "the developer {name} belongs to the environment file"
        ))
    })?;

    match (call.verb, rest, call.parameter("action")) {
        ("GET", [], _) => {}
        ("POST", [], Some("active")) => developers[index].status = DeveloperStatus::Active,
        ("POST", [], Some("inactive")) => developers[index].status = DeveloperStatus::Inactive,
        (_, [], Some(_)) => {
            return Err(invalid("the action must be active or inactive, in a POST"));
        }
        ("PUT" | "POST", [], None) => {
            developers[index] = updated_developer(developer, call, &directory)?;
            for app in apps.iter_mut().filter(|app| app.developer == email) {
                app.developer = developers[index].email.to_ascii_lowercase();
            }
        }
        ("DELETE", [], None) => {
            apps.retain(|app| app.developer != email);
            return ok(developer_json(&developers.remove(index), &directory));
        }
        (_, ["attributes", rest @ ..], _) => {
            return call.handle_attributes(&mut developers[index].attributes, rest);
        }
        _ => return Err(call.unknown_route()),
    }
    ok(developer_json(&developers[index], &directory))
}

/// Returns `before` updated with the body of the request.
fn updated_developer(
    before: &AppDeveloper,
    call: &OrganizationCall<'_>,
    directory: &ClientDirectory,
) -> Result<AppDeveloper, OrganizationError> {
    let body = call.parse_body()?;
    let email = name_field(&body, "email")?;
    if directory
        .developer(&email)
        .is_some_and(|other| other.developer_id != before.developer_id)
    {
        return Err(already_exists("developer", &email));
    }

    Ok(AppDeveloper {
        email,
        developer_id: before.developer_id.clone(),
        first_name: field(&body, "firstName")?,
        last_name: field(&body, "lastName")?,
        user_name: field(&body, "userName")?,
        status: field::<Option<DeveloperStatus>>(&body, "status")?.unwrap_or(before.status),
        attributes: field(&body, "attributes")?,
        created_at: before.created_at,
        last_modified_at: call.clock.now(),
    })
}

/// Handles the `apps` of the developer with this lower-case `email`.
fn handle_developer_apps(
    apps: &mut Vec<DeveloperApp>,
    email: &str,
    call: &OrganizationCall<'_>,
    directory: &ClientDirectory,
    path: &[&str],
) -> OrganizationResult {
    let Some((name, rest)) = path.split_first() else {
        return match call.verb {
            "GET" => {
                let developer_apps = apps.iter().filter(|app| app.developer == email);
                call.list_response(
                    "app",
                    "name",
                    developer_apps.map(|app| app_json(app, directory)),
                )
            }
            "POST" => {
                let name = name_field(&call.parse_body()?, "name")?;
                if directory
                    .apps()
                    .iter()
                    .any(|app| app.developer == email && app.name == name)
                {
                    return Err(already_exists("app", &name));
                }

                let mut app = DeveloperApp {
                    name,
                    app_id: uuid(call.clock),
                    developer: email.to_owned(),
                    created_at: call.clock.now(),
                    ..DeveloperApp::default()
                };
                update_app(&mut app, call, directory)?;
                apps.push(app.clone());
                created(app_json(&app, directory))
            }
            _ => Err(call.unknown_route()),
        };
    };

    let is_requested =
        |app: &DeveloperApp| app.developer == email && (app.name == *name || app.app_id == *name);
    let index = apps
        .iter()
        .position(is_requested)
        .ok_or_else(|| not_found("app", name))?;

    match (call.verb, rest, requested_status(call)?) {
        ("GET", [], _) => {}
        ("POST", [], Some(status)) => apps[index].status = status,
        ("PUT" | "POST", [], None) => update_app(&mut apps[index], call, directory)?,
        ("DELETE", [], _) => return ok(app_json(&apps.remove(index), directory)),
        (_, ["attributes", rest @ ..], _) => {
            return call.handle_attributes(&mut apps[index].attributes, rest);
        }
        (_, ["keys", rest @ ..], _) => {
            return handle_keys(&mut apps[index].credentials, call, directory, rest);
        }
        _ => return Err(call.unknown_route()),
    }
    ok(app_json(&apps[index], directory))
}

/// Parses the status that the `action` parameter requests.
fn requested_status(
    call: &OrganizationCall<'_>,
) -> Result<Option<ApprovalStatus>, OrganizationError> {
    match call.parameter("action") {
        None => Ok(None),
        Some("approve") => Ok(Some(ApprovalStatus::Approved)),
        Some("revoke") => Ok(Some(ApprovalStatus::Revoked)),
        Some(_) => Err(invalid("the action must be approve or revoke")),
    }
}

/// Applies the request body to an app. A POST creates a new key. A PUT creates one only for
/// products that no key of the app has.
fn update_app(
    app: &mut DeveloperApp,
    call: &OrganizationCall<'_>,
    directory: &ClientDirectory,
) -> Result<(), OrganizationError> {
    let body = call.parse_body()?;
    app.callback_url = field(&body, "callbackUrl")?;
    app.attributes = field(&body, "attributes")?;
    app.scopes = field(&body, "scopes")?;
    app.status = field::<Option<ApprovalStatus>>(&body, "status")?.unwrap_or(app.status);
    app.last_modified_at = call.clock.now();

    let random = || format!("{:032x}", call.clock.random());
    let mut key = new_key(
        random(),
        random(),
        parse_lifetime(&body, "keyExpiresIn")?,
        call.clock.now(),
    );
    update_key(&mut key, &body, directory)?;
    // The attributes in the body are those of the app, not of its key.
    key.attributes.0.clear();

    if call.verb == "PUT" {
        let existing: Vec<&KeyProduct> = app
            .credentials
            .iter()
            .flat_map(|old| &old.api_products)
            .collect();
        key.api_products
            .retain(|new| existing.iter().all(|old| old.apiproduct != new.apiproduct));
    }
    if call.verb == "POST" || !key.api_products.is_empty() {
        app.credentials.push(key);
    }
    Ok(())
}

/// Handles the `keys` of an app.
fn handle_keys(
    keys: &mut Vec<AppCredential>,
    call: &OrganizationCall<'_>,
    directory: &ClientDirectory,
    path: &[&str],
) -> OrganizationResult {
    if call.verb == "POST" && matches!(path, [] | ["create"]) {
        let body = call.parse_body()?;
        let id = import_or_generate(&body, "consumerKey", call)?;
        let secret = import_or_generate(&body, "consumerSecret", call)?;
        if directory.find(&id).is_some()
            || call
                .file
                .api_keys
                .iter()
                .any(|other| other.key.text() == Some(id.as_str()))
        {
            return Err(already_exists("key", "with this text"));
        }

        let lifetime =
            parse_lifetime(&body, "expiresInSeconds")?.map(|seconds| seconds.saturating_mul(1_000));
        let mut key = new_key(id, secret, lifetime, call.clock.now());
        key.status = field(&body, "status")?;
        update_key(&mut key, &body, directory)?;
        keys.push(key.clone());
        return created(json!(key));
    }

    let (id, rest) = path.split_first().ok_or_else(|| call.unknown_route())?;
    let index = keys
        .iter()
        .position(|key| key.consumer_key.text() == Some(*id));
    let index = index.ok_or_else(|| not_found("key", "with this text"))?;

    match (call.verb, rest, requested_status(call)?) {
        ("GET", [], _) => {}
        ("POST", [], Some(status)) => keys[index].status = status,
        ("PUT" | "POST", [], None) => update_key(&mut keys[index], &call.parse_body()?, directory)?,
        ("DELETE", [], _) => return ok(json!(keys.remove(index))),
        (verb, ["apiproducts", name], status) => {
            let products = &mut keys[index].api_products;
            let product_index = products.iter().position(|entry| entry.apiproduct == *name);
            let product_index = product_index
                .ok_or_else(|| not_found("API product of this key with the name", name))?;
            match (verb, status) {
                ("POST", Some(status)) => products[product_index].status = status,
                ("DELETE", _) => products.retain(|entry| entry.apiproduct != *name),
                _ => return Err(call.unknown_route()),
            }
        }
        _ => return Err(call.unknown_route()),
    }
    ok(json!(keys[index]))
}

/// Creates an approved key without products. `lifetime` is in milliseconds.
fn new_key(id: String, secret: String, lifetime: Option<i64>, now: i64) -> AppCredential {
    AppCredential {
        consumer_key: EnvironmentValue::Text(id),
        consumer_secret: Some(EnvironmentValue::Text(secret)),
        api_products: Vec::new(),
        status: ApprovalStatus::Approved,
        scopes: Vec::new(),
        attributes: Default::default(),
        issued_at: now,
        expires_at: lifetime.map_or(-1, |lifetime| now.saturating_add(lifetime)),
    }
}

/// Adds the products of the body. Replaces scopes and attributes if the body has them.
fn update_key(
    key: &mut AppCredential,
    body: &Value,
    directory: &ClientDirectory,
) -> Result<(), OrganizationError> {
    for KeyProduct { apiproduct, status } in field::<Vec<KeyProduct>>(body, "apiProducts")? {
        let product = directory.product(&apiproduct);
        let product =
            product.ok_or_else(|| invalid(format!("there is no API product {apiproduct}")))?;
        let status = match product.approval_type {
            ApprovalType::Auto => status,
            ApprovalType::Manual => ApprovalStatus::Pending,
        };
        if key
            .api_products
            .iter()
            .all(|existing| existing.apiproduct != apiproduct)
        {
            key.api_products.push(KeyProduct { apiproduct, status });
        }
    }

    if let Some(scopes) = field(body, "scopes")? {
        key.scopes = scopes;
    }
    if let Some(attributes) = field(body, "attributes")? {
        key.attributes = attributes;
    }
    Ok(())
}

/// Parses the lifetime in a field. Returns `None` if it is missing or negative: the key never
/// expires.
fn parse_lifetime(body: &Value, name: &str) -> Result<Option<i64>, OrganizationError> {
    let Some(text) = field::<Option<String>>(body, name)? else {
        return Ok(None);
    };
    let number: i64 = text
        .parse()
        .map_err(|_| invalid(format!("{name} needs a whole number")))?;
    Ok((number >= 0).then_some(number))
}

/// Returns the key or the secret from the body, or a random one. It must not need XML escapes, so
/// that traces can find and hide it.
fn import_or_generate(
    body: &Value,
    name: &str,
    call: &OrganizationCall<'_>,
) -> Result<String, OrganizationError> {
    let text: String = field(body, name)?;
    let is_plain = |letter: char| letter.is_ascii_graphic() && !"<>&\"'".contains(letter);
    if text.len() > MAX_KEY_BYTES || !text.chars().all(is_plain) {
        return Err(invalid(format!(
            "{name} has at most {MAX_KEY_BYTES} characters, without blanks and <>&\"'"
        )));
    }

    Ok(if text.is_empty() {
        format!("{:032x}", call.clock.random())
    } else {
        text
    })
}
