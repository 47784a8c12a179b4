//! The endpoint that checks whether a service or a contract exists. It returns the service's id,
//! and for a contract its checksum, so that a client need not register them again.

use serde::Serialize;

use super::lookup::find_versions;
use super::schemas::SUMMARY_HEADER;
use super::validate;
use super::version_rule::VersionRule;
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::response::{Failure, Handled, HandlerResponse};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Existence<'a> {
    service_id: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    schema_id: &'a str,
}

/// `GET existence?type=`
pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    match call.request.query("type") {
        Some("microservice") => find_service(call, draft),
        Some("schema") => find_schema(call, draft),
        _ => {
            Err(RegistryError::invalid("Only micro-service and schema can be used as type.").into())
        }
    }
}

/// `type=microservice&env=&appId=&serviceName=&version=`: the newest service that the version rule
/// allows.
fn find_service(call: &Call<'_>, draft: &Draft<'_>) -> Handled {
    let parameter = |name| call.request.query(name).unwrap_or_default();
    let [environment, app_id, name, version] =
        ["env", "appId", "serviceName", "version"].map(parameter);
    validate::environment(environment)?;
    validate::non_empty("appId", app_id, 160)?;
    validate::name("appId", app_id, 160)?;
    // An alias may be `appId:serviceName`, so 160 + 1 + 128 characters.
    validate::name_or_alias("serviceName", name, 289)?;
    let rule = VersionRule::parse(version)
        .ok_or_else(|| RegistryError::invalid("version is no version like 1.0.0"))?;

    let versions = find_versions(&call.tenant, [environment, app_id, name], draft)?;
    let not_found = |code, reason| -> Failure {
        RegistryError::new(
            code,
            format!("{environment}/{app_id}/{name}/{version} {reason}."),
        )
        .into()
    };
    if versions.is_empty() {
        return Err(not_found(ErrorCode::ServiceNotExists, "does not exist"));
    }

    match rule.select(versions).first() {
        Some(service_id) => Ok(HandlerResponse::json(&Existence {
            service_id,
            schema_id: "",
        })),
        None => Err(not_found(ErrorCode::VersionNotExists, "version mismatch")),
    }
}

/// `type=schema&serviceId=&schemaId=`
fn find_schema(call: &Call<'_>, draft: &Draft<'_>) -> Handled {
    let parameter = |name| call.request.query(name).unwrap_or_default();
    let (service_id, schema_id) = (parameter("serviceId"), parameter("schemaId"));
    validate::service_id(service_id)?;
    validate::non_empty("schemaId", schema_id, 160)?;
    validate::name("schemaId", schema_id, 160)?;

    if draft.revision(&call.tenant.service(service_id)).is_none() {
        return Err(
            RegistryError::new(ErrorCode::ServiceNotExists, "service does not exist.").into(),
        );
    }
    let schema = draft.peek(&call.tenant.schema(service_id, schema_id))?;
    let schema = schema
        .ok_or_else(|| RegistryError::new(ErrorCode::SchemaNotExists, "schema ref not found."))?;

    let response = HandlerResponse::json(&Existence {
        service_id,
        schema_id,
    });
    Ok(response.header(SUMMARY_HEADER, &schema.summary))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::model::SchemaRecord;
    use crate::v4::test_client::TestClient;
    use crate::v4::test_shop::tenant;

    #[test]
    fn a_service_is_found_by_name_or_alias_and_version() {
        let mut client = TestClient::default();
        let [old, new] = ["1.0.9", "1.0.10"].map(|version| {
            client.create_with(
                json!({ "serviceName": "stock", "version": version, "alias": "shop:stock" }),
            )
        });
        let long = "x".repeat(290);
        for (name, version, found) in [
            ("stock", "1.0.9", &*old),
            ("shop:stock", "1.0.9", &old),
            ("stock", "latest", &new),
            ("stock", "1.0.0%2B", &new),
            ("stock", "1.0.0-1.0.10", &old),
            ("stock", "1.0.9&env", &old),
            ("stock", "2.0.0", "400026"),
            ("stock", "1.0.9&env=testing", "400012"),
            ("unknown", "1.0.9", "400012"),
            ("stock", "", "400001"),
            ("stock", "3.32768.0", "400001"),
            ("stock", "3.0.0.0.0", "400001"),
            ("", "1.0.9", "400001"),
            (&long, "1.0.9", "400001"),
        ] {
            let line = format!(
                "GET existence?type=microservice&appId=default&serviceName={name}&version={version}"
            );
            let (_, response) = client.send(&line, &Value::Null);
            let result = response.get("serviceId").or(response.get("errorCode"));
            assert_eq!(result, Some(&json!(found)), "{line}");
        }
        for line in [
            "GET existence",
            "GET existence?type=none",
            "GET existence?type=microservice&serviceName=stock",
        ] {
            assert_eq!(client.expect_refusal(line, &Value::Null), "400001");
        }
    }

    #[test]
    fn a_contract_is_found_with_its_summary() {
        let mut client = TestClient::default();
        let service_id = client.create("stock", "1.0.0");
        let record = SchemaRecord {
            summary: "sum".to_owned(),
            ..SchemaRecord::default()
        };
        client
            .registry
            .write(|draft| draft.put(&tenant().schema(&service_id, "hello"), &record));
        let line = |service_id, schema_id| {
            format!("GET existence?type=schema&serviceId={service_id}&schemaId={schema_id}")
        };
        let found = client.expect_ok(&line(&*service_id, "hello"), &Value::Null);
        assert_eq!(
            found,
            json!({ "serviceId": service_id, "schemaId": "hello" })
        );
        assert_eq!(
            client.last_response.as_ref().unwrap().headers["x-schema-summary"],
            "sum"
        );
        assert_eq!(
            client.expect_refusal(&line(&service_id, "other"), &Value::Null),
            "400016"
        );
        assert_eq!(
            client.expect_refusal(&line("unknown", "hello"), &Value::Null),
            "400012"
        );
        assert_eq!(
            client.expect_refusal(&line("", "hello"), &Value::Null),
            "400001"
        );
        assert_eq!(
            client.expect_refusal(&line(&service_id, ""), &Value::Null),
            "400001"
        );
    }
}
