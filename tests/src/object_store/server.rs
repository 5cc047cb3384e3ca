//! HTTP and the five requests of S3 that the store of the tests answers. Each connection has a thread.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use sha2::{Digest as _, Sha256};

use super::{Fault, Object, Request, State};
use crate::lock;

const PAGE_OBJECTS: usize = 3;
const POLL: Duration = Duration::from_millis(20);

#[derive(Default)]
struct Answer {
    status: u16,
    headers: Vec<(String, String)>,
    content: Vec<u8>,
}

impl Answer {
    fn of(status: u16, content: impl Into<Vec<u8>>) -> Self {
        Self { status, headers: Vec::new(), content: content.into() }
    }

    fn error(status: u16, code: &str) -> Self {
        Self::of(status, format!("<Error><Code>{code}</Code></Error>"))
    }
}

pub(super) fn flip(content: &mut [u8]) {
    if let Some(byte) = content.get_mut(content.len() / 2) {
        *byte ^= 1;
    }
}

pub(super) fn accept(listener: &TcpListener, state: &Arc<State>) {
    for stream in listener.incoming().flatten().take_while(|_| !state.is_stopped.load(Ordering::SeqCst)) {
        let state = Arc::clone(state);
        thread::spawn(move || {
            let mut stream = BufReader::new(stream);
            while serve(&mut stream, &state).is_ok() {}
        });
    }
}

fn read_head(stream: &mut BufReader<TcpStream>) -> Result<Request> {
    let mut lines = stream.by_ref().lines();
    let first = lines.next().context("closed")??;
    let [method, target, _] = first.split(' ').collect::<Vec<_>>()[..] else { bail!("no request: {first}") };
    let mut headers = BTreeMap::new();
    while let Some((name, value)) = lines.next().context("closed")??.split_once(':') {
        headers.insert(name.to_lowercase(), value.trim().to_owned());
    }
    let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    let query = pairs.map(|(name, value)| (decoded(name), decoded(&value.replace('+', " ")))).collect();
    Ok(Request { method: method.to_owned(), path: decoded(path), query, headers })
}

/// Answers one request; fails if the connection is to be closed.
fn serve(stream: &mut BufReader<TcpStream>, state: &State) -> Result<()> {
    let request = read_head(stream)?;
    lock(&state.requests).push(request.clone());
    let hook = lock(&state.hook).clone();
    let fault = hook.and_then(|hook| hook(&request));
    if matches!(fault, Some(Fault::Silence)) {
        return stall(state);
    }
    let mut content = vec![0; request.headers.get("content-length").map_or(Ok(0), |len| len.parse())?];
    stream.read_exact(&mut content)?;
    let is_flipped = matches!(fault, Some(Fault::FlippedContent));
    if is_flipped {
        flip(&mut content);
    }
    let mut answer = match &fault {
        Some(Fault::Answer(status, text)) => Answer::of(*status, text.as_str()),
        Some(Fault::LostAnswer) => bail!("loses an answer {}", execute(&request, content, state).status),
        _ => execute(&request, content, state),
    };
    if is_flipped && request.method == "GET" {
        flip(&mut answer.content);
    }
    let mut stream = stream.get_ref();
    stream.set_nodelay(true)?;
    let headers = answer.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n"));
    let (status, len, headers) = (answer.status, answer.content.len(), headers.collect::<String>());
    stream.write_all(format!("HTTP/1.1 {status} -\r\ncontent-length: {len}\r\n{headers}\r\n").as_bytes())?;
    match fault {
        _ if request.method == "HEAD" => {}
        Some(Fault::StalledContent | Fault::CutContent) => {
            stream.write_all(answer.content.split_at(len / 2).0)?;
            return if matches!(fault, Some(Fault::CutContent)) { bail!("cut") } else { stall(state) };
        }
        Some(Fault::SlowContent(parts, pause)) => {
            for part in answer.content.chunks(len.div_ceil(parts).max(1)) {
                thread::sleep(pause);
                stream.write_all(part)?;
            }
        }
        _ => stream.write_all(&answer.content)?,
    }
    Ok(())
}

fn stall(state: &State) -> Result<()> {
    while !state.is_stopped.load(Ordering::SeqCst) {
        thread::sleep(POLL);
    }
    bail!("stopped")
}

fn execute(request: &Request, content: Vec<u8>, state: &State) -> Answer {
    let Some(key) = request.path.strip_prefix("/backups/") else { return Answer::error(404, "NoSuchBucket") };
    let (mut objects, header) = (lock(&state.objects), |name: &str| request.headers.get(name));
    match (request.method.as_str(), objects.get(key)) {
        ("GET", _) if key.is_empty() => list(request, &objects),
        ("GET" | "HEAD", None) => Answer::error(404, "NoSuchKey"),
        ("GET" | "HEAD", Some(object)) => {
            let part = header("range").and_then(|range| {
                let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
                object.content.get(first.parse().ok()?..=last.parse().ok()?)
            });
            let answer = part.map_or_else(|| Answer::of(200, &object.content[..]), |it| Answer::of(206, it));
            Answer { headers: object.metadata.clone(), ..answer }
        }
        ("PUT", Some(_)) if header("if-none-match").is_some() => Answer::error(412, "PreconditionFailed"),
        ("PUT", _) => match header("x-amz-checksum-sha256") {
            None if state.demands_checksums.load(Ordering::SeqCst) => Answer::error(400, "InvalidRequest"),
            Some(sum) if *sum != STANDARD.encode(Sha256::digest(&content)) => Answer::error(400, "BadDigest"),
            _ => {
                let metadata =
                    request.headers.clone().into_iter().filter(|it| it.0.starts_with("x-amz-meta-"));
                let object = Object { content, metadata: metadata.collect(), written: SystemTime::now() };
                objects.insert(key.to_owned(), object);
                Answer::of(200, "")
            }
        },
        ("DELETE", _) => {
            objects.remove(key);
            Answer::of(204, "")
        }
        _ => Answer::error(405, "MethodNotAllowed"),
    }
}

fn list(request: &Request, objects: &BTreeMap<String, Object>) -> Answer {
    let option = |name: &str| request.query.get(name).map_or("", String::as_str);
    let is_listed = |key: &str| {
        let rest = key.strip_prefix(option("prefix")).filter(|_| key > option("continuation-token"));
        rest.is_some_and(|rest| option("delimiter").is_empty() || !rest.contains(option("delimiter")))
    };
    let mut found = objects.iter().filter(|(key, _)| is_listed(key));
    let page: Vec<_> = found.by_ref().take(PAGE_OBJECTS).collect();
    let last = found.next().and(page.last());
    let mut text = format!("<IsTruncated>{}</IsTruncated><EncodingType>url</EncodingType>", last.is_some());
    if let Some((key, _)) = last {
        text += &format!("<NextContinuationToken>{}</NextContinuationToken>", key.replace('&', "&amp;"));
    }
    for (key, object) in page {
        let written = Timestamp::try_from(object.written).unwrap_or_default();
        let key = utf8_percent_encode(key, NON_ALPHANUMERIC).to_string();
        let key = key.replace("%2F", "/").replace("%2E", ".").replace("%20", "+");
        let size = object.content.len();
        text += &format!("<Contents><Key>{key}</Key><LastModified>{written}</LastModified>");
        text += &format!("<ETag>-</ETag><Size>{size}</Size></Contents>");
    }
    let space = "http://s3.amazonaws.com/doc/2006-03-01/";
    Answer::of(200, format!("<ListBucketResult xmlns=\"{space}\">{text}</ListBucketResult>"))
}
