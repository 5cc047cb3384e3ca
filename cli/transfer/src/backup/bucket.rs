//! Client of an S3-compatible object store: requests that are signed, bounded in time and repeated.
//!
//! No request waits longer than the stall limit for its next bytes, in either direction. Every written object
//! has a checksum, which the store compares, and a marker, which proves that this program wrote it. Errors of
//! the network are returned as text: a broken socket must not pass for a closed standard output.

mod answer;
mod credentials;
mod process;
mod profiles;
mod settings;

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read};
use std::ops::Range;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use sha2::{Digest as _, Sha256};
use ureq::http::{Method, Request, Response, StatusCode};
use ureq::{Agent, Body, SendBody};

pub(super) use self::answer::Listed;
use self::answer::{Fault, accepted, read_page};
use self::credentials::Signing;
use self::settings::{Settings, encoded};
use crate::args::BucketUrl;

/// Time before the second try; it doubles before each further one.
const FIRST_WAIT: Duration = Duration::from_millis(250);
/// Longest time between two tries.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// The header with the marker of an object.
const MARKER: &str = "x-amz-meta-caskade-backup";

/// A SHA-256.
pub(super) type Sum = [u8; 32];

/// An object to write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Put<'a> {
    pub(super) name: &'a str,
    pub(super) bytes: u64,
    pub(super) sum: Sum,
    /// Text of its marker: letters, digits and hyphens.
    pub(super) marker: &'a str,
    /// Whether an object of this name must stay.
    pub(super) only_new: bool,
}

impl<'a> Put<'a> {
    /// Describes an object with this content, which replaces one of the same name.
    pub(super) fn of(name: &'a str, marker: &'a str, content: &[u8]) -> Self {
        let sum = Sha256::digest(content).into();
        Self { name, bytes: content.len() as u64, sum, marker, only_new: false }
    }
}

/// A place in a bucket. Its methods block.
pub(super) struct Bucket {
    url: BucketUrl,
    settings: Settings,
    signing: Signing,
    agent: Agent,
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.url.bucket, self.url.prefix)
    }
}

impl Bucket {
    /// Returns the place, with the credentials, region and endpoint of the environment.
    pub(super) fn open(url: &BucketUrl) -> anyhow::Result<Self> {
        let context = credentials::context()?;
        let settings = Settings::read(&context, &url.bucket)?;
        let agent = settings.agent()?;
        let signing = Signing::new(context, &settings, &agent)?;
        Ok(Self { url: url.clone(), settings, signing, agent })
    }

    /// Returns the objects directly in a folder, by their names in the place. `folder` is empty, or ends with
    /// a slash.
    pub(super) fn list(&self, folder: &str) -> anyhow::Result<BTreeMap<String, Listed>> {
        let begin = encoded(&format!("{}{folder}", self.url.prefix));
        let first =
            format!("{}/?list-type=2&delimiter=%2F&encoding-type=url&prefix={begin}", self.settings.root);
        let (mut found, mut url) = (BTreeMap::new(), first.clone());
        loop {
            let page = self.ask("list", folder, || {
                read_page(self.accepted(self.send(Method::GET, &url, &[], None)?)?, &self.url.prefix)
            })?;
            found.extend(page.objects);
            let Some(token) = page.next else { return Ok(found) };
            let next = format!("{first}&continuation-token={}", encoded(&token));
            ensure!(next != url, "cannot list {self}{folder}: the object store repeats a page");
            url = next;
        }
    }

    /// Writes an object. Each try reads the content that `open` returns. Returns `false` if the object must
    /// be new and the name is taken, possibly by an earlier try.
    pub(super) fn put<R: Read>(
        &self,
        put: Put<'_>,
        open: impl Fn() -> io::Result<R>,
    ) -> anyhow::Result<bool> {
        // Without its length, the content would be sent in chunks, which object stores reject.
        let mut headers = vec![
            ("content-length", put.bytes.to_string()),
            ("x-amz-content-sha256", hex::encode(put.sum)),
            (MARKER, put.marker.to_owned()),
        ];
        if self.settings.sends_checksum {
            headers.push(("x-amz-sdk-checksum-algorithm", "SHA256".to_owned()));
            headers.push(("x-amz-checksum-sha256", reqsign_core::hash::base64_encode(&put.sum)));
        }
        let url = self.url_of(put.name);
        let send = |headers: &[(&str, String)]| {
            let mut content = open().map_err(|error| Fault::Final(error.into()))?;
            self.send(Method::PUT, &url, headers, Some(&mut content))
        };
        self.ask("write", put.name, || {
            if put.only_new {
                let answer = send(&[&headers[..], &[("if-none-match", "*".to_owned())]].concat())?;
                match answer.status() {
                    StatusCode::PRECONDITION_FAILED => return Ok(false),
                    // A store without conditions: a look is the best that it offers.
                    StatusCode::NOT_IMPLEMENTED if self.head(put.name)?.is_some() => return Ok(false),
                    StatusCode::NOT_IMPLEMENTED => {}
                    _ => return self.accepted(answer).map(|_| true),
                }
            }
            self.accepted(send(&headers)?).map(|_| true)
        })
    }

