//! The console's pages that list and edit configuration items, and show the history of one. The
//! items belong to Dapr's configuration API, or to kie, the configuration service of ServiceComb.

use callboard_admin::client::AdminClient;
use callboard_admin::data::{SettingHistory, SettingLine, SettingPage};
use callboard_admin::requests::{
    DeleteKieValue, DeleteSetting, GetKieHistory, GetSettingHistory, ListKieValues,
    ListSettingStores, ListSettings, SetKieValue, SetSetting,
};
use callboard_util::human;
use futures_util::future::{join, join3};
use http::StatusCode;

use super::parts::{MAX_CELL_CHARS, PAGE_ROWS, namespace_label, render_result, row_key};
use crate::forms::non_empty;
use crate::view::{
    ActionForm, ConsolePage, DataTable, Markup, Tone, badge, code, dash, empty, inline, link,
    panel, plain,
};
use crate::visit::{ApiResult, PageVisit, relative_time, url};

/// The query parameters that identify an item. Dapr's items use `namespace` and `store`; kie's use
/// `domain`, `project` and `labels`. The unused ones are empty.
const ID_PARAMETERS: [&str; 6] = ["namespace", "store", "domain", "project", "labels", "key"];

/// Returns an item's values for `ID_PARAMETERS`, in the same order.
fn id_values(item: &SettingLine) -> [&str; 6] {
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
        visit.request(ListSettingStores::default()),
        visit.request(ListSettings {
            limit: PAGE_ROWS,
            after: visit.query.non_empty("after"),
            ..Default::default()
        }),
        visit.request(ListKieValues {
            limit: PAGE_ROWS,
            after: visit.query.non_empty("kie-after"),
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
    let items = render_result(&items, |page| {
        item_table(page)
            .render_or_placeholder(title, hint)
            .and(visit.pager("after", page.next.as_deref()))
    });
    let add = store.map(|store| add_item_form(visit, &store.name, &store.namespace));

    let kie = match &kie {
        Err(refusal) if refusal.status == StatusCode::FORBIDDEN => empty(
            "Only operators see these items",
            "The token of a reader does not open the registry.",
        ),
        Ok(_) | Err(_) => render_result(&kie, |page| {
            let table = item_table(page).render_or_placeholder(
                "No items",
                "Services read them with the API of ServiceComb kie.",
            );
            table.and(visit.pager("kie-after", page.next.as_deref()))
        }),
    };
    let add_kie = add_kie_item_form(visit);

    ConsolePage::new("configuration", "/configuration", "Configuration")
        .lead("Values that apps read and subscribe to. A change reaches them without a restart.")
        .with(panel("items", "Dapr's configuration API").body(items.and(add.unwrap_or_default())))
        .with(
            panel("kie", "kie")
                .hint("the configuration of the registry's services")
                .body(kie.and(add_kie)),
        )
}

fn add_item_form(visit: &PageVisit, store: &str, namespace: &str) -> Markup {
    let request = SetSetting {
        if_absent: true,
        ..Default::default()
    };
    visit
        .form(&request, "Save")
        .field("key", "Key", "", "")
        .required()
        .field("store", "Store", store, "")
        .field("namespace", "Namespace", namespace, "")
        .text_area("Value", "", "")
        .primary()
        .into_markup()
        .collapsed("Add an item")
        .within("padded")
}

fn add_kie_item_form(visit: &PageVisit) -> Markup {
    let request = SetKieValue {
        if_absent: true,
        ..Default::default()
    };
    visit
        .form(&request, "Save")
        .field("key", "Key", "", "")
        .required()
        .field("labels", "Labels", "", "app=shop,environment=test")
        .field("domain", "Domain", "", "default")
        .field("project", "Project", "", "default")
        .field("type", "Type", "", "automatic")
        .text_area("Value", "", "")
        .primary()
        .into_markup()
        .collapsed("Add an item")
        .within("padded")
}

/// Renders the store of an item, or its tenant and labels.
fn scope(item: &SettingLine) -> Markup {
    if item.store.is_empty() {
        plain(format!("{}/{}", item.domain, item.project)).note(&item.labels)
    } else {
        plain(&item.store).note(namespace_label(&item.namespace))
    }
}

fn item_table(page: &SettingPage) -> DataTable {
    let mut table = DataTable::new(&["Key", "*Value", "In", ">Size", ">Revision"]);
    for item in &page.items {
        let id_parameters: Vec<(&str, &str)> =
            ID_PARAMETERS.into_iter().zip(id_values(item)).collect();
        let disabled = (item.status == "disabled").then(|| badge(Tone::Warn, "disabled"));
        let cells = [
            link("mono", &item.key, url("/item", &id_parameters)).and(disabled.unwrap_or_default()),
            inline("mono", human::ellipsize(&item.value, MAX_CELL_CHARS)),
            scope(item),
            plain(human::size(item.size)),
            plain(item.revision),
        ];
        table.row(row_key(&id_values(item)), Tone::Plain, cells);
    }

    table
}

/// The responses and the forms for one item, of either API.
struct ViewedItem {
    items: ApiResult<SettingPage>,
    history: ApiResult<SettingHistory>,
    save: ActionForm,
    delete: ActionForm,
}

async fn fetch_store_item(visit: &PageVisit, key: &str) -> ViewedItem {
    let namespace = || visit.query.non_empty("namespace");
    let store = || visit.query.non_empty("store");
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
    let delete = DeleteSetting {
        namespace: namespace(),
        store: store(),
        key: key.to_owned(),
    };

    let (items, history) = join(visit.request(items), visit.request(history)).await;
    let revision = viewed_line(visit, &items).map(|item| item.revision);
    let save = SetSetting {
        namespace: namespace(),
        store: store(),
        key: key.to_owned(),
        revision,
        if_absent: revision.is_none(),
    };
    ViewedItem {
        items,
        history,
        save: visit.form(&save, "Save"),
        delete: visit.form(&delete, "Delete item"),
    }
}

async fn fetch_kie_item(visit: &PageVisit, key: &str) -> ViewedItem {
    let domain = || visit.query.non_empty("domain");
    let project = || visit.query.non_empty("project");
    let labels = || visit.query.non_empty("labels");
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
    let delete = DeleteKieValue {
        domain: domain(),
        project: project(),
        labels: labels(),
        key: key.to_owned(),
    };

    let (items, history) = join(visit.request(items), visit.request(history)).await;
    let revision = viewed_line(visit, &items).map(|item| item.revision);
    let save = SetKieValue {
        domain: domain(),
        project: project(),
        labels: labels(),
        key: key.to_owned(),
        value_type: None,
        revision,
        if_absent: revision.is_none(),
    };
    ViewedItem {
        items,
        history,
        save: visit
            .form(&save, "Save")
            .field("type", "Type", "", "automatic"),
        delete: visit.form(&delete, "Delete item"),
    }
}

/// Finds the item that the page is about among those with its key.
fn viewed_line<'a>(
    visit: &PageVisit,
    items: &'a ApiResult<SettingPage>,
) -> Option<&'a SettingLine> {
    let [key, labels] = ["key", "labels"].map(|name| visit.query.get(name));
    let mut lines = items.iter().flat_map(|page| &page.items);
    lines.find(|item| item.key == key && item.labels == labels)
}

