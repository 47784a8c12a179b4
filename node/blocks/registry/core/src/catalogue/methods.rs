//! Collects the methods that the catalogue shows for a service.
//!
//! They come from its *uploaded* contracts (API descriptions such as OpenAPI), and are *learned*
//! from documents that a running instance serves. Either source may lack names or methods, so they
//! are merged.

use super::dubbo;
use super::entries::{CatalogueEntry, DUBBO, Deployment};
use crate::contract::{
    self, ContractMethods, ContractQuery, ContractSource, DocumentLocations, LearnedMethods,
    ServiceMethod,
};
use crate::draft::Draft;
use crate::model::MicroServiceInstance;
use crate::response::Failure;
use crate::v4::probes::base_url;

/// The maximum total size of the methods of all contracts. Further contracts are left out.
const MAX_METHODS_BYTES: usize = 16 << 20;
/// The maximum number of instances that are queried for their methods.
const MAX_SOURCES: usize = 2;
const MISSING_NAMES_HINT: &str = "some names are empty: the contracts do not have them, and no \
     instance tells them at /actuator/mappings";
const MISSING_METHODS_HINT: &str = "no running instance has told its methods. A Spring Boot app \
     needs spring-boot-starter-actuator and the line \
     management.endpoints.web.exposure.include=health,mappings";

/// A list of methods, with warnings about what is missing.
type WithWarnings<T> = (Vec<T>, Vec<String>);

/// Returns the methods of an entry, or `None` if the service has neither a contract nor an
/// instance.
///
/// Spring's mappings take precedence over uploaded contracts, which add descriptions and further
/// methods. An instance's other documents only supply the names that uploaded contracts lack.
pub fn for_entry(
    entry: &CatalogueEntry,
    deployment: &Deployment,
    draft: &mut Draft<'_>,
) -> Result<Option<WithWarnings<ServiceMethod>>, Failure> {
    if entry.contracts.is_empty()
        && entry.definition_id.is_none()
        && deployment.instances.is_empty()
    {
        return Ok(None);
    }

    if entry.is_published_in_nacos() {
        let tenant = entry.application.tenant();
        let published = dubbo::methods(
            entry.definition_id.as_deref(),
            deployment.instances.first(),
            &tenant,
            draft,
        )?;
        return Ok(Some((published.methods, published.warnings)));
    }

    let (uploaded, mut warnings) = uploaded_methods(entry, draft)?;
    let learned = learned_methods(entry, deployment, draft)?;
    let described = if uploaded.is_empty() {
        learned.described
    } else {
        correct_names(uploaded, learned.described)
    };
    if entry.contracts.is_empty() || !learned.handlers.is_empty() {
        warnings.extend(learned.warnings);
    }

    let merged = contract::pair_methods(described, learned.handlers);
    let mut methods = merged.paired;
    methods.extend(merged.only_named);
    if let Some(context_path) = contract::context_path(&entry.properties(deployment)) {
        for path in methods.iter_mut().flat_map(|method| &mut method.paths) {
            path.insert_str(0, &context_path);
        }
    }
    methods.extend(merged.only_described);

    let is_unnamed =
        |method: &ServiceMethod| method.name.is_empty() || method.controller.is_empty();
    if methods.is_empty() && entry.service_type() != DUBBO {
        warnings.push(missing_methods_hint(entry));
    } else if !entry.contracts.is_empty() && methods.iter().any(is_unnamed) {
        warnings.push(MISSING_NAMES_HINT.to_owned());
    }
    Ok(Some((methods, warnings)))
}

/// Explains what the user must configure for the catalogue to find methods.
fn missing_methods_hint(entry: &CatalogueEntry) -> String {
    let setting = if entry.service.is_provided_by_nodes() {
        "With a context path or a management port, its node needs --app-metadata \
         context-path=PATH,management.port=PORT"
    } else {
        "With a context path or a management port, its instance needs the metadata context-path \
         or management.port, as in \
         spring.cloud.nacos.discovery.metadata.context-path=${server.servlet.context-path}"
    };
    format!("{MISSING_METHODS_HINT}. {setting}. Other apps can serve /openapi.json")
}

