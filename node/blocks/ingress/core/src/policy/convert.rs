//! The `JSONToXML` and `XMLToJSON` policies: convert a body or a variable between the two formats.
//!
//! The output can be far larger than the input, so it is charged to the request's work budget while
//! it is written.

use callboard_util::work::{OverBudget, WorkBudget};
use indexmap::IndexMap;
use serde_json::{Map, Value};

use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::extract::json::JsonDocument;
use crate::extract::{DocumentError, LimitedText};
use crate::fault::FlowFault;
use crate::variable::state::HeldKind;
use crate::variable::{FlowState, VariableId};

const XML_DECLARATION: &str = r#"<?xml version="1.0" encoding="UTF-8"?>"#;

#[derive(Debug, Clone)]
pub struct ConvertPolicy {
    to_xml: bool,
    source: VariableId,
    output: VariableId,
    options: ConvertOptions,
}

#[derive(Debug, Clone)]
struct ConvertOptions {
    object_root: String,
    array_root: String,
    array_item: String,
    omits_declaration: bool,
    attribute_prefix: String,
    text_name: String,
    /// The separator between prefix and name in JSON. `None`: the prefixes are left out.
    namespace_separator: Option<String>,
    /// The JSON member for the namespaces that an element declares. `None`: they are left out.
    namespace_block: Option<String>,
    /// The key of the default namespace in the member `namespace_block`.
    default_namespace: String,
    /// Whether an element that has only text becomes an object, too.
    has_text_members: bool,
    recognizes_numbers: bool,
    recognizes_booleans: bool,
    recognizes_null: bool,
    /// How many elements around the content are left out.
    stripped_levels: usize,
    arrays: Vec<ArrayPath>,
}

/// The options that a `<Format>` stands for. Explicit `<Options>` override them.
fn format_options(format: &str) -> &'static [(&'static str, &'static str)] {
    match format {
        "xml.com" => &[
            ("RecognizeNull", "true"),
            ("TextNodeName", "#text"),
            ("AttributePrefix", "@"),
        ],
        "yahoo" => &[("RecognizeNumber", "true"), ("TextNodeName", "content")],
        "google" => &[
            ("TextNodeName", "$t"),
            ("TextAlwaysAsProperty", "true"),
            ("NamespaceSeparator", "$"),
        ],
        "badgerFish" => &[
            ("TextNodeName", "$"),
            ("TextAlwaysAsProperty", "true"),
            ("AttributePrefix", "@"),
            ("NamespaceSeparator", ":"),
            ("NamespaceBlockName", "@xmlns"),
            ("DefaultNamespaceNodeName", "$"),
        ],
        _ => &[],
    }
}

/// Elements that always become an array, even a single one.
#[derive(Debug, Clone)]
struct ArrayPath {
    /// The names from the root on, without prefixes.
    names: Vec<String>,
    /// Whether the array replaces the parent element.
    unwraps: bool,
}

impl ArrayPath {
    fn parse(element: &XmlElement) -> Self {
        let names = element
            .trimmed_text()
            .split('/')
            .filter(|name| !name.is_empty());
        Self {
            names: names.map(|name| local_name(name).to_owned()).collect(),
            unwraps: element.attribute_flag("unwrap", false),
        }
    }
}

/// The attributes and children of an element that get the same name in JSON.
#[derive(Default)]
struct MemberGroup<'a> {
    values: Vec<Value>,
    /// The `<TreatAsArray>` path that applies to them, if any.
    array: Option<&'a ArrayPath>,
}

impl ConvertPolicy {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let empty = XmlElement::default();
        let options = element.child("Options").unwrap_or(&empty);
        let format = format_options(element.child_text("Format").unwrap_or_default());
        let option = |name: &str| {
            let from_format = || {
                format
                    .iter()
                    .find(|(key, _)| *key == name)
                    .map(|(_, value)| *value)
            };
            options.child_text(name).or_else(from_format)
        };
        let text = |name: &str, default: &str| option(name).unwrap_or(default).to_owned();
        let flag = |name: &str| option(name).is_some_and(|text| text.eq_ignore_ascii_case("true"));

