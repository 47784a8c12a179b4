//! `callboard state export` and `callboard import` with JSON lines. Real databases are in
//! `suites/sdk/moving.rs`.

use std::process::Output;

use callboard_tests::app::App;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::TIMEOUT;
use serde_json::{Value, json};

fn said(output: &Output) -> String {
    [&output.stdout, &output.stderr]
        .map(|text| String::from_utf8_lossy(text).into_owned())
        .concat()
}

fn import(node: &Node, lines: &str, flags: &[&str]) -> Output {
    let file = node.setup().home().join("lines.jsonl");
    std::fs::write(&file, lines).expect("write the lines");
    let path = file.display().to_string();
    node.run_command(&[&["import", path.as_str()][..], flags].concat())
}

fn export(node: &Node, flags: &[&str]) -> String {
    let output = node.run_command(&[&["state", "export"][..], flags].concat());
    assert!(output.status.success(), "{}", said(&output));
    String::from_utf8(output.stdout).expect("text")
}

/// The lines without what each cluster counts itself.
fn content(lines: &str) -> Vec<Value> {
    let row = |line: &str| {
        let mut row: Value = serde_json::from_str(line).expect("a JSON line");
        let own = ["etag", "cursor", "registered", "version", "dueTime"];
        row.as_object_mut()
            .expect("an object")
            .retain(|name, _| !own.contains(&name.as_str()));
        row
    };
    lines.lines().map(row).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_brings_all_values_reminders_and_jobs_into_another_cluster_once() {
    let (old, new) = (
        Setup::new("shop").ready().await,
        Setup::new("shop").ready().await,
    );
    let far = "2099-01-01T00:00:00Z";
    let mut lines = vec![
        json!({"key": "shop||Cart||tom||items", "value": ["tea"], "expiresAt": far}),
        json!({"key": "shop||binary", "valueBase64": "/wAB"}),
        // JSON with a line break.
        json!({"key": "shop||pretty", "valueBase64": "WzEsCjJd"}),
        json!({"key": "shop||gone", "value": 1}),
    ];
    // More than one page.
    lines.extend((0..1_100).map(|n| {
        let id = format!("c{n}");
        json!({"kind": "reminder", "type": "Cart", "id": id, "name": "r", "due": far, "period": "R3/PT1H", "data": n})
    }));
    let lines: Vec<String> = lines.iter().map(Value::to_string).collect();
    let filled = import(&old, &lines.join("\n"), &[]);
    assert!(filled.status.success(), "{}", said(&filled));
    old.post("/v1.0-alpha1/jobs/nightly")
        .json(&json!({"dueTime": far, "data": "x"}))
        .send()
        .await
        .expect_empty();
    let all = export(&old, &[]);
    assert_eq!(
        (
            all.lines().count(),
            export(&old, &["--without-reminders"]).lines().count()
        ),
        (1_105, 4)
    );
    assert_eq!(export(&old, &["shop||Cart||c7||"]).lines().count(), 1);
    assert_eq!(export(&old, &["--limit", "6"]).lines().count(), 6);

    assert!(said(&import(&new, &all, &["--dry-run"])).contains("1100"));
    let broken = import(&new, &format!("{all}{{\"key\":\"shop||cut"), &[]);
    assert!(
        !broken.status.success() && said(&broken).contains("row 1106"),
        "{}",
        said(&broken)
    );
    assert_eq!(export(&new, &[]), "");

    assert!(
        import(&new, &all, &["--without-reminders"])
            .status
            .success()
    );
    let moved = import(&new, &all, &[]);
    assert!(moved.status.success(), "{}", said(&moved));
    assert_eq!(content(&export(&new, &[])), content(&all));
    assert_eq!(
        new.get("/v1.0/state/statestore/binary")
            .send()
            .await
            .expect(200)
            .body,
        [255_u8, 0, 1][..]
    );
    assert_eq!(
        new.get("/v1.0/state/statestore/pretty")
            .send()
            .await
            .expect(200)
            .text(),
        "[1,\n2]"
    );

    new.delete("/v1.0/state/statestore/gone")
        .send()
        .await
        .expect_empty();
    assert!(said(&import(&new, &all, &[])).contains("imported this source already"));
    new.get("/v1.0/state/statestore/gone")
        .send()
        .await
        .expect(204);
    assert!(import(&new, &all, &["--again"]).status.success());
    new.get("/v1.0/state/statestore/gone")
        .send()
        .await
        .expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_imported_actor_type_belongs_to_the_app_that_its_keys_name() {
    let app = App::plain().await;
    let mut node = Setup::new("bookshop").app(&app).ready().await;
    let cart = json!({"key": "pharmacy||Cart||tom||items", "value": ["aspirin"]});
    let imported = import(&node, &cart.to_string(), &[]);
    assert!(imported.status.success(), "{}", said(&imported));

    app.set_config(json!({"entities": ["Cart"]}));
    node.restart_ready().await;
    node.wait_log("it belongs to pharmacy", TIMEOUT).await;
    node.get_state("Cart", "tom", "items").await.expect(403);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_with_other_flags_brings_back_nothing_that_was_deleted() {
    let node = Setup::new("shop").ready().await;
    let reminder = json!({"actorID": "tom", "actorType": "Cart", "name": "r", "registeredTime": "2099-01-01T00:00:00Z"});
    let mut lines = [
        json!({"key": "shop||Cart||tom||items", "value": 1}),
        json!({"key": "shop||note", "value": 2}),
        json!({"key": "till||Drawer||one||cash", "value": 3}),
        json!({"namespace": "default", "type": "Cart", "id": "tom", "stateKey": "exported", "value": 4}),
        json!({"key": "actors||Cart", "value": [reminder]}),
    ]
    .map(|line| line.to_string());

    // Each import finds the cart and the note deleted. A reminder is listed as 0.
    for (flags, expected) in [
        (
            &["--skip-app=till", "--without-reminders"][..],
            &[1, 2, 4][..],
        ),
        (&["--skip-app=till"], &[0]),
        (&[], &[3]),
        (&["--store=orders"], &[2, 3]),
        (&["--namespace=prod"], &[2, 3]),
        (&["--again"], &[0, 1, 2, 2, 3, 4]),
    ] {
        let imported = import(&node, &lines.join("\n"), flags);
        assert!(imported.status.success(), "{}", said(&imported));

        let rows = content(&export(&node, &["--namespace=default"]));
        let mut values: Vec<u64> = rows
            .iter()
            .map(|row| row["value"].as_u64().unwrap_or(0))
            .collect();
        values.sort_unstable();
        assert_eq!(values, expected, "{flags:?}");

        node.delete("/cluster/v1/actor?type=Cart&id=tom")
            .send()
            .await
            .expect_empty();
        node.delete("/v1.0/state/statestore/note")
            .send()
            .await
            .expect_empty();
        // A second dump of a database may have another order.
        lines.rotate_left(1);
    }
    assert_eq!(export(&node, &["--namespace=prod"]).lines().count(), 4);
}

#[tokio::test]
async fn a_store_for_redis_without_an_import_gets_a_warning() {
    let store =
        "kind: Component\nmetadata: {name: orders}\nspec: {type: state.redis, version: v1}\n";
    let setup = Setup::new("shop").resource("orders.yaml", store);
    let checked = setup
        .command_line()
        .arg("--check")
        .output()
        .expect("run the check");
    assert!(
        checked.status.success() && said(&checked).contains("--store orders"),
        "{}",
        said(&checked)
    );
    let node = setup.start().await;
    node.wait_log("its data was never imported", TIMEOUT).await;
    node.write_resource("carts.yaml", &store.replace("orders", "carts"));
    node.hang_up();
    node.wait_log("--store carts", TIMEOUT).await;
}
