//! Pagination and error responses.

use std::collections::BinaryHeap;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};

/// Most entries of a page.
pub const PAGE_ENTRIES_MAX: usize = 1_000;

/// Which page is wanted: `?page=&limit=`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct PageQuery {
    /// From 1.
    #[serde(default = "one")]
    pub page: usize,
    /// Entries of a page.
    #[serde(default = "hundred")]
    pub limit: usize,
}

fn one() -> usize {
    1
}

fn hundred() -> usize {
    100
}

/// A page of a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Page<T> {
    /// Its entries.
    pub items: Vec<T>,
    /// Which page it is, from 1.
    pub page: usize,
    /// Most entries of a page.
    pub limit: usize,
    /// Entries of the whole list.
    pub total: usize,
}

impl<T> Page<T> {
    /// The page of `list` that is wanted.
    #[must_use]
    pub fn of(list: Vec<T>, query: PageQuery) -> Self {
        let limit = query.limit.clamp(1, PAGE_ENTRIES_MAX);
        let page = query.page.max(1);
        let total = list.len();
        let before = (page - 1).saturating_mul(limit);
        Self { items: list.into_iter().skip(before).take(limit).collect(), page, limit, total }
    }
}

/// The least entries of a long list that comes in no order: no more are kept than a page and those before it.
#[derive(Debug)]
pub struct First<T> {
    query: PageQuery,
    kept: BinaryHeap<T>,
    kept_max: usize,
    total: usize,
}

impl<T: Ord> First<T> {
    /// For the page that is wanted.
    #[must_use]
    pub fn for_page(query: PageQuery) -> Self {
        let kept_max = query.page.max(1).saturating_mul(query.limit.clamp(1, PAGE_ENTRIES_MAX));
        Self { query, kept: BinaryHeap::new(), kept_max, total: 0 }
    }

    /// One more entry, which is made only if it `may_be` less than the greatest that is kept.
    pub fn offer(&mut self, may_be: impl FnOnce(&T) -> bool, make: impl FnOnce() -> T) {
        self.total += 1;
        if self.kept.len() < self.kept_max {
            self.kept.push(make());
        } else if self.kept.peek().is_some_and(may_be) {
            self.kept.push(make());
            self.kept.pop();
        }
    }

    /// The page.
    #[must_use]
    pub fn page(self) -> Page<T> {
        Page { total: self.total, ..Page::of(self.kept.into_sorted_vec(), self.query) }
    }
}

/// A refusal: status and one line.
#[derive(Debug)]
pub struct ApiError {
    status: StatusCode,
    line: String,
}

impl ApiError {
    /// A refusal.
    #[must_use]
    pub fn new(status: StatusCode, line: impl Into<String>) -> Self {
        Self { status, line: line.into() }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(serde_json::json!({ "error": self.line }))).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_cut_a_list() {
        let page = |page, limit| Page::of((0..5).collect(), PageQuery { page, limit });
        assert_eq!(page(1, 2).items, [0, 1]);
        assert_eq!(page(3, 2).items, [4]);
        assert_eq!(page(4, 2), Page { items: vec![], page: 4, limit: 2, total: 5 });
        assert_eq!(page(0, 0), Page { items: vec![0], page: 1, limit: 1, total: 5 });
        assert_eq!(page(usize::MAX, usize::MAX).limit, PAGE_ENTRIES_MAX);
    }

    #[test]
    fn the_first_of_a_list_in_no_order_give_the_page_of_the_sorted_one() {
        for query in [0, 1, 2, 34, 35, usize::MAX].map(|page| PageQuery { page, limit: 3 }) {
            let mut first = First::for_page(query);
            for entry in (0..101).map(|number| number * 37 % 101) {
                first.offer(|last| entry <= *last, || entry);
            }
            assert_eq!(first.page(), Page::of((0..101).collect(), query));
        }
    }
}
