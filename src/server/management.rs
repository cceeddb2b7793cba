//! The management API: what it is made of, and the tasks that take samples and send dead letters back.

use std::sync::Arc;

use fancy_regex::Regex;
use tokio::sync::watch;

use crate::broker::Broker;
use crate::config::{Config, LogonType};
use crate::management::attention::Attention;
use crate::management::history::History;
use crate::management::prometheus::Scrapes;
use crate::management::redrives::{self, Redrives};
use crate::management::streams::Streams;
use crate::management::{
    Bodies, Browsers, Logins, Looks, Management, ManagementSettings, Node, PasswordRules, Sampler, ServiceTurns,
    TokenLogin, Turns,
};
use crate::model::ids::Timestamp;

use super::Shared;
use super::charts::Charts;
use super::clock::Clock;
use super::cluster::Cluster;
use super::process::Process;
use super::settings::{millis, sample_interval_ms};

/// What the API is made of.
pub(super) async fn open(
    shared: &Shared,
    config: &Config,
    process: &Arc<Process>,
    charts: &Arc<Charts>,
) -> Arc<Management> {
    let charts = Arc::clone(charts);
    let history = tokio::task::spawn_blocking(move || Arc::clone(charts.history())).await;
    Arc::new(make(
        Arc::clone(&shared.broker),
        config,
        Arc::clone(process) as _,
        history.expect("a panic ends the process"),
    ))
}

pub(super) fn make(broker: Arc<Broker>, config: &Config, node: Arc<dyn Node>, history: Arc<History>) -> Management {
    Management {
        broker,
        settings: ManagementSettings {
            product: config.compatibility.product.clone(),
            version: config.compatibility.version.clone(),
            cluster_name: config.cluster_name(),
            node_name: config.node_name(),
            cluster_size: config.cluster.size as usize,
            messages_max: usize::try_from((super::settings::watermark(config) / 32).clamp(2 << 20, 64 << 20))
                .unwrap_or(usize::MAX),
            body_max: usize::try_from(config.management.max_body_size).unwrap_or(usize::MAX),
            partitions_max: config.stream.super_stream_partitions_max as usize,
            default_queue_type: config.queues.default_type.name(),
            consumer_timeout_ms: config.queues.consumer_timeout.map(millis),
            disable_replica_operations: config.management.disable_replica_operations,
            metrics_per_object: config.prometheus.return_per_object_metrics,
            passwords: password_rules(config),
            browsers: Browsers {
                allowed_origins: config.management.cors_allow_origins.clone(),
                max_age: config.management.cors_max_age,
                transport_security: config.management.hsts.clone(),
            },
            logins: logins(config),
        },
        node,
        history,
        scrapes: Scrapes::default(),
        attention: Attention::default(),
        streams: Streams::default(),
        redrives: Redrives::default(),
        looks: Looks::default(),
        bodies: Bodies::default(),
        turns: Turns::default(),
        service_turns: ServiceTurns::default(),
        leaderless: None,
    }
}

/// How people may log in to the page.
fn logins(config: &Config) -> Logins {
    let with_token = config.logins().into_iter().map(|login| TokenLogin {
        resource_server: login.resource_server,
        label: login.label,
        begins_at_portal: login.logon_type == LogonType::IdpInitiated,
        client_id: login.client_id,
        client_secret: login.client_secret.map(|secret| secret.expose().to_owned()),
        provider_url: login.provider_url,
        metadata_url: login.metadata_url,
        scopes: login.scopes,
        authorization_params: login.authorization_params,
        token_params: login.token_params,
    });
    Logins { with_password: !config.management.oauth_disable_basic_auth, with_token: with_token.collect() }
}

pub(super) fn password_rules(config: &Config) -> PasswordRules {
    let pattern = Some(&config.auth.password_pattern).filter(|text| !text.is_empty());
    PasswordRules {
        min_length: config.auth.password_min_length as usize,
        // The configuration has none that is not one.
        pattern: pattern.and_then(|text| Regex::new(text).ok()),
    }
}

/// Starts its tasks, in the runtime given.
pub(super) fn start(
    shared: &Shared,
    (management, cluster): (&Arc<Management>, Option<&Arc<Cluster>>),
    config: &Config,
    stopped: &watch::Receiver<bool>,
    runtime: &tokio::runtime::Handle,
) {
    let _context = runtime.enter();
    management.recover_redrives();
    // A stop does not cut its step short: it begins none once the broker winds down.
    shared.tasks.spawn(redrives::drive(Arc::clone(management)));
    shared.tasks.spawn(take_samples(
        Arc::clone(management),
        cluster.cloned(),
        (shared.clock, sample_interval_ms(config)),
        stopped.clone(),
    ));
}

/// Looks at all numbers again and again. The `cluster` tells its other nodes of them.
async fn take_samples(
    management: Arc<Management>,
    cluster: Option<Arc<Cluster>>,
    (clock, interval_ms): (Clock, u64),
    mut stopped: watch::Receiver<bool>,
) {
    let mut sampler = Sampler::new(&management);
    let mut due = clock.now();
    loop {
        tokio::select! {
            () = tokio::time::sleep_until(clock.instant(due)) => {}
            _ = stopped.changed() => return,
        }
        let cluster = cluster.clone();
        let sampled = tokio::task::spawn_blocking(move || {
            let round = sampler.sample();
            cluster.inspect(|cluster| cluster.share_samples(round));
            sampler
        });
        sampler = match sampled.await {
            Ok(sampler) => sampler,
            Err(error) => {
                tracing::error!(%error, "samples for rates and charts are taken no more");
                return;
            }
        };
        due = next_round(clock.now(), interval_ms);
    }
}

/// Half way between the moments that charts ask for. Near one of them, a round would come before it and behind it by turns.
fn next_round(now: Timestamp, interval_ms: u64) -> Timestamp {
    Timestamp((now.0 + interval_ms / 2 + 1).next_multiple_of(interval_ms) - interval_ms / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_lie_between_the_moments_of_charts_however_late_one_was() {
        let next = |now_ms| next_round(Timestamp(now_ms), 5_000).0;
        assert_eq!([10_000, 12_499, 12_500, 14_999].map(next), [12_500, 12_500, 17_500, 17_500]);
    }

    #[test]
    fn a_minute_has_a_whole_number_of_them() {
        let mut config = Config::default();
        let intervals = [1_200, 5_000, 7_000, 45_000, 60_000].map(|ms| {
            config.management.sample_interval = std::time::Duration::from_millis(ms);
            sample_interval_ms(&config)
        });
        assert_eq!(intervals, [1_000, 5_000, 6_000, 30_000, 60_000]);
    }
}
