//! Tests of the table, and of the way of requests and responses through their bytes.

use super::*;
use crate::body::JsonLines;
use crate::parameters::{NodeParameter, PageLimit};

fn read<R: AdminRequest>(query: &str) -> Result<R, InvalidParameter> {
    R::decode(&R::ROUTE.path().split('/').collect::<Vec<_>>(), query)
}

#[test]
fn each_route_is_found_and_only_operators_change_anything() {
    for &route in AdminRoute::ALL {
        let segments: Vec<_> = route.path().split('/').collect();
        assert_eq!(AdminRoute::find(&route.method(), &segments), Ok(route));
        let is_for_operators = route.method() != Method::GET || segments[0] == "kie";
        assert_eq!(
            route.right() == AdminRight::Change,
            is_for_operators,
            "{route:?}"
        );
        assert_eq!(
            route.right() == AdminRight::Member,
            route == AdminRoute::CheckReady,
            "{route:?}"
        );
    }
    assert_eq!(
        AdminRoute::find(&Method::GET, &["nodes", ""]),
        Err(NoAdminRoute::Path)
    );
    assert_eq!(
        AdminRoute::find(&Method::POST, &["replicas"]),
        Err(NoAdminRoute::Method {
            allow: "GET, PUT".into()
        })
    );
}

#[test]
fn a_refusal_names_the_parameter() {
    for (refusal, expected) in [
        (
            read::<GetStatus>("node=").err(),
            "node is not one of the parameters",
        ),
        (
            read::<DrainNode>("Node=a").err(),
            "Node is not one of the parameters of this request: [node, wait]",
        ),
        (read::<TraceProxy>("name=other").err(), "name is not one"),
        (read::<DrainNode>("node").err(), "node is empty"),
        (read::<DeleteReminders>("type=Cat&id=").err(), "id is empty"),
        (
            read::<DiscardParked>("pubsub=p&topic=t&group=g&event=").err(),
            "event is empty",
        ),
        (
            read::<ChangeWorkflows>("action=purge&app=shop&before=").err(),
            "before is empty",
        ),
        (
            read::<ChangeWorkflows>("action=purge&status=FAILED").err(),
            "missing field `app`",
        ),
        (
            read::<DrainNode>("wait=3601").err(),
            "wait: expected a number from 0 to 3600",
        ),
        (
            read::<ListActors>("limit=0").err(),
            "limit: expected a number from 1 to 1000",
        ),
        (read::<GetActor>("type=Cat&id=").err(), "missing field `id`"),
        (read::<ImportActor>("run=").err(), "run: "),
        (read::<ImportActor>("overwrite=1").err(), "overwrite: "),
        (read::<ListNodes>("sizes=1").err(), "sizes: "),
        (read::<RecoverCluster>("accept=yes").err(), "accept: "),
        (
            read::<ListActors>("type=%ff").err(),
            "type=%ff has an invalid escape",
        ),
        (
            read::<ListActors>("type=%4").err(),
            "type=%4 has an invalid escape",
        ),
        (
            NodeParameter::try_from(String::new()).err(),
            "node is empty",
        ),
    ] {
        let text = refusal.expect(expected).to_string();
        assert!(text.starts_with(expected), "{text}");
    }
}

#[test]
fn a_change_by_filter_selects_only_statuses_that_its_action_applies_to() {
    for (query, expected) in [
        ("action=suspend", "PENDING RUNNING STALLED"),
        ("action=resume", "SUSPENDED STALLED"),
        ("action=terminate", "PENDING RUNNING SUSPENDED STALLED"),
        ("action=terminate&status=FAILED", ""),
        ("action=rerun", "FAILED"),
        ("action=rerun&status=TERMINATED", "TERMINATED"),
        ("action=purge&force=true", "COMPLETED FAILED TERMINATED"),
        ("action=purge&status=RUNNING", ""),
        ("action=purge&status=RUNNING&force=true", "RUNNING"),
    ] {
        let request = read::<ChangeWorkflows>(&format!("app=shop&{query}")).unwrap();
        let names = Vec::from_iter(request.statuses().into_iter().map(WorkflowPhase::name));
        assert_eq!(names.join(" "), expected, "{query}");
    }
}

