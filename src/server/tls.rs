//! TLS for all listeners: one set of certificates, read from files at the start and again whenever they change.
//!
//! AMQP connections drive their handshake themselves (`opening.rs`, `stream.rs`), with [`Tls::amqp`]; servers that bring
//! their own loop accept through an [`Acceptor`]. Either way a new connection has the certificates of that moment.

mod certificate;
mod files;
mod names;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::{ServerConfig, ServerConnection};
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::config::{self, Config, LoginFrom, TlsVerify};
use crate::model::names::UserName;
use crate::model::tls::{ServerCertificate, TlsFacts};

use super::key_files::{self, Reading};
use super::stream::known_mistake;

pub(super) use files::{Fingerprint, TlsError, read_for_nodes};

/// Bytes of a connection that show whether it speaks something else than TLS.
const FIRST_BYTES: usize = 16;

/// The certificates in use, and how they are to be read again.
pub(super) struct Tls {
    settings: config::Tls,
    /// The section of the configuration that has the keys of the first certificate.
    section: &'static str,
    current: ArcSwap<Current>,
    handshakes: Handshakes,
    /// Files that were tried last and could not be used: that is told once, not every few seconds. Held while they are read.
    refused: Mutex<Option<Fingerprint>>,
}

/// The certificates of each protocol. Where a protocol has none of its own, it shares those of `[tls]`.
#[derive(Clone)]
pub(super) struct Certificates {
    pub(super) amqp: Option<Arc<Tls>>,
    pub(super) management: Option<Arc<Tls>>,
    pub(super) prometheus: Option<Arc<Tls>>,
}

impl Certificates {
    /// # Errors
    /// As [`Tls::open`].
    pub(super) fn open(config: &Config) -> Result<Self, TlsError> {
        let amqp = Tls::open(&config.tls, "tls")?;
        let own = |settings: &config::Tls, section| {
            if *settings == config.tls { Ok(amqp.clone()) } else { Tls::open(settings, section) }
        };
        let management = own(&config.management_tls(), "management")?;
        let prometheus = own(&config.prometheus_tls(), "prometheus")?;
        Ok(Self { amqp, management, prometheus })
    }

    /// All that [`Self::open`] would stop at.
    pub(super) fn check(config: &Config) -> Vec<TlsError> {
        let mut errors = files::check(&config.tls, "tls");
        for (settings, section) in [(config.management_tls(), "management"), (config.prometheus_tls(), "prometheus")] {
            if settings != config.tls {
                errors.extend(files::check(&settings, section));
            }
        }
        errors
    }

    /// Reads the files again, which waits for the disk. What is wrong with those that stay as they were; the log has that as well.
    pub(super) fn read_again(&self) -> Vec<String> {
        self.all().iter().filter_map(|tls| tls.renew()).map(|error| error.to_string()).collect()
    }

    /// Each of them once.
    pub(super) fn all(&self) -> Vec<Arc<Tls>> {
        let mut all: Vec<Arc<Tls>> = Vec::new();
        for tls in [&self.amqp, &self.management, &self.prometheus].into_iter().flatten() {
            if !all.iter().any(|other| Arc::ptr_eq(other, tls)) {
                all.push(Arc::clone(tls));
            }
        }
        all
    }
}

/// What one reading of the files gave.
struct Current {
    amqp: Arc<ServerConfig>,
    https: Arc<ServerConfig>,
    certificates: Vec<ServerCertificate>,
    fingerprint: Fingerprint,
}

/// Handshakes since the start.
#[derive(Debug, Default)]
pub(super) struct Handshakes {
    pub(super) finished: AtomicU64,
    pub(super) failed: AtomicU64,
}

impl Tls {
    /// Reads the files; None if no certificate is configured. `section` has the keys of the first one.
    ///
    /// # Errors
    /// When one of them cannot be used: which, and what is wrong with it.
    pub(super) fn open(settings: &config::Tls, section: &'static str) -> Result<Option<Arc<Self>>, TlsError> {
        if !settings.is_configured() {
            return Ok(None);
        }
        let current = Current::read(settings, section, Reading::First)?;
        Ok(Some(Arc::new(Self {
            settings: settings.clone(),
            section,
            current: ArcSwap::from_pointee(current),
            handshakes: Handshakes::default(),
            refused: Mutex::default(),
        })))
    }

