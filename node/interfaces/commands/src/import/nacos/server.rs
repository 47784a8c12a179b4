//! Reads the configurations of a running Nacos, namespace by namespace and page by page.
//!
//! Source: `ConfigController` and `NamespaceController` of Nacos 1 and 2, and their successors
//! with the suffix `V3`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use http::StatusCode;
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use url::{Url, form_urlencoded};

use super::inventory::{ConfigInventory, PUBLIC, SourceConfigName};
use crate::client::{ApiEndpoint, ApiRequest, ApiResponse};
use crate::table::printable;

const DEFAULT_PORT: u16 = 8848;
const PAGE_SIZE: &str = "100";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const V1_NAMESPACES: &str = "v1/console/namespaces";

#[derive(Clone, Copy)]
enum NacosAdminApi {
    /// The API of Nacos 1 and 2.
    V1,
    /// The API of Nacos 3.
    V3,
}

struct NacosReader {
    endpoint: ApiEndpoint,
    /// The path before the API's version, without a trailing slash.
    context_path: String,
    api: NacosAdminApi,
    token: Option<String>,
}

#[derive(Deserialize)]
struct DataEnvelope<T> {
    data: T,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct NacosAccessToken {
    access_token: String,
}

#[derive(Deserialize)]
struct ListedNamespace {
    namespace: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListedConfigPage {
    total_count: usize,
    page_items: Vec<ListedConfig>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListedConfig {
    #[serde(alias = "groupName")]
    group: String,
    data_id: String,
    #[serde(rename = "type")]
    value_type: Option<String>,
    content: Option<String>,
}

/// Reads one namespace, or all. `password` applies if the URL has none.
pub async fn read(
    url: &str,
    password: Option<&str>,
    namespace: Option<String>,
) -> anyhow::Result<ConfigInventory> {
    let reader = NacosReader::connect(url, password).await?;
    let namespaces = match namespace {
        Some(namespace) => vec![namespace],
        None => reader
            .namespaces()
            .await
            .context("list the namespaces (--namespace reads only one)")?,
    };

    let mut inventory = ConfigInventory::default();
    for namespace in namespaces {
        let namespace = if namespace.is_empty() {
            PUBLIC
        } else {
            &namespace
        };
        let result = reader.read_namespace(namespace, &mut inventory).await;
        result.with_context(|| format!("read the namespace {}", printable(namespace)))?;
    }
    Ok(inventory)
}

impl NacosReader {
    /// Detects the server's API, and logs in if there is a password.
    async fn connect(url: &str, password: Option<&str>) -> anyhow::Result<Self> {
        // The URL may have a password, so errors do not quote it.
        const USAGE: &str = "write nacos://USER@HOST:PORT, with the password in NACOS_PASSWORD";
        let url = Url::parse(url).context(USAGE)?;
        ensure!(
            url.query().is_none(),
            "the URL takes no parameters: {USAGE}"
        );

        let host = url.host_str().context(USAGE)?;
        let port = url.port_or_known_default().unwrap_or(DEFAULT_PORT);
        let context_path = match url.path() {
            "" | "/" => "/nacos",
            path => path.trim_end_matches('/'),
        };
        let mut reader = Self {
            endpoint: ApiEndpoint {
                authority: format!("{host}:{port}"),
                is_tls: url.scheme() == "https",
            },
            context_path: context_path.to_owned(),
            api: NacosAdminApi::V1,
            token: None,
        };

        let probe = reader.send(ApiRequest::get(V1_NAMESPACES)).await?;
        if matches!(probe.status, StatusCode::NOT_FOUND | StatusCode::GONE) {
            reader.api = NacosAdminApi::V3;
        }

        let decode = |text| percent_decode_str(text).decode_utf8_lossy();
        let user = decode(url.username());
        match url.password().map(decode).as_deref().or(password) {
            Some(password) if !user.is_empty() => reader
                .log_in(&user, password)
                .await
                .context("log in (check the user and the password)")?,
            _ => ensure!(user.is_empty(), "the password is missing: {USAGE}"),
        }
        Ok(reader)
    }

    async fn log_in(&mut self, user: &str, password: &str) -> anyhow::Result<()> {
        let path = match self.api {
            NacosAdminApi::V1 => "v1/auth/users/login",
            NacosAdminApi::V3 => "v3/auth/user/login",
        };
        let content_type = "application/x-www-form-urlencoded".to_owned();
        let request = ApiRequest {
            method: "POST".to_owned(),
            path: path.to_owned(),
            headers: vec![("content-type".to_owned(), content_type)],
            body: encode(&[("username", user), ("password", password)]).into(),
        };

        let NacosAccessToken { access_token } = parse(&self.send(request).await?)?;
        self.token = Some(access_token);
        Ok(())
    }

