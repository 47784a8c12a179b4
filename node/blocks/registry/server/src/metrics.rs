//! The metrics that are computed from the registry's rows.

use callboard_registry_core::keys::RegistryTable;
use callboard_registry_core::store::RowStore;
use callboard_telemetry::metrics::computed_with_labels;
use prometheus::proto::MetricFamily;
use prometheus::proto::MetricType::GAUGE;

/// Returns the sizes of the whole service registry. The metrics have the names of ServiceComb's
/// service center.
pub fn table_sizes(rows: &RowStore) -> Vec<MetricFamily> {
    let table_gauge = |name: &str, help: &str, table| {
        let counts = rows.count_by_domain(table).into_iter();
        computed_with_labels(
            GAUGE,
            name,
            help,
            counts.map(|(domain, count)| ([("domain", domain)], count as f64)),
        )
    };

    vec![
        table_gauge(
            "service_center_db_service_total",
            "Versions of registered services.",
            RegistryTable::Service,
        ),
        table_gauge(
            "service_center_db_instance_total",
            "Registered instances.",
            RegistryTable::Instance,
        ),
        table_gauge(
            "service_center_db_schema_total",
            "Contracts of registered services.",
            RegistryTable::Schema,
        ),
    ]
}