    /// Reads an object, or a range of its bytes. `take` receives the content, for each try from the
    /// beginning. Returns `None` if there is no such object.
    pub(super) fn get<T>(
        &self,
        name: &str,
        range: Option<Range<u64>>,
        take: impl Fn(&mut dyn Read) -> io::Result<T>,
    ) -> anyhow::Result<Option<T>> {
        let header = |range: Range<u64>| ("range", format!("bytes={}-{}", range.start, range.end - 1));
        let (url, headers) = (self.url_of(name), Vec::from_iter(range.clone().map(header)));
        self.ask("read", name, || {
            let answer = self.send(Method::GET, &url, &headers, None)?;
            if answer.status() == StatusCode::NOT_FOUND {
                return Ok(None);
            }
            let mut answer = self.accepted(answer)?;
            if range.as_ref().is_some_and(|range| range.start > 0) && answer.status() == StatusCode::OK {
                return Err(Fault::Final(anyhow!("the object store does not send parts of objects")));
            }
            let mut content = Watched { inner: answer.body_mut().as_reader(), has_failed: false };
            take(&mut content).map(Some).map_err(|error| match content.has_failed {
                true => Fault::Passing(anyhow!("the transfer broke off: {error}")),
                false => Fault::Final(error.into()),
            })
        })
    }

    /// Returns at most `bytes_max` bytes of an object; `None` if there is no such object.
    pub(super) fn read(&self, name: &str, bytes_max: u64) -> anyhow::Result<Option<Vec<u8>>> {
        self.get(name, None, |content| {
            let mut bytes = Vec::new();
            content.take(bytes_max).read_to_end(&mut bytes).map(|_| bytes)
        })
    }

    /// Returns the marker of an object; `None` if it has none, or does not exist.
    pub(super) fn marker(&self, name: &str) -> anyhow::Result<Option<String>> {
        let answer = self.ask("look at", name, || self.head(name))?;
        Ok(answer.and_then(|answer| Some(answer.headers().get(MARKER)?.to_str().ok()?.to_owned())))
    }

    /// Removes an object; succeeds if there is none.
    pub(super) fn remove(&self, name: &str) -> anyhow::Result<()> {
        self.ask("remove", name, || self.find(Method::DELETE, name).map(drop))
    }

    fn head(&self, name: &str) -> Result<Option<Response<Body>>, Fault> {
        self.find(Method::HEAD, name)
    }

    /// Sends a request without content about an object; returns `None` if there is no such object.
    fn find(&self, method: Method, name: &str) -> Result<Option<Response<Body>>, Fault> {
        let answer = self.send(method, &self.url_of(name), &[], None)?;
        (answer.status() != StatusCode::NOT_FOUND).then(|| self.accepted(answer)).transpose()
    }

    fn url_of(&self, name: &str) -> String {
        self.settings.url_of(&format!("{}{name}", self.url.prefix))
    }

    /// Signs a request, with credentials that are valid now, and sends it once.
    fn send(
        &self,
        method: Method,
        url: &str,
        headers: &[(&str, String)],
        content: Option<&mut dyn Read>,
    ) -> Result<Response<Body>, Fault> {
        let request = Request::builder().method(method).uri(url);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, value));
        let (mut head, ()) = request.body(()).map_err(|error| Fault::Final(error.into()))?.into_parts();
        self.signing.sign(&mut head)?;
        Ok(match content {
            Some(content) => self.agent.run(Request::from_parts(head, SendBody::from_reader(content))),
            None => self.agent.run(Request::from_parts(head, ())),
        }?)
    }

    fn accepted(&self, answer: Response<Body>) -> Result<Response<Body>, Fault> {
        accepted(answer, &self.settings.region)
    }

    /// Sends a request until it succeeds or a further try is useless.
    fn ask<T>(&self, what: &str, name: &str, request: impl Fn() -> Result<T, Fault>) -> anyhow::Result<T> {
        let (mut wait, mut tries) = (FIRST_WAIT, 1);
        loop {
            match request() {
                Ok(done) => return Ok(done),
                Err(Fault::Final(error)) => return Err(error).context(format!("cannot {what} {self}{name}")),
                Err(Fault::Passing(error)) if tries >= self.settings.tries => {
                    let url = caskade_api::escape::without_logins(&self.settings.root);
                    return Err(error)
                        .context(format!("cannot {what} {self}{name} in {tries} tries at {url}"));
                }
                Err(Fault::Passing(_)) => thread::sleep(wait),
            }
            (wait, tries) = ((wait * 2).min(WAIT_MAX), tries + 1);
        }
    }
}

/// Content that notes its errors, which tells them from those of its receiver, such as a full disk.
struct Watched<R> {
    inner: R,
    has_failed: bool,
}

impl<R: Read> Read for Watched<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.inner.read(buffer).inspect_err(|_| self.has_failed = true)
    }
}