        let to_xml = element.name == "JSONToXML";
        // XML repeats the name of a list for each item, so 8 KiB can become 16 MiB.
        compiler.names.is_costly |= to_xml;
        let source = compiler.message(element.child_text("Source").unwrap_or("message"));
        let output = element
            .child_text("OutputVariable")
            .map(|name| compiler.output_message(name));

        Self {
            to_xml,
            source,
            output: output.unwrap_or(source),
            options: ConvertOptions {
                object_root: text("ObjectRootElementName", "Root"),
                array_root: text("ArrayRootElementName", "Array"),
                array_item: text("ArrayItemElementName", "Item"),
                omits_declaration: flag("OmitXmlDeclaration"),
                attribute_prefix: text("AttributePrefix", if to_xml { "@" } else { "" }),
                text_name: text("TextNodeName", "#text"),
                namespace_separator: option("NamespaceSeparator").map(str::to_owned),
                namespace_block: option("NamespaceBlockName").map(str::to_owned),
                default_namespace: text("DefaultNamespaceNodeName", "$default"),
                has_text_members: flag("TextAlwaysAsProperty"),
                recognizes_numbers: flag("RecognizeNumber"),
                recognizes_booleans: flag("RecognizeBoolean"),
                recognizes_null: flag("RecognizeNull"),
                stripped_levels: option("StripLevels")
                    .and_then(|levels| levels.parse().ok())
                    .unwrap_or(0),
                arrays: options
                    .child("TreatAsArray")
                    .map(|arrays| {
                        arrays
                            .children_named("Path")
                            .map(ArrayPath::parse)
                            .collect()
                    })
                    .unwrap_or_default(),
            },
        }
    }

    pub fn run(&self, step: &str, state: &mut FlowState) -> Result<(), FlowFault> {
        let (kind, source_type) = if self.to_xml {
            ("jsontoxml", "json")
        } else {
            ("xmltojson", "xml")
        };
        if state
            .message(self.source)
            .is_some_and(|message| message.has_other_type(source_type))
        {
            // A message of a different type stays as it is.
            return Ok(());
        }

        let fault = |code: &str, reason: String| {
            Err(FlowFault::for_step(kind, code, format!("{step}: {reason}")))
        };
        let Some(text) = state.text(self.source) else {
            return fault(
                "SourceUnavailable",
                format!(
                    "source {} is not available",
                    state.names().name(self.source)
                ),
            );
        };
        let converted = match self.convert(&text, &state.budget) {
            Ok(converted) => converted,
            Err(error) => return fault("ExecutionFailed", error.to_string()),
        };

        let content_type = if self.to_xml {
            "text/xml;charset=UTF-8"
        } else {
            "application/json"
        };
        match state.held_kind(self.output) {
            HeldKind::Message => {
                if let Some(message) = state.message_mut(self.output) {
                    message.set_content(converted);
                    // This cannot fail, because both content types are valid header values.
                    let _ = message.set_content_type(content_type);
                }
            }
            HeldKind::Scalar | HeldKind::Nothing => state.set(self.output, converted),
        }
        Ok(())
    }

    fn convert(&self, text: &str, budget: &WorkBudget) -> Result<String, DocumentError> {
        if self.to_xml {
            return Ok(self
                .options
                .to_xml(&JsonDocument::parse(text, budget)?.root, budget)?);
        }
        let (root, _memory) = XmlElement::parse_with_budget(text, budget)?;
        Ok(LimitedText::serialize_json(
            &self.options.to_json(&root),
            budget,
        )?)
    }
}

