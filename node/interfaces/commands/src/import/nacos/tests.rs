//! Reads exports, and servers that respond as Nacos does.

use std::io::{Cursor, Write};

use callboard_os::env::ProcessEnv;
use callboard_os::program_name::ProgramName;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use super::*;

fn read_zip(files: &[(&str, &[u8])]) -> ConfigInventory {
    try_read_zip(files).unwrap()
}

fn try_read_zip(files: &[(&str, &[u8])]) -> anyhow::Result<ConfigInventory> {
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    for (path, content) in files {
        zip.start_file(*path, SimpleFileOptions::default()).unwrap();
        zip.write_all(content).unwrap();
    }
    archive::read(zip.finish().unwrap(), "dev")
}

fn lines(inventory: &ConfigInventory) -> Vec<String> {
    let configs = inventory.configs.iter();
    configs
        .map(|(name, config)| format!("{name} {} {}", config.value_type, config.content))
        .collect()
}

#[test]
fn an_old_export_has_the_types_of_its_names() {
    let inventory = read_zip(&[
        ("G/a.yml", b"a: 1\r\n"),
        ("G/b.json", b"{} // lenient"),
        ("by-hand\\H:1\\c", b"c"),
        (".meta.yml", b"G.a~yml.app=shop\r\n"),
        ("__MACOSX/G/._a.yml", b"\xff"),
    ]);
    assert_eq!(
        lines(&inventory),
        [
            "dev/G/a.yml yaml a: 1\r\n",
            "dev/G/b.json text {} // lenient",
            "dev/H:1/c text c"
        ]
    );
    assert_eq!((inventory.warnings.len(), inventory.errors.len()), (1, 0));
}

#[test]
fn a_new_export_has_the_types_of_its_metadata() {
    let metadata = b"metadata:\n- {dataId: rules, group: G, type: json, desc: ''}\n";
    let inventory = read_zip(&[("G/rules", b"[]"), (".metadata.yml", metadata)]);
    assert_eq!(lines(&inventory), ["dev/G/rules json []"]);
    assert!(inventory.errors.is_empty());
}

#[test]
fn metadata_with_aliases_or_deep_nesting_are_refused() {
    let nested = format!(
        "metadata: []\nx: {}{}",
        "[".repeat(1_000),
        "]".repeat(1_000)
    );
    for metadata in ["metadata: [{dataId: &a a, group: *a}]", &nested] {
        assert!(try_read_zip(&[(".metadata.yml", metadata.as_bytes())]).is_err());
    }
}

#[test]
fn each_file_that_cannot_be_imported_is_named() {
    let files: [(&str, &[u8]); 9] = [
        ("G/twice", b"1"),
        ("other/G/twice", b"2"),
        ("no-group", b"a"),
        ("G/gbk", b"\xd6\xd0"),
        ("G/empty", b""),
        ("G/large", &vec![b'a'; (128 << 10) + 1]),
        ("G/cipher-aes-db", b"secret"),
        ("G,app=other/label", b"a"),
        (".metadata.yml", b"metadata: [{dataId: missing, group: G}]"),
    ];
    let inventory = read_zip(&files);
    assert_eq!(lines(&inventory), ["dev/G/twice text 1"]);
    assert_eq!(inventory.errors.len(), 8, "{:?}", inventory.errors);
}

/// Reads a server that requires a login at `login_path`. It serves the first of `routes` whose
/// parts, between asterisks, are all in the request.
async fn read_server(
    login_path: &str,
    routes: &[(&str, Value)],
) -> anyhow::Result<ConfigInventory> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("nacos://me@{}", listener.local_addr().unwrap());
    let serve = async {
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while stream.read_line(&mut head).await.unwrap() > 2 {}

            let route = routes
                .iter()
                .find(|(pattern, _)| pattern.split('*').all(|part| head.contains(part)));
            let (status, body) = match route {
                Some((_, body)) if head.contains("Bearer token") => (200, body.clone()),
                Some(_) => (403, Value::Null),
                None if head.starts_with(&format!("POST /nacos/{login_path} ")) => {
                    let mut form = [0; 26];
                    stream.read_exact(&mut form).await.unwrap();
                    assert_eq!(&form, b"username=me&password=a%26b");
                    (200, json!({"accessToken": "token"}))
                }
                None => (404, Value::Null),
            };
            let response = format!("HTTP/1.0 {status} \r\n\r\n{body}");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    };

    tokio::select! {
        result = server::read(&url, Some("a&b"), None) => result,
        never = serve => never,
    }
}

fn page(total: usize, data_id: &str) -> Value {
    let item = json!({"dataId": data_id, "group": "G", "content": "1", "type": null});
    json!({"totalCount": total, "pageItems": [item]})
}

async fn read_nacos_2(second_page: Value) -> anyhow::Result<ConfigInventory> {
    let routes = [
        (
            "v1/console/namespaces",
            json!({"data": [{"namespace": ""}, {"namespace": "dev"}]}),
        ),
        ("v1/cs/configs*tenant=dev", page(1, "c")),
        ("v1/cs/configs*pageNo=1*tenant= ", page(2, "a.yml")),
        ("v1/cs/configs*pageNo=2*tenant= ", second_page),
    ];
    read_server("v1/auth/users/login", &routes).await
}

#[tokio::test]
async fn all_pages_of_all_namespaces_are_read() {
    let inventory = read_nacos_2(page(2, "b")).await.unwrap();
    assert_eq!(
        lines(&inventory),
        [
            "dev/G/c text 1",
            "public/G/a.yml yaml 1",
            "public/G/b text 1"
        ]
    );
}

#[tokio::test]
async fn a_list_that_shifts_between_pages_is_an_error() {
    for second_page in [
        page(3, "b"),
        page(2, "a.yml"),
        json!({"totalCount": 2, "pageItems": []}),
    ] {
        let error = read_nacos_2(second_page).await.err().unwrap();
        assert!(format!("{error:#}").contains("has changed"), "{error:#}");
    }
}

#[tokio::test]
async fn nacos_3_is_asked_for_each_content() {
    let listed = json!({"totalCount": 1, "pageItems": [{"dataId": "a", "groupName": "G"}]});
    let detail = json!({"dataId": "a", "groupName": "G", "type": "json", "content": "[]"});
    let routes = [
        (
            "v3/admin/core/namespace/list",
            json!({"data": [{"namespace": "public"}]}),
        ),
        (
            "v3/admin/cs/config/list*namespaceId=public",
            json!({"data": listed}),
        ),
        (
            "v3/admin/cs/config?namespaceId=public&groupName=G&dataId=a",
            json!({"data": detail}),
        ),
    ];
    let inventory = read_server("v3/auth/user/login", &routes).await.unwrap();
    assert_eq!(lines(&inventory), ["public/G/a json []"]);
}

#[tokio::test]
async fn an_invalid_namespace_is_refused_before_the_source_is_read() {
    let command = <ForeignArgs as clap::Args>::augment_args(clap::Command::new("import"));
    let matches = command.get_matches_from(["import", "--namespace", "my shop"]);
    let args = clap::FromArgMatches::from_arg_matches(&matches).unwrap();
    let env = ProcessEnv::from([]);
    let context = ClientContext::new(&env, ProgramName::Callboard);
    let source = NacosSource::Archive(Path::new("missing.zip"));

    let result = run(&context, source, args, LoadMode::Keep, &mut Vec::new()).await;
    assert_eq!(result.unwrap_err().to_string(), "--namespace");
}
