//! The configuration items of Dapr's API and of kie, and the history of one item.

use callboard_admin::client::AdminClient;
use callboard_admin::data::{SettingHistory, SettingLine, SettingPage};
use callboard_admin::requests::{
    DeleteKieValue, DeleteSetting, GetKieHistory, GetSettingHistory, ListKieValues,
    ListSettingStores, ListSettings, SetKieValue, SetSetting,
};
use callboard_util::human;
use futures_util::future::{join, join3};
use http::StatusCode;

use super::parts::{CELL_TEXT, PAGE_ROWS, row_key, shown, unusual};
use crate::forms::non_empty;
use crate::view::{
    ActionForm, ConsolePage, DataTable, Markup, Tone, badge, code, dash, empty, inline, link,
    panel, plain,
};
use crate::visit::{ApiResult, PageVisit, moment, url};

/// The parameters that name an item. Those of the other API are empty.
const NAMES: [&str; 6] = ["namespace", "store", "domain", "project", "labels", "key"];

fn names(item: &SettingLine) -> [&str; 6] {
    [
        &item.namespace,
        &item.store,
        &item.domain,
        &item.project,
        &item.labels,
        &item.key,
    ]
    .map(String::as_str)
}

pub async fn list_page(visit: &PageVisit) -> ConsolePage {
    let (stores, items, kie) = join3(
        visit.ask(ListSettingStores::default()),
        visit.ask(ListSettings {
            limit: PAGE_ROWS,
            after: visit.query.given("after"),
            ..Default::default()
        }),
        visit.ask(ListKieValues {
            limit: PAGE_ROWS,
            after: visit.query.given("kie-after"),
            ..Default::default()
        }),
    )
    .await;
    let store = stores
        .as_ref()
        .ok()
        .and_then(|stores| stores.stores.first());
    let (title, hint) = match store {
        Some(_) => (
            "The stores are empty",
            "Add an item here, or with: callboard config set KEY VALUE",
        ),
        None => (
            "There is no configuration store",
            "Declare a Component of the type configuration.redis.",
        ),
    };
    let items = shown(&items, |page| {
        item_table(page)
            .or_empty(title, hint)
            .and(visit.pager("after", page.next.as_deref()))
    });
    let add = store.map(|store| {
        let form = visit
            .form(&SetSetting::default(), "Save")
            .field("key", "Key", "", "")
            .required();
        let form = form.field("store", "Store", &store.name, "").field(
            "namespace",
            "Namespace",
            &store.namespace,
            "",
        );
        form.text_area("Value", "", "")
            .primary()
            .done()
            .behind("Add an item")
            .within("padded")
    });
    let kie = match &kie {
        Err(refusal) if refusal.status == StatusCode::FORBIDDEN => empty(
            "Only operators see these items",
            "The token of a reader does not open the registry.",
        ),
        Ok(_) | Err(_) => shown(&kie, |page| {
            let table = item_table(page).or_empty(
                "No items",
                "Services read them with the API of ServiceComb kie.",
            );
            table.and(visit.pager("kie-after", page.next.as_deref()))
        }),
    };
    let add_kie = visit
        .form(&SetKieValue::default(), "Save")
        .field("key", "Key", "", "")
        .required();
    let add_kie = add_kie.field("labels", "Labels", "", "app=shop,environment=test");
    let add_kie = add_kie
        .field("domain", "Domain", "", "default")
        .field("project", "Project", "", "default");
    let add_kie = add_kie
        .text_area("Value", "", "")
        .primary()
        .done()
        .behind("Add an item")
        .within("padded");
    ConsolePage::new("configuration", "/configuration", "Configuration")
        .lead("Values that apps read and subscribe to. A change reaches them without a restart.")
        .with(panel("items", "Dapr's configuration API").body(items.and(add.unwrap_or_default())))
        .with(
            panel("kie", "kie")
                .hint("the configuration of the registry's services")
                .body(kie.and(add_kie)),
        )
}

/// The store of an item, or its tenant and labels.
fn scope(item: &SettingLine) -> Markup {
    if item.store.is_empty() {
        plain(format!("{}/{}", item.domain, item.project)).note(&item.labels)
    } else {
        plain(&item.store).note(unusual(&item.namespace))
    }
}

