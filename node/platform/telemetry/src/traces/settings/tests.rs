//! The exporter's settings from files and environment variables.

use super::*;

fn all(yaml: &str, variables: &[(&str, &str)]) -> Result<Vec<ExportSettings>, String> {
    let spec: TracingSpec = serde_yaml_ng::from_str(yaml).unwrap();
    let env = |name: &str| {
        variables
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, value)| (*value).to_owned())
    };
    resolve(&spec, env, "shop", "shop-1").map_err(|error| error.to_string())
}

/// The settings of the only collector.
fn found(yaml: &str, variables: &[(&str, &str)]) -> Result<Option<ExportSettings>, String> {
    let mut found = all(yaml, variables)?;
    assert!(found.len() < 2, "{found:?}");
    Ok(found.pop())
}

/// The collector's format, its URL, and the rate.
fn collector(yaml: &str, variables: &[(&str, &str)]) -> (CollectorFormat, String, f64) {
    let settings = found(yaml, variables).unwrap().unwrap();
    let ExportSettings {
        format,
        host,
        port,
        path,
        is_secure,
        rate,
        ..
    } = settings;
    (
        format,
        format!(
            "{}{host}:{port}{path}",
            if is_secure { "https://" } else { "http://" }
        ),
        rate,
    )
}

const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

#[test]
fn a_url_keeps_its_query_and_has_the_port_of_its_scheme() {
    let zipkin = "{zipkin: {endpointAddress: 'https://z/trace/v1?Api-Key=k&Data-Format=zipkin'}}";
    assert_eq!(
        collector(zipkin, &[]).1,
        "https://z:443/trace/v1?Api-Key=k&Data-Format=zipkin"
    );

    let otlp = |endpoint, protocol| {
        let variables = [
            ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", protocol),
        ];
        collector("{}", &variables).1
    };
    assert_eq!(otlp("https://c", ""), format!("https://c:443{EXPORT}"));
    assert_eq!(otlp("c", ""), format!("https://c:4317{EXPORT}"));
    assert_eq!(
        otlp("https://c/otlp/?key=k", "http"),
        "https://c:443/otlp/v1/traces?key=k"
    );

    let error = all("{zipkin: {endpointAddress: 'ftp://z?Api-Key=s3cret'}}", &[]).unwrap_err();
    assert!(!error.contains("s3cret"), "{error}");
}

#[test]
fn a_configuration_names_the_collector() {
    let (format, at, rate) = collector(
        "{otel: {endpointAddress: 'c:4317', protocol: grpc, isSecure: false}, samplingRate: '1'}",
        &[],
    );
    assert_eq!(
        (format, at, rate),
        (CollectorFormat::Grpc, format!("http://c:4317{EXPORT}"), 1.0)
    );
    let (format, at, rate) = collector(
        "{otel: {endpointAddress: 'c:4318', protocol: http}, samplingRate: 0.5}",
        &[],
    );
    assert_eq!(
        (format, at.as_str(), rate),
        (CollectorFormat::Http, "https://c:4318/v1/traces", 0.5)
    );
    let (format, at, rate) = collector(
        "{zipkin: {endpointAddress: 'http://z:9411/api/v2/spans'}}",
        &[],
    );
    assert_eq!(
        (format, at.as_str(), rate),
        (
            CollectorFormat::Zipkin,
            "http://z:9411/api/v2/spans",
            DEFAULT_RATE
        )
    );
    // Variables do not change what the file says.
    let elsewhere = [("OTEL_EXPORTER_OTLP_ENDPOINT", "http://e:4318")];
    assert!(
        collector("{otel: {endpointAddress: 'c:4317'}}", &elsewhere)
            .1
            .starts_with("https://c:4317/")
    );
}

#[test]
fn a_configuration_may_name_two_collectors() {
    let both = "{otel: {endpointAddress: c, protocol: http}, zipkin: {endpointAddress: z}, \
                samplingRate: '1'}";
    let found: Vec<_> = all(both, &[])
        .unwrap()
        .into_iter()
        .map(|one| (one.format, one.host, one.rate))
        .collect();
    let (otel, zipkin) = (
        (CollectorFormat::Http, "c".to_owned(), 1.0),
        (CollectorFormat::Zipkin, "z".to_owned(), 1.0),
    );
    assert_eq!(found, [otel, zipkin]);
}

