//! Reads the parameters of Nacos's HTTP API, which may be in the query or in a form.

use std::collections::BTreeMap;
use std::str::FromStr;

use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};

use super::instance::value_to_text;
use super::name::NacosName;
use crate::error::RegistryError;
use crate::json;
use crate::request::RegistryRequest;

const MAX_PARAMETERS: usize = 100;

/// The parameters of one request. An empty one counts as absent.
pub struct NacosParameters(BTreeMap<String, String>);

impl NacosParameters {
    /// Reads the query and the body. If a name occurs twice, the first value counts.
    pub fn read(request: &RegistryRequest) -> Result<Self, RegistryError> {
        let mut parameters = Self(BTreeMap::new());
        for (name, value) in &request.query {
            // The query has been decoded already, with this character for each invalid byte.
            if name == "content" && value.contains(char::REPLACEMENT_CHARACTER) {
                return Err(RegistryError::invalid("the content must be text in UTF-8"));
            }
            parameters.add(name, value.clone())?;
        }

        // A multipart body begins with its boundary. Any `&name=` in a part would be a parameter.
        if request.body.starts_with(b"--") {
            return Err(RegistryError::invalid(
                "multipart forms are not supported: send a URL-encoded one, or give a zip to \
                 `callboard import`",
            ));
        }

        // Lossy decoding would store a corrupt configuration.
        let not_utf8 = |_| RegistryError::invalid("a form must be text in UTF-8");
        let form = str::from_utf8(&request.body).map_err(not_utf8)?;
        for (name, value) in form.split('&').filter_map(|pair| pair.split_once('=')) {
            let value = value.replace('+', " ");
            let value = percent_decode_str(&value).decode_utf8().map_err(not_utf8)?;
            parameters.add(name, value.into_owned())?;
        }

        for name in ["accessToken", "betaIps", "casMd5"] {
            parameters.add(name, request.header(name).unwrap_or_default().to_owned())?;
        }
        // A heartbeat has its fields in JSON, where some clients send numbers as strings.
        for (name, value) in parameters.object("beat")? {
            if !value.is_null() {
                parameters.add(&name, value_to_text(&value))?;
            }
        }
        Ok(parameters)
    }

    fn add(&mut self, name: &str, value: String) -> Result<(), RegistryError> {
        if !value.is_empty() {
            self.0.entry(name.to_owned()).or_insert(value);
        }
        if self.0.len() > MAX_PARAMETERS {
            let detail = format!("a request has {MAX_PARAMETERS} parameters at most");
            return Err(RegistryError::invalid(detail));
        }
        Ok(())
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the value of the first of `names` that is present, or an empty string.
    pub fn first_of(&self, names: &[&str]) -> String {
        let value = names.iter().find_map(|name| self.get(name));
        value.unwrap_or_default().to_owned()
    }

    pub fn require(&self, name: &str) -> Result<&str, RegistryError> {
        self.get(name)
            .ok_or_else(|| RegistryError::invalid(format!("the parameter {name} is missing")))
    }

    /// Parses a number or a boolean. Python's client writes `True`.
    pub fn parse<T: FromStr>(&self, name: &str) -> Result<Option<T>, RegistryError> {
        self.get(name)
            .map(|text| text.to_ascii_lowercase().parse())
            .transpose()
            .map_err(|_| RegistryError::invalid(format!("the parameter {name} is not valid")))
    }

    /// Parses a map, which is a JSON object or has the form `a=1,b=2`.
    pub fn object(&self, name: &str) -> Result<Map<String, Value>, RegistryError> {
        let map = match self.get(name).map(str::trim) {
            None | Some("null") => Some(Map::new()),
            Some(text) if text.starts_with('{') => json::read(text.as_bytes(), &[]).ok(),
            Some(text) => text
                .split(',')
                .map(|pair| pair.split_once('='))
                .map(|pair| pair.map(|(name, value)| (name.to_owned(), value.into())))
                .collect(),
        };
        map.ok_or_else(|| RegistryError::invalid(format!("{name} must be a JSON object")))
    }

    pub fn config_name(&self) -> Result<NacosName, RegistryError> {
        NacosName::new(
            self.first_of(&["tenant", "namespaceId"]),
            self.first_of(&["group"]),
            self.require("dataId")?.to_owned(),
        )
    }

    /// Returns the name of the service. The group in `group@@name` overrides `groupName`.
    pub fn service_name(&self) -> Result<NacosName, RegistryError> {
        let name = self.require("serviceName")?;
        let group = self.get("groupName").unwrap_or_default();
        let (group, name) = name.split_once("@@").unwrap_or((group, name));
        NacosName::new(
            self.first_of(&["namespaceId"]),
            group.to_owned(),
            name.to_owned(),
        )
    }

    /// Returns the instance as a gRPC message has it. Absent fields are `null`.
    pub fn instance(&self) -> Result<Value, RegistryError> {
        self.require("port")?;
        let weight = self.parse::<f64>("weight")?;
        if weight.is_some_and(|weight| !weight.is_finite()) {
            return Err(RegistryError::invalid("a weight is a finite number"));
        }

        Ok(json!({
            "ip": self.require("ip")?,
            "port": self.parse::<u16>("port")?,
            "clusterName": self.first_of(&["clusterName", "cluster"]),
            "weight": weight,
            "enabled": self.parse::<bool>("enabled")?.or(self.parse("enable")?),
            "healthy": self.parse::<bool>("healthy")?,
            "ephemeral": self.parse::<bool>("ephemeral")?,
            "metadata": self.object("metadata")?,
        }))
    }
}
