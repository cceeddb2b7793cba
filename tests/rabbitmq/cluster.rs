//! `cluster_formation.*`: nodes that find each other.

use super::load_with;

const COOKIE: (&str, &str) = ("RABBITMQ_ERLANG_COOKIE", "CRUMBSOFTWENTYLETTER");

#[test]
fn nodes_that_know_a_cookie_are_a_cluster() {
    let text = "cluster_formation.classic_config.nodes.1 = rabbit@one\ncluster_formation.classic_config.nodes.2 = rabbit@two\n\
                cluster_formation.peer_discovery_backend = classic_config\n";
    let loaded = load_with(text, &[COOKIE, ("RABBITMQ_NODENAME", "rabbit@two")]).expect("it is a cluster");
    assert_eq!(loaded.warnings, Vec::<String>::new());
    let cluster = loaded.config.cluster;
    let peers: Vec<_> = cluster.peers.iter().map(|(name, address)| format!("{name}={address}")).collect();
    assert_eq!(peers, ["one=one:25672", "two=two:25672"]);
    assert_eq!(cluster.listen, ["[::]:25672".parse().expect("an address")]);
    assert_eq!(cluster.secret.expect("the cookie").expose(), "CRUMBSOFTWENTYLETTER");
}

#[test]
fn nodes_are_found_by_a_name() {
    let text = "cluster_formation.peer_discovery_backend = dns\ncluster_formation.dns.hostname = nodes.example\n\
                cluster_formation.target_cluster_size_hint = 5\n";
    let loaded = load_with(text, &[COOKIE]).expect("it is a cluster");
    assert_eq!(loaded.warnings, Vec::<String>::new());
    assert_eq!((&*loaded.config.cluster.dns, loaded.config.cluster.size), ("nodes.example", 5));
}

#[test]
fn the_backend_chooses_between_a_list_and_a_name() {
    let both =
        "cluster_formation.dns.hostname = nodes.example\ncluster_formation.classic_config.nodes.1 = rabbit@one\n";
    for (backend, is_listed, unused) in [("dns", false, "nodes.1"), ("classic_config", true, "dns.hostname")] {
        let text = format!("{both}cluster_formation.peer_discovery_backend = {backend}\n");
        let loaded = load_with(&text, &[COOKIE, ("RABBITMQ_NODENAME", "rabbit@one")]).expect("it is a cluster");
        let cluster = &loaded.config.cluster;
        assert_eq!((!cluster.peers.is_empty(), cluster.dns.is_empty()), (is_listed, is_listed), "{backend}");
        assert!(
            matches!(&loaded.warnings[..], [only] if only.contains(&format!("{unused} has no effect"))),
            "{backend}"
        );
    }
}

#[test]
fn nodes_that_are_to_be_several_do_not_stay_alone_in_silence() {
    let three = "cluster_formation.target_cluster_size_hint = 3\n";
    let nameless = load_with(&format!("{three}cluster_formation.peer_discovery_backend = dns\n"), &[COOKIE]);
    assert!(nameless.is_err_and(|errors| format!("{errors:?}").contains("cluster_formation.dns.hostname")));
    let warnings = load_with(three, &[]).expect("it is alone").warnings;
    assert!(warnings.iter().any(|warning| warning.contains("a broker of its own")), "{warnings:?}");
}

#[test]
fn pods_find_each_other_by_their_names() {
    let backend = "cluster_formation.peer_discovery_backend = rabbit_peer_discovery_k8s\n";
    let peers = |more: &str, node: &str| {
        let loaded = load_with(&format!("{backend}{more}"), &[COOKIE, ("RABBITMQ_NODENAME", node)]).unwrap();
        assert_eq!(loaded.warnings.len(), usize::from(!more.contains("size_hint")), "{:?}", loaded.warnings);
        loaded.config.cluster.peers.into_values().collect::<Vec<_>>().join(" ").replace(":25672", "")
    };
    let three = "cluster_formation.target_cluster_size_hint = 3\n";
    assert_eq!(peers(three, "rabbit@a-b-1.nodes.shop"), "a-b-0.nodes.shop a-b-1.nodes.shop a-b-2.nodes.shop");
    assert_eq!(peers(three, "rabbit@a-4"), "a-0 a-1 a-2 a-4");
    let from_one = "cluster_formation.k8s.ordinal_start = 1\n";
    assert_eq!([peers("", "rabbit@a-0"), peers(from_one, "rabbit@a-3")], ["a-0", "a-1 a-3"]);
    for (node, missing) in [("rabbit@a", "that of a StatefulSet's"), ("rabbit@a-1", "RABBITMQ_ERLANG_COOKIE")] {
        let load = |more: &str| load_with(&format!("{backend}{more}"), &[("RABBITMQ_NODENAME", node)]);
        assert!(load("").expect("it is alone").warnings.iter().any(|warning| warning.contains(missing)));
        assert!(load(three).is_err_and(|errors| format!("{errors:?}").contains(missing)));
    }
}
