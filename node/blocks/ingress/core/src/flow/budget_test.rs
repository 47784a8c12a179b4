//! Which flows leave the workers, and what the end of a budget does to a flow.

use crate::message::HttpMessage;
use crate::testing::work::TestPool;
use crate::testing::{TestBundle, TestIngress, default_response};

const TARGET: &str = "<HTTPTargetConnection><URL>http://stub/</URL></HTTPTargetConnection>";

fn assign(template: &str) -> String {
    format!(
        "<AssignMessage name='A' continueOnError='true'><AssignVariable><Name>found</Name>\
         <Template>{template}</Template></AssignVariable></AssignMessage>"
    )
}

fn post(ingress: &TestIngress, bundle: &TestBundle, body: &str) -> HttpMessage {
    ingress.send(&bundle.compile(), "POST", "/p", &[], Some(body))
}

#[test]
fn only_small_messages_with_cheap_steps_stay_on_a_worker() {
    let mut ingress = TestIngress::default();
    ingress.pool = TestPool::Busy;
    for (template, bytes, status) in [
        ("{jsonPath('$.a',request.content)}", 100, 200),
        ("{xpath('/a/b',request.content)}", 100, 200),
        ("{jsonPath('$.a',request.content)}", 10_000, 503),
        ("{jsonPath('$..a',request.content)}", 100, 503),
        ("{jsonPath('$..a..b',request.content)}", 100, 503),
        (
            "{jsonPath(request.queryparam.path,request.content)}",
            100,
            503,
        ),
        ("{xpath('//a[b=c]',request.content)}", 100, 503),
        ("{replaceAll(request.content,'a','b')}", 100, 503),
    ] {
        let response = post(
            &ingress,
            &TestBundle::new(&[&assign(template)]),
            &" ".repeat(bytes),
        );
        assert_eq!(response.status, status, "{template} with {bytes} bytes");
    }
}

#[test]
fn even_a_small_message_leaves_the_worker_to_become_xml() {
    let mut ingress = TestIngress::default();
    ingress.pool = TestPool::Busy;
    let bundle = TestBundle::new(&["<JSONToXML name='X'><Source>request</Source></JSONToXML>"]);
    assert_eq!(post(&ingress, &bundle, "{}").status, 503);
}

#[test]
fn no_policy_hides_the_end_of_the_budget() {
    let ingress = TestIngress::default();
    let bundle =
        TestBundle::new(&[&assign("{jsonPath('$.a',request.content)}")]).with_target(TARGET);
    let response = post(&ingress, &bundle, &"[".repeat(200));
    assert_eq!(response.status, 413);
    assert!(
        response
            .text()
            .unwrap()
            .contains("more than 127 levels of nesting")
    );
    assert!(ingress.request_lines().is_empty());
}

#[test]
fn fault_rules_run_after_the_end_of_the_budget() {
    let own =
        "<AssignMessage name='Own'><Set><Payload>{fault.name}</Payload></Set></AssignMessage>";
    let bundle = TestBundle::new(&[&assign("{jsonPath('$.a',request.content)}")])
        .with_policies(&[own])
        .with_endpoint("<DefaultFaultRule><Step><Name>Own</Name></Step></DefaultFaultRule>");
    assert_eq!(
        post(&TestIngress::default(), &bundle, &"[".repeat(200))
            .text()
            .unwrap(),
        "OverBudget"
    );
}

#[test]
fn an_answer_over_the_budget_is_a_fault_of_the_target() {
    let ingress = TestIngress::new(|_| {
        let mut response = default_response();
        response.set_content("[".repeat(200));
        Ok(response)
    });
    let bundle = TestBundle::new(&[])
        .with_target(TARGET)
        .dump(&["jsonPath('$.a',response.content)"]);
    assert_eq!(post(&ingress, &bundle, "").status, 502);
}

#[test]
fn continue_on_error_does_not_skip_the_limit_of_a_map() {
    for operation in [
        "<Put><Key><Parameter>k</Parameter></Key><Value ref='request.content'/></Put>",
        "<Get assignTo='v'><Key><Parameter ref='request.content'/></Key></Get>",
    ] {
        let policy = format!(
            "<KeyValueMapOperations name='M' continueOnError='true'>{operation}</KeyValueMapOperations>"
        );
        let response = post(
            &TestIngress::default(),
            &TestBundle::new(&[&policy]),
            &"a".repeat(2 << 20),
        );
        assert_eq!(response.status, 413, "{operation}");
    }
}

#[test]
fn a_flow_leaves_the_worker_when_its_cheap_work_has_added_up() {
    let mut ingress = TestIngress::default();
    ingress.pool = TestPool::Busy;
    let body = format!("[{}0]", "0,".repeat(500));
    for (queries, status) in [(1, 200), (10, 503)] {
        let bundle = TestBundle::new(&[&assign(
            &"{jsonPath('$.a',request.content)}".repeat(queries),
        )]);
        assert_eq!(post(&ingress, &bundle, &body).status, status, "{queries}");
    }
}