impl ConvertOptions {
    /// Converts JSON to XML. The document can be much larger: XML repeats the name of a list for
    /// each item.
    fn to_xml(&self, value: &Value, budget: &WorkBudget) -> Result<String, OverBudget> {
        let mut xml = LimitedText::new(budget);
        if !self.omits_declaration {
            xml.push(XML_DECLARATION)?;
        }

        let root = if value.is_array() {
            &self.array_root
        } else {
            &self.object_root
        };
        self.write_element(root, value, &mut xml)?;
        Ok(xml.into_text())
    }

    fn write_element<'a>(
        &self,
        name: &str,
        value: &'a Value,
        xml: &mut LimitedText<'_>,
    ) -> Result<(), OverBudget> {
        let name = element_name(name);
        xml.push("<")?;
        xml.push(&name)?;
        let attribute_name = |member: &'a str| {
            member
                .strip_prefix(&*self.attribute_prefix)
                .filter(|name| !name.is_empty())
        };
        for (member, value) in value.as_object().into_iter().flatten() {
            if let Some(attribute) = attribute_name(member) {
                xml.push(format!(
                    " {}=\"{}\"",
                    element_name(attribute),
                    escape_value(value)
                ))?;
            }
        }
        xml.push(">")?;

        match value {
            Value::Null => {}
            Value::Object(members) => {
                for (member, value) in members
                    .iter()
                    .filter(|(member, _)| attribute_name(member).is_none())
                {
                    if *member == self.text_name {
                        xml.push(escape_value(value))?;
                    } else if let Value::Array(items) = value {
                        for item in items {
                            self.write_element(member, item, xml)?;
                        }
                    } else {
                        self.write_element(member, value, xml)?;
                    }
                }
            }
            Value::Array(items) => {
                for item in items {
                    self.write_element(&self.array_item, item, xml)?;
                }
            }
            Value::String(_) | Value::Number(_) | Value::Bool(_) => {
                xml.push(escape_value(value))?
            }
        }

        xml.push("</")?;
        xml.push(&name)?;
        xml.push(">")
    }

    fn to_json(&self, root: &XmlElement) -> Value {
        let (mut element, mut path) = (root, vec![local_name(&root.name)]);
        for _ in 1..self.stripped_levels {
            // Only an element with exactly one child can be stripped.
            let [inner] = &*element.children else { break };
            element = inner;
            path.push(local_name(&inner.name));
        }

        let value = self.element_to_json(element, &mut path);
        if self.stripped_levels > 0 {
            value
        } else {
            Value::Object(Map::from_iter([(self.member_name(&root.name), value)]))
        }
    }

    /// The name of an element or an attribute, as JSON has it.
    fn member_name(&self, name: &str) -> String {
        match (name.split_once(':'), &self.namespace_separator) {
            (Some((prefix, name)), Some(separator)) => format!("{prefix}{separator}{name}"),
            (Some(_), None) | (None, _) => local_name(name).to_owned(),
        }
    }

    /// Converts an element to JSON. `path` holds the names of its ancestors and its own.
    fn element_to_json<'a>(&self, element: &'a XmlElement, path: &mut Vec<&'a str>) -> Value {
        let text = element.trimmed_text();
        // Members of the same name become an array.
        let mut groups: IndexMap<String, MemberGroup<'_>> = IndexMap::new();
        if let Some(block) = &self.namespace_block
            && !element.namespaces.is_empty()
        {
            let name = |prefix: &String| {
                if prefix.is_empty() {
                    &self.default_namespace
                } else {
                    prefix
                }
                .clone()
            };
            let namespaces = element
                .namespaces
                .iter()
                .map(|(prefix, uri)| (name(prefix), uri.as_str().into()));
            let group = groups.entry(block.clone()).or_default();
            group.values.push(Value::Object(namespaces.collect()));
        }
        for (name, value) in &element.attributes {
            let name = format!("{}{}", self.attribute_prefix, self.member_name(name));
            let group = groups.entry(name).or_default();
            group.values.push(self.scalar(value));
        }

        let is_leaf = element.children.is_empty() && groups.is_empty();
        if is_leaf && text.is_empty() && self.recognizes_null {
            return Value::Null;
        }
        if is_leaf && !text.is_empty() && !self.has_text_members {
            return self.scalar(text);
        }

        for child in &element.children {
            path.push(local_name(&child.name));
            let group = groups
                .entry(self.member_name(&child.name))
                .or_insert_with(|| MemberGroup {
                    values: Vec::new(),
                    array: self.arrays.iter().find(|array| array.names == *path),
                });
            group.values.push(self.element_to_json(child, path));
            path.pop();
        }

        let is_only_member = groups.len() == 1 && text.is_empty();
        let mut members = Map::new();
        for (name, MemberGroup { mut values, array }) in groups {
            let value = match values.pop() {
                Some(only) if values.is_empty() && array.is_none() => only,
                last => Value::Array(values.into_iter().chain(last).collect()),
            };
            if is_only_member && array.is_some_and(|array| array.unwraps) {
                return value;
            }
            members.insert(name, value);
        }
        if !text.is_empty() {
            members.insert(self.text_name.clone(), self.scalar(text));
        }
        Value::Object(members)
    }

    /// Converts a text to a JSON string, or to a boolean or number if the options ask for that.
    fn scalar(&self, text: &str) -> Value {
        match text {
            "true" | "false" if self.recognizes_booleans => Value::Bool(text == "true"),
            text if self.recognizes_numbers => match text.parse::<serde_json::Number>() {
                Ok(number) => Value::Number(number),
                Err(_) => text.into(),
            },
            text => text.into(),
        }
    }
}

