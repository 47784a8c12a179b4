//! The API below `apiproducts`.

use serde::Deserialize;
use serde_json::{Value, json};

use super::Organization;
use super::call::{
    Answered, OrganizationCall, OrganizationError, created, invalid, missing, name_in, ok, taken,
};
use crate::entity::ApiProduct;

const KIND: &str = "API product";
/// Fields of the vendor that have no effect on what a product allows.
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

pub(super) fn answer(
    organization: &mut Organization,
    call: &OrganizationCall<'_>,
    path: &[&str],
) -> Answered {
    let products = &mut organization.api_products;
    let Some((name, rest)) = path.split_first() else {
        return match call.verb {
            "GET" => call.listed(
                "apiProduct",
                "name",
                products.iter().map(|product| json!(product)),
            ),
            "POST" => {
                let given = call.given()?;
                let product = product_of(name_in(&given, "name")?, given, call.clock.now())?;
                if products
                    .iter()
                    .chain(&call.file.api_products)
                    .any(|known| known.name == product.name)
                {
                    return Err(taken(KIND, &product.name));
                }
                products.push(product.clone());
                created(json!(product))
            }
            _ => Err(call.unknown()),
        };
    };
    let at = products
        .iter()
        .position(|product| product.name == *name)
        .ok_or_else(|| missing(KIND, name))?;
    match (call.verb, rest) {
        ("GET", []) => ok(json!(products[at])),
        ("PUT" | "POST", []) => {
            let next = product_of((*name).to_owned(), call.given()?, call.clock.now())?;
            products[at] = ApiProduct {
                created_at: products[at].created_at,
                ..next
            };
            ok(json!(products[at]))
        }
        ("DELETE", []) => {
            // Otherwise a later product with this name would be open to the old keys.
            let keys = organization.apps.iter().flat_map(|app| &app.credentials);
            if keys
                .flat_map(|key| &key.api_products)
                .any(|one| one.apiproduct == *name)
            {
                return Err(invalid(format!(
                    "keys of apps still have the {KIND} {name}"
                )));
            }
            ok(json!(products.remove(at)))
        }
        (_, ["attributes", rest @ ..]) => call.of_attributes(&mut products[at].attributes, rest),
        _ => Err(call.unknown()),
    }
}

/// An unknown field is an error: a product whose limits are misspelled would allow everything.
fn product_of(name: String, mut given: Value, now: i64) -> Result<ApiProduct, OrganizationError> {
    if let Some(fields) = given.as_object_mut() {
        fields.retain(|field, _| !IGNORED.contains(&field.as_str()));
    }
    let product = ApiProduct::deserialize(&given).map_err(|error| invalid(error.to_string()))?;
    let product = ApiProduct {
        name,
        created_at: now,
        last_modified_at: now,
        ..product
    };
    product.check().map_err(invalid)?;
    Ok(product)
}
