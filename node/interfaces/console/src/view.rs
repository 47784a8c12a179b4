//! The components that the console's pages are built from. Only templates produce [`Markup`], so
//! all text in it is escaped.

use std::fmt;

use askama::Template;

use crate::submissions::SUBMISSION_FIELD;

/// HTML rendered by a template.
#[derive(Debug, Clone, Default)]
pub struct Markup(String);

impl Markup {
    /// Appends `other`, separated by a space.
    pub fn and(mut self, other: Self) -> Self {
        if !self.is_empty() && !other.is_empty() {
            self.0.push(' ');
        }
        self.0.push_str(&other.0);
        self
    }

    /// Appends `note` as a second line in small type, unless it is empty.
    pub fn note(self, note: impl ToString) -> Self {
        let note = note.to_string();
        if note.is_empty() {
            self
        } else {
            self.and(inline("note", note))
        }
    }

    /// Wraps the markup in a block of this CSS class. Empty markup stays empty.
    pub fn within(self, class: &str) -> Self {
        if self.is_empty() {
            self
        } else {
            markup(&ClassBlock { class, body: &self })
        }
    }

    /// Hides the markup until the user expands `summary`. Empty markup stays empty.
    pub fn collapsed(self, summary: &str) -> Self {
        if self.is_empty() {
            self
        } else {
            markup(&Disclosure {
                summary,
                body: &self,
            })
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for Markup {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl FromIterator<Markup> for Markup {
    fn from_iter<I: IntoIterator<Item = Markup>>(parts: I) -> Self {
        parts.into_iter().fold(Self::default(), Self::and)
    }
}

/// Renders a template. Writing to a string cannot fail.
pub fn markup(template: &impl Template) -> Markup {
    Markup(template.render().unwrap_or_default())
}

/// The severity of a value, displayed as a colour. The text always conveys it too, for users who
/// cannot see the colour.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Tone {
    #[default]
    Plain,
    Good,
    Warn,
    Bad,
}

impl fmt::Display for Tone {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Plain => "plain",
            Self::Good => "good",
            Self::Warn => "warn",
            Self::Bad => "bad",
        })
    }
}

/// The content of a page, without the surrounding frame.
#[derive(Default)]
pub struct ConsolePage {
    /// The value of `data-page`, by which tests recognize the page.
    pub name: &'static str,
    /// The path of its link in the navigation.
    pub section: &'static str,
    pub title: String,
    /// One line below the title.
    pub lead: Markup,
    /// The controls beside the title.
    pub tools: Markup,
    pub body: Markup,
    /// Whether automatic refresh is disabled.
    pub is_still: bool,
}

impl ConsolePage {
    pub fn new(name: &'static str, section: &'static str, title: impl ToString) -> Self {
        Self {
            name,
            section,
            title: title.to_string(),
            ..Self::default()
        }
    }

    pub fn lead(self, lead: impl ToString) -> Self {
        Self {
            lead: plain(lead),
            ..self
        }
    }

    pub fn tools(self, tools: Markup) -> Self {
        Self { tools, ..self }
    }

    /// Stops the browser script from refreshing the page.
    pub fn without_refresh(self) -> Self {
        self.refreshing_if(false)
    }

    /// Lets the browser script refresh the page only if `is_live`.
    pub fn refreshing_if(self, is_live: bool) -> Self {
        Self {
            is_still: !is_live,
            ..self
        }
    }

    /// Appends `part` to the body.
    pub fn with(self, part: Markup) -> Self {
        Self {
            body: self.body.and(part),
            ..self
        }
    }
}

#[derive(Template)]
#[template(
    ext = "html",
    source = r#"<div class="{{ class }}">{{ body|safe }}</div>"#
)]
struct ClassBlock<'a> {
    class: &'a str,
    body: &'a Markup,
}

#[derive(Template)]
#[template(
    ext = "html",
    source = "<details><summary>{{ summary }}</summary>{{ body|safe }}</details>"
)]
struct Disclosure<'a> {
    summary: &'a str,
    body: &'a Markup,
}

#[derive(Template, Default)]
#[template(path = "inline.html")]
struct InlineText<'a> {
    class: &'a str,
    text: String,
    href: String,
    tooltip: &'a str,
    tone: Option<Tone>,
}

impl InlineText<'_> {
    /// Whether a narrow table may break the text at any character. Shorter texts stay whole.
    fn is_long(&self) -> bool {
        self.text.chars().count() > 16
    }
}

pub fn plain(text: impl ToString) -> Markup {
    inline("", text)
}

/// Renders text with CSS classes, such as `mono` or `dim`.
pub fn inline(class: &str, text: impl ToString) -> Markup {
    inline_with_tooltip(class, text, "")
}

