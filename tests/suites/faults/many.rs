//! Many reminders on one node: the test registers them for later, lists them, and registers them
//! again for soon. Then all must fire on time. It also measures their memory.
//!
//! The list is read while no reminder is due, so it must contain all of them, even on a slow
//! machine. The duration of the first registration shows how long the second one will take, and so
//! when the firing may begin.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use callboard_tests::app::{App, Reply};
use callboard_tests::http::{Session, request};
use callboard_tests::node::Setup;
use callboard_tests::process::resident_memory;
use callboard_tests::slots::Slot;
use callboard_tests::time_limit;
use callboard_tests::wait::eventually;
use chrono::{DateTime, SecondsFormat, Utc};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::dose::{REMINDERS, dose};
use crate::scene::report;

const PER_ACTOR: usize = 100;
const CONNECTIONS: usize = 64;
/// The rate for which the due times are spread, in firings per second: for a release build, and for
/// the unoptimized build of the small dose.
const RATES: [f64; 2] = [1_000.0, 200.0];
/// How much longer than the first registration the second may take before the first of them is due.
const MARGIN: f64 = 1.5;
/// On any machine that is fast enough, half of the firings are at most this late.
const MEDIAN_LATE: Duration = Duration::from_secs(2);

type SeenFirings = Arc<Mutex<HashMap<String, Vec<DateTime<Utc>>>>>;

#[tokio::test(flavor = "multi_thread")]
async fn many_reminders_are_registered_listed_and_fired_on_time_on_a_quiet_machine() {
    // While a cluster runs under faults, the delay of a firing would show nothing.
    let _slot = Slot::for_cluster().await;
    let count = dose(REMINDERS, 2_000);
    let rate = if count == 2_000 { RATES[1] } else { RATES[0] };
    let app = App::hosting(&["bell"]).await;
    let seen: SeenFirings = Arc::default();
    let record = seen.clone();
    app.on("/actors/bell/", move |call| {
        record.lock().entry(call.path).or_default().push(Utc::now());
        async { Reply::ok() }
    });
    let node = Setup::default().app(&app).ready().await;
    let empty = resident_memory(node.id());

    let address = node.http();
    let begun = Instant::now();
    let far = Utc::now() + chrono::Duration::hours(12);
    register(address, count, move |_| far).await;
    let took = begun.elapsed();
    println!(
        "{count} reminders registered in {took:.1?}: {:.0}/s",
        count as f64 / took.as_secs_f64()
    );
    println!(
        "memory: {} MiB empty, {} MiB with {count} reminders",
        empty >> 20,
        resident_memory(node.id()) >> 20
    );

    let begun = Instant::now();
    let listed = list(address).await;
    println!(
        "{} reminders listed in {:.1?}",
        listed.len(),
        begun.elapsed()
    );
    let mut missing = (0..count).collect::<BTreeSet<_>>();
    for (actor_id, name) in listed {
        let n = name.parse().expect("a number");
        assert!(
            missing.remove(&n),
            "{name} is listed twice, or was never registered"
        );
        assert_eq!(actor_id, actor(n));
    }
    assert!(
        missing.is_empty(),
        "{} are not listed, {:?} among them",
        missing.len(),
        missing.first()
    );
    assert!(seen.lock().is_empty(), "what is due in hours has fired");

    let first = Utc::now() + seconds(took.as_secs_f64() * MARGIN + 5.0);
    let due = move |n: usize| first + seconds(n as f64 / rate);
    register(address, count, due).await;

    let bound = (due(count) - Utc::now()).to_std().unwrap_or_default() + Duration::from_secs(120);
    eventually(bound, "every reminder has fired", async || {
        (seen.lock().len() >= count).then_some(())
    })
    .await;
    let seen = seen.lock();
    let mut late: Vec<f64> = Vec::with_capacity(count);
    for n in 0..count {
        let fired = &seen[&format!("/actors/bell/{}/method/remind/{n}", actor(n))];
        let lateness = (fired[0] - due(n)).num_microseconds().expect("not years") as f64 / 1e6;
        assert!(
            lateness >= 0.0,
            "reminder {n} fired {:.6} s early",
            -lateness
        );
        assert_eq!(fired.len(), 1, "reminder {n} fired more than once");
        late.push(lateness);
    }
    late.sort_by(f64::total_cmp);
    let at = |share: f64| late[((late.len() - 1) as f64 * share) as usize];
    let (p50, p99, max) = (at(0.5) * 1e3, at(0.99) * 1e3, at(1.0) * 1e3);
    let result = format!(
        "none early, none twice; late by p50 {p50:.1} ms, p99 {p99:.1} ms, max {max:.1} ms; the \
         node has {} MiB",
        resident_memory(node.id()) >> 20
    );
    let what = format!("reminders that are due one after another, {rate} a second");
    report(&what, &count.to_string(), &result);
    time_limit::check(
        "the median lateness",
        Duration::from_secs_f64(at(0.5)),
        MEDIAN_LATE,
    );
}

fn actor(n: usize) -> String {
    format!("b{}", n / PER_ACTOR)
}

fn seconds(count: f64) -> chrono::Duration {
    chrono::Duration::microseconds((count * 1e6) as i64)
}

/// Registers all reminders, over many connections at the same time.
async fn register(
    node: SocketAddr,
    count: usize,
    due: impl Fn(usize) -> DateTime<Utc> + Copy + Send + 'static,
) {
    let registering: Vec<_> = (0..CONNECTIONS)
        .map(|connection| {
            tokio::spawn(async move {
                let session = Session::default();
                for n in (connection..count).step_by(CONNECTIONS) {
                    let path = format!("/v1.0/actors/bell/{}/reminders/{n}", actor(n));
                    let body = json!({"dueTime": due(n).to_rfc3339_opts(SecondsFormat::Nanos, true), "data": n});
                    let response = session.send(request(node, "PUT", &path).json(&body)).await.expect("an answer");
                    response.expect_empty();
                }
            })
        })
        .collect();
    for registering in registering {
        registering.await.expect("registered");
    }
}

/// Actor and name of every reminder, from the pages of actors and the list of each actor.
async fn list(node: SocketAddr) -> Vec<(String, String)> {
    let session = Session::default();
    let mut after = String::new();
    let mut listed = Vec::new();
    loop {
        let path = format!("/cluster/v1/actors?type=bell&limit=100{after}");
        let page = session
            .send(request(node, "GET", &path))
            .await
            .expect("an answer")
            .expect(200)
            .json();
        for entry in page["actors"].as_array().expect("a list of actors") {
            let id = entry["id"].as_str().expect("an id");
            let path = format!("/v1.0/actors/bell/{id}/reminders");
            let reminders = session
                .send(request(node, "GET", &path))
                .await
                .expect("an answer")
                .expect(200)
                .json();
            let entries = reminders
                .as_array()
                .or_else(|| reminders["reminders"].as_array());
            let names = entries
                .expect("a list of reminders")
                .iter()
                .map(|entry| entry["name"].as_str());
            listed.extend(names.map(|name| (id.to_owned(), name.expect("a name").to_owned())));
        }
        match page.get("next").and_then(Value::as_str) {
            // A cursor needs no encoding in a query.
            Some(next) => after = format!("&after={next}"),
            None => return listed,
        }
    }
}
