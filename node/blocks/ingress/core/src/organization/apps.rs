//! The API below `developers` and `apps`: developers, their apps, and the keys of these.

use serde_json::{Value, json};

use super::Organization;
use super::call::{
    Answered, OrganizationCall, OrganizationError, created, field, invalid, missing, name_in, ok,
    taken,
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
const LONGEST_KEY: usize = 2_048;

pub(super) fn of_all(
    organization: &Organization,
    call: &OrganizationCall<'_>,
    path: &[&str],
) -> Answered {
    let (known, mut apps) = (organization.directory(call.file), organization.apps.iter());
    match (call.verb, path) {
        ("GET", []) => call.listed("app", "appId", apps.map(|app| app_json(app, &known))),
        ("GET", [id]) => ok(app_json(
            apps.find(|app| app.app_id == *id)
                .ok_or_else(|| missing("app", id))?,
            &known,
        )),
        _ => Err(call.unknown()),
    }
}

pub(super) fn of_developers(
    organization: &mut Organization,
    call: &OrganizationCall<'_>,
    path: &[&str],
) -> Answered {
    let known = organization.directory(call.file);
    let Organization {
        developers, apps, ..
    } = organization;
    let Some((name, rest)) = path.split_first() else {
        return match call.verb {
            "GET" => call.listed(
                "developer",
                "email",
                developers.iter().map(|one| developer_json(one, &known)),
            ),
            "POST" => {
                let (developer_id, created_at) = (uuid(call.clock), call.clock.now());
                let new = AppDeveloper {
                    developer_id,
                    created_at,
                    ..AppDeveloper::default()
                };
                let developer = changed_developer(&new, call, &known)?;
                developers.push(developer.clone());
                created(developer_json(&developer, &known))
            }
            _ => Err(call.unknown()),
        };
    };
    let developer = known
        .developer(name)
        .ok_or_else(|| missing("developer", name))?;
    let email = developer.email.to_ascii_lowercase();
    if let ["apps", rest @ ..] = rest {
        return of_apps(apps, &email, call, &known, rest);
    }
    let at = developers
        .iter()
        .position(|one| one.developer_id == developer.developer_id);
    let at = at.ok_or_else(|| {
        invalid(format!(
            "the developer {name} belongs to the environment file"
        ))
    })?;
    match (call.verb, rest, call.parameter("action")) {
        ("GET", [], _) => {}
        ("POST", [], Some("active")) => developers[at].status = DeveloperStatus::Active,
        ("POST", [], Some("inactive")) => developers[at].status = DeveloperStatus::Inactive,
        (_, [], Some(_)) => {
            return Err(invalid("the action must be active or inactive, in a POST"));
        }
        ("PUT" | "POST", [], None) => {
            developers[at] = changed_developer(developer, call, &known)?;
            for app in apps.iter_mut().filter(|app| app.developer == email) {
                app.developer = developers[at].email.to_ascii_lowercase();
            }
        }
        ("DELETE", [], None) => {
            apps.retain(|app| app.developer != email);
            return ok(developer_json(&developers.remove(at), &known));
        }
        (_, ["attributes", rest @ ..], _) => {
            return call.of_attributes(&mut developers[at].attributes, rest);
        }
        _ => return Err(call.unknown()),
    }
    ok(developer_json(&developers[at], &known))
}

fn changed_developer(
    before: &AppDeveloper,
    call: &OrganizationCall<'_>,
    known: &ClientDirectory,
) -> Result<AppDeveloper, OrganizationError> {
    let given = call.given()?;
    let email = name_in(&given, "email")?;
    if known
        .developer(&email)
        .is_some_and(|other| other.developer_id != before.developer_id)
    {
        return Err(taken("developer", &email));
    }
    Ok(AppDeveloper {
        email,
        developer_id: before.developer_id.clone(),
        first_name: field(&given, "firstName")?,
        last_name: field(&given, "lastName")?,
        user_name: field(&given, "userName")?,
        status: field::<Option<DeveloperStatus>>(&given, "status")?.unwrap_or(before.status),
        attributes: field(&given, "attributes")?,
        created_at: before.created_at,
        last_modified_at: call.clock.now(),
    })
}

/// `email`: of the developer, in small letters.
fn of_apps(
    apps: &mut Vec<DeveloperApp>,
    email: &str,
    call: &OrganizationCall<'_>,
    known: &ClientDirectory,
    path: &[&str],
) -> Answered {
    let Some((name, rest)) = path.split_first() else {
        return match call.verb {
            "GET" => {
                let own = apps.iter().filter(|app| app.developer == email);
                call.listed("app", "name", own.map(|app| app_json(app, known)))
            }
            "POST" => {
                let name = name_in(&call.given()?, "name")?;
                if known
                    .apps()
                    .iter()
                    .any(|app| app.developer == email && app.name == name)
                {
                    return Err(taken("app", &name));
                }
                let (app_id, developer, created_at) =
                    (uuid(call.clock), email.to_owned(), call.clock.now());
                let mut app = DeveloperApp {
                    name,
                    app_id,
                    developer,
                    created_at,
                    ..DeveloperApp::default()
                };
                change_app(&mut app, call, known)?;
                apps.push(app.clone());
                created(app_json(&app, known))
            }
            _ => Err(call.unknown()),
        };
    };
    let is_it =
        |app: &DeveloperApp| app.developer == email && (app.name == *name || app.app_id == *name);
    let at = apps
        .iter()
        .position(is_it)
        .ok_or_else(|| missing("app", name))?;
    match (call.verb, rest, action(call)?) {
        ("GET", [], _) => {}
        ("POST", [], Some(status)) => apps[at].status = status,
        ("PUT" | "POST", [], None) => change_app(&mut apps[at], call, known)?,
        ("DELETE", [], _) => return ok(app_json(&apps.remove(at), known)),
        (_, ["attributes", rest @ ..], _) => {
            return call.of_attributes(&mut apps[at].attributes, rest);
        }
        (_, ["keys", rest @ ..], _) => {
            return of_keys(&mut apps[at].credentials, call, known, rest);
        }
        _ => return Err(call.unknown()),
    }
    ok(app_json(&apps[at], known))
}

/// The status that the parameter `action` asks for.
fn action(call: &OrganizationCall<'_>) -> Result<Option<ApprovalStatus>, OrganizationError> {
    match call.parameter("action") {
        None => Ok(None),
        Some("approve") => Ok(Some(ApprovalStatus::Approved)),
        Some("revoke") => Ok(Some(ApprovalStatus::Revoked)),
        Some(_) => Err(invalid("the action must be approve or revoke")),
    }
}

/// A POST makes a new key. A PUT makes one only for products that no key of the app has.
fn change_app(
    app: &mut DeveloperApp,
    call: &OrganizationCall<'_>,
    known: &ClientDirectory,
) -> Result<(), OrganizationError> {
    let given = call.given()?;
    app.callback_url = field(&given, "callbackUrl")?;
    app.attributes = field(&given, "attributes")?;
    app.scopes = field(&given, "scopes")?;
    app.status = field::<Option<ApprovalStatus>>(&given, "status")?.unwrap_or(app.status);
    app.last_modified_at = call.clock.now();
    let random = || format!("{:032x}", call.clock.random());
    let mut key = new_key(
        random(),
        random(),
        lifetime(&given, "keyExpiresIn")?,
        call.clock.now(),
    );
    change_key(&mut key, &given, known)?;
    key.attributes.0.clear();
    if call.verb == "PUT" {
        let had: Vec<&KeyProduct> = app
            .credentials
            .iter()
            .flat_map(|old| &old.api_products)
            .collect();
        key.api_products
            .retain(|new| had.iter().all(|old| old.apiproduct != new.apiproduct));
    }
    if call.verb == "POST" || !key.api_products.is_empty() {
        app.credentials.push(key);
    }
    Ok(())
}

fn of_keys(
    keys: &mut Vec<AppCredential>,
    call: &OrganizationCall<'_>,
    known: &ClientDirectory,
    path: &[&str],
) -> Answered {
    if call.verb == "POST" && matches!(path, [] | ["create"]) {
        let given = call.given()?;
        let (id, secret) = (
            imported(&given, "consumerKey", call)?,
            imported(&given, "consumerSecret", call)?,
        );
        if known.find(&id).is_some()
            || call
                .file
                .api_keys
                .iter()
                .any(|other| other.key.text() == Some(id.as_str()))
        {
            return Err(taken("key", "with this text"));
        }
        let lifetime =
            lifetime(&given, "expiresInSeconds")?.map(|seconds| seconds.saturating_mul(1_000));
        let mut key = new_key(id, secret, lifetime, call.clock.now());
        key.status = field(&given, "status")?;
        change_key(&mut key, &given, known)?;
        keys.push(key.clone());
        return created(json!(key));
    }
    let (id, rest) = path.split_first().ok_or_else(|| call.unknown())?;
    let at = keys
        .iter()
        .position(|key| key.consumer_key.text() == Some(*id));
    let at = at.ok_or_else(|| missing("key", "with this text"))?;
    match (call.verb, rest, action(call)?) {
        ("GET", [], _) => {}
        ("POST", [], Some(status)) => keys[at].status = status,
        ("PUT" | "POST", [], None) => change_key(&mut keys[at], &call.given()?, known)?,
        ("DELETE", [], _) => return ok(json!(keys.remove(at))),
        (verb, ["apiproducts", name], status) => {
            let products = &mut keys[at].api_products;
            let place = products.iter().position(|one| one.apiproduct == *name);
            let place =
                place.ok_or_else(|| missing("API product of this key with the name", name))?;
            match (verb, status) {
                ("POST", Some(status)) => products[place].status = status,
                ("DELETE", _) => products.retain(|one| one.apiproduct != *name),
                _ => return Err(call.unknown()),
            }
        }
        _ => return Err(call.unknown()),
    }
    ok(json!(keys[at]))
}

/// `lifetime`: in milliseconds.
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
fn change_key(
    key: &mut AppCredential,
    given: &Value,
    known: &ClientDirectory,
) -> Result<(), OrganizationError> {
    for KeyProduct { apiproduct, status } in field::<Vec<KeyProduct>>(given, "apiProducts")? {
        let product = known.product(&apiproduct);
        let product =
            product.ok_or_else(|| invalid(format!("there is no API product {apiproduct}")))?;
        let status = match product.approval_type {
            ApprovalType::Auto => status,
            ApprovalType::Manual => ApprovalStatus::Pending,
        };
        if key
            .api_products
            .iter()
            .all(|had| had.apiproduct != apiproduct)
        {
            key.api_products.push(KeyProduct { apiproduct, status });
        }
    }
    if let Some(scopes) = field(given, "scopes")? {
        key.scopes = scopes;
    }
    if let Some(attributes) = field(given, "attributes")? {
        key.attributes = attributes;
    }
    Ok(())
}

/// The number in a field. `None`: it is missing or negative, so the key never expires.
fn lifetime(given: &Value, name: &str) -> Result<Option<i64>, OrganizationError> {
    let Some(text) = field::<Option<String>>(given, name)? else {
        return Ok(None);
    };
    let number: i64 = text
        .parse()
        .map_err(|_| invalid(format!("{name} needs a whole number")))?;
    Ok((number >= 0).then_some(number))
}

/// The key or the secret of the body, or a random one. XML must not change it, so that traces can
/// find and hide it.
fn imported(
    given: &Value,
    name: &str,
    call: &OrganizationCall<'_>,
) -> Result<String, OrganizationError> {
    let text: String = field(given, name)?;
    let is_plain = |letter: char| letter.is_ascii_graphic() && !"<>&\"'".contains(letter);
    if text.len() > LONGEST_KEY || !text.chars().all(is_plain) {
        return Err(invalid(format!(
            "{name} has at most {LONGEST_KEY} characters, without blanks and <>&\"'"
        )));
    }
    Ok(if text.is_empty() {
        format!("{:032x}", call.clock.random())
    } else {
        text
    })
}