    /// For an AMQP connection that begins now: clients are asked for a certificate, if so configured.
    pub(super) fn amqp(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.load().amqp)
    }

    /// For an HTTP connection that begins now: clients are not asked for a certificate.
    pub(super) fn https(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.load().https)
    }

    /// The certificates of the moment, to tell which of them end soon.
    pub(super) fn certificates(&self) -> Vec<ServerCertificate> {
        self.current.load().certificates.clone()
    }

    pub(super) fn handshakes(&self) -> &Handshakes {
        &self.handshakes
    }

    /// Reads the files anew, and logs what came of it. Connections that exist keep what they have. Why nothing has changed, if so.
    fn renew(&self) -> Option<TlsError> {
        let mut refused = self.refused.lock();
        let found = Fingerprint::of(&self.settings);
        match Current::read(&self.settings, self.section, Reading::Again) {
            Ok(current) => {
                self.current.store(Arc::new(current));
                *refused = None;
                tracing::info!("TLS files read again: new connections use them");
                None
            }
            Err(error) => {
                *refused = Some(found);
                tracing::error!(%error, "TLS files cannot be used: the certificates in use stay");
                Some(error)
            }
        }
    }

    /// What is known of a connection after its handshake.
    pub(super) fn facts(&self, connection: &ServerConnection) -> TlsFacts {
        certificate::facts(connection)
    }

    /// The user that the connection's certificate stands for, or why there is none. None where clients are not asked for
    /// certificates: nothing would have been checked.
    pub(super) fn external_login(&self, facts: &TlsFacts) -> Option<Result<UserName, String>> {
        if self.settings.verify != TlsVerify::Peer {
            return None;
        }
        let Some(peer) = &facts.peer else {
            return Some(Err("connection peer presented no TLS (x.509) certificate".to_owned()));
        };
        let name = match self.settings.login_from {
            LoginFrom::DistinguishedName => Some(peer.subject.clone()),
            // Several are rare; joined so as not to choose one of them.
            LoginFrom::CommonName => Some(peer.common_names.join(",")),
            LoginFrom::AlternativeName => {
                let index = usize::from(self.settings.login_san_index);
                certificate::alternative_name(peer, self.settings.login_san_type, index)
            }
        };
        let name = name.filter(|name| !name.is_empty()).map(|name| UserName::new(&name));
        Some(name.ok_or_else(|| format!("no {} found in the client certificate", self.settings.login_from.name())))
    }

    /// Whether the files are neither those in use nor those that were refused.
    fn has_changed(&self) -> bool {
        let found = Fingerprint::of(&self.settings);
        found != self.current.load().fingerprint && self.refused.lock().as_ref() != Some(&found)
    }
}

impl Current {
    fn read(settings: &config::Tls, section: &str, reading: Reading) -> Result<Self, TlsError> {
        // Taken before the files are read: a change in between is seen the next time.
        let fingerprint = Fingerprint::of(settings);
        let files::ServerConfigs { amqp, https, certificates } =
            key_files::load(section, reading, |read| files::read(settings, section, read))?;
        Ok(Self { amqp, https, certificates, fingerprint })
    }
}

/// Looks after changed files, for as long as the broker runs.
pub(super) fn watch(certificates: &Certificates) {
    for tls in certificates.all() {
        let Some(interval) = tls.settings.reload_interval else { continue };
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(interval).await;
                let tls = Arc::clone(&tls);
                // It fails only when the runtime ends.
                let _ = spawn_blocking(move || tls.has_changed().then(|| tls.renew())).await;
            }
        });
    }
}

/// Accepts TLS for servers that read and write a stream: HTTPS.
#[derive(Clone)]
pub(super) struct Acceptor {
    tls: Arc<Tls>,
}

impl Acceptor {
    pub(super) fn new(tls: &Arc<Tls>) -> Self {
        Self { tls: Arc::clone(tls) }
    }

    /// The handshake, with the certificates of this moment. Failures are counted and logged.
    ///
    /// # Errors
    /// When it fails or takes longer than `tls.handshake_timeout`.
    pub(super) async fn accept(&self, socket: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let peer = socket.peer_addr()?;
        let limit = self.tls.settings.handshake_timeout;
        let outcome = tokio::time::timeout(limit, self.negotiate(socket)).await;
        let outcome = outcome.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, overdue(limit))));
        match &outcome {
            Ok(_) => self.tls.handshakes.finished.fetch_add(1, Ordering::Relaxed),
            Err(error) => {
                tracing::info!(%peer, reason = %error, "TLS handshake failed");
                self.tls.handshakes.failed.fetch_add(1, Ordering::Relaxed)
            }
        };
        outcome
    }

    async fn negotiate(&self, socket: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let mut first = [0; FIRST_BYTES];
        let length = socket.peek(&mut first).await?;
        let accepted = TlsAcceptor::from(self.tls.https()).accept(socket).await;
        accepted.map_err(|error| {
            let refusal = || error.get_ref().and_then(|error| error.downcast_ref().map(explained));
            let reason = known_mistake(&first[..length]).map(|mistake| mistake.to_string()).or_else(refusal);
            reason.map_or(error, |reason| io::Error::new(io::ErrorKind::InvalidData, reason))
        })
    }
}

/// What rustls says of a certificate or a handshake; in other words where its own do not say what to do.
pub(super) fn explained(error: &rustls::Error) -> String {
    let text = error.to_string();
    if text.contains("UnsupportedCertVersion") {
        "the certificate is X.509 version 1: make one of version 3 (openssl x509 -req does, with -extfile)".to_owned()
    } else {
        text
    }
}

/// What is said of a handshake that takes too long.
pub(super) fn overdue(limit: Duration) -> String {
    format!("not finished within {} ms", limit.as_millis())
}
