//! A filtered scan finds all matches, and reads a limited number of rows for each response.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::convert::Infallible;

use super::*;
use crate::protocol::scan::{RowList, ScanRows};

const NS: &str = "ns";
/// The size of each row.
const ROW_BYTES: usize = 100;

/// A row that has only its position.
struct BareRow(ScanPosition);

impl ListedRow for BareRow {
    fn from_scan_rows(_rows: ScanRows) -> Option<Vec<Self>> {
        None
    }

    fn list_after(&self, list: &RowList) -> RowList {
        list.clone()
    }

    fn size(&self) -> usize {
        ROW_BYTES
    }
}

fn row(kind: &str, id: &str, key: &str) -> ScanPosition {
    (ActorKey::new(NS, kind, id), key.to_owned())
}

/// Rows that are only positions. Counts how many of them are read.
struct Rows {
    sorted: BTreeSet<ScanPosition>,
    read: Cell<usize>,
}

impl Rows {
    fn of(rows: impl IntoIterator<Item = ScanPosition>) -> Self {
        Self {
            sorted: rows.into_iter().collect(),
            read: Cell::new(0),
        }
    }

    async fn page(
        &self,
        filter: &impl RowFilter,
        after: Option<ScanPosition>,
        bounds: ResponseBounds,
    ) -> FilteredRows<ScanPosition> {
        let read = |after: ScanPosition, limit: usize| {
            let page: Vec<_> = self
                .sorted
                .iter()
                .filter(|row| **row > after)
                .take(limit)
                .cloned()
                .map(BareRow)
                .collect();
            self.read.set(self.read.get() + page.len());
            let more = page.len() == limit;
            std::future::ready(Ok::<_, Infallible>(GatheredRows { rows: page, more }))
        };
        let found = walk(filter, after, bounds, |row: &BareRow| row.0.clone(), read)
            .await
            .unwrap();
        FilteredRows {
            rows: found.rows.into_iter().map(|row| row.0).collect(),
            more: found.more,
        }
    }

    /// All matches over all responses, and the number of responses.
    async fn all(
        &self,
        filter: &impl RowFilter,
        bounds: ResponseBounds,
    ) -> (Vec<ScanPosition>, usize) {
        let (mut all, mut after) = (Vec::new(), None);
        for pages in 1.. {
            let found = self.page(filter, after.clone(), bounds).await;
            assert!(found.rows.len() <= bounds.limit);
            all.extend(found.rows);
            match found.more {
                Some(more) => {
                    assert!(
                        after.is_none_or(|after| after < more),
                        "each answer continues behind the last one"
                    );
                    after = Some(more);
                }
                None => return (all, pages),
            }
        }
        unreachable!("listings end")
    }
}

fn owners(of: &[(&'static str, &'static str)]) -> BTreeMap<&'static str, &'static str> {
    of.iter().copied().collect()
}

fn named<'a>(
    prefix: &'a str,
    owners: &BTreeMap<&'a str, &'a str>,
) -> PrefixRows<'a, impl Fn(&str) -> &'a str> {
    let of = owners.clone();
    let apps = owners.values().copied().chain(["own"]).collect();
    PrefixRows {
        namespace: NS,
        prefix,
        apps,
        app_for_type: move |kind: &str| of.get(kind).copied().unwrap_or("own"),
    }
}

const SMALL: ResponseBounds = ResponseBounds {
    limit: 3,
    max_bytes: usize::MAX,
    page_size: 5,
    max_visited: 10,
};

