//! Scripts against their limits, and what steps and requests see of each other.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use super::*;
use crate::error::ScriptHostError;
use crate::host::{FieldFamily, ScriptRequest, ScriptResponse, ScriptValue};
use crate::program::ScriptFile;
use crate::remote::{RemoteRealm, serve_realms};
use crate::survey::ScriptSurvey;

/// Has only variables, and ends a script when the engine has asked `limit` times.
struct VariablesOnly {
    variables: RefCell<BTreeMap<String, ScriptValue>>,
    asked: Cell<u32>,
    limit: u32,
}

impl ScriptHost for VariablesOnly {
    fn must_end(&self) -> bool {
        self.asked.set(self.asked.get() + 1);
        self.asked.get() > self.limit
    }

    fn flow(&self) -> &'static str {
        "PROXY_REQ_FLOW"
    }

    fn variable(&self, name: &str) -> ScriptValue {
        self.variables
            .borrow()
            .get(name)
            .cloned()
            .unwrap_or(ScriptValue::Null)
    }

    fn set_variable(&self, name: &str, value: ScriptValue) -> Result<(), ScriptHostError> {
        self.variables.borrow_mut().insert(name.to_owned(), value);
        Ok(())
    }

    fn fields(&self, _: &str, _: FieldFamily) -> Result<Vec<(String, String)>, ScriptHostError> {
        Ok(Vec::new())
    }

    fn set_field(
        &self,
        _: &str,
        _: FieldFamily,
        _: &str,
        _: &[String],
    ) -> Result<(), ScriptHostError> {
        Ok(())
    }

    fn print(&self, _: String) {}

    fn format_time(&self, _: &str, _: i64) -> Option<String> {
        None
    }

    fn send(&self, _: ScriptRequest) -> Result<u32, ScriptHostError> {
        Err(ScriptHostError::Call("there is no network".to_owned()))
    }

    fn next_response(&self, _: Duration) -> Option<(u32, ScriptResponse)> {
        None
    }
}

fn host(limit: u32) -> Rc<VariablesOnly> {
    Rc::new(VariablesOnly {
        variables: RefCell::default(),
        asked: Cell::new(0),
        limit,
    })
}

fn run(
    realm: &mut impl ScriptEngine,
    host: &Rc<VariablesOnly>,
    text: &str,
) -> Result<(), ScriptFailure> {
    let file = ScriptFile::new("a.js", text, &mut ScriptSurvey::default()).unwrap();
    realm.run(
        &ScriptProgram {
            files: vec![file],
            properties: Vec::new(),
        },
        host.clone(),
    )
}

fn failure_of(text: &str) -> String {
    run(&mut ScriptRealm::new().unwrap(), &host(1_000), text)
        .unwrap_err()
        .to_string()
}

#[test]
fn a_host_interrupts_simple_loops() {
    for text in [
        "for (;;) {}",
        "for (;;) { try { for (;;) {} } catch (error) {} }",
        "for (;;) { try { context.getVariable('a') } catch (error) {} }",
        "/(a+)+b/.test('a'.repeat(100))",
        "Promise.resolve().then(() => { for (;;) {} })",
        "throw { toString() { for (;;) {} } }",
    ] {
        assert_eq!(
            run(&mut ScriptRealm::new().unwrap(), &host(10), text),
            Err(ScriptFailure::Interrupted),
            "{text}"
        );
    }
}

#[test]
fn memory_and_stack_have_limits() {
    let hoard = failure_of(
        "var all = []; for (var at = 0; at < 100; at++) all.push(new ArrayBuffer(1 << 20));",
    );
    assert!(hoard.contains("out of memory"), "{hoard}");
    for text in [
        "(function again() { return again() + 1; })()",
        "JSON.parse('['.repeat(1e6))",
    ] {
        assert!(
            failure_of(text).starts_with("Javascript runtime error"),
            "{text}"
        );
    }
}

#[test]
fn values_and_failures_cross_to_a_remote_realm_unchanged() {
    let (near, far) = std::os::unix::net::UnixStream::pair().unwrap();
    let server = std::thread::spawn(move || serve_realms(far));
    let mut realm = RemoteRealm::new(near);
    let host = host(1_000);
    realm.renew().unwrap();
    let echo = "for (const value of [null, true, false, NaN, -1 / 0, 0.1 + 0.2, '', 'ä\\0😀'.repeat(1e5)]) {
        context.setVariable('a', value);
        if (!Object.is(context.getVariable('a'), value)) throw value;
    } context.session.n = 1";
    run(&mut realm, &host, echo).unwrap();
    assert!(realm.keeps_objects());
    host.set_variable("a", ScriptValue::Null).unwrap();
    run(
        &mut realm,
        &host,
        "if (context.getVariable('a')) throw 'a value of the last step'",
    )
    .unwrap();
    for text in ["throw 'no'", "missing()", "httpClient.get('http://a')"] {
        assert_eq!(
            run(&mut realm, &host, text).unwrap_err().to_string(),
            failure_of(text)
        );
    }
    realm.renew().unwrap();
    run(&mut realm, &host, "if (context.session.n) throw 'kept'").unwrap();
    drop(realm);
    server.join().unwrap().unwrap_err();
}

#[test]
fn a_failure_names_its_place() {
    for (text, wanted) in [
        (
            "\nthrow new Error('no');",
            "Exception thrown from JavaScript : Error: no (a_js#2)",
        ),
        ("throw 'no';", "Exception thrown from JavaScript : no"),
        (
            "missing();",
            "Javascript runtime error: \"ReferenceError: missing is not defined. (a.js:1)\"",
        ),
    ] {
        assert_eq!(failure_of(text), wanted);
    }
}

#[test]
fn a_script_has_no_way_to_the_machine() {
    let text = "context.setVariable('found', ['std', 'os', 'require', 'fetch', 'setTimeout', \
                'host', 'shared'].filter((name) => name in globalThis).join())";
    let host = host(1_000);
    run(&mut ScriptRealm::new().unwrap(), &host, text).unwrap();
    assert_eq!(host.variable("found"), ScriptValue::Text(String::new()));
}

#[test]
fn steps_share_only_the_objects_that_they_store() {
    let (mut realm, host) = (ScriptRealm::new().unwrap(), host(1_000));
    run(
        &mut realm,
        &host,
        "var mine = 1; Object.prototype.changed = 1; context.setVariable('plain', 'a');",
    )
    .unwrap();
    assert!(!realm.keeps_objects());
    let store =
        "context.setVariable('lib', { twice: (n) => 2 * n, n: 1 }); context.session.n = 21;";
    run(&mut realm, &host, store).unwrap();
    assert!(realm.keeps_objects());
    assert_eq!(
        host.variable("lib"),
        ScriptValue::Text(r#"{"n":1}"#.to_owned())
    );
    let read = "context.setVariable('seen', [typeof mine, typeof {}.changed, \
                context.getVariable('lib').twice(context.session.n)].join())";
    run(&mut realm, &host, read).unwrap();
    assert_eq!(
        host.variable("seen"),
        ScriptValue::Text("undefined,undefined,42".to_owned())
    );
}
