//! `callboard actors|state|reminders`: clients of the endpoints.

use std::process::{Command, Output};
use std::sync::Arc;

use callboard_tests::app::App;
use callboard_tests::binary::callboard;
use callboard_tests::cluster::Cluster;
use callboard_tests::node::Setup;
use callboard_tests::wait::{Gate, TIMEOUT};
use serde_json::{Value, json};

use crate::stage::CAT;

fn stdout(output: &Output) -> String {
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The commands print what the endpoints return.
#[tokio::test(flavor = "multi_thread")]
async fn actors_state_and_reminders_can_be_read_on_the_command_line() {
    let app = App::hosting(&[CAT]).await;
    let node = Setup::default().app(&app).ready().await;
    node.call(CAT, "hobbit", "foo").await.expect(200);
    node.put_state(CAT, "hobbit", "food", json!("ants"))
        .await
        .expect_empty();
    node.remind(CAT, "hobbit", "nap", json!({"dueTime": "1h"}))
        .await;
    let actors = stdout(&node.run_command(&["actors"]));
    assert!(
        actors.contains("cat") && actors.contains("hobbit"),
        "{actors}"
    );
    let unknown = node.run_command(&["actors", "--type", "Cat"]);
    let why = String::from_utf8_lossy(&unknown.stderr).into_owned();
    assert!(
        !unknown.status.success() && why.contains("types in this cluster: cat"),
        "{why}"
    );
    let value = stdout(&node.run_command(&["state", "get", "myapp||cat||hobbit||food"]));
    assert!(value.contains("ants"), "{value}");
    let export = stdout(&node.run_command(&["state", "export"]));
    assert!(
        export
            .lines()
            .any(|line| line.contains("myapp||cat||hobbit||food") && line.contains("ants")),
        "{export}"
    );
    let reminders = stdout(&node.run_command(&["reminders"]));
    assert!(reminders.contains("nap"), "{reminders}");
    let missing = node.run_command(&["state", "get", "myapp||cat||hobbit||none"]);
    assert!(!missing.status.success());
    let nobody = Command::new(callboard())
        .args(["actors"])
        .env("DAPR_HTTP_PORT", "1")
        .env("DAPR_HTTP_ENDPOINT", "http://127.0.0.1:1")
        .output()
        .expect("run the command");
    assert!(
        !nobody.status.success(),
        "a node that is not there is an error"
    );
    assert!(!String::from_utf8_lossy(&nobody.stderr).contains("panicked"));
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_schedules_and_configuration_are_handled_on_the_command_line() {
    let app = App::hosting(&[CAT]).await;
    let store =
        "kind: Component\nmetadata: {name: configstore}\nspec: {type: configuration.redis}\n";
    let node = Setup::default()
        .app(&app)
        .resource("store.yaml", store)
        .ready()
        .await;
    let run = |line: &str| stdout(&node.run_command(&line.split(' ').collect::<Vec<_>>()));

    let gate = Arc::new(Gate::closed());
    app.hold_at("/actors/cat/tom/method/sleep", &gate);
    let look = async {
        app.wait_for(1, "/actors/cat/tom/method/sleep", TIMEOUT)
            .await;
        let calls = run("calls");
        gate.open();
        calls
    };
    let (response, calls) = tokio::join!(node.call(CAT, "tom", "sleep"), look);
    response.expect(200);
    assert!(
        calls.contains("cat/tom  sleep") && calls.contains("1 turn runs"),
        "{calls}"
    );
    assert!(run("calls --active").contains("cat/tom"));
    let top = run("top");
    assert!(top.contains("cat.sleep") && !top.contains('\x1b'), "{top}");
    assert!(run("console").starts_with("http://127.0.0.1:"));

    for id in ["a", "b", "c"] {
        node.remind(CAT, id, "nap", json!({"dueTime": "1h"})).await;
    }
    assert_eq!(
        run("reminders fire --type cat --id a --name nap"),
        "Fired 1.\n"
    );
    assert_eq!(app.count("/actors/cat/a/method/remind/nap"), 1);
    assert_eq!(
        run("reminders delete --type cat --id b --name nap"),
        "Deleted 1.\n"
    );
    assert_eq!(run("reminders delete --type cat --all"), "Deleted 2.\n");
    assert_eq!(run("reminders"), "None.\n");

    node.post("/v1.0/jobs/backup")
        .json(&json!({"dueTime": "1h"}))
        .send()
        .await
        .expect_empty();
    assert!(run("jobs").contains("backup"));
    assert_eq!(run("jobs delete --app myapp --name backup"), "Deleted 1.\n");
    assert_eq!(run("jobs"), "None.\n");

    run("config set orderId1 101");
    assert_eq!(run("config get orderId1"), "101\n");
    assert_eq!(
        node.get("/v1.0/configuration/configstore")
            .send()
            .await
            .json()["orderId1"]["value"],
        "101"
    );
    run("config set limit 5 --kie --labels b=2,a=1");
    assert_eq!(run("config get limit --kie --labels b=2,a=1"), "5\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_cover_all_namespaces_or_the_one_that_is_named() {
    const NAMESPACES: [&str; 3] = ["default", "north", "south"];
    let members = [
        json!({}),
        json!({ "entities": [CAT] }),
        json!({ "entities": [CAT] }),
    ];
    let prepare = |at: usize, setup: Setup| {
        let role = if at == 0 {
            "--role=storage"
        } else {
            "--role=gateway"
        };
        setup.env("NAMESPACE", NAMESPACES[at]).arg(role)
    };
    let cluster = Cluster::with_setup(&members, [127, 0, 0, 1].into(), prepare).await;
    for (at, namespace) in NAMESPACES.into_iter().enumerate().skip(1) {
        let node = cluster.node(at);
        node.call(CAT, "tom", "foo").await.expect(200);
        node.put_state(CAT, "tom", "home", json!(namespace))
            .await
            .expect_empty();
        node.remind(CAT, "tom", "nap", json!({"dueTime": "1h"}))
            .await;
    }
    cluster
        .node(2)
        .put_state(CAT, "tom", "toy", json!("ball"))
        .await
        .expect_empty();
    let node = cluster.node(0);
    for command in [&["actors"][..], &["reminders"], &["state", "export"]] {
        let all = stdout(&node.run_command(command));
        assert!(
            all.contains("north") && all.contains("south"),
            "{command:?}: {all}"
        );
        let one = stdout(&node.run_command(&[command, &["--namespace", "north"][..]].concat()));
        assert!(
            one.contains("north") && !one.contains("south"),
            "{command:?}: {one}"
        );
    }
    for list in ["actors", "reminders"] {
        let page = async |after: &Value| {
            let path = format!(
                "/cluster/v1/{list}?limit=1&after={}",
                after.as_str().unwrap_or_default()
            );
            node.get(&path).send().await.expect(200).json()
        };
        let first = page(&Value::Null).await;
        let second = page(&first["next"]).await;
        assert_eq!(
            json!([first[list][0]["namespace"], second[list][0]["namespace"]]),
            json!(["north", "south"])
        );
    }
    let get = |words: &[&str]| {
        node.run_command(&[&["state", "get", "--type", CAT, "--id", "tom"][..], words].concat())
    };
    assert_eq!(stdout(&get(&["toy"])), "\"ball\"\n");
    assert_eq!(
        stdout(&get(&["home", "--namespace", "south"])),
        "\"south\"\n"
    );
    let both = get(&["home"]);
    let why = String::from_utf8_lossy(&both.stderr).into_owned();
    assert!(
        !both.status.success() && why.contains("north, south"),
        "{why}"
    );
}
