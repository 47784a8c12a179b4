//! What a subscriber finds in an event, for each way to publish it.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::fields::parse_time;
use super::*;
use crate::pubsub::received::{self, ReceivedEvent};

const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const ORIGIN: EventOrigin<'static> = EventOrigin {
    app_id: "shop",
    pubsub: "bus",
    rules: &PubsubRules::BUILT_IN,
    topic: "orders",
    traceparent: "",
    tracestate: "",
    baggage: "",
    now: Timestamp::from_secs(60),
};

fn pairs(metadata: &[(&str, &str)]) -> EventMetadata {
    metadata
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect()
}

fn publish(
    data: &[u8],
    content_type: &str,
    metadata: &[(&str, &str)],
) -> Result<OutgoingEvent, Error> {
    ORIGIN
        .event_builder()
        .build("1", data, content_type, pairs(metadata))
}

fn fields(event: &OutgoingEvent) -> Value {
    serde_json::from_slice(&event.payload).unwrap()
}

#[test]
fn an_envelope_has_the_fields_of_dapr() {
    let expected = json!({
        "id": "1", "source": "shop", "type": "com.dapr.event.sent", "specversion": "1.0",
        "datacontenttype": "text/plain", "data": "{}", "topic": "orders", "pubsubname": "bus",
        "time": "1970-01-01T00:01:00Z", "traceid": NO_TRACE, "traceparent": NO_TRACE, "tracestate": "",
    });
    assert_eq!(fields(&publish(b"{}", "", &[]).unwrap()), expected);
}

#[test]
fn the_events_of_one_request_are_those_of_single_requests() {
    let mut maker = ORIGIN.event_builder();
    let requests = [10, 9_000, 0, 9_000, 20_000, 10]
        .into_iter()
        .flat_map(|size| {
            let metadata = [
                &[][..],
                &[("cloudevent.type", "t")],
                &[("ttl", "5")],
                &[("rawPayload", "true")],
            ];
            metadata.map(|metadata| (vec![b'x'; size], metadata))
        });
    let made: Vec<_> = requests
        .clone()
        .map(|(data, metadata)| maker.build("1", &data, "", pairs(metadata)))
        .collect();
    assert_eq!(
        made,
        requests
            .map(|(data, metadata)| publish(&data, "", metadata))
            .collect::<Vec<_>>()
    );
}

#[test]
fn the_content_type_decides_how_the_data_travels() {
    for (content_type, data, field, value, over_grpc) in [
        (
            "Application/JSON; charset=utf-8",
            &b"{\"a\": 1}"[..],
            "data",
            json!({"a": 1}),
            Some(&b"{\"a\":1}"[..]),
        ),
        (
            "application/json",
            &b"{"[..],
            "data",
            json!("{"),
            Some(&b"\"{\""[..]),
        ),
        (
            "text/csv",
            &b"a\n"[..],
            "data",
            json!("a\n"),
            Some(&b"a\n"[..]),
        ),
        (
            "text/plain",
            &b"\xff"[..],
            "data_base64",
            json!("/w=="),
            Some(&b"\xff"[..]),
        ),
        ("foo/bar", &b"1"[..], "data", json!("1"), None),
        (
            BINARY,
            &b"hi"[..],
            "data_base64",
            json!("aGk="),
            Some(&b"hi"[..]),
        ),
    ] {
        let event = publish(data, content_type, &[]).unwrap();
        assert_eq!(
            (&fields(&event)[field], &fields(&event)["datacontenttype"]),
            (&value, &json!(content_type))
        );
        let received = ReceivedEvent::read(event.payload).unwrap();
        assert_eq!(
            received.data().unwrap().as_deref(),
            over_grpc,
            "{content_type}"
        );
    }
    let exact = publish(
        b"123456789012345678901234567890.10",
        "application/json",
        &[],
    )
    .unwrap();
    assert!(
        String::from_utf8_lossy(&exact.payload).contains(":123456789012345678901234567890.10,")
    );
}

#[test]
fn metadata_replaces_fields_and_gives_the_key() {
    let metadata = [
        ("CloudEvent.ID", "7"),
        ("cloudevent.traceparent", TRACE),
        ("cloudevent.traceid", "x"),
        ("partitionKey", "k"),
    ];
    let event = publish(b"", "", &metadata).unwrap();
    let found = fields(&event);
    assert_eq!(
        [&found["id"], &found["traceid"], &found["traceparent"]],
        [&json!("7"), &json!(TRACE), &json!(TRACE)]
    );
    assert_eq!((event.key.as_deref(), event.metadata.len()), (Some("k"), 4));
}

#[test]
fn an_own_envelope_keeps_its_fields_but_not_its_place() {
    let own = br#"{"type":"mine","topic":"other","traceid":7,"colour":[1],"expiration":"1970-01-01T00:02:00Z"}"#;
    let event = publish(own, CLOUD_EVENT, &[("cloudevent.type", "ignored")]).unwrap();
    assert_eq!(event.expires_at, Some(Timestamp::from_secs(120)));
    let received = ReceivedEvent::read(event.payload).unwrap();
    let texts =
        ["type", "topic", "source", "id"].map(|name| received.text(name).unwrap_or_default());
    assert_eq!(texts, ["mine", "orders", "shop", ""]);
    assert_eq!(received.traceparent(), None);
    let extensions = received.extensions().unwrap();
    assert!(extensions["colour"] == json!([1]) && !extensions.contains_key("type"));
    for broken in ["", "[]", "null", "{"] {
        assert!(
            matches!(
                publish(broken.as_bytes(), CLOUD_EVENT, &[]),
                Err(Error::InvalidCloudEvent(_))
            ),
            "{broken}"
        );
    }
}

