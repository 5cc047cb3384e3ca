//! An S3-compatible object store on loopback, in memory, whose answers a test can disturb.
//!
//! It has one bucket, `backups`. Like a bucket with Object Lock it can demand checksums; it compares those
//! that it receives, and no signature. Its listings have three objects a page. The test `object_store` runs
//! the same commands against moto.

mod server;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;

use crate::lock;
use crate::program::own_command;

/// Returns the SHA-256 of bytes, in hexadecimal digits.
pub fn sha256(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns a command for `caskctl` with credentials of a test, whose every request is for this endpoint.
/// `home` is a folder of the test.
///
/// # Errors
/// The program cannot be built.
pub fn caskctl_at(endpoint: &str, home: &Path) -> Result<Command> {
    let mut command = own_command("caskctl", [""; 0])?;
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy().to_uppercase();
        if text.starts_with("AWS_") || text.starts_with("CASKCTL_") || text.ends_with("_PROXY") {
            command.env_remove(name);
        }
    }
    command.env("HOME", home).env("AWS_CONFIG_FILE", home.join("config"));
    command.env("AWS_SHARED_CREDENTIALS_FILE", home.join("credentials"));
    for name in ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_STS", "AWS_EC2_METADATA_SERVICE_ENDPOINT"] {
        command.env(name, endpoint);
    }
    command.env("AWS_EC2_METADATA_DISABLED", "true");
    command.envs([("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "test")]);
    Ok(command)
}

/// The head of a request.
#[derive(Clone, Debug)]
pub struct Request {
    /// `GET`, `PUT` and so on.
    pub method: String,
    /// The decoded path.
    pub path: String,
    /// The decoded query.
    pub query: BTreeMap<String, String>,
    /// The headers, by their lower-case names.
    pub headers: BTreeMap<String, String>,
}

impl Request {
    /// Returns whether it has this method, and this text in its path.
    pub fn is(&self, method: &str, part: &str) -> bool {
        self.method == method && self.path.contains(part)
    }
}

/// A disturbance of one request.
#[derive(Clone, Debug)]
pub enum Fault {
    /// The request is not executed; the answer has this status and text.
    Answer(u16, String),
    /// The store reads no content and sends nothing, until the client closes the connection.
    Silence,
    /// The request is executed, and the connection is closed without an answer.
    LostAnswer,
    /// Half of the answer's content is sent, and then nothing.
    StalledContent,
    /// Half of the answer's content is sent, and then the connection is closed.
    CutContent,
    /// A bit of the content flips on its way, in either direction.
    FlippedContent,
    /// The answer's content is sent in this many parts, with this pause before each.
    SlowContent(usize, Duration),
}

impl Fault {
    /// Returns an error as S3 sends it.
    pub fn error(status: u16, code: &str) -> Self {
        Self::Answer(status, format!("<Error><Code>{code}</Code><Message>refused</Message></Error>"))
    }
}

type Hook = Arc<dyn Fn(&Request) -> Option<Fault> + Send + Sync>;

#[derive(Clone, Debug)]
struct Object {
    content: Vec<u8>,
    /// Its headers `x-amz-meta-*`.
    metadata: Vec<(String, String)>,
    written: SystemTime,
}

#[derive(Default)]
struct State {
    objects: Mutex<BTreeMap<String, Object>>,
    requests: Mutex<Vec<Request>>,
    hook: Mutex<Option<Hook>>,
    demands_checksums: AtomicBool,
    is_stopped: AtomicBool,
}

/// A running store. Dropping it closes its port.
pub struct ObjectStore {
    addr: String,
    state: Arc<State>,
    home: TempDir,
}

impl ObjectStore {
    /// Starts an empty store.
    ///
    /// # Errors
    /// No port is free.
    pub fn start() -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, crate::free_port()?))?;
        let (addr, state) = (listener.local_addr()?.to_string(), Arc::new(State::default()));
        let served = Arc::clone(&state);
        std::thread::spawn(move || server::accept(&listener, &served));
        Ok(Self { addr, state, home: tempfile::tempdir()? })
    }

    /// Returns the URL of the store.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.addr)
    }

    /// Returns the home of its commands. `config` and `credentials` there are the files with profiles.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Returns a command for `caskctl` that reaches this store and no other.
    ///
    /// # Errors
    /// The program cannot be built.
    pub fn caskctl(&self) -> Result<Command> {
        caskctl_at(&self.endpoint(), self.home())
    }

    /// Writes an object, as another program does.
    pub fn put(&self, key: &str, content: &[u8]) {
        let object = Object { content: content.to_vec(), metadata: Vec::new(), written: SystemTime::now() };
        lock(&self.state.objects).insert(key.to_owned(), object);
    }

    /// Returns the content of an object.
    pub fn get(&self, key: &str) -> Option<Vec<u8>> {
        lock(&self.state.objects).get(key).map(|object| object.content.clone())
    }

    /// Returns the keys that begin with this text, in order.
    pub fn list(&self, prefix: &str) -> Vec<String> {
        lock(&self.state.objects).keys().filter(|key| key.starts_with(prefix)).cloned().collect()
    }

    /// Removes an object.
    pub fn remove(&self, key: &str) {
        lock(&self.state.objects).remove(key);
    }

    /// Changes the content of an object and nothing else of it, as a bad disk does.
    ///
    /// # Errors
    /// There is no such object.
    pub fn change(&self, key: &str, change: impl FnOnce(&mut Vec<u8>)) -> Result<()> {
        let mut objects = lock(&self.state.objects);
        change(&mut objects.get_mut(key).with_context(|| format!("there is no object {key}"))?.content);
        Ok(())
    }

    /// Flips a bit in the middle of an object.
    ///
    /// # Errors
    /// There is no such object.
    pub fn flip(&self, key: &str) -> Result<()> {
        self.change(key, |content| server::flip(content))
    }

    /// Makes all objects older.
    pub fn age(&self, by: Duration) {
        lock(&self.state.objects).values_mut().for_each(|object| object.written -= by);
    }

    /// Rejects from now on each write without a checksum.
    pub fn demand_checksums(&self) {
        self.state.demands_checksums.store(true, Ordering::SeqCst);
    }

    /// Calls `hook` from now on before each request. It may block, which holds up that request only.
    pub fn disturb(&self, hook: impl Fn(&Request) -> Option<Fault> + Send + Sync + 'static) {
        *lock(&self.state.hook) = Some(Arc::new(hook));
    }

    /// Ends the disturbance.
    pub fn calm(&self) {
        *lock(&self.state.hook) = None;
    }

    /// Returns whether no connection is open, so that no request of an ended program is still executed.
    pub fn is_idle(&self) -> bool {
        // The thread that accepts has the second reference, and each connection one more.
        Arc::strong_count(&self.state) == 2
    }

    /// Returns the requests since the last call.
    pub fn requests(&self) -> Vec<Request> {
        std::mem::take(&mut lock(&self.state.requests))
    }
}

impl Drop for ObjectStore {
    fn drop(&mut self) {
        self.state.is_stopped.store(true, Ordering::SeqCst);
        // Wakes the thread that accepts.
        let _ = TcpStream::connect(&self.addr);
    }
}
