//! What RabbitMQ's files have closed stays closed.

use warren::config::Mechanism;

use super::{Directory, config, errors, load_with, usual};

#[test]
fn nobody_is_the_default_user_without_its_password() {
    let listed = "auth_mechanisms.1 = PLAIN\nauth_mechanisms.2 = ANONYMOUS\ndefault_user = ann\ndefault_pass = p\n";
    let both = "anonymous_login_user = ann\nanonymous_login_pass = p";
    for (more, environment, is_offered) in [
        ("", &[][..], Some(false)),
        ("anonymous_login_user = none", &[], Some(false)),
        ("anonymous_login_user = ann", &[], Some(false)),
        (both, &[], Some(true)),
        (both, &[("RABBITMQ_DEFAULT_PASS", "other")], Some(false)),
        (both, &[("RABBITMQ_DEFAULT_USER", "bob")], None),
    ] {
        let loaded = load_with(&format!("{listed}{more}"), environment).ok();
        let found = loaded.map(|loaded| loaded.config.amqp.mechanisms.contains(&Mechanism::Anonymous));
        assert_eq!(found, is_offered, "{more} {environment:?}");
    }
}

#[test]
fn streams_are_no_more_open_than_amqp_unless_they_are_enabled() {
    let tls_only = "listeners.tcp = none\nlisteners.ssl.1 = 5671\nssl_options.certfile = c\nssl_options.keyfile = k";
    for text in [tls_only, "listeners.tcp.1 = 127.0.0.1:5672"] {
        assert!(config(text).stream.bind.is_loopback());
        let enabled = load_with(text, &[("RABBITMQ_ENABLED_PLUGINS", "rabbitmq_stream")]).unwrap();
        assert!(enabled.config.stream.bind.is_unspecified());
    }
}

#[test]
fn no_key_that_protects_is_passed_over() {
    let https = "management.listener.ssl = true\nssl_options.certfile = c\nssl_options.keyfile = k";
    assert_eq!(config(https).management.port, None);
    assert!(errors("auth_oauth2.require_exp = true")[0].contains("without an end"));
    let text = "cluster_formation.dns.hostname = nodes.example\ndistribution.listener.interface = 10.0.0.1";
    let cluster = load_with(text, &[("RABBITMQ_ERLANG_COOKIE", "crumbs")]).unwrap().config.cluster;
    assert_eq!(cluster.listen, ["10.0.0.1:25672".parse().unwrap()]);
}

#[test]
fn no_file_is_passed_over() {
    let directory = Directory::new();
    let conf = directory.file("etc/rabbitmq/rabbitmq.conf", "default_user = ann\n");
    directory.file("etc/rabbitmq/broker.toml", "[amqp]\nport = 7\n");
    let config = usual(&directory, &[]).unwrap().config;
    assert_eq!((&*config.defaults.user, config.amqp.port), ("ann", Some(7)));
    // What Docker mounts for a file that is not there.
    std::fs::remove_file(&conf).and_then(|()| std::fs::create_dir(&conf)).unwrap();
    assert!(usual(&directory, &[]).unwrap_err()[0].contains("cannot read DIR/etc/rabbitmq/rabbitmq.conf"));
}
