//! An attacker owns an enrolled sidecar of `dev/blog`, and sends every message that exists. He must
//! read and change nothing of `prod`, get no secret of the cluster, and stop no node.
//!
//! | module | its part |
//! |---|---|
//! | `table` | reads all calls and their senders from the sources |
//! | `attacks` | the hostile requests for each call that gateways may send |
//! | `campaign` | sends the table, the attacks and garbage, and checks the outcomes |
//! | `peer`, `inbox` | a node in the test's process, which records all that it receives |
//! | `disguise` | what that node announces, and how it responds |
//! | `production`, `membership` | the victims, and what must stay true of them |
//! | `secrets`, `remains` | what must not leak, and the memory and files of a process |
//!
//! A new call that gateways may send needs an entry in `attacks`.

#![allow(clippy::wildcard_enum_match_arm)] // the test picks single rows and outcomes

mod attacks;
mod campaign;
mod disguise;
mod inbox;
mod membership;
mod peer;
mod production;
mod remains;
mod secrets;
mod table;

use callboard_tests::app::App;
use callboard_tests::enrolment;
use callboard_tests::events::subscribed;
use callboard_tests::node::Setup;
use callboard_tests::wait::TIMEOUT;
use serde_json::json;

use self::campaign::Campaign;
use self::membership::Membership;
use self::peer::Peer;
use self::production::{ACCOUNT, Production, TOPIC};
use self::secrets::{Exposure, Secrets};

#[test]
fn every_call_that_gateways_may_send_has_an_attack() {
    let open = table::read().into_iter().filter(|call| call.is_open);
    let open: Vec<_> = open.map(|call| call.name).collect();

    let mut attacked: Vec<_> = attacks::all(attacks::Cast::default())
        .iter()
        .map(|attack| attack.call)
        .collect();
    attacked.sort_unstable();
    attacked.dedup();

    assert_eq!(attacked, open);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hostile_peer_reads_and_changes_nothing_of_prod_and_stops_no_node() {
    let mut production = Production::start().await;
    let mut secrets = Secrets::collect(&production).await;
    let membership = Membership::read(&production).await;
    let campaign = Campaign::begin(&production).await;

    let running_turn = production.begin_turn().await;
    campaign.send_closed_calls().await;
    campaign.send_attacks().await;
    campaign.invoke_as_another_app(&production).await;
    production.use_operator_views().await;
    running_turn.finish().await;
    production.assert_served().await;
    membership.assert_unchanged(&production).await;
    campaign.assert_unmasked(&production).await;

    production.rotate_keys().await;
    campaign.renew_certificate().await;
    secrets.add_current(&production).await;
    let membership = membership.with_keys_of(&production).await;
    production.restart_storage().await;
    campaign.wait_until_all_lies_are_told().await;
    production.assert_served().await;

    campaign.send_attacks().await;
    // Later he gets his own mutated turns, some of which have the word in a header.
    campaign.assert_no_request_names_prod();
    campaign.send_garbage().await;
    production.assert_served().await;
    production.assert_unchanged().await;
    production.assert_running();
    membership.assert_unchanged(&production).await;
    campaign.assert_audited(&production);
    secrets.assert_absent("what the attacker has received", &campaign.received());

    // The control: the same requests do find the secrets, if their sender has the join token.
    let member = Peer::with_join_token(&production.storage).await;
    campaign.send_reads_from(&member).await;
    let exposed = [Exposure::Replicated, Exposure::Readable];
    secrets.assert_present("what a member reads", &member.inbox.bytes(), &exposed);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_enrolled_sidecar_has_no_secret_in_its_memory_or_on_its_disk() {
    let mut production = Production::start().await;
    let mut secrets = Secrets::collect(&production).await;

    // Both use the same actor type and topic as the bank.
    let app = App::hosting(&[ACCOUNT]).await;
    let with_app = |setup: Setup| subscribed(setup.app(&app), TOPIC, json!({}));
    let enrolled = enrolment::sidecar(&production.storage, "dev", "blog").await;
    let member = Setup::new("wiki")
        .arg("--role=gateway")
        .arg(format!("--join={}", production.storage.peer()))
        .env("NAMESPACE", "test")
        .env(
            "CALLBOARD_JOIN_TOKEN",
            enrolment::print_token(&production.storage, &[]).await,
        );
    let (mut enrolled, mut member) =
        tokio::join!(with_app(enrolled).ready(), with_app(member).ready());
    enrolled.call(ACCOUNT, "ann", "deposit").await.expect(200);

    let campaign = Campaign::begin(&production).await;
    let running_turn = production.begin_turn().await;
    campaign.send_attacks().await;
    production.use_operator_views().await;
    running_turn.finish().await;

    production.rotate_keys().await;
    secrets.add_current(&production).await;
    production.restart_storage().await;
    production.assert_served().await;

    let [enrolled_memory, member_memory] = [&enrolled, &member].map(remains::memory);
    for node in [&mut enrolled, &mut member, &mut production.storage] {
        node.terminate();
        assert!(node.wait_exit(TIMEOUT).await.success());
    }
    secrets.assert_absent("the sidecar's memory", &enrolled_memory);
    secrets.assert_absent("the sidecar's disk", &remains::disk(&enrolled.data()));

    // The control: a gateway with the join token has them, and a storage node the operator's token.
    let replicated = [Exposure::Replicated];
    secrets.assert_present("a member's memory", &member_memory, &replicated);
    secrets.assert_present(
        "a member's disk",
        &remains::disk(&member.data()),
        &replicated,
    );
    let storage_disk = remains::disk(&production.storage.data());
    secrets.assert_present("a storage node's disk", &storage_disk, &[Exposure::Derived]);
}
