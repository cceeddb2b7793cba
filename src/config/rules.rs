//! What no single key can tell: values that contradict each other, password files, warnings.

use std::collections::BTreeSet;
use std::path::Path;

use super::Origins;
use super::logins;
use super::node_name::noted_name;
use super::origin::{Origin, Problems};
use super::rabbitmq::is_rabbitmq;
use super::raw::Raw;
use super::schema::Config;
use super::sources::reason;
use super::types::{Mechanism, Replicated, Secret, Sync, TlsVerify};
use super::written::ReadSecrets;

/// Why a file with a password is not empty.
const NO_LOGIN: &str = ": nobody can log in with an empty password";

/// Bytes of a secret between nodes that is not warned of; RabbitMQ makes cookies of 20.
const SECRET_MIN: usize = 16;

/// Puts in what is worked out from other values and checks them against each other.
pub(crate) fn complete(
    config: &mut Config,
    host: &str,
    origins: &mut Origins,
    secrets: &mut ReadSecrets,
    problems: &mut Problems,
) {
    if config.node.name.is_empty() {
        // A start says what is wrong with the file.
        let noted = config.cluster.listen.first().and_then(|_| noted_name(&config.node.data_dir).ok()?);
        config.node.name = noted.unwrap_or_else(|| host.to_owned());
    }
    default_password(config, origins, secrets, problems);
    user_passwords(config, origins, secrets, problems);
    client_secrets(config, origins, secrets, problems);
    check_users(config, origins, problems);
    check_vhosts(config, origins, problems);
    check_mechanisms(config, origins, problems);
    check_server_properties(config, origins, problems);
    check_log(config, origins, problems);
    check_cluster(config, origins, problems);
    check_tls(config, origins, problems);
    check_backends(config, origins, problems);
    logins::check(config, origins, problems);
}

fn default_password(config: &mut Config, origins: &mut Origins, secrets: &mut ReadSecrets, problems: &mut Problems) {
    let Some(file) = config.defaults.password_file.clone() else { return };
    let keys = ["defaults.password_file", "defaults.password"];
    match secret_of(&file, keys, NO_LOGIN, origins, secrets, problems) {
        Counts::File(password) => config.defaults.password = password,
        Counts::Other => config.defaults.password_file = None,
        Counts::Mistake => {}
    }
}

/// The secrets that the broker shows to others, from their files.
fn client_secrets(config: &mut Config, origins: &mut Origins, secrets: &mut ReadSecrets, problems: &mut Problems) {
    let (cluster, oauth2, management) = (&mut config.cluster, &mut config.oauth2, &mut config.management);
    for (file, secret, keys) in [
        (&mut cluster.secret_file, &mut cluster.secret, ["cluster.secret_file", "cluster.secret"]),
        (
            &mut oauth2.introspection_client_secret_file,
            &mut oauth2.introspection_client_secret,
            ["oauth2.introspection_client_secret_file", "oauth2.introspection_client_secret"],
        ),
        (
            &mut management.oauth_client_secret_file,
            &mut management.oauth_client_secret,
            ["management.oauth_client_secret_file", "management.oauth_client_secret"],
        ),
    ] {
        let Some(path) = file.clone() else { continue };
        match secret_of(&path, keys, "", origins, secrets, problems) {
            Counts::File(read) => *secret = Some(read),
            Counts::Other => *file = None,
            Counts::Mistake => {}
        }
    }
}

/// Which of two keys for one secret counts.
enum Counts {
    /// The file, with this secret.
    File(Secret),
    /// The secret in place, which was given with higher precedence.
    Other,
    Mistake,
}

