//! The small parts that many pages have.

use callboard_admin::parameters::PageLimit;
use callboard_util::human;

use crate::view::{Markup, Tone, link, notice, plain};
use crate::visit::{ApiRefusal, ApiResult, url};

/// The rows of one page of a list.
pub const PAGE_ROWS: PageLimit = PageLimit(50);
/// How many characters of a name or a value a table shows.
pub const CELL_TEXT: usize = 120;

/// What `show` makes of an answer, or why there is none.
pub fn shown<T>(answer: &ApiResult<T>, show: impl FnOnce(&T) -> Markup) -> Markup {
    answer.as_ref().map_or_else(ApiRefusal::notice, show)
}

/// Says that an answer lacks the part of some nodes.
pub fn silence(nodes: &[String]) -> Markup {
    if nodes.is_empty() {
        return Markup::default();
    }
    let title = format!(
        "No answer from {}.",
        human::shortened(&nodes.join(", "), CELL_TEXT)
    );
    notice(
        Tone::Warn,
        &title,
        plain("This page lacks what happens there."),
    )
}

/// The namespace, unless it is the usual one.
pub fn unusual(namespace: &str) -> String {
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
        human::shortened(&format!("{actor_type}/{id}"), CELL_TEXT),
        href,
    )
    .note(unusual(namespace))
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
