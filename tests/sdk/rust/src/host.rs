//! The methods are those of the other hosts, as far as the package has what they need. A call's
//! body is the list of its arguments.

use std::fmt::Display;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use axum::Json;
use axum::extract::RawQuery;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::any;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dapr::server::DaprHttpServer;
use dapr::server::actor::context_client::{ActorContextClient, ActorStateOperation};
use dapr::server::actor::runtime::ActorTypeRegistration;
use dapr::server::actor::{Actor, ActorError};
use dapr::server::utils::DaprJson;
use dapr_macros::actor;
use serde_json::{Value, json};

use crate::Failure;

const SECOND: Option<Duration> = Some(Duration::from_secs(1));

static EVENTS: Mutex<Vec<String>> = Mutex::new(Vec::new());

fn note(event: String) {
    EVENTS.lock().expect("nobody panics with it").push(event);
}

type Answer = Result<Json<Value>, (StatusCode, String)>;

fn failed(error: impl Display) -> (StatusCode, String) {
    (StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
}

/// The registered data. The package does not decode its Base64.
fn text(data: &[u8]) -> Result<String, ActorError> {
    let data = BASE64_STANDARD
        .decode(data)
        .map_err(|_| ActorError::SerializationError())?;
    Ok(String::from_utf8_lossy(&data).into_owned())
}

#[actor]
struct Hobbit {
    id: String,
    client: ActorContextClient,
}

#[async_trait]
impl Actor for Hobbit {
    async fn on_activate(&self) -> Result<(), ActorError> {
        note(format!("activate {}", self.id));
        Ok(())
    }

    async fn on_deactivate(&self) -> Result<(), ActorError> {
        note(format!("deactivate {}", self.id));
        Ok(())
    }

    async fn on_reminder(&self, _name: &str, data: Vec<u8>) -> Result<(), ActorError> {
        note(format!("reminder {} {}", self.id, text(&data)?));
        Ok(())
    }

    async fn on_timer(&self, _name: &str, data: Vec<u8>) -> Result<(), ActorError> {
        note(format!("timer {} {}", self.id, text(&data)?));
        Ok(())
    }
}

impl Hobbit {
    async fn eaten(&self) -> Answer {
        let stored = self
            .client
            .clone()
            .get_actor_state("meals")
            .await
            .map_err(failed)?;
        let meals = if stored.data.is_empty() {
            Value::Null
        } else {
            serde_json::from_slice(&stored.data).map_err(failed)?
        };
        Ok(Json(json!({ "meals": meals })))
    }

    async fn eat(&self, DaprJson(mut arguments): DaprJson<Vec<Value>>) -> Answer {
        let Json(known) = self.eaten().await?;
        let mut meals = known["meals"].as_array().cloned().unwrap_or_default();
        meals.append(&mut arguments);
        let value = serde_json::to_vec(&meals).map_err(failed)?;
        let write = ActorStateOperation::Upsert {
            key: "meals".to_owned(),
            value: Some(value),
        };
        self.client
            .clone()
            .execute_actor_state_transaction(vec![write])
            .await
            .map_err(failed)?;
        Ok(Json(json!({ "meals": meals })))
    }

    async fn start_reminder(&self) -> Answer {
        let mut client = self.client.clone();
        let registered = client.register_actor_reminder(
            "breakfast",
            SECOND,
            SECOND,
            b"second".to_vec(),
            None,
            None,
            None,
        );
        registered.await.map_err(failed)?;
        Ok(Json(Value::Null))
    }

    async fn stop_reminder(&self) -> Answer {
        self.client
            .clone()
            .unregister_actor_reminder("breakfast")
            .await
            .map_err(failed)?;
        Ok(Json(Value::Null))
    }

    async fn start_timer(&self) -> Answer {
        let mut client = self.client.clone();
        let registered =
            client.register_actor_timer("clock", SECOND, SECOND, b"tock".to_vec(), None, None);
        registered.await.map_err(failed)?;
        Ok(Json(Value::Null))
    }

    async fn stop_timer(&self) -> Answer {
        self.client
            .clone()
            .unregister_actor_timer("clock")
            .await
            .map_err(failed)?;
        Ok(Json(Value::Null))
    }

    async fn fail(&self) -> Answer {
        Err(failed("second breakfast is refused"))
    }
}

async fn greet(
    headers: HeaderMap,
    RawQuery(query): RawQuery,
    DaprJson(body): DaprJson<Value>,
) -> Json<Value> {
    let caller = headers
        .get("dapr-caller-app-id")
        .and_then(|caller| caller.to_str().ok());
    let name = body["name"].as_str().unwrap_or_default();
    Json(
        json!({ "greeting": format!("hello {name}"), "caller": caller, "query": query.unwrap_or_default() }),
    )
}

async fn events() -> Json<Vec<String>> {
    Json(EVENTS.lock().expect("nobody panics with it").clone())
}

pub async fn serve(port: u16) -> Result<(), Failure> {
    let mut server = DaprHttpServer::new().await;
    let hobbit = |_type: &str, id: &str, client| {
        Arc::new(Hobbit {
            id: id.to_owned(),
            client,
        }) as Arc<dyn Actor>
    };
    let registration = ActorTypeRegistration::new::<Hobbit>("Hobbit", Box::new(hobbit))
        .register_method("eat", Hobbit::eat)
        .register_method("eaten", Hobbit::eaten)
        .register_method("startReminder", Hobbit::start_reminder)
        .register_method("stopReminder", Hobbit::stop_reminder)
        .register_method("startTimer", Hobbit::start_timer)
        .register_method("stopTimer", Hobbit::stop_timer)
        .register_method("fail", Hobbit::fail);
    server.register_actor(registration).await;
    // The package's own routes, and two routes of a plain service, for which the package has no
    // API.
    let routes = server
        .build_test_router()
        .await
        .route("/greet", any(greet))
        .route("/events", any(events));
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", port)).await?;
    Ok(axum::serve(listener, routes).await?)
}
