//! The small parts that many pages have.

use callboard_admin::parameters::PageLimit;
use callboard_util::human;

use crate::view::{Markup, Tone, link, notice, plain};
use crate::visit::{ApiRefusal, ApiResult, url};

/// The rows of one page of a list.
pub const PAGE_ROWS: PageLimit = PageLimit(50);
/// How many characters of a name or a value a table shows.
pub const MAX_CELL_CHARS: usize = 120;

/// What `render` makes of a response, or why there is none.
pub fn render_result<T>(response: &ApiResult<T>, render: impl FnOnce(&T) -> Markup) -> Markup {
    response.as_ref().map_or_else(ApiRefusal::notice, render)
}

/// Says that a response lacks the part of some nodes.
pub fn unresponsive_notice(nodes: &[String]) -> Markup {
    if nodes.is_empty() {
        return Markup::default();
    }
    let title = format!(
        "No answer from {}.",
        human::ellipsize(&nodes.join(", "), MAX_CELL_CHARS)
    );
    notice(
        Tone::Warn,
        &title,
        plain("This page lacks what happens there."),
    )
}

/// The namespace, unless it is the usual one.
pub fn namespace_label(namespace: &str) -> String {
    if namespace.is_empty() || namespace == "default" {
        String::new()
    } else {
        format!("namespace {namespace}")
    }
}

pub fn actor_link(namespace: &str, actor_type: &str, id: &str) -> Markup {
    let href = url(
        "/actor",
        &[("namespace", namespace), ("type", actor_type), ("id", id)],
    );
    link(
        "mono",
        human::ellipsize(&format!("{actor_type}/{id}"), MAX_CELL_CHARS),
        href,
    )
    .note(namespace_label(namespace))
}

pub fn app_url(namespace: &str, id: &str) -> String {
    url("/app", &[("namespace", namespace), ("id", id)])
}

pub fn type_url(namespace: &str, actor_type: &str) -> String {
    url("/actors", &[("namespace", namespace), ("type", actor_type)])
}

/// A key for a row that several names identify.
pub fn row_key(names: &[&str]) -> String {
    names.join("/")
}
