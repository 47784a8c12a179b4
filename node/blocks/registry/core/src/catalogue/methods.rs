//! The methods of a service: from its contracts, and from a running instance.

use super::dubbo;
use super::entries::{CatalogueEntry, DUBBO, Deployment};
use crate::answer::Failure;
use crate::contract::{
    self, ContractMethods, ContractQuestion, ContractSource, DocumentPlaces, LearnedMethods,
    ServiceMethod,
};
use crate::draft::Draft;
use crate::model::MicroServiceInstance;
use crate::v4::probes::base_url;

/// In bytes, of the methods of all contracts together. Those of further contracts are left out.
const MAX_METHODS: usize = 16 << 20;
/// How many instances are asked.
const MAX_ASKED: usize = 2;
const LACKS_NAMES: &str = "some names are empty: the contracts do not have them, and no instance \
                           tells them at /actuator/mappings";
const LACKS_METHODS: &str = "no running instance has told its methods. A Spring Boot app needs \
                             spring-boot-starter-actuator and the line \
                             management.endpoints.web.exposure.include=health,mappings";

/// Methods, and what is missing in them.
type WithWarnings<T> = (Vec<T>, Vec<String>);

/// `None`: the service has no contract and no instance.
///
/// The mappings of Spring win over uploaded contracts, which add descriptions and further methods.
/// Other documents of an instance only add the names that uploaded contracts lack.
pub fn of_entry(
    entry: &CatalogueEntry,
    deployment: &Deployment,
    draft: &mut Draft<'_>,
) -> Result<Option<WithWarnings<ServiceMethod>>, Failure> {
    if entry.contracts.is_empty() && entry.definition.is_none() && deployment.instances.is_empty() {
        return Ok(None);
    }
    if entry.is_published() {
        let tenant = entry.application.tenant();
        let published = dubbo::methods(
            entry.definition.as_deref(),
            deployment.instances.first(),
            &tenant,
            draft,
        )?;
        return Ok(Some((published.methods, published.warnings)));
    }
    let (uploaded, mut warnings) = uploaded(entry, draft)?;
    let learned = learned(entry, deployment, draft)?;
    let described = if uploaded.is_empty() {
        learned.described
    } else {
        named(uploaded, learned.described)
    };
    if entry.contracts.is_empty() || !learned.handlers.is_empty() {
        warnings.extend(learned.warnings);
    }
    let found = contract::with_true_names(described, learned.handlers);
    let mut methods = found.paired;
    methods.extend(found.only_named);
    if let Some(context_path) = contract::context_path(&entry.properties(deployment)) {
        methods
            .iter_mut()
            .flat_map(|method| &mut method.paths)
            .for_each(|path| path.insert_str(0, &context_path));
    }
    methods.extend(found.only_described);
    let lacks_name =
        |method: &ServiceMethod| method.name.is_empty() || method.controller.is_empty();
    if methods.is_empty() && entry.service_type() != DUBBO {
        warnings.push(hint(entry));
    } else if !entry.contracts.is_empty() && methods.iter().any(lacks_name) {
        warnings.push(LACKS_NAMES.to_owned());
    }
    Ok(Some((methods, warnings)))
}

/// What the user must add so that the catalogue has methods.
fn hint(entry: &CatalogueEntry) -> String {
    let setting = if entry.service.is_of_nodes() {
        "With a context path or a management port, its node needs --app-metadata \
         context-path=PATH,management.port=PORT"
    } else {
        "With a context path or a management port, its instance needs the metadata context-path \
         or management.port, as in \
         spring.cloud.nacos.discovery.metadata.context-path=${server.servlet.context-path}"
    };
    format!("{LACKS_METHODS}. {setting}. Other apps can serve /openapi.json")
}

/// The uploaded methods. Those with false names get the names that an instance has told.
fn named(uploaded: Vec<(&str, ServiceMethod)>, told: Vec<ServiceMethod>) -> Vec<ServiceMethod> {
    let mut methods = Vec::new();
    let mut unnamed = Vec::new();
    for (schema_id, mut method) in uploaded {
        if contract::forget_false_names(&mut method) {
            unnamed.push(method);
            continue;
        }
        if method.controller.is_empty() {
            schema_id.clone_into(&mut method.controller);
        }
        methods.push(method);
    }
    let found = contract::with_true_names(unnamed, told);
    methods.extend(found.paired.into_iter().chain(found.only_described));
    methods
}

/// The methods of all contracts, each with the id of its contract, and what is missing.
fn uploaded<'e>(
    entry: &'e CatalogueEntry,
    draft: &mut Draft<'_>,
) -> Result<WithWarnings<(&'e str, ServiceMethod)>, Failure> {
    let (mut methods, mut warnings, mut size, mut absent) = (Vec::new(), Vec::new(), 0, Vec::new());
    for (schema_id, digest) in &entry.contracts {
        let key = contract::methods_key(digest);
        let derived = match draft.get_large(&key) {
            Ok(Some(derived)) => derived,
            // The contract has been deleted, and the other rows of this node are older.
            Ok(None) => {
                absent.push(key.bytes().clone());
                continue;
            }
            Err(Failure::NeedsRows(keys)) => {
                absent.extend(keys);
                continue;
            }
            Err(failure @ (Failure::Answer(_) | Failure::Corrupt(_))) => return Err(failure),
        };
        let ContractMethods {
            methods: derived,
            warnings: of_contract,
            size: more,
            ..
        } = derived;
        size += more;
        if size > MAX_METHODS {
            warnings.push(format!(
                "{schema_id} and later contracts are left out: there are too many methods"
            ));
            break;
        }
        warnings.extend(
            of_contract
                .into_iter()
                .map(|warning| format!("{schema_id}: {warning}")),
        );
        methods.extend(
            derived
                .into_iter()
                .map(|method| (schema_id.as_str(), method)),
        );
    }
    if absent.is_empty() {
        Ok((methods, warnings))
    } else {
        Err(Failure::NeedsRows(absent))
    }
}

/// What the newest instances tell. Fails with [`Failure::NeedsRows`] until the node has asked them.
fn learned(
    entry: &CatalogueEntry,
    deployment: &Deployment,
    draft: &mut Draft<'_>,
) -> Result<LearnedMethods, Failure> {
    let tenant = entry.application.tenant();
    let service = &entry.service;
    let source =
        |instance: &MicroServiceInstance| match (service.is_of_nodes(), instance.status.as_str()) {
            // An app without an endpoint is out of service, but its node reaches it.
            (true, "UP" | "OUTOFSERVICE") => {
                Some(ContractSource::Node(instance.instance_id.clone()))
            }
            (false, "UP" | "TESTING") => {
                let start = format!("{} {}", instance.instance_id, instance.timestamp);
                let places = DocumentPlaces::of(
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
        .take(MAX_ASKED)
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
    Ok(draft
        .get_large(
            &ContractQuestion {
                service: names.map(String::clone),
                sources,
            }
            .key(),
        )?
        .unwrap_or_default())
}
