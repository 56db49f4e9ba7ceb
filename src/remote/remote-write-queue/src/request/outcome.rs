//! What a response means for the samples of its request, and what a user can do about it.
//!
//! A request is repeated unless the receiver objects to its content. The specification allows that only for 5xx and 429, to
//! protect a buffer; here the storage has the samples anyway. Status 2xx is no success if it comes with a web page, or if a receiver of
//! version 2.0 counts less than was sent.

use std::time::Duration;

use super::{PostError, Response};
use crate::Trouble;
use crate::queue::Queue;

/// How Prometheus begins the response when it refuses a whole request of version 1.0 because of one sample.
const REFUSED_AS_A_WHOLE: [&str; 4] =
    ["out of order sample", "duplicate sample for timestamp", "too old sample", "out of bounds"];
/// How receivers say that they have a later or an equal time of the series.
const OF_ORDER: [&str; 4] = ["out of order", "out-of-order", "duplicate sample", "too old sample"];
const NOT_THE_RECEIVER: &str =
    "correct the url in remote_write, or add the login that a proxy in front of the receiver asks for";
/// The longest text of a receiver in a message, characters.
const TEXT_CHARS_MAX: usize = 200;

pub(super) enum Outcome {
    Stored,
    /// With the pause that the receiver asks for.
    Retry(Trouble, Option<Duration>),
    Refused(Refusal),
}

pub(super) struct Refusal {
    pub trouble: Trouble,
    /// Numbers of floats, histograms and exemplars that the receiver has stored nevertheless.
    pub written: [u64; 3],
    /// Whether the other samples would be stored without the one that the receiver objects to.
    pub is_for_one_sample: bool,
    /// Whether the cause may be that the samples were sent before.
    pub is_of_order: bool,
}

fn trouble(cause: String, advice: &str) -> Trouble {
    Trouble { cause, advice: advice.to_owned() }
}

fn is_web_page(response: &Response) -> bool {
    let text = response.text.to_ascii_lowercase();
    response.written.is_none() && ["<!doctype html", "<html"].iter().any(|tag| text.contains(tag))
}

/// Compares the counts of a successful response with those of its request.
fn of_counts(sent: [u64; 3], written: [u64; 3]) -> Outcome {
    // Receivers differ in which kind the staleness marker of a histogram is.
    let has_samples = written[0].saturating_add(written[1]) >= sent[0] + sent[1];
    let (what, advice) = match has_samples {
        true if written[2] >= sent[2] => return Outcome::Stored,
        true => ("exemplars", "enable exemplars in the receiver, or switch off send_exemplars"),
        false if written[0] >= sent[0] => {
            ("samples", "enable native histograms in the receiver, or see its log")
        }
        false => ("samples", "see the log and the limits of the receiver"),
    };
    let kinds = ["float samples", "native histograms", "exemplars"];
    let short = (0..3).filter(|kind| written[*kind] < sent[*kind]);
    let counts =
        Vec::from_iter(short.map(|kind| format!("{} of {} {}", written[kind], sent[kind], kinds[kind])));
    let cause = format!("loses {what}, because its receiver confirms only {}", counts.join(" and "));
    Outcome::Refused(Refusal {
        trouble: trouble(cause, advice),
        written,
        is_for_one_sample: false,
        is_of_order: false,
    })
}

/// `sent` has the numbers of floats, histograms and exemplars in the request.
pub(super) fn of(result: Result<Response, PostError>, sent: [u64; 3], queue: &Queue) -> Outcome {
    let response = match result {
        Ok(response) => response,
        Err(PostError::Login(why)) => {
            let advice = "correct the login or tls_config of the entry in remote_write, and reload";
            return Outcome::Retry(trouble(format!("cannot log in: {why}"), advice), None);
        }
        Err(PostError::Transport(why)) => {
            let advice = "start the receiver, or correct its url in remote_write. The samples are sent when it answers, as far back as the retention";
            return Outcome::Retry(trouble(format!("cannot reach its receiver: {why}"), advice), None);
        }
    };
    if let (200..300, Some(written), true) = (response.status, response.written, queue.is_v2()) {
        return of_counts(sent, written);
    }
    let is_of_order = OF_ORDER.iter().any(|text| response.text.contains(text));
    let fix = match response.status {
        200..300 if is_web_page(&response) => Some(NOT_THE_RECEIVER),
        300..=399 => Some(NOT_THE_RECEIVER),
        401 | 403 | 407 => Some("correct the login of the entry in remote_write"),
        404 | 405 => Some("correct the url in remote_write, or enable remote write in the receiver"),
        429 if !queue.config.queue.retry_on_http_429 => None,
        408 | 429 | 500.. => Some("see the log and the limits of the receiver"),
        _ => None,
    };
    if let Some(fix) = fix {
        let advice = format!("{fix}. The samples are sent when it takes them, as far back as the retention");
        return Outcome::Retry(
            trouble(format!("gets {}", describe(&response)), &advice),
            response.retry_after,
        );
    }
    let advice = match response.status {
        200..300 if !queue.is_v2() => return Outcome::Stored,
        200..300 | 415 => {
            "the receiver does not seem to know this version of remote write: change protobuf_message"
        }
        413 => "lower queue_config.max_samples_per_send",
        429 => "remove `retry_on_http_429: false`, or raise the limits of the receiver",
        _ if is_of_order => {
            "allow out-of-order samples in the receiver, and give each sender of the same series other external_labels"
        }
        _ => {
            "see the log of the receiver, and drop or change the series that it refuses with write_relabel_configs"
        }
    };
    let is_whole = REFUSED_AS_A_WHOLE.iter().any(|text| response.text.starts_with(text));
    Outcome::Refused(Refusal {
        trouble: trouble(format!("loses samples, because it gets {}", describe(&response)), advice),
        written: response.written.filter(|_| queue.is_v2()).unwrap_or_default(),
        is_for_one_sample: response.status == 400 && !queue.is_v2() && is_whole,
        is_of_order,
    })
}

/// The status, with the text where that is about samples. Other texts may repeat a secret of the request.
fn describe(response: &Response) -> String {
    let line = response.text.lines().next().unwrap_or_default().trim();
    let text = String::from_iter(line.chars().filter(|c| !c.is_control()).take(TEXT_CHARS_MAX));
    match response.status {
        status @ 200..300 if is_web_page(response) => format!("HTTP status {status} with a web page"),
        status @ 300..400 => format!("HTTP status {status}, a redirect"),
        status @ 200..300 => format!("HTTP status {status} without a count of written samples"),
        status @ (400 | 409 | 413 | 422 | 429) if !text.is_empty() => format!("HTTP status {status}: {text}"),
        status => format!("HTTP status {status}"),
    }
}