#[tokio::test]
async fn a_row_behind_more_rows_than_one_answer_reads_is_found_by_a_later_request() {
    // The filter looks at each row, so nothing can be skipped.
    let rows = (0..200)
        .map(|n| row("Ant", &format!("a{n:03}"), "k"))
        .chain([row("Ant", "a200", "z")]);
    let rows = Rows::of(rows);
    struct Only(&'static str);
    impl RowFilter for Only {
        fn start(&self) -> Option<ScanPosition> {
            Some(before_actor(NS, "", ""))
        }
        fn evaluate(&self, actor: &ActorKey, key: &str) -> FilterVerdict {
            if key == self.0 {
                FilterVerdict::Match
            } else {
                FilterVerdict::SkipTo((actor.clone(), key.to_owned()))
            }
        }
    }
    let first = rows.page(&Only("z"), None, SMALL).await;
    assert_eq!(
        (first.rows, first.more),
        (vec![], Some(row("Ant", "a009", "k"))),
        "an empty answer is not the end of the list"
    );
    let (found, pages) = rows.all(&Only("z"), SMALL).await;
    assert_eq!(found, [row("Ant", "a200", "z")]);
    assert_eq!(pages, 21);
}

#[tokio::test]
async fn an_answer_with_large_rows_ends_before_its_limit() {
    let rows = Rows::of((0..50).map(|n| row("Ant", &format!("a{n:02}"), "k")));
    let all = ActorRows {
        namespace: NS,
        actor_type: None,
        id: None,
    };
    let bounds = ResponseBounds {
        limit: 50,
        max_bytes: 11 * ROW_BYTES,
        page_size: 5,
        max_visited: 100,
    };
    let first = rows.page(&all, None, bounds).await;
    assert_eq!(
        (first.rows.len(), first.more),
        (11, Some(row("Ant", "a10", "k")))
    );
    let (found, pages) = rows.all(&all, bounds).await;
    assert_eq!((found.len(), pages), (50, 5));
}

#[tokio::test]
async fn rows_before_and_behind_a_prefix_are_not_read() {
    let many = |kind: &'static str| (0..1_000).map(move |n| row(kind, &format!("i{n:03}"), "k"));
    let rows = Rows::of(
        many("Ant")
            .chain([row("Zoo", "z", "mine")])
            .chain(many("zz")),
    );
    let of = owners(&[("Ant", "one"), ("Zoo", "two"), ("zz", "one")]);
    let bounds = ResponseBounds {
        max_visited: 100,
        ..SMALL
    };
    for prefix in ["two||", "two||Z", "two||Zoo||z||mine", "two||Zoo||z||"] {
        rows.read.set(0);
        let (found, pages) = rows.all(&named(prefix, &of), bounds).await;
        assert_eq!(found, [row("Zoo", "z", "mine")], "{prefix}");
        assert_eq!(pages, 1, "{prefix}");
        assert!(rows.read.get() <= 15, "{prefix}: {} rows", rows.read.get());
    }
    rows.read.set(0);
    let (found, _) = rows.all(&named("one||Ant||i500||", &of), SMALL).await;
    assert_eq!(found, [row("Ant", "i500", "k")]);
    assert!(rows.read.get() <= 15, "{} rows", rows.read.get());
    let (found, _) = rows.all(&named("nobody||", &of), SMALL).await;
    assert_eq!(found, []);
}

#[tokio::test]
async fn every_prefix_finds_exactly_the_rows_whose_joined_text_begins_with_it() {
    let parts = ["a", "a|", "a||b", "b", "|", "a\0", "ab"];
    let mut all = Vec::new();
    for kind in parts {
        for id in parts {
            all.extend(["a", "a|", "a||b", "b", "é"].map(|key| row(kind, id, key)));
        }
    }
    let rows = Rows::of(all);
    let of = owners(&[("a", "x"), ("a||b", "x||a"), ("b", "y"), ("a|", "x")]);
    let name = |(actor, key): &ScanPosition| {
        let app = of.get(&*actor.actor_type).copied().unwrap_or("own");
        format!("{app}||{}||{}||{key}", actor.actor_type, actor.actor_id)
    };
    let mut prefixes: BTreeSet<String> = ["q", "x|||", "x||a||c", "own||zz"]
        .map(str::to_owned)
        .into();
    for row in &rows.sorted {
        let name = name(row);
        prefixes.extend(name.char_indices().map(|(cut, _)| name[..cut].to_owned()));
        prefixes.insert(name);
    }
    for prefix in prefixes {
        let expected: Vec<_> = rows
            .sorted
            .iter()
            .filter(|row| name(row).starts_with(&prefix))
            .cloned()
            .collect();
        let (found, _) = rows.all(&named(&prefix, &of), SMALL).await;
        assert_eq!(found, expected, "{prefix:?}");
    }
}

#[tokio::test]
async fn a_type_and_an_id_are_found_in_their_own_namespace_only() {
    let many = |kind: &'static str| (0..100).map(move |n| row(kind, &format!("i{n:02}"), "k"));
    let mut rows: Vec<_> = many("Ant").chain(many("Bee")).chain(many("Cow")).collect();
    rows.push((ActorKey::new("other", "Bee", "i50"), "k".to_owned()));
    rows.push((ActorKey::new("a", "Bee", "i50"), "k".to_owned()));
    let rows = Rows::of(rows);
    for kind in [None, Some("Bee"), Some("Bat")] {
        for id in [None, Some("i50"), Some("i505")] {
            rows.read.set(0);
            let filter = ActorRows {
                namespace: NS,
                actor_type: kind,
                id,
            };
            let expected: Vec<_> = rows
                .sorted
                .iter()
                .filter(|(actor, _)| filter.contains(actor))
                .cloned()
                .collect();
            let (found, _) = rows.all(&filter, SMALL).await;
            assert_eq!(found, expected, "{kind:?} {id:?}");
            if id.is_some() {
                assert!(
                    rows.read.get() <= 60,
                    "{kind:?} {id:?}: {} rows",
                    rows.read.get()
                );
            }
        }
    }
}

#[tokio::test]
async fn a_prefix_finds_the_state_of_actors_and_of_buckets() {
    let in_bucket = |namespace: &str, store: &str, prefix: &str, partition_key: &str, key: &str| {
        let [namespace, store, prefix, partition_key] =
            [namespace, store, prefix, partition_key].map(str::to_owned);
        (
            StateBucket {
                namespace,
                store,
                prefix,
                partition_key,
            }
            .storage_key(),
            key.to_owned(),
        )
    };
    let mut all = Vec::new();
    for key in ["a", "a|", "a||b", "b", "é", "own||a"] {
        all.extend(["a", "b"].map(|kind| row(kind, "a", key)));
        for prefix in ["", "a", "own", "own||a", "x"] {
            all.extend(
                ["", "eu"].map(|partition_key| in_bucket(NS, "orders", prefix, partition_key, key)),
            );
            all.push(in_bucket(NS, "statestore", prefix, "", key));
        }
    }
    let mut others = vec![
        in_bucket("ms", "orders", "a", "", "a"),
        in_bucket("ns1", "orders", "a", "", "a"),
    ];
    others.push((ActorKey::new("ns1", "a", "a"), "a".to_owned()));
    let rows = Rows::of(all.iter().chain(&others).cloned());
    let of = owners(&[("a", "x")]);
    let name = |(at, key): &ScanPosition| match StateBucket::from_storage_key(at) {
        Some(bucket) => bucket.full_key(key),
        None => format!(
            "{}||{}||{}||{key}",
            of.get(&*at.actor_type).unwrap_or(&"own"),
            at.actor_type,
            at.actor_id
        ),
    };
    let mut prefixes: BTreeSet<String> = ["q", "x|||", "own||zz"].map(str::to_owned).into();
    for row in &all {
        let name = name(row);
        prefixes.extend(name.char_indices().map(|(cut, _)| name[..cut].to_owned()));
        prefixes.insert(name);
    }
    for prefix in prefixes {
        let wanted = |row: &&ScanPosition| name(row).starts_with(&prefix) && !others.contains(row);
        let expected: Vec<_> = rows.sorted.iter().filter(wanted).cloned().collect();
        let (found, _) = rows
            .all(&StateRowsByPrefix(named(&prefix, &of)), SMALL)
            .await;
        assert_eq!(found, expected, "{prefix:?}");
    }
}

#[tokio::test]
async fn a_list_covers_all_namespaces_or_the_one_that_is_named() {
    let at = |namespace: &str, kind: &str, id: &str| {
        (ActorKey::new(namespace, kind, id), "k".to_owned())
    };
    let of_namespace = |name: &str| {
        let buckets = bucket::bucket_namespace(name);
        [
            at(name, "Bat", "a"),
            at(name, "Cat", "a"),
            at(name, "Dog", "a"),
            at(&buckets, "store", "app\0"),
        ]
    };
    // No list has the rows of pub/sub.
    let shard = callboard_types::TopicKey::new("a", "pubsub", "orders")
        .shard(0)
        .storage_key();
    let hidden = [
        shard,
        callboard_types::marks_storage_key(&at("a", "Cat", "a").0),
    ]
    .map(|place| (place, "k".to_owned()));
    let rows = Rows::of(
        ["a", "ab", "b"]
            .into_iter()
            .flat_map(of_namespace)
            .chain(hidden),
    );
    // The last value says which of the four rows of each namespace match.
    for (only, prefix, namespaces, wanted) in [
        (None, "", vec!["a", "ab", "b"], 0..4),
        (None, "app||Cat||", vec!["a", "ab", "b"], 1..2),
        (None, "app||k", vec!["a", "ab", "b"], 3..4),
        (Some("a"), "", vec!["a"], 0..4),
        (Some("ab"), "app||Cat||", vec!["ab"], 1..2),
        (Some("aa"), "", vec![], 0..4),
    ] {
        let judge_in = |namespace: &str, actor: &ActorKey, key: &str| {
            let named = PrefixRows {
                namespace,
                prefix,
                apps: BTreeSet::from(["app"]),
                app_for_type: |_: &str| "app",
            };
            evaluate_from_start(&StateRowsByPrefix(named), actor, key)
        };
        let expected: Vec<_> = namespaces
            .iter()
            .flat_map(|name| of_namespace(name)[wanted.clone()].to_vec())
            .collect();
        for size in [1, 100] {
            let bounds = ResponseBounds {
                limit: size,
                max_bytes: usize::MAX,
                page_size: size,
                max_visited: size,
            };
            let (found, _) = rows
                .all(
                    &NamespaceRows {
                        only,
                        evaluate_in: judge_in,
                    },
                    bounds,
                )
                .await;
            assert_eq!(found, expected, "{only:?} {prefix}");
        }
    }
}
