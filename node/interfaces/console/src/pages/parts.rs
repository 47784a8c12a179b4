//! Small helpers shared by the console's pages: links, labels, and notices for failed requests.

use callboard_admin::parameters::PageLimit;
use callboard_util::human;

use crate::view::{Markup, Tone, link, notice, plain};
use crate::visit::{ApiRefusal, ApiResult, url};

/// The number of rows on one page of a list.
pub const PAGE_ROWS: PageLimit = PageLimit(50);
/// The maximum number of characters of a name or value in a table cell.
pub const MAX_CELL_CHARS: usize = 120;

/// Renders a successful response with `render`, and a refusal as a notice.
pub fn render_result<T>(response: &ApiResult<T>, render: impl FnOnce(&T) -> Markup) -> Markup {
    response.as_ref().map_or_else(ApiRefusal::notice, render)
}

/// Renders a warning that these nodes did not respond, or nothing if `nodes` is empty.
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

/// Returns a label for the namespace, or an empty string for the default namespace.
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

/// Joins the names that identify a row into its key.
pub fn row_key(names: &[&str]) -> String {
    names.join("/")
}
