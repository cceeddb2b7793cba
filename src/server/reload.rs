//! The configuration read again while the broker runs, on SIGHUP or when the API is asked: what can change does, and what needs
//! a restart is named. A configuration with a mistake changes nothing.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::task::spawn_blocking;

use crate::config::{Config, Loaded, machine_memory};
use crate::logging::Logging;
use crate::management::Reloaded;

use super::process::Process;
use super::tls::Certificates;
use super::{ServerError, Shared, alarms, settings, signals};

/// Held while the sources are read, or an earlier reading could undo a later one. The configuration is not locked meanwhile: files may take
/// their time, and the beats of a node need it.
static READING: Mutex<()> = Mutex::new(());

/// Takes one key's value over.
type Take = fn(&mut Config, &Config);

macro_rules! keys {
    ($($section:ident . $key:ident),* $(,)?) => {
        &[$( (
            concat!(stringify!($section), ".", stringify!($key)),
            |now, new| now.$section.$key.clone_from(&new.$section.$key),
        ), )*]
    };
}

/// The keys that can change, which then hold for connections, virtual hosts and so on that are new.
static KEYS: &[(&str, Take)] = keys![
    cluster.balance_after,
    cluster.bridge_after,
    cluster.read_in_minority,
    cluster.replace_voter_after,
    amqp.heartbeat,
    amqp.frame_max,
    amqp.channel_max,
    amqp.max_message_size,
    amqp.handshake_timeout,
    amqp.consumers_per_channel_max,
    amqp.default_consumer_prefetch,
    amqp.server_properties,
    memory.high_watermark,
    storage.disk_free_limit,
    limits.connections_per_user,
    limits.channels_per_node,
    limits.channels_per_user,
    limits.queues,
    limits.queues_per_vhost,
    limits.exchanges,
    limits.exchanges_per_vhost,
    memory.definitions_limit,
    memory.consumers_limit,
    memory.channels_limit,
    limits.vhosts,
    defaults.operator_policies,
    defaults.vhost_limits,
    defaults.users,
    compatibility.global_qos,
    log.level,
    log.levels,
    shutdown.timeout,
];

/// Takes over what can change of a configuration. What that was, and what of the rest differs.
fn merge(now: &Loaded, new: &Loaded) -> (Config, Reloaded) {
    let mut merged = now.config.clone();
    let mut reloaded = Reloaded::default();
    for key in now.differences(new) {
        match KEYS.iter().find(|(name, _)| *name == key) {
            Some((_, take)) => {
                take(&mut merged, &new.config);
                reloaded.changed.push(key);
            }
            None => reloaded.needs_restart.push(key),
        }
    }
    (merged, reloaded)
}

/// Whether what is logged has changed. That ends what `set_log_level` has said.
pub(super) fn has_log_levels(reloaded: &Reloaded) -> bool {
    reloaded.changed.iter().any(|key| matches!(*key, "log.level" | "log.levels"))
}

/// Has the certificates read behind the configuration, whatever came of that: one that was renewed is not to wait for another key's mistake.
pub(super) fn with_certificates(
    reloaded: Result<Reloaded, String>,
    certificates: &Certificates,
) -> Result<Reloaded, String> {
    let unusable = certificates.read_again();
    reloaded.map(|reloaded| Reloaded { unusable, ..reloaded })
}

/// Reads the sources of the configuration again, and has the broker do what they say.
///
/// # Errors
/// All that is wrong with them; then nothing has changed.
pub(super) fn reload(shared: &Shared, process: &Process) -> Result<Reloaded, String> {
    let (loaded, reloaded) = read_again(&process.loaded, &process.logging, || Ok(()))?;
    process.adjustments.lock().note_reload(&reloaded, &loaded);
    let merged = &loaded.config;
    let settings = settings::broker(merged).map_err(|error| ServerError::Random(error).to_string())?;
    let has = |section: &str| reloaded.changed.iter().any(|key| key.starts_with(section));
    if has("memory.high_watermark")
        && let Some(total) = machine_memory()
    {
        alarms::set_memory_limit(shared, merged.memory.high_watermark.bytes(total));
    }
    if has("storage.disk_free_limit") {
        let limit = merged.storage.disk_free_limit.bytes(machine_memory().unwrap_or(0));
        alarms::set_disk_limit(shared, limit, &merged.node.data_dir);
    }
    shared.broker.set_limits(settings.limits);
    shared.broker.set_vhost_defaults(settings.vhost_defaults);
    shared.amqp.store(Arc::new(settings::amqp(merged)));
    Ok(reloaded)
}

