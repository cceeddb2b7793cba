//! Answers of a node while none leads. They may be out of date: good for whoever wants to look, and no ground for a verb to
//! decide on, or to wait no longer.

use super::error::CtlError;

/// Each such answer has it, with why none leads.
pub(super) const HEADER: &str = "x-warren-no-leader";

/// How that begins.
pub(super) const WHY: &str = "no node leads";

/// Besides those that list something.
const SHOWING: &[&str] = &[
    "certificates",
    "check_certificate_expiration",
    "check_local_alarms",
    "check_port_connectivity",
    "check_port_listener",
    "check_protocol_listener",
    "cluster_status",
    "environment",
    "export_definitions",
    "listeners",
    "log_location",
    "log_tail",
    "memory_breakdown",
    "metadata_store_status",
    "report",
    "server_version",
    "status",
    "warren definitions diff",
    "warren definitions export",
    "warren log verify",
];

/// Whether a verb makes do with what one node has read.
pub(super) fn only_shows(verb: &str) -> bool {
    verb.starts_with("list_") || SHOWING.contains(&verb)
}

/// Whether a request was refused because none leads.
pub(super) fn is_why(error: &CtlError) -> bool {
    matches!(error, CtlError::Refused { status: 503, reason } if reason.starts_with(WHY))
}
