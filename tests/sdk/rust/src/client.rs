//! Uses a host through the node, step by step. It fails at the first step with an unexpected
//! result.

use std::time::{Duration, Instant};

use dapr::Client;
use dapr::client::TonicClientWithAuth;
use serde_json::{Value, json};

use crate::Failure;

struct Conversation {
    client: Client<TonicClientWithAuth>,
    app: String,
    /// The Go package registers methods under their names in the source.
    capitals: bool,
}

fn same(seen: Value, expected: Value, what: &str) -> Result<(), Failure> {
    if seen != expected {
        return Err(format!("{what}: {seen} instead of {expected}").into());
    }
    println!("ok: {what}");
    Ok(())
}

impl Conversation {
    async fn ask(&mut self, id: &str, method: &str, arguments: Value) -> Result<Value, Failure> {
        let capital = method[..1].to_uppercase() + &method[1..];
        let method = if self.capitals {
            capital
        } else {
            method.to_owned()
        };
        Ok(self
            .client
            .invoke_actor("Hobbit", id, method, arguments, None)
            .await?)
    }

    async fn invoke(&mut self, method: &str, body: Value) -> Result<Value, Failure> {
        let data = prost_types::Any {
            type_url: String::new(),
            value: serde_json::to_vec(&body)?,
        };
        let answer = self
            .client
            .invoke_service(self.app.as_str(), method, Some(data))
            .await?;
        Ok(serde_json::from_slice(
            &answer.data.unwrap_or_default().value,
        )?)
    }

    /// Waits until the host has recorded the event twice.
    async fn twice(&mut self, event: &str) -> Result<(), Failure> {
        let begun = Instant::now();
        loop {
            let events = self.invoke("events", Value::Null).await?;
            if events
                .as_array()
                .is_some_and(|events| events.iter().filter(|seen| *seen == event).count() >= 2)
            {
                println!("ok: {event}, twice");
                return Ok(());
            }
            if begun.elapsed() > Duration::from_secs(15) {
                return Err(format!("not seen twice: {event}").into());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Keys that belong to no actor.
    async fn general_state(&mut self) -> Result<(), Failure> {
        let (client, store) = (&mut self.client, "statestore");
        client
            .save_state(store, "bag", br#"{"apples":1}"#.to_vec(), None, None, None)
            .await?;
        let first = client.get_state(store, "bag", None).await?;
        same(
            serde_json::from_slice(&first.data)?,
            json!({"apples": 1}),
            "a saved value",
        )?;
        let etag = Some(dapr::client::Etag { value: first.etag });
        client
            .save_state(
                store,
                "bag",
                br#"{"apples":2}"#.to_vec(),
                etag.clone(),
                None,
                None,
            )
            .await?;
        let late = client
            .save_state(store, "bag", br#"{"apples":3}"#.to_vec(), etag, None, None)
            .await;
        same(late.is_err().into(), true.into(), "an old etag is refused")?;
        client.delete_state(store, "bag", None).await?;
        same(
            client
                .get_state(store, "bag", None)
                .await?
                .data
                .is_empty()
                .into(),
            true.into(),
            "a deleted key",
        )
    }
}

pub async fn converse(app: &str, host: &str, caller: &str) -> Result<(), Failure> {
    let mut c = Conversation {
        client: Client::new().await?,
        app: app.to_owned(),
        capitals: host == "go",
    };
    // This package sends no content type. Without it, hosts of the Java and JavaScript packages
    // read no body.
    if !["java", "js"].contains(&host) {
        let greeting = c.invoke("greet", json!({"name": "sam"})).await?;
        same(
            json!([greeting["greeting"], greeting["caller"]]),
            json!(["hello sam", caller]),
            "service invocation",
        )?;
    }
    c.general_state().await?;

    let ants = json!({"dish": "ants", "n": 1});
    same(
        c.ask("frodo", "eat", json!([ants])).await?,
        json!({"meals": [ants]}),
        "a method with a result",
    )?;
    same(
        c.ask("frodo", "eat", json!(["cake"])).await?,
        json!({"meals": [ants, "cake"]}),
        "state from call to call",
    )?;
    // Hosts of the Java package leave out null values.
    let of_sam = c.ask("sam", "eaten", json!([])).await?;
    same(
        of_sam["meals"].clone(),
        Value::Null,
        "state of another actor",
    )?;
    // Over a stream, the Python package returns errors as normal answers.
    let failed = c.ask("frodo", "fail", json!([])).await.is_err();
    same(
        failed.into(),
        (host != "stream").into(),
        "an error in a method",
    )?;

    // This package calls services only by POST, and the hosts of the other packages report their
    // events only by GET.
    if host == "rust" {
        c.ask("frodo", "startReminder", json!([])).await?;
        c.twice("reminder frodo second").await?;
        c.ask("frodo", "stopReminder", json!([])).await?;
        c.ask("frodo", "startTimer", json!([])).await?;
        c.twice("timer frodo tock").await?;
        c.ask("frodo", "stopTimer", json!([])).await?;
    }
    same(
        c.client.get_metadata().await?.id.into(),
        caller.into(),
        "metadata",
    )?;
    same(
        c.ask("frodo", "eaten", json!([])).await?,
        json!({"meals": [ants, "cake"]}),
        "state after that",
    )?;
    println!("the client is content");
    Ok(())
}
