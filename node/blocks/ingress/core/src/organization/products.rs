//! Apigee's management API below `apiproducts`. An API product names the proxies and paths that a
//! key may call.

use serde::Deserialize;
use serde_json::{Value, json};

use super::Organization;
use super::call::{
    OrganizationCall, OrganizationError, OrganizationResult, already_exists, created, invalid,
    name_field, not_found, ok,
};
use crate::entity::ApiProduct;

const KIND: &str = "API product";
/// Fields of Apigee that have no effect on what a product allows.
const IGNORED: [&str; 9] = [
    "createdAt",
    "createdBy",
    "lastModifiedAt",
    "lastModifiedBy",
    "quotaCounterScope",
    "space",
    "llmQuota",
    "llmQuotaInterval",
    "llmQuotaTimeUnit",
];

pub(super) fn handle(
    organization: &mut Organization,
    call: &OrganizationCall<'_>,
    path: &[&str],
) -> OrganizationResult {
    let products = &mut organization.api_products;
    let Some((name, rest)) = path.split_first() else {
        return match call.verb {
            "GET" => call.list_response(
                "apiProduct",
                "name",
                products.iter().map(|product| json!(product)),
            ),
            "POST" => {
                let body = call.parse_body()?;
                let product = parse_product(name_field(&body, "name")?, body, call.clock.now())?;
                if products
                    .iter()
                    .chain(&call.file.api_products)
                    .any(|existing| existing.name == product.name)
                {
                    return Err(already_exists(KIND, &product.name));
                }
                products.push(product.clone());
                created(json!(product))
            }
            _ => Err(call.unknown_route()),
        };
    };

    let index = products
        .iter()
        .position(|product| product.name == *name)
        .ok_or_else(|| not_found(KIND, name))?;
    match (call.verb, rest) {
        ("GET", []) => ok(json!(products[index])),
        ("PUT" | "POST", []) => {
            let next = parse_product((*name).to_owned(), call.parse_body()?, call.clock.now())?;
            products[index] = ApiProduct {
                created_at: products[index].created_at,
                ..next
            };
            ok(json!(products[index]))
        }
        ("DELETE", []) => {
            // A product that keys still have cannot be deleted: a later product with this name
            // would be open to them.
            let keys = organization.apps.iter().flat_map(|app| &app.credentials);
            if keys
                .flat_map(|key| &key.api_products)
                .any(|key_product| key_product.apiproduct == *name)
            {
                return Err(invalid(format!(
                    "keys of apps still have the {KIND} {name}"
                )));
            }
            ok(json!(products.remove(index)))
        }
        (_, ["attributes", rest @ ..]) => {
            call.handle_attributes(&mut products[index].attributes, rest)
        }
        _ => Err(call.unknown_route()),
    }
}

/// Parses and validates a product. An unknown field is an error: a product whose limits are
/// misspelled would allow everything.
fn parse_product(name: String, mut body: Value, now: i64) -> Result<ApiProduct, OrganizationError> {
    if let Some(fields) = body.as_object_mut() {
        fields.retain(|field, _| !IGNORED.contains(&field.as_str()));
    }

    let product = ApiProduct::deserialize(&body).map_err(|error| invalid(error.to_string()))?;
    let product = ApiProduct {
        name,
        created_at: now,
        last_modified_at: now,
        ..product
    };
    product.check().map_err(invalid)?;
    Ok(product)
}