pub async fn page(visit: &PageVisit) -> ConsolePage {
    let key = visit.query.get("key");

    let ViewedItem {
        items,
        history,
        save,
        delete,
    } = if visit.query.get("store").is_empty() {
        fetch_kie_item(visit, key).await
    } else {
        fetch_store_item(visit, key).await
    };
    let item = viewed_line(visit, &items);

    let editor = |text: &str| save.text_area("New value", text, "").primary();
    let value = render_result(&items, |_| match item {
        Some(item) => {
            let value = code(&item.value).note(if item.is_partial {
                "This value is cut, or is hidden."
            } else {
                ""
            });
            let edit = editor(&item.value)
                .only_if(!item.is_partial)
                .into_markup()
                .collapsed("Edit");
            value.and(edit).within("padded")
        }
        None => empty("This item has no value", "").and(
            editor("")
                .into_markup()
                .collapsed("Set a value")
                .within("padded"),
        ),
    });

    let delete = delete.danger().confirm(format!("Delete the item {key}?"));
    let page = ConsolePage::new("item", "/configuration", key);
    ConsolePage {
        lead: item
            .map(|item| plain("An item in").and(scope(item)))
            .unwrap_or_default(),
        ..page
    }
    .tools(delete.only_if(item.is_some()).into_markup())
    .with(panel("value", "Value").body(value))
    .with(
        panel("history", "History")
            .hint("the latest first")
            .body(render_result(&history, history_table)),
    )
}

fn history_table(history: &SettingHistory) -> Markup {
    let mut table = DataTable::new(&["*Value", ">Set"]);
    for (index, version) in history.versions.iter().enumerate() {
        let value = version
            .value
            .as_deref()
            .map_or_else(|| badge(Tone::Plain, "deleted"), code);
        // Row keys count from the oldest version, so that they stay the same when a new one is
        // added.
        table.row(
            history.versions.len() - index,
            Tone::Plain,
            [
                value,
                version.at.as_deref().map_or_else(dash, relative_time),
            ],
        );
    }

    table.render_or_placeholder("No earlier values are known", "")
}
