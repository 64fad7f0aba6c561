//! Pagination and error responses.

use std::collections::BinaryHeap;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use verge_mqtt_proto::ReasonCode;

/// Most entries of a page.
pub const PAGE_ENTRIES_MAX: usize = 1_000;

/// Which page is wanted: `?page=&limit=`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct PageQuery {
    /// From 1.
    #[serde(default = "one")]
    pub page: usize,
    /// Entries of a page.
    #[serde(default = "hundred")]
    pub limit: usize,
}

impl PageQuery {
    /// The entries of this page and of those before it.
    #[must_use]
    pub fn end(self) -> usize {
        self.page.max(1).saturating_mul(self.limit.clamp(1, PAGE_ENTRIES_MAX))
    }
}

fn one() -> usize {
    1
}

fn hundred() -> usize {
    100
}

/// A page of a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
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

    /// The same page with converted entries.
    pub fn map<U>(self, convert: impl FnMut(T) -> U) -> Page<U> {
        let Self { items, page, limit, total } = self;
        Page { items: items.into_iter().map(convert).collect(), page, limit, total }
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
        Self { query, kept: BinaryHeap::new(), kept_max: query.end(), total: 0 }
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

    /// Its cause.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.line
    }

    /// A refusal with status 400.
    #[must_use]
    pub fn invalid(cause: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, cause.to_string())
    }
}

/// The body of every error.
#[derive(Debug, Serialize, ToSchema)]
pub struct ErrorAnswer {
    /// The cause, in one line.
    error: String,
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(ErrorAnswer { error: self.line })).into_response()
    }
}

/// The HTTP status for a reason code.
pub fn status_of(reason: ReasonCode) -> StatusCode {
    use ReasonCode as R;
    let statuses: [(&[R], _); 5] = [
        (&[R::Success], StatusCode::OK),
        (&[R::NoMatchingSubscribers], StatusCode::ACCEPTED),
        (&[R::NotAuthorized, R::Banned, R::AdministrativeAction], StatusCode::FORBIDDEN),
        (&[R::QuotaExceeded, R::MessageRateTooHigh], StatusCode::TOO_MANY_REQUESTS),
        (
            &[
                R::UnspecifiedError,
                R::ImplementationSpecificError,
                R::ServerBusy,
                R::ServerUnavailable,
                R::ServerShuttingDown,
                R::UseAnotherServer,
                R::ConnectionRateExceeded,
            ],
            StatusCode::SERVICE_UNAVAILABLE,
        ),
    ];
    statuses
        .into_iter()
        .find(|(of, _)| of.contains(&reason))
        .map_or(StatusCode::BAD_REQUEST, |it| it.1)
}

impl From<ReasonCode> for ApiError {
    fn from(reason: ReasonCode) -> Self {
        Self::new(status_of(reason), format!("{} (0x{:02X})", reason.name(), reason.byte()))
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
