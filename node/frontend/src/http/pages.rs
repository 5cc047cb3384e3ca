//! The pages of the HTTP port: from a request to its answer.

use std::net::SocketAddr;
use std::sync::Arc;

use caskade_api::databases::DATABASES_MAX;
use caskade_api::{Nodes, Status};
use caskade_config::Hidden;
use hyper::header::{ACCEPT, ALLOW, HeaderValue, WWW_AUTHENTICATE};
use hyper::{Method, Request, StatusCode};

use super::answer::{Answer, of_type, text};
use super::catch_up::CatchUp;
use super::health;
use super::metrics::{OPENMETRICS, TEXT, render};
use super::permission::{self, Denied};
use crate::context::FrontEndContext;
use crate::node::{AdminRequest, Node};
use crate::starting::Wait;

/// Events that `/v1/events` returns.
// docs/limits.md#administration-and-monitoring: Events of `/v1/events` | only the newest are returned
const EVENTS_MAX: usize = 1000;
const JSON: &str = "application/json";

/// List of the pages, at `/`.
const INDEX: &str = "\
Caskade node. Pages:
/livez: 200 while the process answers; restart the node if it does not
/readyz: 200 if this node should receive requests, else 503
/healthz: the same status, with the condition of the cluster and the reasons
/primary, /primary/N: 200 if this node should receive the requests for database 0 or N, else 503
/metrics: for Prometheus
/v1/status, /v1/nodes, /v1/ring, /v1/tasks, /v1/events, /v1/plan: JSON
";

/// The pages of one node.
pub(super) struct Pages {
    node: Arc<dyn Node>,
    context: FrontEndContext,
    token: Hidden,
    catch_up: CatchUp,
}

impl Pages {
    pub(super) fn new(node: Arc<dyn Node>, context: FrontEndContext, token: Hidden) -> Self {
        Self { node, context, token, catch_up: CatchUp::default() }
    }

    /// Returns the reason why the node should receive no requests; `None` if it is ready.
    async fn not_ready(&self, status: &Status) -> Option<&'static str> {
        if let Some(reason) = health::not_ready(status) {
            return Some(reason);
        }
        let catches_up = self.catch_up.is_running(status, self.node.as_ref()).await;
        catches_up.then_some("its copies are catching up; stop no other node yet")
    }

    /// Answers whether this node is the primary of a database. If that is spread, any ready node is as good.
    async fn primary(&self, database: u16) -> Answer {
        let has_lease = self.node.leased_epoch().is_some();
        let candidates = self.node.roster()(None);
        match candidates.primaries.get(&database) {
            None => health::ready(self.not_ready(&self.node.status()).await),
            Some(primary) => health::primary(has_lease && primary.is_some() && *primary == candidates.own),
        }
    }

    /// Answers a request. Health checks need no permission: probes of service managers send none.
    pub(super) async fn answer<B>(&self, request: &Request<B>, peer: SocketAddr) -> Answer {
        if let Some(answer) = fixed_answer(request) {
            return answer;
        }
        if request.uri().path() == "/readyz" {
            return health::ready(self.not_ready(&self.node.status()).await);
        }
        if let Some(database) = database_of_check(request.uri().path()) {
            return self.primary(database).await;
        }
        let permitted = permission::check(self.token.reveal(), peer.ip(), request.headers());
        if request.uri().path() == "/healthz" {
            let (status, nodes) = (self.node.status(), self.node.nodes());
            let (not_ready, json) = (self.not_ready(&status).await, accepts(request, JSON));
            return health::describe(&status, &nodes, not_ready, permitted.is_ok(), json);
        }
        if let Err(denied) = permitted {
            return unauthorized(denied);
        }
        let asked = match request.uri().path() {
            "/metrics" => {
                let openmetrics = accepts(request, "application/openmetrics-text");
                let form = if openmetrics { OPENMETRICS } else { TEXT };
                return of_type(StatusCode::OK, form, render(self.node.as_ref(), &self.context, openmetrics));
            }
            "/v1/status" => AdminRequest::Status,
            "/v1/nodes" => AdminRequest::Nodes,
            "/v1/ring" => AdminRequest::Ring,
            "/v1/tasks" => AdminRequest::Tasks,
            "/v1/events" => AdminRequest::Events { limit: EVENTS_MAX },
            "/v1/plan" => AdminRequest::Plan { words: vec!["STATUS".to_owned()] },
            _ => return text(StatusCode::NOT_FOUND, "there is no such page: / lists all\n"),
        };
        // Each of these pages is the answer of the command with its name, and `plan` that of its status.
        let command = request.uri().path().replace("/v1/", "cask.");
        let access = &self.context.security.access;
        if self.token.reveal().is_empty() && !permission::needs_no_login(access, &command, b"status") {
            return unauthorized(Denied::Login);
        }
        match self.node.admin(asked, None).await {
            Ok(body) => of_type(StatusCode::OK, JSON, body),
            Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, &format!("{reason}\n")),
        }
    }
}

fn unauthorized(denied: Denied) -> Answer {
    let mut answer = text(StatusCode::UNAUTHORIZED, denied.text());
    answer.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    answer
}

/// Answers a request to a node that still reads its store or seeks its cluster: it is alive, and not ready.
pub(super) fn answer_while_starting<B>(request: &Request<B>, wait: Wait) -> Answer {
    fixed_answer(request).unwrap_or_else(|| {
        let status = Status { state: "starting".to_owned(), ..Status::default() };
        let reason = format!("it is starting: {wait}");
        let not_ready = Some(reason.as_str());
        match request.uri().path() {
            "/healthz" => {
                health::describe(&status, &Nodes::default(), not_ready, false, accepts(request, JSON))
            }
            _ => health::ready(not_ready),
        }
    })
}

/// Returns whether service managers or load balancers ask for this page. It shows only a verdict.
pub(super) fn is_probe(path: &str) -> bool {
    matches!(path, "/livez" | "/readyz") || database_of_check(path).is_some()
}

pub(super) fn answer_without_certificate() -> Answer {
    let reason =
        "this page needs a client certificate (tls_auth_clients); /livez, /readyz and /primary do not\n";
    text(StatusCode::FORBIDDEN, reason)
}

/// Returns the database that the path `/primary` or `/primary/N` names.
fn database_of_check(path: &str) -> Option<u16> {
    match path.strip_prefix("/primary")? {
        "" => Some(0),
        rest => rest.strip_prefix('/')?.parse().ok().filter(|number| *number < DATABASES_MAX),
    }
}

/// Returns the answer to a request if it does not depend on the node.
fn fixed_answer<B>(request: &Request<B>) -> Option<Answer> {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let mut answer = text(StatusCode::METHOD_NOT_ALLOWED, "this port only answers GET and HEAD\n");
        answer.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return Some(answer);
    }
    match request.uri().path() {
        "/" => Some(text(StatusCode::OK, INDEX)),
        "/livez" => Some(text(StatusCode::OK, "ok\n")),
        _ => None,
    }
}

/// Returns whether a request names this media type in `Accept`.
fn accepts<B>(request: &Request<B>, media_type: &str) -> bool {
    let accepted = request.headers().get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    accepted.into_iter().any(|accepted| accepted.contains(media_type))
}
