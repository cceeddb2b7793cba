//! The way of a request to its endpoint, and of the answer back: what is checked before, in which order, and how long it may take.

use std::io::Write as _;
use std::net::IpAddr;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, HeaderMap};
use axum::http::{Method, Response, StatusCode, Version};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::Value;

use crate::broker::events::acting_for;

use super::Management;
use super::answer::{Answer, Content, Failure};
use super::body::SMALL_MAX;
use super::call::{Call, Query};
use super::cors::{Asked, content_type};
use super::identity::{Guard, Identity, RequestOrigin};
use super::node::Target;
use super::pieces::{Coding, Pieces};
use super::prometheus::names_objects;
use super::routes::{PORTAL_LOGIN, Route, allow, find};
use super::turns::HeldTurns;

/// Whose answer is a stream of others.
const STREAM: &str = "/api/events/stream";
/// How long a request may take, in milliseconds.
const PATIENCE_MS: u64 = 30_000;
/// How long a request's body may take to arrive, in milliseconds.
const BODY_PATIENCE_MS: u64 = 60_000;
/// How long an answer waits for definitions that others have changed: longer than a node leads whom nobody hears.
const DEFINITIONS_PATIENCE_MS: u64 = 2000;
/// An import of many definitions, which is not to be left half done.
const IMPORT_PATIENCE_MS: u64 = 600_000;
/// Answers of at least this many bytes are compressed for those who ask for it.
const COMPRESSED_MIN: usize = 1024;
/// Bytes of a list that is sent at once, with its length before it.
const WHOLE_MAX: usize = 128 * 1024;
/// The same for HTTP/1.0, which proxies speak: without chunks only a length tells an answer from one that was broken off.
const UNCHUNKED_MAX: usize = 16 << 20;

impl Route {
    /// Milliseconds that a request may take.
    fn patience_ms(&self) -> u64 {
        if is_of_definitions(self.path) { IMPORT_PATIENCE_MS } else { PATIENCE_MS }
    }
}

fn is_of_definitions(path: &str) -> bool {
    path.contains("/api/definitions") || path.contains("/api/all-configuration")
}

/// Whether a request is to be served to its end although its client goes: half an import leaves queues without their bindings,
/// a node that has half joined or left a cluster serves nobody, and one that is half out of service keeps its clients.
#[must_use]
pub fn outlives_its_client(request: &Request<Body>) -> bool {
    let path = request.uri().path();
    request.method() == Method::POST && is_of_definitions(path)
        || matches!(
            path,
            "/api/warren/join" | "/api/warren/definitions" | "/api/warren/maintenance" | "/api/warren/app/stopped"
        )
}

/// What a connection may ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Everything,
    /// Health checks and metrics: there are too many connections for more.
    Essentials,
    /// Metrics alone.
    Metrics,
}

impl Scope {
    /// What a connection above the limit may ask for.
    #[must_use]
    pub fn above_the_limit(self) -> Self {
        match self {
            Self::Everything | Self::Essentials => Self::Essentials,
            Self::Metrics => Self::Metrics,
        }
    }

    fn has(self, route: &Route) -> bool {
        self != Self::Metrics || is_metrics(route)
    }

    fn is_too_busy_for(self, route: &Route) -> bool {
        let is_check = route.path.starts_with("/api/health/") || route.path.starts_with("/api/healthchecks/");
        self == Self::Essentials && !is_check && !is_metrics(route)
    }
}

/// Whether the node counts that is asked, or that the parameter `node` names.
fn is_about_a_node(route: &Route) -> bool {
    route.path.starts_with("/api/warren/") || route.path.starts_with("/api/health/")
}

fn is_metrics(route: &Route) -> bool {
    route.path == "/metrics" || route.path.starts_with("/metrics/")
}

fn peer_of(origin: RequestOrigin) -> Option<IpAddr> {
    match origin {
        RequestOrigin::Network(peer) => Some(peer),
        RequestOrigin::LocalSocket => None,
    }
}

/// Whether the caller is on this machine, and does not say that it passes on the request of another.
fn is_from_here(origin: RequestOrigin, headers: &HeaderMap) -> bool {
    peer_of(origin).is_none_or(|peer| peer.to_canonical().is_loopback())
        && !["forwarded", "x-forwarded-for", "x-real-ip", "via"].iter().any(|name| headers.contains_key(*name))
}

