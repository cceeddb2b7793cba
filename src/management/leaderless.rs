//! The API of a node while none leads. It shows the definitions that its own log has and says how it is itself; on its own machine it
//! can be told what concerns it alone. All else is refused, with why none leads. What is not listed here is refused: so is any
//! address that is added.

use axum::http::{HeaderName, StatusCode};

use crate::broker::Recalled;

use super::answer::{Answer, Failure};
use super::identity::{Guard, RequestOrigin};
use super::routes::{Endpoint, Route};

/// Each answer has it, with why none leads.
const NO_LEADER: HeaderName = HeaderName::from_static("x-warren-no-leader");

/// What is read of these, and of all below them, is definitions.
const DEFINITIONS: &[&str] = &[
    "/api/all-configuration",
    "/api/bindings",
    "/api/cluster-name",
    "/api/definitions",
    "/api/deprecated-features",
    "/api/exchanges",
    "/api/extensions",
    "/api/global-parameters",
    "/api/operator-policies",
    "/api/parameters",
    "/api/permissions",
    "/api/policies",
    "/api/queues",
    "/api/topic-permissions",
    "/api/user-limits",
    "/api/users",
    "/api/vhost-limits",
    "/api/vhosts",
];
/// But for these, which are about clients or leaders.
const OF_A_LEADER: &[&str] = &[
    "/api/queues/quorum/{vhost}/{queue}/status",
    "/api/users/{user}/queues",
    "/api/vhosts/{vhost}/channels",
    "/api/vhosts/{vhost}/connections",
];
/// What a node knows without any definitions.
const OF_THE_NODE: &[&str] = &[
    "/api/config/effective",
    "/api/feature-flags",
    "/api/health/checks/certificate-expiration",
    "/api/health/checks/local-alarms",
    "/api/health/checks/port-listener",
    "/api/health/checks/protocol-listener",
    "/api/nodes",
    "/api/overview",
    "/api/warren/environment",
    "/api/warren/log_tail",
    "/api/warren/scrub",
    "/api/whoami",
];
/// What changes the node alone. Not over the network: this node may not have heard that a user is gone.
const ORDERS: &[&str] = &[
    "/api/warren/app/stopped",
    "/api/warren/configuration/reload",
    "/api/warren/definitions",
    "/api/warren/disk_free_limit",
    "/api/warren/listeners/suspended",
    "/api/warren/log_level",
    "/api/warren/maintenance",
    "/api/warren/memory_watermark",
    "/api/warren/rotate_logs",
    "/api/warren/scrub",
    "/api/warren/stop",
];

/// See the module's documentation.
pub struct Leaderless {
    /// Why none leads, as of the moment; it begins with "no node leads".
    pub why: Box<dyn Fn() -> String + Send + Sync>,
    /// None when the log has not all definitions: then nobody can log in.
    pub recalled: Option<Recalled>,
}

impl Leaderless {
    fn refusal(&self) -> Failure {
        Failure::unavailable((self.why)())
    }

    /// Refuses what needs a node that leads, before anybody is asked for a password.
    pub(super) fn check(&self, route: &Route, endpoint: &Endpoint, origin: RequestOrigin) -> Result<(), Failure> {
        let is_local = origin == RequestOrigin::LocalSocket;
        let is_there = match needs(route.path, endpoint) {
            Needs::Nothing => true,
            Needs::Login => is_local || self.recalled.is_some(),
            Needs::Definitions => self.recalled.is_some(),
            Needs::Socket => is_local,
            Needs::Leader => false,
        };
        if is_there { Ok(()) } else { Err(self.refusal()) }
    }

    /// An answer that says where it comes from.
    pub(super) fn mark(&self, answer: Result<Answer, Failure>) -> Answer {
        let answer = answer.unwrap_or_else(Failure::into_answer);
        // What is not here may be there all the same, and a tool that hears 404 acts on it.
        let answer = if answer.status == StatusCode::NOT_FOUND { self.refusal().into_answer() } else { answer };
        let why: String = (self.why)().chars().map(|it| if it.is_ascii_graphic() { it } else { ' ' }).collect();
        answer.header(NO_LEADER, &why)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Needs {
    Nothing,
    /// To know who asks.
    Login,
    Definitions,
    /// The Unix socket.
    Socket,
    Leader,
}

fn needs(path: &str, endpoint: &Endpoint) -> Needs {
    let is_below = |top: &&str| path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    let is_open = endpoint.guard == Guard::Nobody && !["/api/health", "/metrics"].iter().any(is_below);
    match endpoint.method {
        _ if path == "/api/login" => Needs::Definitions,
        _ if is_open => Needs::Nothing,
        "GET" if OF_THE_NODE.iter().any(is_below) => Needs::Login,
        "GET" if DEFINITIONS.iter().any(is_below) && !OF_A_LEADER.contains(&path) => Needs::Definitions,
        _ if ORDERS.contains(&path) => Needs::Socket,
        _ => Needs::Leader,
    }
}

#[cfg(test)]
mod tests {
    use super::super::routes::ROUTES;
    use super::*;

    #[test]
    fn what_is_listed_is_an_address() {
        for listed in [DEFINITIONS, OF_A_LEADER, OF_THE_NODE, ORDERS].concat() {
            assert!(ROUTES.iter().any(|route| route.path.starts_with(listed)), "{listed}");
        }
    }

    #[test]
    fn over_the_network_nothing_can_be_done_but_to_read_and_to_log_in() {
        let mut others = Vec::new();
        for route in ROUTES {
            for endpoint in route.endpoints.iter().filter(|endpoint| endpoint.method != "GET") {
                if !matches!(needs(route.path, endpoint), Needs::Leader | Needs::Socket) {
                    others.push(route.path);
                }
            }
        }
        others.dedup();
        assert_eq!(others, ["/login", "/api/login", "/api/auth/authorization", "/api/auth/token", "/api/auth/logout"]);
    }
}