/// A name without its prefix.
fn local_name(name: &str) -> &str {
    name.split_once(':').map_or(name, |(_, name)| name)
}

/// Turns `name` into a valid element name, replacing invalid characters with `_`.
fn element_name(name: &str) -> String {
    let is_name_char = |letter: char| letter.is_alphanumeric() || "-_.:".contains(letter);
    let name: String = name
        .chars()
        .map(|letter| if is_name_char(letter) { letter } else { '_' })
        .collect();
    let has_valid_start = name.starts_with(|letter: char| letter.is_alphabetic() || letter == '_');
    if has_valid_start {
        name
    } else {
        format!("_{name}")
    }
}

fn escape_value(value: &Value) -> String {
    let text = match value {
        Value::String(text) => text.clone(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            value.to_string()
        }
    };
    crate::template::escape_xml(&text)
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use serde_json::{Value, json};

    use crate::testing::{TestBundle, TestIngress};

    const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

    #[test]
    fn a_small_text_cannot_become_a_huge_document() {
        let policy = "<JSONToXML name='X'><Source>request</Source><OutputVariable>xml</OutputVariable></JSONToXML>";
        let proxy = TestBundle::new(&[policy]).compile();
        let status = |items: usize| {
            let body = json!({ "n".repeat(20_000): vec![1; items] }).to_string();
            TestIngress::default()
                .send(&proxy, "POST", "/p", &JSON, Some(&body))
                .status
        };
        assert_eq!(
            [status(10), status(5_000)],
            [StatusCode::OK, StatusCode::PAYLOAD_TOO_LARGE]
        );
    }

    #[test]
    fn options_and_formats_say_how_xml_becomes_json() {
        let soap = "<s:Envelope xmlns:s='urn:s' xmlns='urn:d'><s:Body \
                    id='1'><a>7</a><b></b></s:Body></s:Envelope>";
        let converted = |options: &str, xml: &str| {
            let policy = format!(
                "<XMLToJSON name='J'>{options}<Source>request</Source><OutputVariable>json</OutputVariable></XMLToJSON>"
            );
            let proxy = TestBundle::new(&[&policy]).dump(&["json"]).compile();
            let response = TestIngress::default().send(
                &proxy,
                "POST",
                "/p",
                &[("content-type", "text/xml")],
                Some(xml),
            );
            serde_json::from_str::<Value>(response.headers["d-0"].to_str().unwrap()).unwrap()
        };
        let format = |name: &str| converted(&format!("<Format>{name}</Format>"), soap);
        assert_eq!(
            converted("<Options/>", soap),
            json!({"Envelope": {"Body": {"id": "1", "a": "7", "b": {}}}})
        );
        assert_eq!(
            format("yahoo"),
            json!({"Envelope": {"Body": {"id": 1, "a": 7, "b": {}}}})
        );
        assert_eq!(
            format("xml.com"),
            json!({"Envelope": {"Body": {"@id": "1", "a": "7", "b": null}}})
        );
        let body = json!({"id": "1", "a": {"$t": "7"}, "b": {}});
        assert_eq!(format("google"), json!({"s$Envelope": {"s$Body": body}}));
        let body = json!({"@id": "1", "a": {"$": "7"}, "b": {}});
        let namespaces = json!({"s": "urn:s", "$": "urn:d"});
        assert_eq!(
            format("badgerFish"),
            json!({"s:Envelope": {"@xmlns": namespaces, "s:Body": body}})
        );
        let stripped = |levels: usize| {
            converted(
                &format!("<Options><StripLevels>{levels}</StripLevels></Options>"),
                soap,
            )
        };
        assert_eq!(
            [stripped(2), stripped(5)],
            [0, 1].map(|_| json!({"id": "1", "a": "7", "b": {}}))
        );
        assert_eq!(
            converted("", "<a b='1'><b>2</b>x</a>"),
            json!({"a": {"b": ["1", "2"], "#text": "x"}})
        );
    }

    #[test]
    fn messages_of_another_type_stay_as_they_are() {
        let both = ["JSONToXML", "XMLToJSON"]
            .map(|kind| format!("<{kind} name='{kind}'><Source>request</Source></{kind}>"));
        let sent = |policy: &str, kind: &str, body: Option<&str>| {
            let target = "<HTTPTargetConnection><URL>http://stub/</URL></HTTPTargetConnection>";
            let (proxy, ingress) = (
                TestBundle::new(&[policy]).with_target(target).compile(),
                TestIngress::default(),
            );
            let headers = [("content-type", kind)];
            let response = ingress.send(
                &proxy,
                "POST",
                "/p",
                if kind.is_empty() { &[] } else { &headers },
                body,
            );
            assert_eq!(response.status, StatusCode::OK, "{policy} {kind}");
            let message = ingress.last_call().message;
            (
                message.content_type().to_owned(),
                message.text().unwrap_or_default(),
            )
        };
        let declared = |xml: &str| format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>{xml}");
        for (policy, kind, body, to_kind, to_body) in [
            (&both[0], "", None, "", String::new()),
            (&both[1], "", None, "", String::new()),
            (
                &both[0],
                "text/plain",
                Some("a"),
                "text/plain",
                "a".to_owned(),
            ),
            (
                &both[1],
                "application/json",
                Some("{}"),
                "application/json",
                "{}".to_owned(),
            ),
            (
                &both[1],
                "application/soap+xml",
                Some("<a/>"),
                "application/json",
                r#"{"a":{}}"#.to_owned(),
            ),
            (
                &both[0],
                JSON[0].1,
                Some(r#"{"a":1}"#),
                "text/xml;charset=UTF-8",
                declared("<Root><a>1</a></Root>"),
            ),
        ] {
            assert_eq!(
                sent(policy, kind, body),
                (to_kind.to_owned(), to_body),
                "{policy} {kind}"
            );
        }
        let bare = both[0].replace(
            "<Source>",
            "<Options><OmitXmlDeclaration>true</OmitXmlDeclaration></Options><Source>",
        );
        assert_eq!(sent(&bare, JSON[0].1, Some("[]")).1, "<Array></Array>");
    }
}