/// A secret's file against the secret in place: the one from the place of higher precedence counts, and both from the
/// same place contradict each other. `keys` are those of both, `empty` is why no file may be empty.
fn secret_of(
    file: &Path,
    [path, other]: [&str; 2],
    empty: &str,
    origins: &mut Origins,
    secrets: &mut ReadSecrets,
    problems: &mut Problems,
) -> Counts {
    let (file_origin, secret_origin) = (origins.of(path), origins.of(other));
    if secret_origin.level() > file_origin.level() {
        return Counts::Other;
    }
    if secret_origin.level() == file_origin.level() {
        let message = format!("{other} is set as well ({secret_origin}); keep one of them");
        problems.value(&file_origin, path, message);
        return Counts::Mistake;
    }
    match read_secret(file, &file_origin, path, empty, secrets, problems) {
        Some(secret) => {
            origins.set(other, &Raw::plain(file_origin, ""));
            Counts::File(secret)
        }
        None => Counts::Mistake,
    }
}

fn user_passwords(config: &mut Config, origins: &Origins, secrets: &mut ReadSecrets, problems: &mut Problems) {
    for (index, user) in config.users.iter_mut().enumerate() {
        if let Some(file) = &user.password_file {
            let key = format!("users[{index}].password_file");
            user.password = read_secret(file, &origins.of(&key), &key, NO_LOGIN, secrets, problems);
        }
    }
    for (name, user) in &mut config.defaults.users {
        if let Some(file) = &user.password_file {
            let key = format!("defaults.users.{name}.password_file");
            user.password = read_secret(file, &origins.of(&key), &key, NO_LOGIN, secrets, problems);
        }
    }
}

/// A secret from a file, without the line end, unless it was read before; `empty` is why it may not be empty.
fn read_secret(
    file: &Path,
    origin: &Origin,
    key: &str,
    empty: &str,
    secrets: &mut ReadSecrets,
    problems: &mut Problems,
) -> Option<Secret> {
    if let Some(secret) = secrets.0.get(key) {
        return Some(Secret::new(secret));
    }
    let message = match std::fs::read_to_string(file) {
        Ok(text) => match text.trim_end_matches(['\r', '\n']) {
            "" => format!("{} is empty{empty}", file.display()),
            secret => {
                secrets.0.insert(key.to_owned(), secret.to_owned());
                return Some(Secret::new(secret));
            }
        },
        Err(error) => format!("cannot read {}: {}", file.display(), reason(&error)),
    };
    problems.value(origin, key, message);
    None
}

fn check_users(config: &Config, origins: &Origins, problems: &mut Problems) {
    let default_user = &config.defaults.user;
    let mut names = BTreeSet::new();
    for (index, user) in config.users.iter().enumerate() {
        let key = format!("users[{index}].name");
        if user.name == *default_user {
            let message = format!(
                "{} is defaults.user already; set defaults.user to another name, or to \"\" for none",
                user.name
            );
            problems.value(&origins.of(&key), &key, message);
        } else if !names.insert(&user.name) {
            problems.value(&origins.of(&key), &key, format!("there are two users called {}", user.name));
        }
    }
    for name in config.defaults.users.keys().filter(|name| !(1..=255).contains(&name.len())) {
        let key = format!("defaults.users.{name}");
        problems.value(&origins.of(&key), &key, "a name has 1 to 255 bytes");
    }
}

fn check_vhosts(config: &Config, origins: &Origins, problems: &mut Problems) {
    let mut vhosts = BTreeSet::from([&config.defaults.vhost]);
    for (index, vhost) in config.defaults.vhosts.iter().enumerate() {
        if !vhosts.insert(vhost) {
            let key = format!("defaults.vhosts[{index}]");
            let message = format!("{vhost:?} is named twice");
            problems.value(&origins.of(&key), &key, message);
        }
    }
    if problems.concern("defaults.vhost") {
        return;
    }
    for (index, user) in config.users.iter().enumerate() {
        for (place, permission) in user.permissions.iter().enumerate() {
            if !vhosts.contains(&permission.vhost) {
                let key = format!("users[{index}].permissions[{place}].vhost");
                let vhost = &permission.vhost;
                let message = format!("there is no virtual host {vhost:?}; add it to defaults.vhosts");
                problems.value(&origins.of(&key), &key, message);
            }
        }
    }
}

