//! `invoke`: one service invocation, with the flags and defaults of `dapr invoke`.

use std::io::Write;

use anyhow::{Context, bail};
use callboard_os::program_name::ProgramName;
use clap::Args;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::client::ApiRequest;
use crate::context::{ClientContext, NodeSelector};

/// Characters that must be escaped in a request line. All others are sent as given.
const PATH_ESCAPES: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'`')
    .add(b'{')
    .add(b'}')
    .add(b'#');

#[derive(Debug, Args)]
pub struct InvokeArgs {
    /// The app to invoke
    #[arg(long, short, value_name = "ID")]
    app_id: String,
    /// What to invoke
    #[arg(long, short, value_name = "PATH")]
    method: String,
    /// HTTP verb
    #[arg(long, short, default_value = "POST")]
    verb: String,
    /// The request's body
    #[arg(long, short, value_name = "TEXT")]
    data: Option<String>,
    /// The request's body, from a file
    #[arg(long, short = 'f', value_name = "FILE")]
    data_file: Option<String>,
    /// A header of the request; repeatable [default: content-type: application/json]
    #[arg(long = "header", value_name = "NAME: VALUE")]
    headers: Vec<String>,
    /// HTTP API of the node to ask; also `https://host:port`, with the certificate authority in the
    /// file that CALLBOARD_CA_FILE names
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<String>,
}

/// Invokes the method and prints the response body.
pub async fn run(
    context: ClientContext<'_>,
    args: InvokeArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    // Here `--app-id` is the app to invoke and does not select the node.
    let context = context.with_node(NodeSelector {
        app_id: None,
        address: args.address,
    });
    let body = match (args.data, args.data_file) {
        (Some(_), Some(_)) => {
            bail!("only one of --data and --data-file makes sense in one invocation")
        }
        (Some(text), None) => text.into_bytes(),
        (None, Some(file)) => crate::publish::read_data_file(&file)?,
        (None, None) => Vec::new(),
    };

    // Any node can reach every app, so an app on another machine is invoked through a node of this
    // one.
    let endpoint = context.endpoint_for_app(&args.app_id)?;
    let method = utf8_percent_encode(args.method.trim_start_matches('/'), PATH_ESCAPES);
    let mut request = ApiRequest {
        method: args.verb.to_ascii_uppercase(),
        path: format!(
            "/v1.0/invoke/{}/method/{method}",
            utf8_percent_encode(&args.app_id, PATH_ESCAPES)
        ),
        headers: Vec::new(),
        body: body.into(),
    }
    .with_api_token(context.api_token());
    add_headers(&mut request, &args.headers)?;

    let response = endpoint.fetch(request).await?;
    if !response.status.is_success() {
        bail!(
            "app {} answered {}: {}",
            args.app_id,
            response.status,
            response.text().trim()
        );
    }

    out.write_all(&response.body)?;
    if !response.body.is_empty() && !response.body.ends_with(b"\n") {
        writeln!(out)?;
    }
    match context.program {
        ProgramName::Dapr => writeln!(out, "✅  App invoked successfully")?,
        ProgramName::Callboard | ProgramName::Daprd => {}
    }
    Ok(0)
}

/// Adds the `--header` values to `request`. The content type of a body defaults to JSON.
fn add_headers(request: &mut ApiRequest, headers: &[String]) -> anyhow::Result<()> {
    for header in headers {
        let (name, value) = header
            .split_once(':')
            .with_context(|| format!("--header {header}: write NAME: VALUE"))?;
        request
            .headers
            .push((name.trim().to_ascii_lowercase(), value.trim().to_owned()));
    }

    let has_content_type = request
        .headers
        .iter()
        .any(|(name, _)| name == "content-type");
    if !request.body.is_empty() && !has_content_type {
        request
            .headers
            .push(("content-type".into(), "application/json".into()));
    }
    Ok(())
}