    async fn namespaces(&self) -> anyhow::Result<Vec<String>> {
        let path = match self.api {
            NacosAdminApi::V1 => V1_NAMESPACES,
            NacosAdminApi::V3 => "v3/admin/core/namespace/list",
        };
        let list: DataEnvelope<Vec<ListedNamespace>> = self.get(path, &[]).await?;
        Ok(list.data.into_iter().map(|item| item.namespace).collect())
    }

    async fn read_namespace(
        &self,
        namespace: &str,
        inventory: &mut ConfigInventory,
    ) -> anyhow::Result<()> {
        // Pages are offsets, so a concurrent change may repeat one item and hide another.
        const CHANGED: &str = "its list has changed meanwhile: run the command again";
        let mut seen = BTreeSet::new();
        let mut first_total = None;

        for number in 1_usize.. {
            let page = self.page(namespace, number).await?;
            let total = *first_total.get_or_insert(page.total_count);
            ensure!(page.total_count == total, CHANGED);
            ensure!(total == 0 || !page.page_items.is_empty(), CHANGED);

            for item in page.page_items {
                ensure!(
                    seen.insert((item.group.clone(), item.data_id.clone())),
                    CHANGED
                );
                let item = self.with_content(namespace, item).await?;
                let name = SourceConfigName::new(namespace, &item.group, &item.data_id);
                let content = item.content.unwrap_or_default();
                inventory.add(name, item.value_type.as_deref(), content.into())?;
            }
            if seen.len() >= total {
                break;
            }
        }
        Ok(())
    }

    async fn page(&self, namespace: &str, number: usize) -> anyhow::Result<ListedConfigPage> {
        let number = number.to_string();
        let mut query = vec![
            ("search", "accurate"),
            ("dataId", ""),
            ("pageNo", &number),
            ("pageSize", PAGE_SIZE),
        ];

        match self.api {
            NacosAdminApi::V1 => {
                let tenant = if namespace == PUBLIC { "" } else { namespace };
                query.extend([("group", ""), ("tenant", tenant)]);
                self.get("v1/cs/configs", &query).await
            }
            NacosAdminApi::V3 => {
                query.extend([("groupName", ""), ("namespaceId", namespace)]);
                let DataEnvelope { data } = self.get("v3/admin/cs/config/list", &query).await?;
                Ok(data)
            }
        }
    }

    /// Completes an item of a list. Nacos 3 lists no contents.
    async fn with_content(
        &self,
        namespace: &str,
        item: ListedConfig,
    ) -> anyhow::Result<ListedConfig> {
        if matches!(self.api, NacosAdminApi::V1) {
            return Ok(item);
        }

        let query = [
            ("namespaceId", namespace),
            ("groupName", &item.group),
            ("dataId", &item.data_id),
        ];
        let result = self.get("v3/admin/cs/config", &query).await;
        let DataEnvelope { data } = result.with_context(|| printable(&item.data_id))?;
        Ok(data)
    }

    async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, &str)],
    ) -> anyhow::Result<T> {
        let request = ApiRequest::get(format!("{path}?{}", encode(query)));
        parse(&self.send(request).await?)
    }

    /// Sends a request whose path is relative to the context path.
    async fn send(&self, mut request: ApiRequest) -> anyhow::Result<ApiResponse> {
        request.path = format!("{}/{}", self.context_path, request.path);
        if let Some(token) = &self.token {
            request
                .headers
                .push(("authorization".to_owned(), format!("Bearer {token}")));
        }

        let result = tokio::time::timeout(REQUEST_TIMEOUT, self.endpoint.fetch(request)).await;
        // The client's own advice is about nodes.
        result
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(|error| {
                anyhow!(
                    "no response from Nacos at {}: {}",
                    self.endpoint.url(),
                    error.root_cause()
                )
            })
    }
}

fn encode(pairs: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new())
        .extend_pairs(pairs)
        .finish()
}

fn parse<T: DeserializeOwned>(response: &ApiResponse) -> anyhow::Result<T> {
    let hint = match response.status {
        StatusCode::OK => {
            return serde_json::from_slice(&response.body).context("this is no response of Nacos");
        }
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            " (name an account that may read, with nacos://USER@HOST and NACOS_PASSWORD)"
        }
        StatusCode::NOT_FOUND => " (name the port that clients use, not that of the console)",
        _ => "",
    };
    bail!(
        "Nacos responded with {}: {:.200}{hint}",
        response.status,
        printable(&response.text())
    )
}
