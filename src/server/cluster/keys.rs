//! Encryption between nodes: whoever knows cluster.secret has the key that follows from it, and shows it. Nobody else gets as far
//! as a first word, and nobody needs to make certificates. Who has some uses those instead.

use std::num::NonZeroU32;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use aws_lc_rs::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    AlwaysResolvesClientRawPublicKeys, ResolvesClientCert, verify_server_cert_signed_by_trust_anchor,
};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    PeerIncompatible, RootCertStore, ServerConfig, SignatureScheme,
};

use crate::config;
use crate::model::tls::ServerCertificate;

use super::super::key_files::{self, KeyFiles, Reading};
use super::super::stream::Stream;
use super::super::tls::{self, Fingerprint};
use super::Cluster;
use super::hello::HelloError;

/// Between two looks at the files of certificates.
const RENEWAL: Duration = Duration::from_secs(2);
/// Before the same files are tried again: there may have been no descriptor for them, or their time had not begun.
const RETRY: Duration = Duration::from_secs(60);
/// So long before the end of its certificate a node gives the lead away: its own clients need it to reach the next leader.
const ENDING: Duration = Duration::from_secs(60);
/// Whoever connects sees what was made of the secret, and may try others: each attempt costs a tenth of a second.
const ROUNDS: NonZeroU32 = NonZeroU32::new(200_000).expect("it is more than 0");
const SALT: &[u8] = b"warren: the key of a cluster";
/// What comes before the 32 bytes of an Ed25519 key (RFC 8410).
const KEY_HEADER: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// What connections between nodes are opened and accepted with.
pub(super) struct Keys {
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
    /// None where there is a secret instead.
    pub(super) certificate: Option<ServerCertificate>,
    /// That with those behind it, as they are shown.
    chain: Vec<CertificateDer<'static>>,
    verifier: Arc<NodeVerifier>,
}

/// What a certificate has to be. One that would shut the node out does not take the place of one that does not.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Demand {
    Readable,
    /// By this node's own authorities, now.
    Accepted,
}

