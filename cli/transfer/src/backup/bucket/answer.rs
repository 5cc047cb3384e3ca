//! Reads the answers of an object store: errors, and pages of a listing.
//!
//! Rejects a listing that is not certain to be complete: a purge decides by it.

use std::time::Duration;

use anyhow::anyhow;
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use ureq::Body;
use ureq::http::{Response, StatusCode};

/// Longest page of a listing, or error, in bytes.
const ANSWER_BYTES_MAX: u64 = 16 << 20;

/// Codes of errors that may pass, although their status blames the request. The last three report content
/// that changed on its way.
const PASSING: [&str; 9] = [
    "RequestTimeout",
    "SlowDown",
    "Throttling",
    "OperationAborted",
    "ConditionalRequestConflict",
    "IncompleteBody",
    "BadDigest",
    "XAmzContentSHA256Mismatch",
    "XAmzContentChecksumMismatch",
];

/// Reason why a request failed.
#[derive(Debug)]
pub(super) enum Fault {
    /// The same request can succeed later.
    Passing(anyhow::Error),
    Final(anyhow::Error),
}

impl From<ureq::Error> for Fault {
    fn from(error: ureq::Error) -> Self {
        let text = error.to_string();
        match error {
            ureq::Error::Timeout(_) => Self::Passing(anyhow!("the transfer stalled ({text})")),
            _ if text.contains("certificate") => Self::Final(anyhow!(
                "{text}; install the package ca-certificates, or name the store's authority in AWS_CA_BUNDLE"
            )),
            _ => Self::Passing(anyhow!(text)),
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Refusal {
    code: String,
    message: String,
    region: Option<String>,
}

/// Returns the answer if the store did what it was asked. The request was signed for `region`.
pub(super) fn accepted(mut answer: Response<Body>, region: &str) -> Result<Response<Body>, Fault> {
    let status = answer.status();
    if status.is_success() {
        return Ok(answer);
    }
    let text = text_of(&mut answer);
    let is_cut = text.is_err();
    let refusal: Refusal = quick_xml::de::from_str(&text.unwrap_or_default()).unwrap_or_default();
    let Refusal { code, message, region: named } = refusal;
    let error = format!("the object store answers {status}: {code}: {message}");
    let error = error.trim_end_matches([':', ' ']);
    let is_busy = status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED;
    if is_cut || is_busy || matches!(status.as_u16(), 408 | 429) || PASSING.contains(&code.as_str()) {
        return Err(Fault::Passing(anyhow!("{error}")));
    }
    let right = header(&answer, "x-amz-bucket-region").map(str::to_owned).or(named);
    Err(Fault::Final(match right.filter(|right| !right.is_empty() && right != region) {
        Some(right) => {
            anyhow!("the bucket is in the region {right}, not in {region}; set AWS_REGION={right} ({error})")
        }
        None => anyhow!("{error}"),
    }))
}

fn header<'a>(answer: &'a Response<Body>, name: &str) -> Option<&'a str> {
    answer.headers().get(name)?.to_str().ok()
}

fn text_of(answer: &mut Response<Body>) -> Result<String, ureq::Error> {
    answer.body_mut().with_config().limit(ANSWER_BYTES_MAX).lossy_utf8(true).read_to_string()
}

/// An object in a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::backup) struct Listed {
    pub(in crate::backup) bytes: u64,
    /// Time since it was written, on the clock of the store.
    pub(in crate::backup) age: Duration,
}

/// A page of a listing.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Page {
    pub(super) objects: Vec<(String, Listed)>,
    /// Token of the next page.
    pub(super) next: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listing {
    is_truncated: bool,
    next_continuation_token: Option<String>,
    encoding_type: Option<String>,
    #[serde(default)]
    contents: Vec<Object>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Object {
    key: String,
    #[serde(default)]
    size: u64,
    #[serde(default)]
    last_modified: String,
}

/// Reads a page of a listing. The names that it returns are without `prefix`.
pub(super) fn read_page(mut answer: Response<Body>, prefix: &str) -> Result<Page, Fault> {
    let now = header(&answer, "date").and_then(|date| DateTimeParser::new().parse_timestamp(date).ok());
    parse_page(&text_of(&mut answer)?, prefix, now.unwrap_or_else(Timestamp::now))
        .map_err(|reason| Fault::Passing(anyhow!("the object store sent a wrong list: {reason}")))
}

fn parse_page(text: &str, prefix: &str, now: Timestamp) -> Result<Page, String> {
    let listing: Listing = quick_xml::de::from_str(text).map_err(|error| error.to_string())?;
    let is_encoded = listing.encoding_type.as_deref() == Some("url");
    let object = |Object { mut key, size, last_modified }| {
        if is_encoded {
            // Amazon encodes a blank as a plus sign, and a plus sign by its code.
            key = percent_decode_str(&key.replace('+', " ")).decode_utf8_lossy().into_owned();
        }
        let name = key.strip_prefix(prefix).ok_or_else(|| format!("{key:?} is outside of {prefix:?}"))?;
        let written = last_modified.parse().unwrap_or(now);
        let age = now.duration_since(written).try_into().unwrap_or_default();
        Ok((name.to_owned(), Listed { bytes: size, age }))
    };
    let objects = listing.contents.into_iter().map(object).collect::<Result<_, String>>()?;
    let next = listing.next_continuation_token.filter(|token| listing.is_truncated && !token.is_empty());
    if listing.is_truncated && next.is_none() {
        return Err("it is incomplete, and names no next page".to_owned());
    }
    Ok(Page { objects, next })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_listing_of_the_place_is_read() {
        let now = "2026-01-01T00:01:00Z".parse().unwrap();
        let page = |head: &str, key: &str| {
            let object = format!("<Key>{key}</Key><LastModified>2026-01-01T00:00:00.000Z</LastModified>");
            let text = format!("<List>{head}<Contents>{object}<Size>7</Size></Contents></List>");
            parse_page(&text, "a b+&/", now)
        };
        let objects = vec![("1.json".to_owned(), Listed { bytes: 7, age: Duration::from_secs(60) })];
        let last = "<IsTruncated>false</IsTruncated>";
        assert_eq!(page(last, "a b+&amp;/1.json"), Ok(Page { objects: objects.clone(), next: None }));
        let more = "<IsTruncated>true</IsTruncated><EncodingType>url</EncodingType>";
        let token = format!("{more}<NextContinuationToken>t=</NextContinuationToken>");
        assert_eq!(page(&token, "a+b%2B%26/1.json"), Ok(Page { objects, next: Some("t=".to_owned()) }));
        assert!(page(more, "a+b%2B%26/1.json").is_err() && page(last, "other/1.json").is_err());
        assert!(parse_page("<html><body>Log in</body></html>", "", now).is_err());
    }
}
