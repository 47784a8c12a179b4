//! The gRPC and HTTP APIs of Nacos, on the rows of [`v4`](crate::v4) and [`kie`](crate::kie).
//!
//! A client sends JSON messages over gRPC, or forms over HTTP. Each becomes a
//! [`RegistryRequest`](crate::RegistryRequest), so it gets the permissions, budgets and quotas of
//! every other request. The node keeps what belongs to a connection.
//!
//! | in Nacos | here |
//! |---|---|
//! | namespace | a domain, with the project `default`. `public` is `default` |
//! | group of a service | an application, without an environment. `DEFAULT_GROUP` is `default` |
//! | service | all versions of that name. A client creates `1.0.0` |
//! | data id and group of a configuration | the key of a value, and its label `group`. `DEFAULT_GROUP` has no label |
//!
//! | module | purpose |
//! |---|---|
//! | `messages` | reads the gRPC messages of clients |
//! | `http_api`, `parameters` | read their HTTP requests |
//! | `operation` | turns one into a request of the registry, and its response into a message |
//! | `routes`, `services`, `addressed`, `definitions`, `configs`, `login` | the handlers |
//! | `subjects` | which subscribers a change of a row concerns |
//! | `name`, `instance` | names and instances, in both forms |
//!
//! Source: the classes in `com.alibaba.nacos.api` of Nacos 3.0, and the messages of its clients.

mod addressed;
pub(crate) mod configs;
mod definitions;
mod http_api;
mod instance;
mod login;
mod messages;
mod name;
mod operation;
mod parameters;
mod routes;
mod services;
mod subjects;

pub use addressed::record_health;
pub use configs::group_labels;
pub use http_api::{NacosEndpoint, NacosHttpCall};
pub use login::{NacosCredentials, NacosLoginCache};
pub use messages::{NacosMessage, NacosRefusal, NacosRequest};
pub use name::{NacosName, check_namespace, operator_domain};
pub(crate) use name::{group_to_application, namespace_to_domain};
pub use operation::{NacosLogin, NacosOperation};
pub(crate) use routes::{http_routes, routes};
pub use services::{LeaseName, renewal_request};
pub use subjects::{NacosInterest, NacosSubject};

#[cfg(test)]
mod tests;