/// Answers a request.
pub async fn serve(
    management: Arc<Management>,
    target: Target,
    request: Request,
    origin: RequestOrigin,
    scope: Scope,
) -> Response<Body> {
    let path = request.uri().path().to_owned();
    let coding = coding_of(request.headers());
    let (method, version, turns) = (request.method().clone(), request.version(), HeldTurns::default());
    let asked = Asked::of(request.headers(), request.method() == Method::OPTIONS);
    let found = find(&path).filter(|(route, _)| scope.has(route));
    let Some((route, names)) = found else {
        return Failure::not_found().into_answer().into_response("HEAD, GET, OPTIONS");
    };
    let answer = if scope.is_too_busy_for(route) {
        Err(Failure::unavailable(
            "too many HTTP connections: limits.http_connections, limits.http_connections_per_source",
        ))
    } else {
        dispatch((&management, target), route, names, request, (origin, scope), turns.clone()).await
    };
    let mut answer = match &management.leaderless {
        None if is_about_a_node(route) || !route.path.starts_with("/api/") => {
            answer.unwrap_or_else(Failure::into_answer)
        }
        None => once_durable(&management, &method, answer.unwrap_or_else(Failure::into_answer)).await,
        Some(leaderless) => leaderless.mark(answer),
    };
    if method == Method::HEAD {
        // As the answer to GET would be, without its body.
        let kind = match &answer.content {
            Content::Json(_) | Content::JsonText(_) | Content::LazyJson(_) => Some("application/json"),
            Content::Text(kind, _) | Content::Stream(kind, _) => Some(*kind),
            Content::None => None,
        };
        answer.content = kind.map_or(Content::None, |kind| Content::Text(kind, String::new()));
    }
    if let Content::LazyJson(json) = answer.content {
        answer.content = Content::None;
        answer = match json.whole(WHOLE_MAX).await {
            Ok(text) => Answer { content: Content::JsonText(text), ..answer },
            Err(json) => {
                let mut pieces = Pieces::new(json, coding, turns);
                if version < Version::HTTP_11 {
                    pieces.gather(UNCHUNKED_MAX).await;
                }
                pieces.body_of(answer, "application/json")
            }
        };
    }
    if coding == Coding::Gzip {
        answer = compress(answer);
    }
    let methods = allow(route);
    let mut response = answer.into_response(&methods);
    management.settings.browsers.add(&asked, &methods, response.headers_mut());
    response
}

async fn dispatch(
    (management, target): (&Arc<Management>, Target),
    route: &'static Route,
    names: Vec<String>,
    request: Request,
    (origin, scope): (RequestOrigin, Scope),
    turns: HeldTurns,
) -> Result<Answer, Failure> {
    let method = request.method().clone();
    if method == Method::OPTIONS {
        return Ok(Answer::status(StatusCode::OK));
    }
    let wanted = if method == Method::HEAD { "GET" } else { method.as_str() };
    let endpoint = route.endpoints.iter().find(|endpoint| endpoint.method == wanted);
    let endpoint = endpoint.ok_or_else(Failure::method_not_allowed)?;
    management.leaderless.iter().try_for_each(|leaderless| leaderless.check(route, endpoint, origin))?;
    let (parts, body) = request.into_parts();
    let changes = !matches!(method, Method::GET | Method::HEAD) && route.path != PORTAL_LOGIN;
    if changes && management.settings.browsers.forbid(&method, &parts.headers) {
        return Err(Failure::forbidden(
            "this request comes from a web page of another site; management.cors_allow_origins says which pages may",
        ));
    }
    // Of parameters that are there twice the first counts. Without a leader nobody has any statistics.
    let forced = if management.leaderless.is_some() { "disable_stats=true&" } else { "" };
    let query = Query::parse(&[forced, parts.uri.query().unwrap_or_default()].concat());
    let target = target_of(management, route, &query, target)?;
    let topology = management.broker.topology();
    let tells_names = scope != Scope::Metrics && is_metrics(route) && names_objects(management, &names);
    let guard = if tells_names && !is_from_here(origin, &parts.headers) { Guard::Monitoring } else { endpoint.guard };
    let is_stranger = guard == Guard::Nobody;
    let identity =
        if is_stranger { Identity::Anonymous } else { management.identify(&parts.headers, origin, &topology).await? };
    guard.check(&identity, &names, &topology)?;
    // Whoever is slow with its body is not to keep definitions in memory that are gone by then.
    drop(topology);
    if !is_acceptable(&parts.headers, route) {
        return Err(Failure::not_acceptable());
    }
    if !is_understood(&method, route, content_type(&parts.headers).as_deref()) {
        return Err(Failure::unsupported_media_type());
    }
    // Of strangers no more than a name and a password.
    let max = if is_stranger { SMALL_MAX } else { management.settings.body_max };
    let sender = identity.acting_user();
    let (body, _turn) = tokio::select! {
        read = management.bodies.read(body, max.min(management.settings.body_max), &sender) => read?,
        () = management.node.pause(BODY_PATIENCE_MS) => return Err(Failure::timed_out()),
    };
    once_resumed(management, route).await;
    // The caller decides when the body ends: what counts is who it is then.
    let topology = management.broker.topology();
    let identity = identity.as_of_now(&topology, management.now()).ok_or_else(Failure::wrong_credentials)?;
    guard.check(&identity, &names, &topology)?;
    let call = Call {
        management: Arc::clone(management),
        target,
        identity,
        peer: peer_of(origin),
        names,
        query,
        headers: parts.headers,
        body,
        topology,
        guard,
        is_followed: false,
        turns,
    };
    let user = call.identity.acting_user();
    let patience = management.node.pause(route.patience_ms());
    tokio::select! {
        answer = acting_for(Some(user), (endpoint.handler)(call)) => answer,
        () = patience => Err(Failure::unavailable(unfinished(management, route.patience_ms()))),
    }
}