fn item_table(page: &SettingPage) -> DataTable {
    let mut table = DataTable::new(&["Key", "*Value", "In", ">Size", ">Revision"]);
    for item in &page.items {
        let target: Vec<(&str, &str)> = NAMES.into_iter().zip(names(item)).collect();
        let disabled = (item.status == "disabled").then(|| badge(Tone::Warn, "disabled"));
        let cells = [
            link("mono", &item.key, url("/item", &target)).and(disabled.unwrap_or_default()),
            inline("mono", human::shortened(&item.value, CELL_TEXT)),
            scope(item),
            plain(human::size(item.size)),
            plain(item.revision),
        ];
        table.row(row_key(&names(item)), Tone::Plain, cells);
    }
    table
}

/// The answers and the forms for one item, of either API.
struct ShownItem {
    items: ApiResult<SettingPage>,
    history: ApiResult<SettingHistory>,
    save: ActionForm,
    delete: ActionForm,
}

async fn store_item(visit: &PageVisit, key: &str) -> ShownItem {
    let namespace = || visit.query.given("namespace");
    let store = || visit.query.given("store");
    let items = ListSettings {
        namespace: namespace(),
        store: store(),
        key: non_empty(key),
        ..Default::default()
    };
    let history = GetSettingHistory {
        namespace: namespace(),
        store: store(),
        key: key.to_owned(),
    };
    let save = SetSetting {
        namespace: namespace(),
        store: store(),
        key: key.to_owned(),
    };
    let delete = DeleteSetting {
        namespace: namespace(),
        store: store(),
        key: key.to_owned(),
    };
    let (items, history) = join(visit.ask(items), visit.ask(history)).await;
    ShownItem {
        items,
        history,
        save: visit.form(&save, "Save"),
        delete: visit.form(&delete, "Delete item"),
    }
}

async fn kie_item(visit: &PageVisit, key: &str) -> ShownItem {
    let domain = || visit.query.given("domain");
    let project = || visit.query.given("project");
    let labels = || visit.query.given("labels");
    let items = ListKieValues {
        domain: domain(),
        project: project(),
        key: non_empty(key),
        ..Default::default()
    };
    let history = GetKieHistory {
        domain: domain(),
        project: project(),
        labels: labels(),
        key: key.to_owned(),
    };
    let save = SetKieValue {
        domain: domain(),
        project: project(),
        labels: labels(),
        key: key.to_owned(),
    };
    let delete = DeleteKieValue {
        domain: domain(),
        project: project(),
        labels: labels(),
        key: key.to_owned(),
    };
    let (items, history) = join(visit.ask(items), visit.ask(history)).await;
    ShownItem {
        items,
        history,
        save: visit.form(&save, "Save"),
        delete: visit.form(&delete, "Delete item"),
    }
}

pub async fn page(visit: &PageVisit) -> ConsolePage {
    let key = visit.query.get("key");
    let labels = visit.query.get("labels");
    let ShownItem {
        items,
        history,
        save,
        delete,
    } = if visit.query.get("store").is_empty() {
        kie_item(visit, key).await
    } else {
        store_item(visit, key).await
    };
    let item = items
        .iter()
        .flat_map(|page| &page.items)
        .find(|item| item.key == key && item.labels == labels);
    let editor = |text: &str| save.text_area("New value", text, "").primary();
    let value = shown(&items, |_| match item {
        Some(item) => {
            let value = code(&item.value).note(if item.is_partial {
                "This value is cut, or is hidden."
            } else {
                ""
            });
            value
                .and(
                    editor(&item.value)
                        .only_if(!item.is_partial)
                        .done()
                        .behind("Edit"),
                )
                .within("padded")
        }
        None => empty("This item has no value", "")
            .and(editor("").done().behind("Set a value").within("padded")),
    });
    let delete = delete.danger().confirm(format!("Delete the item {key}?"));
    let page = ConsolePage::new("item", "/configuration", key);
    ConsolePage {
        lead: item
            .map(|item| plain("An item in").and(scope(item)))
            .unwrap_or_default(),
        ..page
    }
    .tools(delete.only_if(item.is_some()).done())
    .with(panel("value", "Value").body(value))
    .with(
        panel("history", "History")
            .hint("the latest first")
            .body(shown(&history, history_table)),
    )
}

fn history_table(history: &SettingHistory) -> Markup {
    let mut table = DataTable::new(&["*Value", ">Set"]);
    for (at, version) in history.versions.iter().enumerate() {
        let value = version
            .value
            .as_deref()
            .map_or_else(|| badge(Tone::Plain, "deleted"), code);
        table.row(
            history.versions.len() - at,
            Tone::Plain,
            [value, version.at.as_deref().map_or_else(dash, moment)],
        );
    }
    table.or_empty("No earlier values are known", "")
}
