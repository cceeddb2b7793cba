//! What clients are told when the definitions do not become what they ask for.

use crate::model::exception::{Exception, ReplyCode};
use crate::model::names::VhostName;

use super::super::auth::ResourceKind;
use super::super::metadata::Refusal;

/// The exception for whoever asked for a queue or an exchange of this name, or for its end.
pub(super) fn refused(refusal: Refusal, kind: ResourceKind, name: &str, vhost: &VhostName) -> Exception {
    let thing = kind.name();
    Exception::precondition_failed(match refusal {
        Refusal::LimitOfAll(max) => match kind {
            ResourceKind::Queue => format!("cannot declare queue '{name}': queue limit in cluster ({max}) is reached"),
            ResourceKind::Exchange => format!("cannot declare exchange '{name}': exchange limit of {max} is reached"),
        },
        Refusal::LimitOfVhost(max) => match kind {
            ResourceKind::Queue => {
                format!("cannot declare queue '{name}': queue limit in vhost '{vhost}' ({max}) is reached")
            }
            ResourceKind::Exchange => {
                format!("cannot declare exchange '{name}' in vhost '{vhost}': exchange limit of {max} is reached")
            }
        },
        // A long name would leave no room for the reason.
        Refusal::MemoryOfAll(_)
        | Refusal::MemoryOfVhost(_)
        | Refusal::MemoryOfParameters(_)
        | Refusal::LimitOfDestination(_) => {
            format!("{refusal}: cannot declare {thing} '{name}'")
        }
        Refusal::InUse | Refusal::Protected => format!("{thing} '{name}' in vhost '{vhost}' in use"),
        // With the vhost, it is gone as well.
        Refusal::NoVhost | Refusal::NoUser | Refusal::NoEnd | Refusal::NoLimit => {
            return Exception::new(ReplyCode::NotFound, format!("no {thing} '{name}' in vhost '{vhost}'"));
        }
    })
}
