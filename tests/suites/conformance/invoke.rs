//! Service invocation over HTTP, with one node: of its own app and of external URLs.

mod body;
mod external;
mod forwarding;
mod method;
mod streaming;
mod target;
mod tokens;

use callboard_tests::app::{App, Reply};
use tokio::sync::OnceCell;

use crate::stage::Stage;

/// Returns a shared node whose app is [`path_echo_app`].
async fn echo_stage() -> &'static Stage {
    static STAGE: OnceCell<Stage> = OnceCell::const_new();
    STAGE
        .get_or_init(async || Stage::start(path_echo_app().await).await)
        .await
}

/// Starts an app that responds to every path with `path|query`, as it received them, decoded.
async fn path_echo_app() -> App {
    let app = App::plain().await;
    app.on("/", async |call| {
        if call.path == "/dapr/config" {
            return Reply::ok().body("{}");
        }
        Reply::ok().body(format!("{}|{}", call.path, call.query.unwrap_or_default()))
    });
    app
}

/// Starts an app that responds to every path with the request's own body and content type.
async fn body_echo_app() -> App {
    let app = App::plain().await;
    app.on("/", async |call| {
        if call.path == "/dapr/config" {
            return Reply::ok().body("{}");
        }
        let content_type = call.header("content-type").unwrap_or("x/none").to_owned();
        Reply::ok()
            .header("content-type", &content_type)
            .body(call.body)
    });
    app
}
