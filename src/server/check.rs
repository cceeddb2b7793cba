//! What a configuration names outside itself, looked at before anything is started: the files of TLS, the keys and authorities
//! of those who know users, the definitions to import, and addresses that two listeners would share.

use std::net::SocketAddr;

use crate::config::{Config, ConfigError, Listening, Loaded};

use super::key_files::KeyFiles;
use super::tls::{Certificates, TlsError, read_for_nodes};
use super::{authentication, cluster, imports};

/// All that a broker with this configuration would not start with, each with the place that names it.
#[must_use]
pub fn check(loaded: &Loaded) -> Vec<ConfigError> {
    let config = &loaded.config;
    let mut errors = Vec::new();
    let mut tell = |key: &str, message: String| {
        errors.push(ConfigError { origin: loaded.origins.of(key), key: key.to_owned(), message });
    };
    for error in
        Certificates::check(config).into_iter().chain(read_for_nodes(&config.cluster, &mut KeyFiles::default()).err())
    {
        match error {
            TlsError::File { key, path, problem } => tell(&key, format!("{}: {problem}", path.display())),
            TlsError::NoCipher => tell("tls.ciphers", "none of them is of a version in tls.versions".to_owned()),
            TlsError::Other(text) => tell("tls", text),
        }
    }
    for (key, problem) in authentication::check(config) {
        tell(&key, problem);
    }
    for problem in imports::check(config) {
        tell("definitions.load", problem);
    }
    let all: Vec<Listening> = [
        config.amqp.addresses(),
        config.amqps_addresses(),
        config.stream.addresses(),
        config.streams_addresses(),
        config.cluster.listen.iter().map(|address| Listening { key: "cluster.listen", address: *address }).collect(),
        config.management.addresses(),
        if config.management_tls().is_configured() { config.management.tls_addresses() } else { Vec::new() },
        config.prometheus.addresses(),
        if config.prometheus_tls().is_configured() { config.prometheus.tls_addresses() } else { Vec::new() },
    ]
    .concat();
    for (index, one) in all.iter().enumerate() {
        let same = |other: &&Listening| is_shared(other.address, one.address);
        if let Some(first) = all[..index].iter().find(same) {
            tell(one.key, format!("{} listens on {} already", first.key, first.address));
        }
    }
    // Certificates that several listeners share are told once.
    let mut told = Vec::new();
    errors.retain(|error| {
        let is_new = !told.contains(error);
        told.extend(is_new.then(|| error.clone()));
        is_new
    });
    errors
}

/// What it would start with, and what other nodes would most likely refuse it for.
#[must_use]
pub fn doubt(config: &Config) -> Option<String> {
    cluster::fault_of_certificate(&config.cluster)
}

/// Whether two addresses cannot be listened on both. Port 0 is another one each time; all addresses of IPv6 are those of
/// IPv4 too.
fn is_shared(one: SocketAddr, other: SocketAddr) -> bool {
    let covers = |all: SocketAddr, own: SocketAddr| {
        all.ip().is_unspecified() && (all.is_ipv6() || own.is_ipv4()) || all.ip() == own.ip()
    };
    one.port() != 0 && one.port() == other.port() && (covers(one, other) || covers(other, one))
}