/// Reads the sources of the configuration again, and takes over what can change. It is locked until the caller has put that in force.
///
/// # Errors
/// All that is wrong with them, or what `is_in_time` says once they are read. That is logged, and nothing has changed.
pub(super) fn read_again<'a>(
    loaded: &'a Mutex<Loaded>,
    logging: &Logging,
    is_in_time: impl FnOnce() -> Result<(), String>,
) -> Result<(MutexGuard<'a, Loaded>, Reloaded), String> {
    let _alone = READING.lock();
    let sources = loaded.lock().sources.clone();
    let take = |new| {
        let mut loaded = loaded.lock();
        is_in_time()?;
        take_over(&mut loaded, new, logging).map(|reloaded| (loaded, reloaded))
    };
    Config::load(&sources)
        .map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
        .and_then(take)
        .inspect_err(|error| tracing::error!(error, "the configuration cannot be used and stays as it is"))
}

fn take_over(loaded: &mut Loaded, new: Loaded, logging: &Logging) -> Result<Reloaded, String> {
    let (merged, reloaded) = merge(loaded, &new);
    if has_log_levels(&reloaded) {
        logging.configure_levels(&merged.log)?;
    }
    loaded.config = merged;
    loaded.written.take_over(&reloaded.changed, &new.written);
    if reloaded.needs_restart.is_empty() {
        loaded.origins = new.origins;
    } else {
        loaded.origins.take_over(&reloaded.changed, new.origins);
    }
    for key in &reloaded.changed {
        tracing::info!(key, "configuration read again: changed");
    }
    for key in &reloaded.needs_restart {
        tracing::warn!(key, "configuration read again: this key has another value, which needs a restart");
    }
    if reloaded == Reloaded::default() {
        tracing::info!("configuration read again: nothing has changed");
    }
    // What was said before need not be said again.
    for warning in new.warnings.iter().filter(|warning| !loaded.warnings.contains(warning)) {
        tracing::warn!("{warning}");
    }
    loaded.warnings = new.warnings;
    Ok(reloaded)
}

/// Reloads on SIGHUP, for as long as the broker runs.
pub(super) fn watch(shared: &Arc<Shared>, process: &Arc<Process>) {
    let (tasks, shared, process) = (&shared.tasks, Arc::clone(shared), Arc::clone(process));
    tasks.spawn(async move {
        loop {
            signals::hangup().await;
            let (shared, process) = (Arc::clone(&shared), Arc::clone(&process));
            let read = move || {
                // The log tells what has come of it.
                let _ = reload(&shared, &process);
                process.tls.read_again();
            };
            if let Err(error) = spawn_blocking(read).await {
                tracing::error!(%error, "SIGHUP: the configuration was not read");
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Flag, Sources};

    fn loaded(values: &[(&str, &str)]) -> Loaded {
        let flag = |(key, value): &(&str, &str)| Flag {
            flag: format!("--set {key}"),
            key: (*key).to_owned(),
            value: (*value).to_owned(),
        };
        let flags = values.iter().map(flag).collect();
        Config::load(&Sources { flags, ..Sources::default() }).expect("it can be used")
    }

    #[test]
    fn what_can_change_is_taken_over_and_the_rest_named() {
        let now = loaded(&[("defaults.password", "old")]);
        let new =
            loaded(&[("defaults.password", "new"), ("limits.vhosts", "7"), ("amqp.port", "1"), ("log.level", "debug")]);
        let (merged, reloaded) = merge(&now, &new);
        assert_eq!(reloaded.changed, ["limits.vhosts", "log.level"]);
        assert_eq!(reloaded.needs_restart, ["amqp.port", "defaults.password"]);
        assert_eq!((merged.limits.vhosts, merged.amqp.port), (Some(7), now.config.amqp.port));
        assert_eq!(merge(&now, &now).1, Reloaded::default());
    }

    #[test]
    fn every_key_that_can_change_is_a_key() {
        let known: Vec<String> = loaded(&[]).values().map(|(key, ..)| key.to_owned()).collect();
        for (key, _) in KEYS {
            assert!(known.iter().any(|known| known == key), "{key}");
        }
    }
}
