//! `publish`: one event, with the flags and defaults of `dapr publish`.

use std::io::Write;

use anyhow::Context;
use callboard_admin::client::AdminRefusal;
use callboard_os::program_name::ProgramName;
use clap::Args;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value};

use crate::client::ApiRequest;
use crate::context::{ClientContext, NodeSelector};
use crate::operator_client::refusal_text;

#[derive(Debug, Args)]
pub struct PublishArgs {
    /// The app that publishes, where several nodes run
    #[arg(
        long,
        short = 'i',
        visible_alias = "app-id",
        value_name = "ID",
        conflicts_with = "address"
    )]
    publish_app_id: Option<String>,
    /// The pub/sub component
    #[arg(long, short, value_name = "NAME", default_value = "pubsub")]
    pubsub: String,
    /// The topic
    #[arg(long, short, value_name = "NAME")]
    topic: String,
    /// The event's data, or a whole CloudEvent
    #[arg(long, short, value_name = "JSON", conflicts_with = "data_file")]
    data: Option<String>,
    /// The same, from a file
    #[arg(long, short = 'f', value_name = "FILE")]
    data_file: Option<String>,
    /// Metadata, such as '{"partitionKey":"a","ttlInSeconds":60}'
    #[arg(long, short, value_name = "JSON")]
    metadata: Option<String>,
    /// HTTP API of the node to ask; also `https://host:port`, with the certificate authority in the
    /// file that CALLBOARD_CA_FILE names
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<String>,
}

pub async fn run(
    context: ClientContext<'_>,
    args: PublishArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let body = match &args.data_file {
        Some(file) => read_data_file(file)?,
        None => args.data.unwrap_or_default().into_bytes(),
    };
    let query = metadata_query(args.metadata.as_deref().unwrap_or("{}"))?;
    let request = ApiRequest {
        method: "POST".to_owned(),
        path: format!(
            "/v1.0/publish/{}/{}{query}",
            escape(&args.pubsub),
            escape(&args.topic)
        ),
        headers: vec![("content-type".to_owned(), content_type(&body).to_owned())],
        body: body.into(),
    };

    // The app's id decides the event's source and its scopes, so only that app's own node may
    // publish it.
    let context = context.with_node(NodeSelector {
        app_id: args.publish_app_id,
        address: args.address,
    });
    let response = context
        .dapr_endpoint()?
        .fetch(request.with_api_token(context.api_token()))
        .await?;

    anyhow::ensure!(
        response.status != http::StatusCode::UNAUTHORIZED,
        "the node needs its token in DAPR_API_TOKEN"
    );
    anyhow::ensure!(
        response.status.is_success(),
        "{}",
        refusal_text(&AdminRefusal::from_response(
            response.status,
            &response.body
        ))
    );

    match context.program {
        ProgramName::Dapr => writeln!(out, "✅  Event published successfully")?,
        ProgramName::Callboard | ProgramName::Daprd => {}
    }
    Ok(0)
}

/// Reads `--data-file`. JSON becomes plain UTF-8, as its readers expect. Other bytes stay as they are.
pub(crate) fn read_data_file(file: &str) -> anyhow::Result<Vec<u8>> {
    let bytes = std::fs::read(file).with_context(|| format!("--data-file {file}"))?;
    Ok(match callboard_util::text::decode(&bytes) {
        Ok(text) if serde_json::from_str::<serde::de::IgnoredAny>(&text).is_ok() => {
            text.as_bytes().to_vec()
        }
        Ok(_) | Err(_) => bytes,
    })
}

/// Returns the content type for `body`. Data with the main fields of a CloudEvent is sent as one.
fn content_type(body: &[u8]) -> &'static str {
    let fields: Map<String, Value> = serde_json::from_slice(body).unwrap_or_default();
    let is_envelope = ["id", "source", "specversion", "type", "data"]
        .iter()
        .all(|name| fields.contains_key(*name));
    if is_envelope {
        "application/cloudevents+json"
    } else {
        "application/json"
    }
}

/// Converts the JSON object of `--metadata` to a query string.
fn metadata_query(metadata: &str) -> anyhow::Result<String> {
    let entries: Map<String, Value> =
        serde_json::from_str(metadata).context("--metadata is no JSON object")?;

    let mut query = String::new();
    for (name, value) in &entries {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        let separator = if query.is_empty() { '?' } else { '&' };
        query.push_str(&format!(
            "{separator}metadata.{}={}",
            escape(name),
            escape(&text)
        ));
    }
    Ok(query)
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_becomes_a_query_and_a_whole_cloud_event_keeps_its_envelope() {
        assert_eq!(metadata_query("{}").unwrap(), "");
        assert_eq!(
            metadata_query(r#"{"key":"a&b","ttl":60}"#).unwrap(),
            "?metadata.key=a%26b&metadata.ttl=60"
        );
        assert!(metadata_query("key=a").is_err());
        let whole = br#"{"id":"1","source":"s","specversion":"1.0","type":"t","data":7}"#;
        assert_eq!(content_type(whole), "application/cloudevents+json");
        assert_eq!(content_type(br#"{"id":"1","data":7}"#), "application/json");
    }
}