pub fn inline_with_tooltip(class: &str, text: impl ToString, tooltip: &str) -> Markup {
    markup(&InlineText {
        class,
        text: text.to_string(),
        tooltip,
        ..InlineText::default()
    })
}

/// Renders a link. `href` must be a path within the console.
pub fn link(class: &str, text: impl ToString, href: String) -> Markup {
    markup(&InlineText {
        class,
        text: text.to_string(),
        href,
        ..InlineText::default()
    })
}

#[derive(Template)]
#[template(
    ext = "html",
    source = r#"<a class="download" href="{{ href }}" download="{{ file_name }}">Download</a>"#
)]
struct DownloadLink<'a> {
    href: &'a str,
    file_name: &'a str,
}

/// Renders a link that saves a file. `href` must be a path within the console.
pub fn download_link(href: &str, file_name: &str) -> Markup {
    markup(&DownloadLink { href, file_name })
}

pub fn badge(tone: Tone, text: impl ToString) -> Markup {
    markup(&InlineText {
        class: "badge",
        text: text.to_string(),
        tone: Some(tone),
        ..InlineText::default()
    })
}

/// Renders the placeholder for a missing or unknown value.
pub fn dash() -> Markup {
    inline("dim", "\u{2013}")
}

#[derive(Template)]
#[template(ext = "html", source = r#"<pre tabindex="0">{{ text }}</pre>"#)]
struct CodeBlock<'a> {
    text: &'a str,
}

pub fn code(text: &str) -> Markup {
    markup(&CodeBlock { text })
}

#[derive(Template)]
#[template(path = "notice.html")]
struct NoticeBox<'a> {
    tone: Tone,
    title: &'a str,
    body: Markup,
}

pub fn notice(tone: Tone, title: &str, body: Markup) -> Markup {
    markup(&NoticeBox { tone, title, body })
}

/// Renders the placeholder for a list without rows. `hint` explains how rows get there.
pub fn empty(title: &str, hint: &str) -> Markup {
    inline("empty-title", title).note(hint).within("empty")
}