impl Keys {
    /// Takes its time. Who knows the `accepted` secret is a node as well.
    ///
    /// # Errors
    ///
    /// When the library cannot do what it should.
    pub(super) fn new(secret: &[u8], accepted: Option<&[u8]>) -> Result<Self, Error> {
        let (key, public) = derive(secret)?;
        let accepted = accepted.map(derive).transpose()?.map(|(_, public)| public);
        let shown = Arc::new(CertifiedKey::new(vec![CertificateDer::from(public.to_vec())], key));
        let client = Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&shown)));
        let trust = Trust::Keys(accepted.into_iter().chain([public]).collect());
        Self::with(trust, client, Arc::new(AlwaysResolvesServerRawPublicKeys::new(shown)))
    }

    /// Those that the process begins with.
    pub(super) async fn first(settings: &config::Cluster) -> Result<Self, String> {
        match Self::of(settings, Reading::First, Demand::Accepted).await {
            // The others may have another ca_file.
            Err(_) => Self::of(settings, Reading::First, Demand::Readable).await,
            keys => keys,
        }
    }

    /// From the secret, or from the files.
    async fn of(settings: &config::Cluster, reading: Reading, demand: Demand) -> Result<Self, String> {
        let settings = settings.clone();
        let make = move |files: &mut KeyFiles| {
            let keys = Self::read(&settings, files)?;
            match keys.fault().filter(|_| demand == Demand::Accepted) {
                Some(error) => Err(unfit(&error)),
                None => Ok(keys),
            }
        };
        let read = move || key_files::load("cluster", reading, make);
        tokio::task::spawn_blocking(read).await.map_err(|error| error.to_string())?
    }

    fn read(settings: &config::Cluster, files: &mut KeyFiles) -> Result<Self, String> {
        let keys = match tls::read_for_nodes(settings, files).map_err(|error| error.to_string())? {
            Some((shown, said, authorities)) => {
                let (chain, shown) = (shown.cert.clone(), Arc::new(SingleCertAndKey::from(shown)));
                Self::with(Trust::Authorities(authorities), Arc::clone(&shown) as _, shown).map(|keys| Self {
                    certificate: Some(said),
                    chain,
                    ..keys
                })
            }
            None => {
                let [secret, accepted] =
                    [&settings.secret, &settings.accepted_secret].map(|it| Some(it.as_ref()?.expose().as_bytes()));
                Self::new(secret.expect("one of them is set"), accepted)
            }
        };
        keys.map_err(|error| error.to_string())
    }

    /// Why this node would not let itself in now.
    pub(super) fn fault(&self) -> Option<Error> {
        self.fault_in(Duration::ZERO)
    }

    fn fault_in(&self, time: Duration) -> Option<Error> {
        let (own, others) = self.chain.split_first()?;
        let then = UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs()) + time);
        self.verifier.check(own, others, then).err()
    }

    /// Whether its certificate, or one behind that, is about to end or has. No node that starts would reach it.
    pub(super) fn is_ending(&self) -> bool {
        use CertificateError::{Expired, ExpiredContext};
        matches!(self.fault_in(ENDING), Some(Error::InvalidCertificate(Expired | ExpiredContext { .. })))
    }

    fn with(
        trust: Trust,
        client: Arc<dyn ResolvesClientCert>,
        server: Arc<dyn ResolvesServerCert>,
    ) -> Result<Self, Error> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = Arc::new(NodeVerifier { trust, algorithms: provider.signature_verification_algorithms });
        let client = ClientConfig::builder_with_provider(Arc::<CryptoProvider>::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&verifier) as _)
            .with_client_cert_resolver(client);
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::clone(&verifier) as _)
            .with_cert_resolver(server);
        // Nodes connect once, and stay.
        server.send_tls13_tickets = 0;
        Ok(Self { client: Arc::new(client), server: Arc::new(server), certificate: None, chain: Vec::new(), verifier })
    }

    /// What it means that a handshake has failed.
    pub(super) fn refusal(&self, error: &Error) -> HelloError {
        // As the side that accepts finds it, and as the other one is told.
        let is_other_kind = matches!(
            error,
            Error::PeerIncompatible(PeerIncompatible::IncorrectCertificateTypeExtension)
                | Error::AlertReceived(AlertDescription::HandshakeFailure)
        );
        match self.verifier.trust {
            Trust::Keys(_) if is_other_kind => HelloError::OtherKind { ours: "secret", theirs: "certificate_file" },
            Trust::Authorities(_) if is_other_kind => {
                HelloError::OtherKind { ours: "certificate_file", theirs: "secret" }
            }
            _ if !matches!(error, Error::InvalidCertificate(_) | Error::AlertReceived(_)) => {
                HelloError::Foreign(error.to_string())
            }
            Trust::Keys(_) => HelloError::Secret,
            Trust::Authorities(_) => HelloError::Certificate(timeless(error)),
        }
    }
}

/// What the other end of a connection has shown. The connection outlasts the end of that certificate, but not the trust in its authority.
pub(super) struct Shown {
    chain: Vec<CertificateDer<'static>>,
    at: UnixTime,
    /// The keys by which it was found good last.
    good_by: Weak<Keys>,
}

impl Shown {
    /// Right after the handshake.
    pub(super) fn new(chain: Option<&[CertificateDer<'static>]>) -> Self {
        Self { chain: chain.unwrap_or_default().to_vec(), at: UnixTime::now(), good_by: Weak::new() }
    }

    pub(super) fn on(stream: &Stream) -> Self {
        Self::new(stream.peer_certificates())
    }

    /// Whether its authority has been taken out of `cluster.ca_file` since. It costs next to nothing while the files stay as they are.
    pub(super) fn is_disowned(&mut self, cluster: &Cluster) -> bool {
        let keys = cluster.keys.load();
        if self.good_by.as_ptr() == Arc::as_ptr(&keys) {
            return false;
        }
        let refuses = |(own, others)| keys.verifier.check(own, others, self.at).is_err();
        if self.chain.split_first().is_some_and(refuses) {
            return true;
        }
        self.good_by = Arc::downgrade(&keys);
        false
    }
}

/// Why a node with these files would not let itself in now, and so most likely no other node would.
pub(in crate::server) fn fault_of_certificate(settings: &config::Cluster) -> Option<String> {
    settings.certificate_file.as_ref()?;
    Keys::read(settings, &mut KeyFiles::default()).ok()?.fault().map(|error| unfit(&error))
}

fn unfit(error: &Error) -> String {
    format!("cluster.certificate_file does not do for cluster.ca_file: {error}")
}

/// The library's text without the present second in it: a reason is logged whenever it is another one.
fn timeless(error: &Error) -> String {
    use rustls::CertificateError::{ExpiredContext, NotValidYetContext};
    match error {
        Error::InvalidCertificate(ExpiredContext { .. }) => "invalid peer certificate: certificate expired".to_owned(),
        Error::InvalidCertificate(NotValidYetContext { .. }) => {
            "invalid peer certificate: certificate not valid yet".to_owned()
        }
        other => other.to_string(),
    }
}

/// The key that follows from a secret, and its public half.
fn derive(secret: &[u8]) -> Result<(Arc<dyn SigningKey>, SubjectPublicKeyInfoDer<'static>), Error> {
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    let mut key = KEY_HEADER.to_vec();
    key.resize(KEY_HEADER.len() + 32, 0);
    pbkdf2::derive(PBKDF2_HMAC_SHA256, ROUNDS, SALT, secret, &mut key[KEY_HEADER.len()..]);
    let key = provider.key_provider.load_private_key(PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key)))?;
    let public = key.public_key().ok_or_else(|| Error::General("a key has no public half".to_owned()))?.into_owned();
    Ok((key, public))
}

