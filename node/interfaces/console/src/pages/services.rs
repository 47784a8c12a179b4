//! The console's pages for the service registry: the services, their instances, and the methods
//! that are derived from their contracts (Swagger, OpenAPI or Dubbo).

use callboard_admin::client::AdminClient;
use callboard_admin::cluster::{
    InstancesAnswer, MethodsAnswer, RegisteredService, ServiceInstanceRow, ServiceLabel,
    ServicesAnswer,
};
use callboard_admin::parameters::PageLimit;
use callboard_admin::requests::{ListInstances, ListMethods, ListServices, MarkInstance};
use callboard_util::human;
use futures_util::future::join3;

use super::parts::{MAX_CELL_CHARS, PAGE_ROWS, render_result, row_key};
use crate::view::{
    ConsolePage, DataTable, Markup, Tone, badge, dash, facts, inline, link, panel, plain,
};
use crate::visit::{PageVisit, url};

pub async fn list_page(visit: &PageVisit) -> ConsolePage {
    let request = ListServices {
        limit: PAGE_ROWS,
        after: visit.query.non_empty("after"),
        ..ListServices::default()
    };
    let services = visit.request(request).await;
    ConsolePage::new("services", "/services", "Services")
        .lead("What has registered with the service registry, in all tenants.")
        .with(
            panel("services", "").body(render_result(&services, |response| {
                service_table(visit, response)
            })),
        )
}

fn service_table(visit: &PageVisit, response: &ServicesAnswer) -> Markup {
    let mut table = DataTable::new(&[
        "Service",
        "Version",
        "Instances",
        "Application",
        "Environment",
        "Tenant",
    ]);
    for row in &response.services {
        let service = &row.service;
        let names = [
            ("domain", service.domain.as_str()),
            ("project", service.project.as_str()),
            ("id", service.service_id.as_str()),
        ];
        let cells = [
            link("strong", &service.name, url("/service", &names)),
            inline("mono", &service.version),
            instances_up(row),
            plain(&service.application),
            or_dash(&service.environment),
            inline("dim", tenant(service)),
        ];
        table.row(row_key(&names.map(|(_, value)| value)), Tone::Plain, cells);
    }

    let table = table.render_or_placeholder(
        "No service is registered",
        "To learn how one registers, run: callboard help registry",
    );
    table.and(visit.pager("after", response.next.as_deref()))
}

fn instances_up(service: &RegisteredService) -> Markup {
    match (service.up, service.instances) {
        (_, 0) => badge(Tone::Plain, "none"),
        (up, total) => badge(
            if up == total { Tone::Good } else { Tone::Warn },
            format!("{up} of {total} up"),
        ),
    }
}

fn tenant(service: &ServiceLabel) -> String {
    format!("{}/{}", service.domain, service.project)
}

fn or_dash(text: &str) -> Markup {
    if text.is_empty() { dash() } else { plain(text) }
}

pub async fn page(visit: &PageVisit) -> ConsolePage {
    let query = &visit.query;
    let services = ListServices {
        domain: query.non_empty("domain"),
        project: query.non_empty("project"),
        service: query.non_empty("id"),
        limit: PageLimit(1),
        after: None,
    };
    let instances = ListInstances {
        domain: query.non_empty("domain"),
        project: query.non_empty("project"),
        service: query.non_empty("id"),
        limit: PAGE_ROWS,
        after: query.non_empty("after"),
    };
    let methods = ListMethods {
        domain: query.non_empty("domain"),
        project: query.non_empty("project"),
        service: query.non_empty("id"),
        limit: PageLimit(20),
        after: query.non_empty("methods-after"),
    };

    let (services, instances, methods) = join3(
        visit.request(services),
        visit.request(instances),
        visit.request(methods),
    )
    .await;
    let row = match services.as_ref().map(|response| response.services.first()) {
        Ok(Some(row)) => row,
        Ok(None) => {
            return ConsolePage::new("service", "/services", "Service")
                .lead("There is no such service.");
        }
        Err(refusal) => {
            return ConsolePage::new("service", "/services", "Service").with(refusal.notice());
        }
    };

    let service = &row.service;
    let summary = facts(vec![
        ("Instances", instances_up(row)),
        ("Version", plain(&service.version)),
        ("Application", plain(&service.application)),
        ("Environment", or_dash(&service.environment)),
        ("Tenant", plain(tenant(service))),
        ("Registered by", or_dash(&row.registered_by)),
    ]);

    ConsolePage::new("service", "/services", &service.name)
        .lead(format!("Service {}", service.service_id))
        .with(panel("summary", "").body(summary))
        .with(
            panel("instances", "Instances").body(render_result(&instances, |response| {
                instance_table(visit, response)
            })),
        )
        .with(
            panel("methods", "Methods").body(render_result(&methods, |response| {
                method_table(visit, response)
            })),
        )
}