/// The node that a request is about: the one that was `asked`, unless it names another.
fn target_of(management: &Management, route: &Route, query: &Query, asked: Target) -> Result<Target, Failure> {
    match query.get("node").filter(|_| is_about_a_node(route) || route.path == "/api/overview") {
        Some(name) if *name == management.settings.node_name => Ok(management.target()),
        Some(name) => management.node.other(name).ok_or_else(|| away_or_unknown(management, name)),
        None => Ok(asked),
    }
}

fn away_or_unknown(management: &Management, name: &str) -> Failure {
    let is_away = management.leaderless.is_none() && management.other_nodes().iter().any(|node| node.name == name);
    if is_away { Failure::unavailable(format!("nodedown: {name} is away")) } else { Failure::not_found() }
}

/// Waits for the clients that come back to a new leader: tools remove what has none, and an order to close them would miss them. Only what
/// is about nodes is answered meanwhile.
async fn once_resumed(management: &Management, route: &Route) {
    if route.path.starts_with("/api/") && !is_about_a_node(route) && !route.path.starts_with("/api/nodes") {
        management.broker.wait_until_resumed().await;
    }
}

/// Holds an answer back until the definitions are durable that it may tell of: tools that find something there, or gone, take it for
/// done. While the disk takes nothing operators have to see what there is; but no deletion is told 404.
async fn once_durable(management: &Management, method: &Method, answer: Answer) -> Answer {
    let is_promise = method == Method::DELETE && answer.status == StatusCode::NOT_FOUND;
    if !is_promise && management.broker.log_is_stuck() {
        return answer;
    }
    tokio::select! {
        biased;
        () = management.broker.wait_for_definitions() => answer,
        () = management.node.pause(DEFINITIONS_PATIENCE_MS) => {
            if is_promise { Failure::unavailable(unfinished(management, DEFINITIONS_PATIENCE_MS)).into_answer() } else { answer }
        }
    }
}

/// Whether answers of an address can be followed: not those without an end, and not whole exports.
fn can_be_followed(route: &Route) -> bool {
    route.path.starts_with("/api/")
        && ![STREAM, "/api/warren/events"].contains(&route.path)
        && route.patience_ms() == PATIENCE_MS
}

/// The JSON that an address answers to `GET` now, for somebody who has logged in and has `asked` that node; else the status and the reason. A list may have
/// `bytes_max`.
pub(super) async fn ask(
    (management, asked): (&Arc<Management>, Target),
    identity: &Identity,
    peer: Option<IpAddr>,
    address: &str,
    bytes_max: usize,
) -> Result<String, (u16, String)> {
    let (path, query) = address.split_once('?').unwrap_or((address, ""));
    let refused = |failure: Failure| (failure.status(), failure.explanation());
    let found = find(&format!("/api/{path}")).filter(|(route, _)| can_be_followed(route));
    let (route, names) = found.ok_or_else(|| refused(Failure::not_found()))?;
    let endpoint = route.endpoints.iter().find(|endpoint| endpoint.method == "GET");
    let endpoint = endpoint.ok_or_else(|| refused(Failure::not_found()))?;
    once_resumed(management, route).await;
    let (topology, query) = (management.broker.topology(), Query::parse(query));
    endpoint.guard.check(identity, &names, &topology).map_err(refused)?;
    let call = Call {
        management: Arc::clone(management),
        target: target_of(management, route, &query, asked).map_err(refused)?,
        identity: identity.clone(),
        peer,
        names,
        query,
        headers: HeaderMap::new(),
        body: Bytes::new(),
        topology,
        guard: endpoint.guard,
        is_followed: true,
        turns: HeldTurns::default(),
    };
    let answer = tokio::select! {
        answer = (endpoint.handler)(call) => answer.map_err(refused)?,
        () = management.node.pause(PATIENCE_MS) => return Err((503, unfinished(management, PATIENCE_MS))),
    };
    match answer.content {
        Content::Json(value) if answer.status.is_success() => Ok(value.to_string()),
        Content::JsonText(text) if answer.status.is_success() => Ok(String::from_utf8_lossy(&text).into_owned()),
        Content::LazyJson(json) => match json.whole(bytes_max).await {
            Ok(text) => Ok(String::from_utf8(text).expect("JSON is text")),
            Err(_) => Err((413, "too much to be followed: ask for a page, or for fewer columns".to_owned())),
        },
        Content::Json(value) => Err((answer.status.as_u16(), value["reason"].as_str().unwrap_or_default().to_owned())),
        Content::None | Content::JsonText(_) | Content::Text(..) | Content::Stream(..) => {
            Err((answer.status.as_u16(), "the answer is no JSON".to_owned()))
        }
    }
}

