//! The parameters of a search, with the defaults and the limits of Prometheus.

use std::ops::RangeInclusive;

use super::score::{Algorithm, Scorer};
use crate::codec::params::Params;
use crate::codec::response::ApiError;

const TERMS_MAX: usize = 32;
/// Default of `limit` and of `batch_size`.
const RESULTS: usize = 100;
const POSITIVE: (RangeInclusive<usize>, &str) = (1..=usize::MAX, "a positive integer");

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Ascending,
    Descending,
    Score,
}

pub(super) struct SearchOptions {
    pub scorer: Scorer,
    pub order: Order,
    pub with_score: bool,
    pub limit: usize,
    pub batch_size: usize,
}

impl SearchOptions {
    /// `limit_max` is 0 if there is no maximum.
    pub fn read(params: &Params, limit_max: usize) -> Result<Self, ApiError> {
        let terms: Vec<&str> = params.all("search[]").collect();
        if terms.len() > TERMS_MAX {
            let count = terms.len();
            return Err(ApiError::bad_data(format!(
                "too many search[] terms: got {count}, maximum is {TERMS_MAX}"
            )));
        }
        let algorithm = match params.first("fuzz_alg") {
            None | Some("subsequence") => Algorithm::Subsequence,
            Some("jarowinkler") => Algorithm::JaroWinkler,
            Some(_) => return Err(must_be(params, "fuzz_alg", "\"subsequence\" or \"jarowinkler\"")),
        };
        let threshold = number(params, "fuzz_threshold", 0, (0..=100, "0-100"))? as f64 / 100.0;
        let limit_max = if limit_max == 0 { usize::MAX } else { limit_max };
        let limit = number(params, "limit", RESULTS.min(limit_max), POSITIVE)?;
        if limit > limit_max {
            return Err(ApiError::bad_data(format!(
                "limit {limit} exceeds the configured maximum ({limit_max}, see --web.search.max-limit)"
            )));
        }
        Ok(Self {
            scorer: Scorer::new(&terms, algorithm, threshold, flag(params, "case_sensitive", true)?),
            order: order(params, !terms.is_empty())?,
            with_score: flag(params, "include_score", false)?,
            limit,
            batch_size: number(params, "batch_size", RESULTS, POSITIVE)?,
        })
    }
}

fn order(params: &Params, has_terms: bool) -> Result<Order, ApiError> {
    let refuse = |why: &str| Err(ApiError::bad_data(why.to_owned()));
    match (params.first("sort_by"), params.first("sort_dir")) {
        (None, None) | (Some("alpha"), None | Some("asc")) => Ok(Order::Ascending),
        (Some("alpha"), Some("dsc")) => Ok(Order::Descending),
        (Some("alpha"), _) => Err(must_be(params, "sort_dir", "\"asc\" or \"dsc\"")),
        (Some("score"), None) if has_terms => Ok(Order::Score),
        (Some("score"), None) => refuse("sort_by=score requires search[] to be set"),
        (Some("score"), _) => refuse("sort_dir is not supported for sort_by=score"),
        (None, _) => refuse("sort_dir is only valid when sort_by is set"),
        _ => Err(must_be(params, "sort_by", "\"alpha\" or \"score\"")),
    }
}

fn must_be(params: &Params, name: &str, what: &str) -> ApiError {
    ApiError::bad_data(format!("invalid {name} {:?}: must be {what}", params.first(name).unwrap_or("")))
}

fn number(
    params: &Params,
    name: &str,
    default: usize,
    (range, what): (RangeInclusive<usize>, &str),
) -> Result<usize, ApiError> {
    let Some(text) = params.first(name) else { return Ok(default) };
    text.parse().ok().filter(|n| range.contains(n)).ok_or_else(|| must_be(params, name, what))
}

pub(super) fn flag(params: &Params, name: &str, default: bool) -> Result<bool, ApiError> {
    Ok(params.boolean(name).map_err(|_| must_be(params, name, "boolean"))?.unwrap_or(default))
}