fn check_mechanisms(config: &Config, origins: &Origins, problems: &mut Problems) {
    let mut seen = BTreeSet::new();
    for (index, mechanism) in config.amqp.mechanisms.iter().enumerate() {
        if !seen.insert(mechanism) {
            let key = format!("amqp.mechanisms[{index}]");
            let message = format!("{} is named twice", mechanism.name());
            problems.value(&origins.of(&key), &key, message);
        }
    }
}

fn check_server_properties(config: &Config, origins: &Origins, problems: &mut Problems) {
    for name in config.amqp.server_properties.keys() {
        let message = match name.len() {
            _ if name == "capabilities" => "tells clients what the broker can do; it cannot be set",
            1..=255 => continue,
            _ => "a name has 1 to 255 bytes",
        };
        let key = format!("amqp.server_properties.{name}");
        problems.value(&origins.of(&key), &key, message);
    }
}

fn check_cluster(config: &Config, origins: &Origins, problems: &mut Problems) {
    let cluster = &config.cluster;
    let key = "cluster.peers";
    let origin = origins.of(key);
    if cluster.peers.is_empty() && cluster.dns.is_empty() && cluster.listen.is_empty() {
        return;
    }
    if !cluster.peers.is_empty() && !cluster.dns.is_empty() {
        problems.value(&origin, key, "is set and so is cluster.dns: nodes are found by one of them");
    }
    if cluster.dns.contains([':', '/', ' ']) {
        problems.value(
            &origins.of("cluster.dns"),
            "cluster.dns",
            "has to be a host name alone: the port is that of cluster.listen",
        );
    }
    let files = [
        ("cluster.certificate_file", &cluster.certificate_file),
        ("cluster.key_file", &cluster.key_file),
        ("cluster.ca_file", &cluster.ca_file),
    ];
    let has_files = files.iter().any(|(_, file)| file.is_some());
    for (key, _) in files.into_iter().filter(|(_, file)| has_files && file.is_none()) {
        problems.value(&origins.of(key), key, "has to be set: certificate_file, key_file and ca_file go together");
    }
    let secrets = [("cluster.secret", &cluster.secret), ("cluster.accepted_secret", &cluster.accepted_secret)];
    for (key, _) in secrets.into_iter().filter(|(_, secret)| has_files && secret.is_some()) {
        problems.value(&origins.of(key), key, "is set and so are certificates: nodes know each other by one of them");
    }
    if cluster.dns.is_empty() && !cluster.peers.is_empty() && !cluster.peers.contains_key(&config.node.name) {
        problems.value(&origin, key, format!("has no node {:?}, which is the node.name of this one", config.node.name));
    }
    for (name, address) in &cluster.peers {
        let port =
            address.rsplit_once(':').and_then(|(host, port)| port.parse::<u16>().ok().filter(|_| !host.is_empty()));
        if port.is_none_or(|port| port == 0) {
            problems.value(&origin, key, format!("the address of {name} has to be a host and a port, not {address:?}"));
        }
    }
    if cluster.listen.is_empty() {
        let key = "cluster.listen";
        problems.value(&origins.of(key), key, "has to be set where there are cluster.peers or cluster.dns");
    }
    if cluster.secret.is_none() && cluster.secret_file.is_none() && !has_files {
        let key = "cluster.secret";
        problems.value(
            &origins.of(key),
            key,
            "has to be set where there are cluster.peers, cluster.dns or cluster.listen",
        );
    }
}

fn check_log(config: &Config, origins: &Origins, problems: &mut Problems) {
    if !config.log.console && config.log.file.is_none() {
        let key = "log.console";
        problems.value(&origins.of(key), key, "the log has to go somewhere: log.file is empty");
    }
}

