//! Finds old versions of services that have no instance, so that the leader can remove them. A
//! service registers a new version with each of its releases, and these would fill the registry. So
//! would the services of Nacos: Dubbo has the version in their names, and no client deletes them.

use std::collections::HashMap;
use std::time::Duration;

use super::version_rule::VersionRule;
use crate::draft::read;
use crate::keys::{self, RegistryTable};
use crate::model::MicroService;
use crate::store::{RowStore, StoredRow};
use crate::tenant::Tenant;

/// How long a version must be without instances before it is removed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The maximum number of versions that one transaction removes.
const MAX_REMOVED: usize = 100;

/// A service id and its tenant.
pub type ServiceVersion = (Tenant, String);

/// Tracks versions without instances, on the leader of the registry's group.
#[derive(Debug, Default)]
pub struct IdleVersions {
    versions: HashMap<ServiceVersion, IdleVersion>,
}

#[derive(Debug, Clone, Copy)]
struct IdleVersion {
    since: Duration,
    /// The revision of the last change to its instances.
    last_change: Option<u64>,
}

impl IdleVersions {
    /// Scans the store and returns the versions that have been idle long enough to be removed.
    ///
    /// The newest `retained_versions` of each service stay, with or without instances. `now` is the
    /// time of a monotonic clock.
    pub fn scan(
        &mut self,
        store: &RowStore,
        retained_versions: usize,
        now: Duration,
    ) -> Vec<ServiceVersion> {
        let idle = idle_versions(store, retained_versions).map(|(version, last_change)| {
            // If its instances have changed since the last scan, the idle time begins again.
            let previous = self
                .versions
                .get(&version)
                .filter(|previous| previous.last_change == last_change);
            (
                version,
                IdleVersion {
                    since: previous.map_or(now, |previous| previous.since),
                    last_change,
                },
            )
        });
        self.versions = idle.collect();

        let is_expired = |idle: &IdleVersion| now.saturating_sub(idle.since) >= IDLE_TIMEOUT;
        let expired = self
            .versions
            .iter()
            .filter(|(_, idle)| is_expired(idle))
            .map(|(version, _)| version.clone());
        expired.take(MAX_REMOVED).collect()
    }
}

/// Returns the old versions without instances, each with the revision of its last instance change.
fn idle_versions(
    store: &RowStore,
    retained_versions: usize,
) -> impl Iterator<Item = (ServiceVersion, Option<u64>)> {
    let mut versions_by_service: HashMap<[String; 5], Vec<(String, String)>> = HashMap::new();
    for row in store.scan(&[RegistryTable::ServiceName as u8]) {
        let key_parts = <[String; 6]>::try_from(keys::decode_parts(row.key()));
        let value = read(row.value());
        if let Ok([domain, project, environment, application, name, version]) = key_parts
            && let Ok(service_id) = value
        {
            let service = [domain, project, environment, application, name];
            versions_by_service
                .entry(service)
                .or_default()
                .push((version, service_id));
        }
    }

    let ranked_versions =
        versions_by_service
            .into_iter()
            .flat_map(move |([domain, project, ..], versions)| {
                let tenant = Tenant { domain, project };
                VersionRule::ANY
                    .select(versions)
                    .into_iter()
                    .enumerate()
                    .map(move |(newer_count, id)| (newer_count, tenant.clone(), id))
            });

    ranked_versions.filter_map(move |(newer_count, tenant, service_id)| {
        let has_instances = store
            .scan(tenant.instances(&service_id).bytes())
            .next()
            .is_some();
        let last_change = store
            .get(tenant.instance_change(&service_id).bytes())
            .map(StoredRow::revision);
        let is_idle = !has_instances
            && (newer_count >= retained_versions
                || is_untouched_nacos_service(store, &tenant, &service_id));
        is_idle.then_some(((tenant, service_id), last_change))
    })
}

/// Whether a Nacos client created the service, and no user has changed or added to it.
fn is_untouched_nacos_service(store: &RowStore, tenant: &Tenant, id: &str) -> bool {
    let service = store
        .get(tenant.service(id).bytes())
        .and_then(|row| read::<MicroService>(row.value()).ok());
    let is_unchanged_from_nacos = service.is_some_and(|service| {
        service.is_from_nacos()
            && !service.is_defined_in_nacos()
            && service.mod_timestamp == service.timestamp
    });
    if !is_unchanged_from_nacos {
        return false;
    }

    let has_rows = |prefix: &[u8]| store.scan(prefix).next().is_some();
    !has_rows(tenant.schemas(id).bytes())
        && !has_rows(tenant.rules(id).bytes())
        && !has_rows(tenant.tags(id).bytes())
        && !has_rows(tenant.offline_marks(id).bytes())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::v4::removal::remove_idle;
    use crate::v4::test_client::TestClient;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn old_versions_without_instances_go_after_a_day() {
        let mut client = TestClient::default();
        // By their numbers, 10 is the newest one.
        let ids =
            ["1.0", "2.0", "3.0", "10.0", "4.0"].map(|version| client.create("shop", version));
        let only = client.create("bank", "1.0");
        client.put_instance(&ids[1], "a", "host");
        let mut idle = IdleVersions::default();
        let mut look = |client: &TestClient, hour| {
            let found = idle.scan(&client.registry.store, 2, HOUR * hour);
            found
                .into_iter()
                .map(|(_, id)| id)
                .collect::<std::collections::BTreeSet<_>>()
        };
        assert!(look(&client, 0).is_empty());
        // A new instance restarts the time, even if it is removed again.
        client.put_instance(&ids[2], "b", "host");
        client.delete_instance(&ids[2], "b");
        assert!(look(&client, 23).is_empty());
        assert_eq!(look(&client, 24), [ids[0].clone()].into());
        assert_eq!(look(&client, 47), [ids[0].clone(), ids[2].clone()].into());

        let gone = [&ids[0], &ids[1]].map(|id| (crate::v4::test_shop::tenant(), id.clone()));
        client
            .registry
            .write(|draft| remove_idle(&gone, draft).unwrap());
        assert_eq!(
            client.expect_refusal(&format!("GET microservices/{}", ids[0]), &Value::Null),
            "400012"
        );
        for id in [&ids[1], &only] {
            assert_ne!(
                client.expect_ok(&format!("GET microservices/{id}"), &Value::Null),
                json!({})
            );
        }
    }
}
