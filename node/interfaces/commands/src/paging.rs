//! Reads paginated lists from the cluster API.

use callboard_admin::client::AdminClient;
use callboard_admin::parameters::PageLimit;
use callboard_admin::{AdminRequest, calls, cluster, data, requests, workflows};
use clap::Args;

use crate::context::ClientContext;

/// Where a listing begins and ends.
#[derive(Debug, Default, Args)]
pub struct RowRange {
    /// At most this many
    #[arg(long, value_name = "N")]
    pub limit: Option<usize>,
    /// Continue after the end of an earlier answer
    #[arg(long, value_name = "CURSOR")]
    pub after: Option<String>,
}

impl RowRange {
    /// Returns the range of the first `limit` rows.
    pub fn first(limit: usize) -> Self {
        Self {
            limit: Some(limit),
            after: None,
        }
    }

    /// Returns the size of the next page after `read` rows, or `None` once the limit is reached.
    pub fn next_limit(&self, read: usize) -> Option<PageLimit> {
        let remaining = self
            .limit
            .map_or(usize::MAX, |limit| limit.saturating_sub(read));
        (remaining > 0).then_some(PageLimit(remaining.min(PageLimit::MAX.0)))
    }
}

/// A request for one page of a list.
pub trait PagedRequest: AdminRequest<Body = ()> {
    type Row;

    /// Returns a copy of this request for another page.
    fn page(&self, limit: PageLimit, after: Option<String>) -> Self;

    /// Takes the rows and the cursor of the next page out of a response.
    fn take_rows(response: &mut Self::Response) -> (Vec<Self::Row>, Option<String>);
}

macro_rules! paged {
    ($($request:ident => $field:ident: $row:ty;)*) => {$(
        impl PagedRequest for requests::$request {
            type Row = $row;

            fn page(&self, limit: PageLimit, after: Option<String>) -> Self {
                Self { limit, after, ..self.clone() }
            }

            fn take_rows(response: &mut Self::Response) -> (Vec<$row>, Option<String>) {
                (std::mem::take(&mut response.$field), response.next.take())
            }
        }
    )*};
}

// Each line is `request type => response field with the rows: row type`.
paged! {
    GetWorkflow => events: workflows::WorkflowEventLine;
    ListActivations => actors: calls::ActiveActor;
    ListActors => actors: data::StoredActorLine;
    ListInstances => instances: cluster::ServiceInstanceRow;
    ListJobs => rows: data::ScheduleLine;
    ListKieValues => items: data::SettingLine;
    ListNames => names: cluster::NameOwnership;
    ListReminders => reminders: data::ReminderListing;
    ListSchemas => schemas: cluster::ServiceSchemaRow;
    ListServices => services: cluster::RegisteredService;
    ListSettings => items: data::SettingLine;
    ListWorkflows => instances: workflows::WorkflowLine;
}

/// The rows of several pages.
pub struct RowPages<R: PagedRequest> {
    pub rows: Vec<R::Row>,
    /// The first response, without its rows. `None` if the limit is 0.
    pub first_response: Option<R::Response>,
}

/// Fetches all rows in `range`, overriding the request's `limit` and `after`.
pub async fn fetch_pages<R: PagedRequest>(
    context: &ClientContext<'_>,
    request: R,
    range: &RowRange,
) -> anyhow::Result<RowPages<R>> {
    let client = context.client()?;
    let mut pages = RowPages::<R> {
        rows: Vec::new(),
        first_response: None,
    };

    let mut after = range.after.clone();
    while let Some(limit) = range.next_limit(pages.rows.len()) {
        let response = client.request(request.page(limit, after.clone())).await?;
        after = pages.add(response, after.as_deref());
        if after.is_none() {
            break;
        }
    }
    Ok(pages)
}

impl<R: PagedRequest> RowPages<R> {
    /// Adds the rows of a response. Returns the cursor of the next page, or `None` at the end. A
    /// page without rows is not the end.
    fn add(&mut self, mut response: R::Response, after: Option<&str>) -> Option<String> {
        let (rows, next) = R::take_rows(&mut response);
        self.rows.extend(rows);
        self.first_response.get_or_insert(response);
        // A cursor that has not advanced also ends the list, which would otherwise loop forever.
        next.filter(|next| Some(next.as_str()) != after)
    }
}

#[cfg(test)]
mod tests {
    use callboard_admin::data::{GivenUpFiring, ReminderListing, RemindersAnswer};
    use callboard_admin::requests::{ListActors, ListReminders, ListTopics};

    use super::*;

    #[test]
    fn a_page_without_rows_is_not_the_end_of_a_list() {
        let empty = |next: &str| RemindersAnswer {
            next: Some(next.to_owned()),
            ..Default::default()
        };
        let mut pages = RowPages::<ListReminders> {
            rows: Vec::new(),
            first_response: None,
        };
        let next = pages.add(
            RemindersAnswer {
                given_up: vec![GivenUpFiring::default()],
                ..empty("1")
            },
            None,
        );
        assert_eq!(next.as_deref(), Some("1"));
        let last = RemindersAnswer {
            reminders: vec![ReminderListing::default()],
            ..Default::default()
        };
        assert_eq!((pages.add(last, Some("1")), pages.rows.len()), (None, 1));
        assert_eq!(pages.add(empty("3"), Some("3")), None);
        assert_eq!(
            pages.first_response.unwrap().given_up.len(),
            1,
            "the other fields are those of the first page"
        );
    }

    #[test]
    fn the_last_page_ends_at_the_limit() {
        let limits = [0, 1_000, 1_200].map(|read| RowRange::first(1_200).next_limit(read));
        assert_eq!(limits, [Some(PageLimit::MAX), Some(PageLimit(200)), None]);
        assert_eq!(RowRange::default().next_limit(5_000), Some(PageLimit::MAX));
    }

    #[test]
    fn a_query_has_only_the_given_parts_and_escapes_them() {
        let request = ListActors {
            actor_type: Some("a&b".into()),
            prefix: Some("x||".into()),
            ..Default::default()
        };
        let page = request
            .page(PageLimit(3), Some("c".into()))
            .encode(())
            .unwrap();
        assert_eq!(
            page.target,
            "/cluster/v1/actors?type=a%26b&prefix=x%7C%7C&limit=3&after=c"
        );
        assert_eq!(
            ListTopics::default().encode(()).unwrap().target,
            "/cluster/v1/topics"
        );
    }
}