#[test]
fn the_variables_of_opentelemetry_count_if_no_file_names_a_collector() {
    const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
    const TRACES: &str = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";
    assert_eq!(found("{}", &[]), Ok(None));
    assert_eq!(
        collector("{}", &[(ENDPOINT, "http://e:4318")]),
        (CollectorFormat::Http, "http://e:4318/v1/traces".into(), 1.0)
    );
    assert_eq!(
        collector("{}", &[(ENDPOINT, "http://e:4318/x/")]).1,
        "http://e:4318/x/v1/traces"
    );
    assert_eq!(
        collector(
            "{}",
            &[
                (TRACES, "http://e/mine"),
                ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf")
            ]
        )
        .1,
        "http://e:80/mine"
    );
    assert_eq!(
        collector(
            "{}",
            &[
                (ENDPOINT, "e:4317"),
                ("OTEL_EXPORTER_OTLP_INSECURE", "true")
            ]
        )
        .1,
        format!("http://e:4317{EXPORT}")
    );
    let ratio = [
        (ENDPOINT, "http://e:4317"),
        ("OTEL_TRACES_SAMPLER", "parentbased_traceidratio"),
        ("OTEL_TRACES_SAMPLER_ARG", "0.25"),
    ];
    assert_eq!(collector("{}", &ratio).2, 0.25);
    assert_eq!(collector("{samplingRate: '0.5'}", &ratio).2, 0.5);
    assert_eq!(
        found(
            "{}",
            &[(ENDPOINT, "http://e"), ("OTEL_SDK_DISABLED", "true")]
        ),
        Ok(None)
    );
    assert_eq!(
        found(
            "{}",
            &[(ENDPOINT, "http://e"), ("OTEL_TRACES_EXPORTER", "none")]
        ),
        Ok(None)
    );
}

#[test]
fn the_settings_have_the_resource_and_the_headers_for_the_collector() {
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://e:4317"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "api-key=a%20b, x=1"),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "500"),
        ("OTEL_RESOURCE_ATTRIBUTES", "service.name=mine,team=cats"),
    ];
    let settings = found("{}", &variables).unwrap().unwrap();
    assert_eq!(
        (&settings.headers["api-key"], &settings.headers["x"]),
        (&"a b".parse().unwrap(), &"1".parse().unwrap())
    );
    assert_eq!(
        (settings.timeout, settings.resource.service.as_str()),
        (Duration::from_millis(500), "mine")
    );
    let attributes: Vec<_> = settings
        .resource
        .attributes
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    assert_eq!(attributes, ["service.instance.id=shop-1", "team=cats"]);
    for header in ["{name: api-key, value: x}", "api-key=x"] {
        let headers = format!("{{otel: {{endpointAddress: c, headers: [{header}], timeout: 3s}}}}");
        let settings = found(&headers, &[]).unwrap().unwrap();
        assert_eq!(
            (&settings.headers["api-key"], settings.timeout),
            (&"x".parse().unwrap(), Duration::from_secs(3))
        );
    }
}

/// As the published configurations write them.
#[test]
fn headers_and_the_timeout_have_two_forms() {
    for (headers, timeout) in [
        ("'x-key=k, b=c'", "7000"),
        ("[x-key=k, {name: b, value: c}]", "7s"),
    ] {
        let yaml =
            format!("{{otel: {{endpointAddress: c, headers: {headers}, timeout: {timeout}}}}}");
        let settings = found(&yaml, &[]).unwrap().unwrap();
        assert_eq!(
            (&settings.headers["x-key"], &settings.headers["b"]),
            (&"k".parse().unwrap(), &"c".parse().unwrap())
        );
        assert_eq!(settings.timeout, Duration::from_secs(7));
    }
}

#[test]
fn an_error_names_the_wrong_setting() {
    for (yaml, words) in [
        (
            "{otel: {endpointAddress: c}, samplingRate: often}",
            "samplingRate",
        ),
        ("{otel: {endpointAddress: c}, samplingRate: 2}", "0 to 1"),
        (
            "{otel: {endpointAddress: c, protocol: tcp}}",
            "grpc or http",
        ),
        ("{otel: {endpointAddress: 'ftp://c'}}", "host:port"),
        (
            "{otel: {endpointAddress: c, timeout: soon}}",
            "otel.timeout",
        ),
    ] {
        let why = found(yaml, &[]).unwrap_err();
        assert!(why.contains(words), "{yaml}: {why}");
    }
}

#[test]
fn a_zipkin_url_defaults_to_the_port_of_its_scheme() {
    for (address, port) in [("https://z", 443), ("http://z", 80), ("z", 9_411)] {
        let yaml = format!("zipkin: {{endpointAddress: '{address}'}}");
        assert_eq!(found(&yaml, &[]).unwrap().unwrap().port, port, "{address}");
    }
}