fn check_tls(config: &Config, origins: &Origins, problems: &mut Problems) {
    let tls = &config.tls;
    let mut tell = |key: &str, message: &str| problems.value(&origins.of(key), key, message);
    match (&tls.certificate_file, &tls.key_file) {
        (Some(_), None) => tell("tls.certificate_file", "is set but tls.key_file is empty"),
        (None, Some(_)) => tell("tls.key_file", "is set but tls.certificate_file is empty"),
        (Some(_), Some(_)) | (None, None) => {}
    }
    // A port that nobody named is on only where there is a certificate.
    let is_named = |key: &str| origins.of(key).level() != Origin::Default.level();
    for (section, port, further, is_configured) in [
        ("amqp", config.amqp.tls_port, &config.amqp.tls_listen, tls.is_configured()),
        (
            "management",
            config.management.tls_port,
            &config.management.tls_listen,
            config.management_tls().is_configured(),
        ),
        (
            "prometheus",
            config.prometheus.tls_port,
            &config.prometheus.tls_listen,
            config.prometheus_tls().is_configured(),
        ),
    ] {
        let (port_key, listen_key) = (format!("{section}.tls_port"), format!("{section}.tls_listen"));
        for key in [(port.is_some(), port_key), (!further.is_empty(), listen_key)]
            .into_iter()
            .filter_map(|(is_set, key)| (is_set && !is_configured && is_named(&key)).then_some(key))
        {
            tell(&key, &format!("is set but {}", no_certificate(section, &origins.of(&key))));
        }
    }
    for (section, own) in [
        ("management", [&config.management.certificate_file, &config.management.key_file]),
        ("prometheus", [&config.prometheus.certificate_file, &config.prometheus.key_file]),
    ] {
        match own {
            [Some(_), None] => {
                tell(&format!("{section}.certificate_file"), &format!("is set but {section}.key_file is empty"))
            }
            [None, Some(_)] => {
                tell(&format!("{section}.key_file"), &format!("is set but {section}.certificate_file is empty"))
            }
            [Some(_), Some(_)] | [None, None] => {}
        }
    }
    if tls.verify == TlsVerify::Peer && tls.ca_file.is_none() {
        tell("tls.verify", "is \"peer\" but tls.ca_file is empty: no client certificate could be trusted");
    }
    if tls.fail_if_no_peer_cert && tls.verify == TlsVerify::None {
        tell("tls.fail_if_no_peer_cert", "is true but tls.verify is \"none\": no client is asked for a certificate");
    }
    if config.amqp.mechanisms.contains(&Mechanism::External) && tls.verify == TlsVerify::None {
        tell("amqp.mechanisms", "has EXTERNAL but tls.verify is \"none\": no client is asked for a certificate");
    }
}

/// What a protocol with TLS is missing, by the names that the operator can write in the file of `origin`.
fn no_certificate(section: &str, origin: &Origin) -> String {
    let is_rabbitmq = matches!(origin, Origin::File { file, .. } if is_rabbitmq(Path::new(&**file)));
    match (is_rabbitmq, section) {
        (true, "amqp") => "there is no certificate: write ssl_options.certfile and ssl_options.keyfile".to_owned(),
        (true, _) => format!(
            "there is no certificate: write ssl_options.certfile and ssl_options.keyfile, or {section}.ssl.certfile and \
             {section}.ssl.keyfile"
        ),
        (false, "amqp") => "tls.certificate_file is empty".to_owned(),
        (false, _) => format!("tls.certificate_file and {section}.certificate_file are empty"),
    }
}

/// Whether a backend is asked, alone or as one of a pair.
fn has_backend(config: &Config, name: &str) -> bool {
    config.auth.backends.iter().any(|backend| backend.name().split('+').any(|one| one == name))
}

