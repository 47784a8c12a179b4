//! The pages of the console. Each queries the cluster API and lays out the responses. If a request
//! fails, its panel shows the reason and the other panels still render. `parts` and `traffic` have
//! what several pages share.
//!
//! | path | `data-page` | panels |
//! |---|---|---|
//! | `/` | `overview` | `verdict`, `summary`, `traffic`, `map`, `nodes`, `busiest` |
//! | `/cluster` | `cluster` | `ring`, `nodes`, `moves`, `partitions` |
//! | `/cluster/drain?node=` | `drain` | `plan` |
//! | `/apps` | `apps` | `map`, `apps`, `edges` |
//! | `/app?id=&store=` | `app` | `components`, `subscriptions`, `deliveries`, `values` |
//! | `/actors?q=&type=` | `actors` | `filter`, `traffic`, `types`, `methods`, `active`, `stored` |
//! | `/actor?type=&id=` | `actor` | `place`, `running`, `state`, `reminders`, `timers`, `turns`, `call` |
//! | `/calls` | `calls` | `cycles`, `turns`, `deliveries` |
//! | `/traces?only=`, `/trace?id=&steps=` | `traces`, `trace` | `traces`; `summary`, `waterfall` |
//! | `/reminders?view=&type=` | `reminders` | `filter`, `schedule`, `dropped` |
//! | `/topics`, `/topic?topic=&group=` | `topics`, `topic` | `topics`; `groups`, `events` or `parked` |
//! | `/event?topic=&group=&event=` | `event` | `event` |
//! | `/workflows?app=&name=&status=&since=&before=` | `workflows` | `filter`, `instances`, `rerun`, `workers`, `by-id` |
//! | `/workflow?app=&id=&view=` | `workflow` | `waiting`, `summary`, `error`, `input`, `output`, `timeline`, `raise` or `rerun` |
//! | `/services`, `/service?id=` | `services`, `service` | `services`; `summary`, `instances`, `methods` |
//! | `/configuration`, `/item?key=` | `configuration`, `item` | `items`, `kie`; `value`, `history` |
//! | `/proxies`, `/proxy?name=` | `proxies`, `proxy` | `proxies`; `trace` |

mod actor;
mod actors;
mod app;
mod apps;
mod calls;
mod cluster;
mod configuration;
mod overview;
mod parts;
pub mod proxies;
mod reminders;
mod services;
mod topics;
mod traces;
mod traffic;
pub mod workflows;

use crate::view::ConsolePage;
use crate::visit::PageVisit;

/// An entry of the navigation menu.
#[derive(Clone, Copy)]
pub struct NavigationLink {
    /// The heading of the group that starts at this link, or empty.
    pub group: &'static str,
    pub label: &'static str,
    pub path: &'static str,
    /// An SVG path in a 16 by 16 box.
    pub icon: &'static str,
    pub is_current: bool,
}

const fn section(
    group: &'static str,
    label: &'static str,
    path: &'static str,
    icon: &'static str,
) -> NavigationLink {
    NavigationLink {
        group,
        label,
        path,
        icon,
        is_current: false,
    }
}

/// The navigation menu, in display order.
pub const SECTIONS: [NavigationLink; 12] = [
    section("", "Overview", "/", "M1.5 8h3l2-5 3 10 2-5h3"),
    section(
        "",
        "Cluster",
        "/cluster",
        "M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2v3M13.2 11l-2.6-1.5M2.8 11l2.6-1.5",
    ),
    section("", "Apps", "/apps", "M2 2h5v5H2zM9 9h5v5H9zM7 4.5h4.5V9"),
    section(
        "Work",
        "Actors",
        "/actors",
        "M8 2l5.5 3v6L8 14l-5.5-3V5zM2.5 5L8 8l5.5-3M8 8v6",
    ),
    section("", "Running calls", "/calls", "M4.5 2.5l9 5.5-9 5.5z"),
    section("", "Slow and failed", "/traces", "M2 3.5h12M4 8h6M8 12.5h5"),
    section(
        "",
        "Reminders and jobs",
        "/reminders",
        "M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2M8 5v3l2 1.5",
    ),
    section("", "Topics", "/topics", "M2 3.5h12v9H2zM2 4l6 5 6-5"),
    section(
        "",
        "Workflows",
        "/workflows",
        "M1.5 6h4v4h-4zM10.5 2h4v4h-4zM10.5 10h4v4h-4zM5.5 8H8M10.5 4H8v8h2.5",
    ),
    section(
        "Platform",
        "Services",
        "/services",
        "M2 2.5h12v4H2zM2 9.5h12v4H2zM4.5 4.5h.5M4.5 11.5h.5",
    ),
    section(
        "",
        "Configuration",
        "/configuration",
        "M2 5h12M2 11h12M6 3v4M10.5 9v4",
    ),
    section(
        "",
        "Proxies",
        "/proxies",
        "M2 5h11M10.5 2.5L13 5l-2.5 2.5M14 11H3M5.5 8.5L3 11l2.5 2.5",
    ),
];

/// Builds the page for the visited path, or returns `None` if there is no such page.
pub async fn build_page(visit: &PageVisit) -> Option<ConsolePage> {
    Some(match visit.path.as_str() {
        "/" => overview::page(visit).await,
        "/cluster" => cluster::page(visit).await,
        "/cluster/drain" => cluster::drain_page(visit).await,
        "/apps" => apps::page(visit).await,
        "/app" => app::page(visit).await,
        "/actors" => actors::page(visit).await,
        "/actor" => actor::page(visit).await,
        "/calls" => calls::page(visit).await,
        "/traces" => traces::list_page(visit).await,
        "/trace" => traces::page(visit).await,
        "/reminders" => reminders::page(visit).await,
        "/topics" => topics::list_page(visit).await,
        "/topic" => topics::page(visit).await,
        "/event" => topics::event_page(visit).await,
        "/workflows" => workflows::list_page(visit).await,
        "/workflow" => workflows::page(visit).await,
        "/services" => services::list_page(visit).await,
        "/service" => services::page(visit).await,
        "/configuration" => configuration::list_page(visit).await,
        "/item" => configuration::page(visit).await,
        "/proxies" => proxies::list_page(visit).await,
        "/proxy" => proxies::page(visit),
        _ => return None,
    })
}

pub fn not_found() -> ConsolePage {
    let page = ConsolePage::new("not-found", "", "There is no such page").without_refresh();
    page.lead("This port serves only the console. The APIs of the node have other ports.")
}