#[test]
fn a_time_to_live_is_seconds_or_a_duration_and_other_values_are_ignored() {
    for (name, value, end) in [
        ("ttlInSeconds", "5", Some(65)),
        ("ttl", "1m", Some(120)),
        ("ttl", "0", None),
        ("ttlInSeconds", "soon", None),
    ] {
        let event = publish(b"", "", &[(name, value)]).unwrap();
        assert_eq!(event.expires_at, end.map(Timestamp::from_secs), "{value}");
        assert_eq!(
            fields(&event)["expiration"].as_str().and_then(parse_time),
            event.expires_at,
            "{value}"
        );
    }
    let endless = publish(b"", "", &[("ttl", "18446744073709551615")]).unwrap();
    assert!(
        fields(&endless)["expiration"]
            .as_str()
            .unwrap()
            .starts_with("22")
    );
}

#[test]
fn a_raw_event_has_no_envelope_until_a_raw_subscription_wraps_it() {
    let traced = EventOrigin {
        traceparent: TRACE,
        ..ORIGIN
    };
    let event = traced
        .event_builder()
        .build("1", b"hi", CLOUD_EVENT, pairs(&[("rawPayload", "T")]))
        .unwrap();
    assert_eq!(event.payload, "hi");
    assert_eq!(
        ReceivedEvent::read(event.payload.clone()).unwrap_err(),
        received::Error::NotCloudEvent
    );
    let wrapped = ReceivedEvent::wrap_raw(&event.payload, "9", "bus", "orders", &event.metadata);
    assert_eq!(
        (wrapped.data(), wrapped.traceparent()),
        (Ok(Some(event.payload)), Some(TRACE.to_owned()))
    );
    assert_eq!(
        ReceivedEvent::read(wrapped.json().clone())
            .unwrap()
            .text("id")
            .as_deref(),
        Some("9")
    );
    assert_eq!(
        publish(b"", "", &[("rawPayload", "yes")]),
        Err(Error::RawPayload("yes".to_owned()))
    );
}

#[test]
fn metadata_of_an_upsert_becomes_fields_of_its_event() {
    let metadata = pairs(&[
        ("contentType", "application/json"),
        ("id", "x"),
        ("data", "x"),
        ("ttlInSeconds", "1"),
    ]);
    let event = ORIGIN.outbox_event("1", b"[1]", &metadata).unwrap();
    let found = fields(&event);
    assert_eq!(
        [&found["id"], &found["data"], &found["ttlInSeconds"]],
        [&json!("outbox-1"), &json!([1]), &json!("1")]
    );
    assert_eq!(event.expires_at, None);
}

proptest! {
    #[test]
    fn bytes_and_texts_arrive_unchanged(bytes in any::<Vec<u8>>(), text in any::<String>(), id in any::<String>()) {
        for (data, content_type) in [(&bytes[..], BINARY), (&bytes[..], "text/plain"), (text.as_bytes(), "")] {
            let event = publish(data, content_type, &[("cloudevent.id", id.as_str())]).unwrap();
            let arrived = ReceivedEvent::read(event.payload).unwrap().data();
            prop_assert_eq!(arrived, Ok(Some(Bytes::copy_from_slice(data))));
        }
    }
}

#[test]
fn a_raw_event_in_binary_mode_has_its_fields_in_the_metadata() {
    let metadata = [
        ("rawPayload", "true"),
        ("Content-Type", BINARY),
        ("CE_ID", "7"),
        ("ce_colour", "red"),
    ];
    let event = ReceivedEvent::from_binary_mode(b"hi", &pairs(&metadata)).unwrap();
    let expected =
        json!({"id": "7", "colour": "red", "datacontenttype": BINARY, "data_base64": "aGk="});
    assert_eq!(
        serde_json::from_slice::<Value>(event.json()).unwrap(),
        expected
    );
    for other in [&metadata[1..], &metadata[..1]] {
        assert!(
            ReceivedEvent::from_binary_mode(b"hi", &pairs(other)).is_none(),
            "{other:?}"
        );
    }
}

#[test]
fn fields_and_extensions_of_an_envelope_are_limited_and_its_data_is_not() {
    let read = |envelope: Value| {
        ReceivedEvent::read(envelope.to_string().into()).and_then(|event| event.extensions())
    };
    assert!(read(json!({"data": vec![0; 2_000]})).is_ok());
    let wide: Value = (0..2_000).map(|at| (format!("f{at}"), 0)).collect();
    assert!(matches!(
        EnvelopeFields::parse(wide.to_string().as_bytes()),
        Err(Error::OverBudget(_))
    ));
    for envelope in [wide, json!({"other": vec![0; 2_000]})] {
        assert!(matches!(
            read(envelope),
            Err(received::Error::OverBudget(_))
        ));
    }
}
