//! The kinds of problems of stores. Each has a row in `deploy/docs/problems.md`.

callboard_base::problem_kinds! {
    /// Requests were refused, because the `partitionBy` of a state store does not fit its values.
    STORE_REFUSED = warning("store-refused", 320).mergeable();
    /// A state store treats `partitionKey` as it did for its first values, unlike its type.
    STORE_LAYOUT_KEPT = warning("store-layout-kept", 321).mergeable();
}