/// The backends in use must have what they need.
fn check_backends(config: &Config, origins: &Origins, problems: &mut Problems) {
    if has_backend(config, "oauth2") {
        check_oauth2(config, origins, problems);
    }
    check_resource_servers(config, origins, problems);
    check_introspection(config, origins, problems);
    let (oauth2, http) = (&config.oauth2, &config.auth_http);
    let addresses = [
        ("oauth2.jwks_uri", &oauth2.jwks_uri),
        ("oauth2.introspection_endpoint", &oauth2.introspection_endpoint),
        ("auth_http.user_path", &http.user_path),
        ("auth_http.vhost_path", &http.vhost_path),
        ("auth_http.resource_path", &http.resource_path),
        ("auth_http.topic_path", &http.topic_path),
    ];
    let is_address = |text: &str| text.starts_with("http://") || text.starts_with("https://");
    // Nobody has to be asked about tokens.
    let is_left_out = |key: &str, text: &str| key.starts_with("oauth2.") && text.is_empty();
    for (key, _) in addresses.iter().filter(|(key, text)| !is_address(text) && !is_left_out(key, text)) {
        problems.value(&origins.of(key), key, "begins with neither https:// nor http://");
    }
}

/// What the backend oauth2 needs. What could not be read is not missing as well.
fn check_oauth2(config: &Config, origins: &Origins, problems: &mut Problems) {
    let oauth2 = &config.oauth2;
    let servers = &oauth2.resource_servers;
    let key = "oauth2.resource_server_id";
    if oauth2.resource_server_id.is_empty() && servers.is_empty() && !problems.concern("oauth2.resource_servers") {
        problems.value(&origins.of(key), key, "is needed by the backend oauth2 of auth.backends");
    }
    let has_keys = oauth2.jwks_file.is_some() || !oauth2.jwks_uri.is_empty() || !oauth2.signing_keys.is_empty();
    let has_issuers = !oauth2.issuers.is_empty() || servers.values().any(|server| server.issuers.is_some());
    if !has_keys && !has_issuers && oauth2.introspection_endpoint.is_empty() {
        let others = "jwks_file, signing_keys, issuers and introspection_endpoint";
        let message = format!("is empty, as are {others}: no token can be verified");
        problems.value(&origins.of("oauth2.jwks_uri"), "oauth2.jwks_uri", message);
    }
}

fn check_resource_servers(config: &Config, origins: &Origins, problems: &mut Problems) {
    for id in config.oauth2.resource_servers.keys() {
        let message = match id.len() {
            0 | 256.. => "an id has 1 to 255 bytes",
            _ if *id == config.oauth2.resource_server_id => "is oauth2.resource_server_id already",
            _ => continue,
        };
        let key = format!("oauth2.resource_servers.{id}");
        problems.value(&origins.of(&key), &key, message);
    }
}

/// An endpoint that anybody may ask would be one to try out tokens with (RFC 7662, 2.1): the broker has to say who it is.
fn check_introspection(config: &Config, origins: &Origins, problems: &mut Problems) {
    let oauth2 = &config.oauth2;
    let is_known = !oauth2.introspection_client_id.is_empty() && oauth2.introspection_client_secret.is_some();
    if oauth2.introspection_endpoint.is_empty() || is_known || problems.concern("oauth2.introspection_client") {
        return;
    }
    let key = "oauth2.introspection_endpoint";
    let message = "is set but introspection_client_id or introspection_client_secret is empty";
    problems.value(&origins.of(key), key, message);
}

