//! The catalogue's `describeAppServiceDetail`: one service with its methods, in the shape of the
//! API of Alibaba's Serverless App Engine (SAE).

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::Value;

use super::entries::{self, CatalogueEntry, DUBBO, Deployment, SPRING_CLOUD, parse_seconds};
use super::error::CatalogueError;
use super::response::{CatalogueFailure, respond};
use super::{metadata, methods, query};
use crate::call::Call;
use crate::contract::{MethodParameter, ServiceMethod, VERBS};
use crate::draft::Draft;
use crate::response::{Failure, Handled};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceDetail {
    group: String,
    service_name: String,
    version: String,
    /// The service's environment. An extension of the SAE API.
    #[serde(skip_serializing_if = "String::is_empty")]
    environment: String,
    service_type: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    service_protocol: Option<String>,
    service_ports: Vec<u16>,
    service_tags: Vec<String>,
    edas_app_name: String,
    metadata: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    spring_application_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dubbo_application_name: Option<String>,
    methods: Vec<MethodDetail>,
    /// Notes on what is missing from the methods, and why. An extension of the SAE API.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct MethodDetail {
    method_controller: String,
    return_type: String,
    return_details: String,
    name: String,
    name_detail: String,
    parameter_details: Vec<String>,
    request_methods: Vec<String>,
    parameter_types: Vec<String>,
    paths: Vec<String>,
    parameter_definitions: Vec<ParameterDefinition>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ParameterDefinition {
    r#type: String,
    description: String,
    name: String,
}

pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    respond(
        call.request,
        "DescribeAppServiceDetail",
        describe(call, draft),
    )
}

/// Describes the highest-ranked entry that matches the query.
fn describe(call: &Call<'_>, draft: &mut Draft<'_>) -> Result<ServiceDetail, CatalogueFailure> {
    let app_id = query::required(call, "AppId")?;
    let service_type = query::optional(call, "ServiceType")
        .map(|value| query::one_of(value, &[DUBBO, SPRING_CLOUD]));
    let service_type = service_type.transpose()?;
    let application = query::application(call, app_id, draft)?;
    let [name, group, version] =
        ["ServiceName", "ServiceGroup", "ServiceVersion"].map(|name| query::optional(call, name));

    let mut candidates = Vec::new();
    for entry in entries::for_application(&application, call, draft)? {
        let entry = entry?;
        let matches_filter =
            |filter: Option<&str>, value: &str| filter.is_none_or(|filter| filter == value);
        if name.is_none_or(|name| entry.has_name(name))
            && matches_filter(service_type, entry.service_type())
            && matches_filter(version, entry.version())
        {
            let deployment = entry.deployment(draft)?;
            if matches_filter(group, entry.group(&deployment)) {
                candidates.push((entry, deployment));
            }
        }
    }

    // An entry with exactly this name wins. Otherwise the name is that of a Dubbo provider, which
    // is unambiguous only if it has one interface.
    let is_named = |entry: &CatalogueEntry| name == Some(entry.name());
    if candidates.iter().any(|(entry, _)| is_named(entry)) {
        candidates.retain(|(entry, _)| is_named(entry));
    }
    let names: BTreeSet<&str> = candidates.iter().map(|(entry, _)| entry.name()).collect();
    if names.len() > 1 {
        return Err(CatalogueError::EmptyParameter("ServiceName").into());
    }

    let best = candidates
        .into_iter()
        .max_by_key(|(entry, deployment)| (entry.rank(deployment), recency_key(entry)));
    let unknown = || CatalogueError::MetadataNotFound(name.unwrap_or(&application.name).to_owned());
    let (entry, deployment) = best.ok_or_else(unknown)?;
    let methods = methods::for_entry(&entry, &deployment, draft)?.ok_or_else(unknown)?;
    Ok(build_detail(call, &entry, &deployment, methods, draft)?)
}

/// Returns a key that orders services by version, then by registration time.
fn recency_key(entry: &CatalogueEntry) -> (Vec<u64>, i64, String) {
    let version = entry
        .version()
        .split('.')
        .map(|part| part.parse().unwrap_or(0))
        .collect();
    (
        version,
        parse_seconds(&entry.service.timestamp),
        entry.service.service_id.clone(),
    )
}

fn build_detail(
    call: &Call<'_>,
    entry: &CatalogueEntry,
    deployment: &Deployment,
    (mut methods, warnings): (Vec<ServiceMethod>, Vec<String>),
    draft: &Draft<'_>,
) -> Result<ServiceDetail, Failure> {
    methods.sort_by(|left, right| sort_key(left).cmp(&sort_key(right)));

    let tags = draft
        .peek(&entry.application.tenant().tags(&entry.service.service_id))?
        .unwrap_or_default();
    let is_dubbo = entry.service_type() == DUBBO;
    let service_name = entry.name();
    let mut properties = entry.properties(deployment);
    if methods.is_empty()
        && let Some(hint) = warnings.last()
    {
        // The SDKs drop the unknown field `Warnings`, so repeat the reason in the metadata.
        properties.insert("callboard.hint".to_owned(), hint.clone());
    }

    Ok(ServiceDetail {
        group: entry.group(deployment).to_owned(),
        service_name: service_name.to_owned(),
        version: entry.version().to_owned(),
        environment: entry.service.environment.clone(),
        service_type: entry.service_type().to_owned(),
        service_protocol: deployment.protocol(),
        service_ports: deployment.port_numbers(),
        service_tags: tags
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect(),
        edas_app_name: entry.application.name.clone(),
        metadata: metadata::nest(&properties),
        spring_application_name: (!is_dubbo).then(|| service_name.to_owned()),
        dubbo_application_name: is_dubbo.then(|| entry.dubbo_application().to_owned()),
        methods: methods
            .into_iter()
            .map(|method| to_method_detail(method, call.settings.methods_double_encoded))
            .collect(),
        warnings,
    })
}

/// Returns a key that orders methods by controller, path and verb.
fn sort_key(method: &ServiceMethod) -> (&str, &[String], Option<usize>) {
    let verb = VERBS
        .iter()
        .position(|(_, verb)| method.verbs.first().is_some_and(|first| first == verb));
    (&method.controller, &method.paths, verb)
}

/// Converts a method to its API form.
///
/// With `double_encoded`, types and paths are each a list of one string that holds a JSON list, as
/// in the SAE manual.
fn to_method_detail(method: ServiceMethod, double_encoded: bool) -> MethodDetail {
    let encoded = |texts: Vec<String>| {
        if double_encoded {
            vec![Value::from(texts).to_string()]
        } else {
            texts
        }
    };
    let collect_field = |field: fn(&MethodParameter) -> &String| {
        method.parameters.iter().map(field).cloned().collect()
    };
    let types = collect_field(|parameter| &parameter.java_type);
    let details = collect_field(|parameter| &parameter.detail);
    let definition = |parameter: MethodParameter| {
        let MethodParameter {
            name,
            java_type,
            detail,
        } = parameter;
        ParameterDefinition {
            r#type: java_type,
            description: detail,
            name,
        }
    };

    MethodDetail {
        method_controller: method.controller,
        return_type: method.return_type,
        return_details: method.return_detail,
        name: method.name,
        name_detail: method.detail,
        parameter_details: details,
        request_methods: method.verbs,
        parameter_types: encoded(types),
        paths: encoded(method.paths),
        parameter_definitions: method.parameters.into_iter().map(definition).collect(),
    }
}