/// Why a request was not finished: what is durable waits for the disk.
fn unfinished(management: &Management, patience_ms: u64) -> String {
    let facts = management.node.facts();
    let cause = if facts.disk_alarm { "the disk is full" } else { "the disk or a queue does not answer" };
    format!("not finished after {} s: {cause}. What was asked for may still take effect", patience_ms / 1000)
}

/// Whether the caller takes JSON, or whatever comes. Pages and metrics are for everybody.
fn is_acceptable(headers: &HeaderMap, route: &Route) -> bool {
    if !route.path.starts_with("/api/") || route.path.ends_with(".html") || route.path == STREAM {
        return true;
    }
    let Some(accept) = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()) else { return true };
    let kinds = accept.split(',').map(|kind| kind.split(';').next().unwrap_or_default().trim());
    let mut kinds = kinds.filter(|kind| !kind.is_empty()).peekable();
    kinds.peek().is_none() || kinds.any(|kind| matches!(kind, "*/*" | "application/*" | "application/json"))
}

/// Whether the body is of a type that is taken: any, but where RabbitMQ is particular.
fn is_understood(method: &Method, route: &Route, kind: Option<&str>) -> bool {
    let taken: &[&str] = match route.path {
        "/api/definitions" | "/api/definitions/{vhost}" | "/api/all-configuration" => {
            &["application/json", "multipart/form-data"]
        }
        _ => return true,
    };
    *method != Method::POST || kind.is_some_and(|kind| taken.contains(&kind))
}

pub(super) fn coding_of(headers: &HeaderMap) -> Coding {
    if accepts_gzip(headers) { Coding::Gzip } else { Coding::Identity }
}

pub(super) fn accepts_gzip(headers: &HeaderMap) -> bool {
    let accepted = headers.get(ACCEPT_ENCODING).and_then(|accepted| accepted.to_str().ok()).unwrap_or_default();
    accepted.split(',').any(|coding| {
        let mut parts = coding.split(';').map(str::trim);
        parts.next() == Some("gzip") && parts.next() != Some("q=0")
    })
}

fn compress(answer: Answer) -> Answer {
    let text = match &answer.content {
        Content::Json(value) => json_text(value),
        Content::JsonText(text) => text.clone(),
        Content::None | Content::LazyJson(_) | Content::Text(..) | Content::Stream(..) => return answer,
    };
    if text.len() < COMPRESSED_MIN {
        return answer;
    }
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    match encoder.write_all(&text).and_then(|()| encoder.finish()) {
        Ok(compressed) => Answer { content: Content::JsonText(compressed), ..answer }.header(CONTENT_ENCODING, "gzip"),
        Err(_) => answer,
    }
}

fn json_text(value: &Value) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_are_refused_where_rabbitmq_refuses_them() {
        let understood = |method: Method, path: &str, kind| is_understood(&method, find(path).unwrap().0, kind);
        let (json, form, multipart) =
            (Some("application/json"), Some("application/x-www-form-urlencoded"), Some("multipart/form-data"));
        for path in ["/api/definitions", "/api/definitions/%2F", "/api/all-configuration"] {
            assert!(understood(Method::POST, path, json) && understood(Method::POST, path, multipart));
            assert!(!understood(Method::POST, path, form) && !understood(Method::POST, path, None));
            assert!(understood(Method::GET, path, None));
        }
        assert!(understood(Method::POST, "/api/login", form) && understood(Method::POST, "/api/login", json));
        // What curl sends unless it is told otherwise.
        assert!(understood(Method::PUT, "/api/queues/%2F/q", form));
        assert!(understood(Method::POST, "/api/exchanges/%2F/x/publish", form));
        assert!(understood(Method::PUT, "/api/users/a", None));
    }
}
