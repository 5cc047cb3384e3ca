//! Forms of answers.

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};

/// Answer with its whole body.
pub(super) type Answer = Response<Full<Bytes>>;

/// Returns an answer for people.
pub(super) fn text(status: StatusCode, body: &str) -> Answer {
    of_type(status, "text/plain; charset=utf-8", body.to_owned())
}

/// Returns an answer with a body of this media type.
pub(super) fn of_type(status: StatusCode, media_type: &'static str, body: String) -> Answer {
    let mut answer = Response::new(Full::new(Bytes::from(body)));
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    answer
}