#[derive(Template)]
#[template(path = "facts.html")]
struct FactList {
    facts: Vec<(&'static str, Markup)>,
}

/// Renders a row of labelled values.
pub fn facts(facts: Vec<(&'static str, Markup)>) -> Markup {
    markup(&FactList { facts })
}

/// A part of a page, with a heading.
#[derive(Template, Default)]
#[template(path = "panel.html")]
pub struct PagePanel {
    id: &'static str,
    title: &'static str,
    hint: String,
    class: &'static str,
    tools: Markup,
    body: Markup,
}

/// Starts building a panel. An empty `title` omits the heading.
pub fn panel(id: &'static str, title: &'static str) -> PagePanel {
    PagePanel {
        id,
        title,
        class: "panel",
        ..PagePanel::default()
    }
}

impl PagePanel {
    pub fn hint(self, hint: impl ToString) -> Self {
        Self {
            hint: hint.to_string(),
            ..self
        }
    }

    /// Replaces the class `panel`. The style sheet has `panel half`, `panel third`,
    /// `panel two-thirds` and `bare`.
    pub fn class(self, class: &'static str) -> Self {
        Self { class, ..self }
    }

    pub fn tools(self, tools: Markup) -> Self {
        Self { tools, ..self }
    }

    /// Renders the panel around `body`, or nothing if `body` is empty.
    pub fn body(self, body: Markup) -> Markup {
        if body.is_empty() {
            body
        } else {
            markup(&Self { body, ..self })
        }
    }
}

/// A builder for an HTML table.
#[derive(Template)]
#[template(path = "table.html")]
pub struct DataTable {
    columns: Vec<DataColumn>,
    rows: Vec<DataRow>,
}

struct DataColumn {
    name: &'static str,
    class: &'static str,
}

struct DataRow {
    key: String,
    tone: Tone,
    /// The cells, each with the CSS class of its column.
    cells: Vec<(&'static str, Markup)>,
}

impl DataTable {
    /// Creates a table with these column names.
    ///
    /// The prefix `>` marks a right-aligned column of numbers or buttons, and `*` marks the widest
    /// column.
    pub fn new(names: &[&'static str]) -> Self {
        let column = |name: &'static str| match (name.strip_prefix('>'), name.strip_prefix('*')) {
            (Some(name), _) => DataColumn {
                name,
                class: "right",
            },
            (None, Some(name)) => DataColumn {
                name,
                class: "wide",
            },
            (None, None) => DataColumn { name, class: "" },
        };

        Self {
            columns: names.iter().copied().map(column).collect(),
            rows: Vec::new(),
        }
    }

    /// Appends a row. The browser script uses `key` to find the row again after the order changes.
    /// Cells beyond the last column are dropped.
    pub fn row(&mut self, key: impl ToString, tone: Tone, cells: impl IntoIterator<Item = Markup>) {
        let cells = self
            .columns
            .iter()
            .map(|column| column.class)
            .zip(cells)
            .collect();
        self.rows.push(DataRow {
            key: key.to_string(),
            tone,
            cells,
        });
    }

    /// Renders the table, or the [`empty`] placeholder if it has no rows.
    pub fn render_or_placeholder(self, title: &str, hint: &str) -> Markup {
        if self.rows.is_empty() {
            empty(title, hint)
        } else {
            markup(&self)
        }
    }

    /// Renders the table, or nothing if it has no rows.
    pub fn render_or_nothing(self) -> Markup {
        if self.rows.is_empty() {
            Markup::default()
        } else {
            markup(&self)
        }
    }
}

/// A builder for an HTML form that runs an action or filters a page.
#[derive(Template, Default)]
#[template(path = "form.html")]
pub struct ActionForm {
    name: &'static str,
    method: &'static str,
    target: String,
    hidden: Vec<(&'static str, String)>,
    fields: Vec<FormField>,
    /// The name and the label of each checkbox.
    checkboxes: Vec<(&'static str, &'static str)>,
    button: String,
    button_class: &'static str,
    /// The question that the user must confirm.
    question: String,
    /// Whether the result stays below the form instead of appearing as a short message.
    has_output: bool,
    is_left_out: bool,
}

struct FormField {
    name: &'static str,
    label: &'static str,
    value: String,
    example: &'static str,
    /// The height of a text area in lines, or 0 for a single-line input.
    rows: usize,
    is_required: bool,
}

impl ActionForm {
    /// Creates a form that posts its fields and the page token, which protects against CSRF, to
    /// `target`.
    pub fn post(name: &'static str, target: String, page_token: &str, button: &str) -> Self {
        let hidden = vec![
            ("page-token", page_token.to_owned()),
            (SUBMISSION_FIELD, format!("{:016x}", rand::random::<u64>())),
        ];
        Self {
            name,
            method: "post",
            target,
            hidden,
            button: button.to_owned(),
            ..Self::default()
        }
    }

    /// Creates a form that navigates to `path`. `hidden` holds the page's parameters that have no
    /// visible field.
    pub fn filter(path: &str, hidden: Vec<(&'static str, String)>, button: &str) -> Self {
        Self {
            name: "filter",
            method: "get",
            target: path.to_owned(),
            hidden,
            button: button.to_owned(),
            ..Self::default()
        }
    }

    /// Adds a single-line field.
    pub fn field(
        mut self,
        name: &'static str,
        label: &'static str,
        value: &str,
        example: &'static str,
    ) -> Self {
        self.fields.push(FormField {
            name,
            label,
            value: value.to_owned(),
            example,
            rows: 0,
            is_required: false,
        });
        self
    }

    /// Marks the most recently added field as required.
    pub fn required(mut self) -> Self {
        if let Some(field) = self.fields.last_mut() {
            field.is_required = true;
        }
        self
    }

    /// Adds a multi-line field. It becomes the body of the request to the cluster API.
    pub fn text_area(mut self, label: &'static str, value: &str, example: &'static str) -> Self {
        let rows = value.lines().count().clamp(3, 16);
        self.fields.push(FormField {
            name: "body",
            label,
            value: value.to_owned(),
            example,
            rows,
            is_required: false,
        });
        self
    }

    /// Adds a checkbox behind the other fields. It sends `true` if it is checked.
    pub fn checkbox(mut self, name: &'static str, label: &'static str) -> Self {
        self.checkboxes.push((name, label));
        self
    }

    pub fn confirm(self, question: String) -> Self {
        Self { question, ..self }
    }

    pub fn primary(self) -> Self {
        Self {
            button_class: "primary",
            ..self
        }
    }

    pub fn danger(self) -> Self {
        Self {
            button_class: "danger",
            ..self
        }
    }

    pub fn with_output(self) -> Self {
        Self {
            has_output: true,
            ..self
        }
    }

    /// Omits the form unless `is_shown` is true. A later call cannot bring it back.
    pub fn only_if(self, is_shown: bool) -> Self {
        Self {
            is_left_out: self.is_left_out || !is_shown,
            ..self
        }
    }

    /// Renders the form, or nothing if it is omitted.
    pub fn into_markup(self) -> Markup {
        if self.is_left_out {
            Markup::default()
        } else {
            markup(&self)
        }
    }
}

/// Renders tabs for the views of a page, each given as label, URL, and whether it is current.
pub fn tabs<L: ToString>(views: impl IntoIterator<Item = (L, String, bool)>) -> Markup {
    let tab = |(label, href, is_current): (L, String, bool)| {
        link(if is_current { "current" } else { "" }, label, href)
    };
    views
        .into_iter()
        .map(tab)
        .collect::<Markup>()
        .within("tabs")
}