/// Replaces names that a generator has invented for the uploaded methods with the names that an
/// instance reported.
fn correct_names(
    uploaded: Vec<(&str, ServiceMethod)>,
    reported: Vec<ServiceMethod>,
) -> Vec<ServiceMethod> {
    let mut methods = Vec::new();
    let mut unnamed = Vec::new();
    for (schema_id, mut method) in uploaded {
        if contract::clear_generated_names(&mut method) {
            unnamed.push(method);
            continue;
        }
        if method.controller.is_empty() {
            schema_id.clone_into(&mut method.controller);
        }
        methods.push(method);
    }

    let merged = contract::pair_methods(unnamed, reported);
    methods.extend(merged.paired.into_iter().chain(merged.only_described));
    methods
}

/// Loads the methods of all uploaded contracts, each with the id of its contract.
fn uploaded_methods<'e>(
    entry: &'e CatalogueEntry,
    draft: &mut Draft<'_>,
) -> Result<WithWarnings<(&'e str, ServiceMethod)>, Failure> {
    let mut methods = Vec::new();
    let mut warnings = Vec::new();
    let mut size = 0;
    let mut missing_rows = Vec::new();

    for (schema_id, digest) in &entry.contracts {
        let key = contract::methods_key(digest);
        let derived = match draft.get_large(&key) {
            Ok(Some(derived)) => derived,
            // The contract has been deleted, but this node still lists it. Report its row as
            // missing, so that the handler runs again.
            Ok(None) => {
                missing_rows.push(key.bytes().clone());
                continue;
            }
            Err(Failure::NeedsRows(keys)) => {
                missing_rows.extend(keys);
                continue;
            }
            Err(failure @ (Failure::Response(_) | Failure::Corrupt(_))) => return Err(failure),
        };
        let ContractMethods {
            methods: derived,
            warnings: contract_warnings,
            size: contract_size,
            ..
        } = derived;

        size += contract_size;
        if size > MAX_METHODS_BYTES {
            warnings.push(format!(
                "{schema_id} and later contracts are left out: there are too many methods"
            ));
            break;
        }

        warnings.extend(
            contract_warnings
                .into_iter()
                .map(|warning| format!("{schema_id}: {warning}")),
        );
        methods.extend(
            derived
                .into_iter()
                .map(|method| (schema_id.as_str(), method)),
        );
    }

    if missing_rows.is_empty() {
        Ok((methods, warnings))
    } else {
        Err(Failure::NeedsRows(missing_rows))
    }
}

/// Returns the methods that the newest instances report. Fails with [`Failure::NeedsRows`] until
/// the node has queried them.
fn learned_methods(
    entry: &CatalogueEntry,
    deployment: &Deployment,
    draft: &mut Draft<'_>,
) -> Result<LearnedMethods, Failure> {
    let tenant = entry.application.tenant();
    let service = &entry.service;
    let source = |instance: &MicroServiceInstance| match (
        service.is_provided_by_nodes(),
        instance.status.as_str(),
    ) {
        // An app without an endpoint is out of service, but its node reaches it.
        (true, "UP" | "OUTOFSERVICE") => Some(ContractSource::Node(instance.instance_id.clone())),
        (false, "UP" | "TESTING") => {
            let start = format!("{} {}", instance.instance_id, instance.timestamp);
            let places = DocumentLocations::from_url(
                &base_url(instance)?,
                &entry.properties_with(Some(instance)),
            )?;
            Some(ContractSource::Instance { places, start })
        }
        _ => None,
    };

    let sources: Vec<ContractSource> = deployment
        .instances
        .iter()
        .filter_map(source)
        .take(MAX_SOURCES)
        .collect();
    if sources.is_empty() || entry.service_type() == DUBBO {
        return Ok(LearnedMethods::default());
    }

    let names = [
        &tenant.domain,
        &tenant.project,
        &service.environment,
        &service.app_id,
        &service.service_name,
    ];
    let query = ContractQuery {
        service: names.map(String::clone),
        sources,
    };
    Ok(draft.get_large(&query.key())?.unwrap_or_default())
}