/// What is allowed and yet likely to be a mistake.
pub(crate) fn warnings(config: &Config) -> Vec<String> {
    let mut warnings = Vec::new();
    if config.oauth2.jwks_uri.starts_with("http://") {
        warnings
            .push("oauth2.jwks_uri is not https: whoever can change what it answers can log in as anybody".to_owned());
    }
    if config.oauth2.introspection_endpoint.starts_with("http://") {
        let risk =
            "tokens and the secret can be read on the way, and whoever changes the answers can log in as anybody";
        warnings.push(format!("oauth2.introspection_endpoint is not https: {risk}"));
    }
    warnings.extend(logins::warnings(config));
    if config.storage.sync != Sync::Always {
        let risk = "messages are confirmed before they are on the disk, and a power failure loses them";
        warnings.push(format!("storage.sync is \"{}\": UNSAFE: {risk}", config.storage.sync.name()));
    }
    if config.cluster.balance_after.is_some() && config.cluster.replicate_transient != Replicated::All {
        let why = "each change of the leader could lose messages";
        warnings
            .push(format!("cluster.balance_after has no effect unless cluster.replicate_transient is \"all\": {why}"));
    }
    if config.cluster.size > 1 && config.cluster.listen.is_empty() {
        let size = config.cluster.size;
        warnings.push(format!(
            "cluster.size is {size}, but nothing says how nodes find each other: this one is a broker of its own"
        ));
    }
    let is_open = config.cluster.listen.iter().any(|address| !address.ip().is_loopback());
    if is_open && config.cluster.secret.as_ref().is_some_and(|secret| secret.expose().len() < SECRET_MIN) {
        let why = "whoever reaches cluster.listen once can try guesses at leisure";
        warnings.push(format!(
            "cluster.secret is shorter than {SECRET_MIN} characters: {why}; take `openssl rand -hex 32`"
        ));
    }
    if config.amqp.addresses().is_empty() && config.amqps_addresses().is_empty() {
        warnings.push("amqp.port is -1: no client can connect".to_owned());
    }
    let is_named = config.stream.tls_port.is_some_and(|port| Some(port) != Config::default().stream.tls_port);
    if !config.tls.is_configured() && (is_named || !config.stream.tls_listen.is_empty()) {
        warnings.push("stream.tls_port and stream.tls_listen have no effect: tls.certificate_file is empty".to_owned());
    }
    if has_backend(config, "http") && config.auth_http.timeout > config.amqp.handshake_timeout {
        warnings.push("auth_http.timeout is above amqp.handshake_timeout, which ends a login first".to_owned());
    }
    if config.memory_budget() < config.storage.memory_budget {
        let most = config.memory_budget() >> 20;
        warnings.push(format!("storage.memory_budget is too large for memory.high_watermark: {most} MiB are used"));
    }
    warnings
}

impl Config {
    /// `storage.memory_budget`, as far as the watermark allows. Within it messages that are not persistent get no record, and so could not
    /// leave memory to end an alarm.
    #[must_use]
    pub fn memory_budget(&self) -> u64 {
        match self.memory.high_watermark.bytes(super::machine_memory().unwrap_or_default()) {
            // That blocks publishers for a while, and says nothing about memory.
            0 => self.storage.memory_budget,
            watermark => self.storage.memory_budget.min((watermark / 2).max(Self::default().storage.memory_budget)),
        }
    }

    /// The key that opens to the network where people log in, if one does.
    #[must_use]
    pub fn opening_key(&self) -> Option<String> {
        let https = if self.management_tls().is_configured() { self.management.tls_addresses() } else { Vec::new() };
        let all = [self.amqp.addresses(), self.amqps_addresses(), self.management.addresses(), https].concat();
        let open = all.iter().find(|one| !one.address.ip().is_loopback())?;
        let section = open.key.split('.').next().unwrap_or_default();
        Some(if open.key.ends_with("listen") { open.key.to_owned() } else { format!("{section}.bind") })
    }

    /// What is risky about the user that a new data directory begins with.
    #[must_use]
    pub fn risk_of_first_user(&self) -> Option<String> {
        let user = &self.defaults.user;
        let is_made = !user.is_empty() && self.definitions.load.is_none();
        let is_risky = is_made && self.defaults.password == Self::default().defaults.password;
        let key = self.opening_key().filter(|_| is_risky)?;
        let rest = if self.defaults.loopback_only.contains(user) {
            format!("{user} stays limited to this host")
        } else {
            "anybody can log in; set defaults.password".to_owned()
        };
        let first = format!("a new data directory begins with user {user} and the default password");
        Some(format!("{key} is open to the network, and {first}; {rest}"))
    }
}
