//! Where clients of the stream protocol are told to connect to.

use crate::management::{AdvertisedAddress, ClusterNode, Listener, Part};
use crate::model::stream::{Address, Nodes};
use crate::protocol::streams::StreamSettings;

use super::opening::Link;

/// This node, for a client that is connected to it.
pub(super) fn here(settings: &StreamSettings, link: &Link) -> Address {
    let host = link.local.ip().to_canonical();
    // Clients that look a name up find this one.
    let host = if host.is_loopback() { "localhost".to_owned() } else { host.to_string() };
    let advertised = if link.tls.is_some() { &settings.advertised_tls } else { &settings.advertised };
    advertised.or(host, link.local.port())
}

/// This node, for clients of others: only where its operator has named a host is it known that they reach it.
pub(super) fn own(settings: &StreamSettings, open: &[Listener]) -> Vec<AdvertisedAddress> {
    let kinds = [("stream", false, &settings.advertised), ("stream/ssl", true, &settings.advertised_tls)];
    let addresses = kinds.into_iter().filter_map(|(protocol, tls, advertised)| {
        let listener = open.iter().find(|listener| listener.protocol == protocol)?;
        Some(AdvertisedAddress { host: advertised.host.clone()?, port: advertised.port.unwrap_or(listener.port), tls })
    });
    addresses.collect()
}

/// The node that leads, and those that have replicas and take clients. None if the first has no address.
pub(super) fn nodes(leader: &[AdvertisedAddress], all: &[ClusterNode]) -> Nodes {
    let others =
        all.iter().filter(|node| node.is_running && matches!(node.part, Part::Votes | Part::Learns | Part::Abstains));
    let others = others.filter_map(|node| node.report.as_ref()).flat_map(|report| &report.advertised);
    let of_kind = |tls: bool| {
        let mut told: Vec<Address> = Vec::new();
        let has_leader = leader.iter().any(|address| address.tls == tls);
        for address in leader.iter().chain(others.clone()).filter(|address| has_leader && address.tls == tls) {
            let address = (address.host.clone(), address.port);
            // Nodes behind one load balancer have the same.
            if !told.contains(&address) {
                told.push(address);
            }
        }
        told
    };
    Nodes { plain: of_kind(false), tls: of_kind(true) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::management::NodeReport;

    fn addresses(host: &str) -> Vec<AdvertisedAddress> {
        (host != "-").then(|| AdvertisedAddress { host: host.to_owned(), port: 1, tls: false }).into_iter().collect()
    }

    #[test]
    fn clients_are_told_of_nodes_that_are_there_and_have_an_address() {
        for (leader, others, told) in
            [("a", "b c", "a b c"), ("a", "away - c", "a c"), ("-", "b c", ""), ("one", "one one", "one")]
        {
            let node = |host: &str| ClusterNode {
                is_running: host != "away",
                report: Some(NodeReport { advertised: addresses(host), ..NodeReport::default() }),
                ..ClusterNode::reaching("", "")
            };
            let found = nodes(&addresses(leader), &others.split(' ').map(node).collect::<Vec<_>>());
            assert_eq!(found.plain.into_iter().map(|(host, _)| host).collect::<Vec<_>>().join(" "), told);
            assert!(found.tls.is_empty());
        }
    }
}