/// Reads certificates again when their files change: nodes connect to each other anew, also for each caller of HTTP.
pub(super) async fn renew(cluster: Arc<Cluster>, settings: config::Cluster) {
    // The start may have made do with what the process before had.
    let (mut known, mut failed_at) = (Fingerprint::for_nodes(&settings), Some(Instant::now()));
    loop {
        tokio::time::sleep(RENEWAL).await;
        let has_changed = std::mem::replace(&mut known, Fingerprint::for_nodes(&settings)) != known;
        if has_changed || failed_at.is_some_and(|at| at.elapsed() >= RETRY) {
            let demand = if cluster.keys.load().fault().is_none() { Demand::Accepted } else { Demand::Readable };
            let read = Keys::of(&settings, Reading::Again, demand).await;
            failed_at = read.is_err().then(Instant::now);
            match read {
                Ok(keys) => {
                    cluster.keys.store(Arc::new(keys));
                    cluster.links.doubt_certificates();
                }
                Err(error) => tracing::error!("{error}: the certificates in use stay"),
            }
        }
    }
}

/// Who is a node.
#[derive(Debug)]
enum Trust {
    /// Who has one of them.
    Keys(Vec<SubjectPublicKeyInfoDer<'static>>),
    /// Who has a server's certificate from one of them. Its name says nothing: nodes are found by addresses that change.
    Authorities(RootCertStore),
}

#[derive(Debug)]
struct NodeVerifier {
    trust: Trust,
    algorithms: WebPkiSupportedAlgorithms,
}

impl NodeVerifier {
    fn check(&self, shown: &CertificateDer<'_>, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        match &self.trust {
            Trust::Keys(all) if all.iter().any(|public| shown.as_ref() == public.as_ref()) => Ok(()),
            Trust::Keys(_) => Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)),
            Trust::Authorities(roots) => {
                verify_server_cert_signed_by_trust_anchor(&shown.try_into()?, roots, chain, now, self.algorithms.all)
            }
        }
    }

    fn check_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match &self.trust {
            Trust::Keys(all) => {
                let public = all
                    .iter()
                    .find(|public| shown.as_ref() == public.as_ref())
                    .ok_or(CertificateError::UnknownIssuer)?;
                verify_tls13_signature_with_raw_key(message, public, signature, &self.algorithms)
            }
            Trust::Authorities(_) => verify_tls13_signature(message, shown, signature, &self.algorithms),
        }
    }
}

const NOT_OFFERED: Error = Error::PeerIncompatible(PeerIncompatible::Tls12NotOffered);

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(shown, chain, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(NOT_OFFERED)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, shown, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }

    fn requires_raw_public_keys(&self) -> bool {
        matches!(self.trust, Trust::Keys(_))
    }
}

impl ClientCertVerifier for NodeVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(shown, chain, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(NOT_OFFERED)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, shown, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }

    fn requires_raw_public_keys(&self) -> bool {
        matches!(self.trust, Trust::Keys(_))
    }
}