fn instance_table(visit: &PageVisit, response: &InstancesAnswer) -> Markup {
    let mut table = DataTable::new(&["Host", "Status", "Endpoints", "Id", ">"]);
    for instance in &response.instances {
        let tone = if instance.status == "UP" {
            Tone::Good
        } else {
            Tone::Warn
        };
        let status = if instance.offline {
            "offline"
        } else {
            &instance.status
        };
        // An offline address is listed even while it has no instance.
        let (key, host) = match &instance.address {
            Some(address) if instance.instance_id.is_empty() => (address, address),
            _ => (&instance.instance_id, &instance.host),
        };

        let cells = [
            plain(host),
            badge(tone, status.to_lowercase()),
            instance
                .endpoints
                .iter()
                .map(|endpoint| inline("mono", endpoint))
                .collect::<Markup>(),
            inline("mono dim", &instance.instance_id),
            mark_form(visit, instance),
        ];
        table.row(key, Tone::Plain, cells);
    }

    let table = table.render_or_placeholder(
        "It has no instances",
        "An instance is removed when its heartbeats stop.",
    );
    table.and(visit.pager("after", response.next.as_deref()))
}

/// Renders the button that takes an instance offline, or brings it back.
fn mark_form(visit: &PageVisit, instance: &ServiceInstanceRow) -> Markup {
    let Some(address) = &instance.address else {
        return Markup::default();
    };
    let request = MarkInstance {
        domain: instance.service.domain.clone(),
        project: instance.service.project.clone(),
        service: instance.service.service_id.clone(),
        address: address.clone(),
        offline: !instance.offline,
    };

    if instance.offline {
        return visit.form(&request, "Bring online").into_markup();
    }
    let question = format!("Take {address} offline? Clients of the registry stop calling it.");
    visit
        .form(&request, "Take offline")
        .danger()
        .confirm(question)
        .into_markup()
}

fn method_table(visit: &PageVisit, response: &MethodsAnswer) -> Markup {
    let mut table = DataTable::new(&["Method", "Request", "Parameters", "Returns", "Contract"]);
    for method in &response.methods {
        let verbs: Markup = method
            .verbs
            .iter()
            .map(|verb| badge(Tone::Plain, verb))
            .collect();
        let cells = [
            inline("mono strong", &method.name)
                .note(human::ellipsize(&method.detail, MAX_CELL_CHARS)),
            verbs.and(inline("mono", method.paths.join(", "))),
            method
                .parameters
                .iter()
                .map(|parameter| inline("mono", parameter).within("line"))
                .collect(),
            inline("mono", &method.returns),
            inline("dim", &method.schema),
        ];
        table.row(row_key(&[&method.schema, &method.name]), Tone::Plain, cells);
    }

    let table = table.render_or_placeholder(
        "No methods are known",
        "They come from its contracts: Swagger, OpenAPI or Dubbo.",
    );
    table.and(visit.pager("methods-after", response.next.as_deref()))
}
