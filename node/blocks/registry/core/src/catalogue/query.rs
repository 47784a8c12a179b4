//! Reads the query parameters of catalogue requests. Parameters that an operation does not use are
//! ignored, because clients add some to sign their requests.

use std::ops::RangeInclusive;

use super::error::CatalogueError;
use super::response::CatalogueFailure;
use crate::applications::Application;
use crate::call::Call;
use crate::draft::Draft;
use crate::nacos::{group_to_application, namespace_to_domain};

/// Returns a query parameter. An empty value counts as absent.
pub fn optional<'c>(call: &'c Call<'_>, name: &str) -> Option<&'c str> {
    call.request.query(name).filter(|value| !value.is_empty())
}

pub fn required<'c>(call: &'c Call<'_>, name: &'static str) -> Result<&'c str, CatalogueError> {
    match call.request.query(name) {
        None => Err(CatalogueError::MissingParameter(name)),
        Some("") => Err(CatalogueError::EmptyParameter(name)),
        Some(value) => Ok(value),
    }
}

/// Finds the application that `AppId` refers to: by its id, by its name, or as a Nacos group.
pub fn application(
    call: &Call<'_>,
    app_id: &str,
    draft: &Draft<'_>,
) -> Result<Application, CatalogueFailure> {
    let namespace = optional(call, "NacosNamespaceId").unwrap_or_default();
    let domain = call.access.resolve_domain(namespace_to_domain(namespace));

    // Try the literal name first: a ServiceComb application may itself be called `DEFAULT_GROUP`.
    for name in [app_id, group_to_application(app_id)] {
        if let Some(application) = Application::find(name, domain, draft)? {
            return Ok(application);
        }
    }
    Err(CatalogueError::ApplicationNotFound.into())
}

/// Returns `value` if it is one of `values`, and refuses it otherwise.
pub fn one_of<'c>(value: &'c str, values: &[&str]) -> Result<&'c str, CatalogueError> {
    if values.contains(&value) {
        Ok(value)
    } else {
        Err(CatalogueError::InvalidValue(value.to_owned()))
    }
}

pub fn boolean(call: &Call<'_>, name: &str) -> Result<bool, CatalogueError> {
    match optional(call, name) {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(_) => Err(CatalogueError::InvalidFormat),
    }
}

fn number(
    call: &Call<'_>,
    name: &str,
    default: u32,
    valid: RangeInclusive<u32>,
) -> Result<u32, CatalogueError> {
    let Some(text) = optional(call, name) else {
        return Ok(default);
    };

    let number: i64 = text.parse().map_err(|_| CatalogueError::InvalidFormat)?;
    let number = u32::try_from(number)
        .ok()
        .filter(|number| valid.contains(number));
    number.ok_or_else(|| CatalogueError::InvalidValue(text.to_owned()))
}

/// Which part of a list a client wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Page {
    /// The page number, starting at 1.
    pub number: u32,
    pub size: u32,
}

impl Page {
    /// Reads the page from the query. `number_name` is the parameter that holds the page number.
    pub fn read(
        call: &Call<'_>,
        number_name: &str,
        sizes: RangeInclusive<u32>,
    ) -> Result<Self, CatalogueError> {
        let page = number(call, number_name, 1, 1..=u32::MAX)?;
        Ok(Self {
            number: page,
            size: number(call, "PageSize", 10, sizes)?,
        })
    }

    pub fn slice<T>(self, items: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
        let offset = (self.number as usize - 1).saturating_mul(self.size as usize);
        items.skip(offset).take(self.size as usize)
    }
}