#[test]
fn a_route_without_a_body_takes_only_an_empty_one() {
    for empty in ["", "{}\n", "null"] {
        DrainNode::decode_body(empty.into()).unwrap();
    }
    assert!(matches!(
        DrainNode::decode_body(r#"{"node":"b"}"#.into()),
        Err(InvalidBody::Unexpected)
    ));
}

#[test]
fn an_empty_filter_is_none_and_a_name_has_one_value() {
    assert_eq!(read("type=&limit=&&after"), Ok(ListActors::default()));
    assert_eq!(
        read::<DrainNode>("node=&node=a"),
        Err(InvalidParameter::Repeated("node".into()))
    );
    assert_eq!(
        read::<SetActorValue>("type=a&id=b&key=c&etag="),
        Err(InvalidParameter::Empty("etag".into()))
    );
    assert_eq!(
        read::<ListActors>("type=a+b%2B")
            .unwrap()
            .actor_type
            .as_deref(),
        Some("a b+")
    );
    assert_eq!(
        read("prefix=&namespace="),
        Ok(GetState {
            prefix: Some(String::new()),
            ..GetState::default()
        })
    );
    assert_eq!(read("sizes=false"), Ok(ListNodes { sizes: false }));
    assert_eq!(read("sizes=true"), Ok(ListNodes { sizes: true }));
}

#[test]
fn a_node_reads_what_a_client_writes() {
    let list = ListActors {
        prefix: Some("a&b=%ü +".into()),
        limit: PageLimit(7),
        ..ListActors::default()
    };
    assert_eq!(
        read(list.encode(()).unwrap().target.split_once('?').unwrap().1),
        Ok(list)
    );
    let trace = TraceProxy {
        name: "a/b c".into(),
        wait: Some(1),
    };
    assert_eq!(
        trace.encode(()).unwrap().target,
        "/cluster/v1/proxies/a%2Fb%20c/trace?wait=1"
    );
    assert_eq!(
        TraceProxy::decode(&["proxies", "a/b c", "trace"], "wait=1"),
        Ok(trace)
    );
    let drain = read::<DrainNode>("node=ab").unwrap();
    assert_eq!(
        drain.encode(()).unwrap().target,
        "/cluster/v1/drain?node=ab&wait=300"
    );
    assert_eq!(
        GetStatus {}.encode(()).unwrap().target,
        "/cluster/v1/status"
    );
}

#[test]
fn the_status_follows_from_the_response() {
    for (done, status) in [(true, 200), (false, 202)] {
        let response = DepartureAnswer {
            done,
            ..DepartureAnswer::default()
        };
        assert_eq!(DrainNode::encode_response(response).unwrap().status, status);
    }
    assert_eq!(CheckReady::encode_response(()).unwrap().status, 204);
}

#[test]
fn a_renamed_field_is_an_error() {
    let json = serde_json::to_string(&StatusAnswer::default()).unwrap();
    assert!(GetStatus::decode_response(json.replace("mayFail", "canFail").into()).is_err());
    assert!(GetStatus::decode_response(json.into()).is_ok());
}

#[test]
fn a_list_of_one_line_is_not_a_single_row() {
    let sent = |response| {
        GetState::decode_response(GetState::encode_response(response).unwrap().body).unwrap()
    };
    assert!(matches!(
        sent(StateResponse::One(Box::default())),
        StateResponse::One(_)
    ));
    let mut lines = JsonLines::default();
    for count in 0..2 {
        assert!(
            matches!(sent(StateResponse::Lines(lines.clone())), StateResponse::Lines(got) if got.lines().count() == count)
        );
        lines.push(&StateListing::default()).unwrap();
    }
}
