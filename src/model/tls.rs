//! What is known of a connection's encryption, for listings and for logins by certificate.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

/// A TLS connection after its handshake. The names are those that RabbitMQ's listings have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsFacts {
    /// `tlsv1.2` or `tlsv1.3`.
    pub version: Cow<'static, str>,
    /// `any` for TLS 1.3, where it is no part of the cipher suite.
    pub key_exchange: Cow<'static, str>,
    pub cipher: Cow<'static, str>,
    pub hash: Cow<'static, str>,
    /// The client's certificate, which was checked; None without one.
    pub peer: Option<PeerCertificate>,
}

/// A certificate that the broker serves with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerCertificate {
    pub file: String,
    pub subject: String,
    /// When the first of its file ends, which may be one that vouches for it; seconds since 1970.
    pub valid_until: i64,
}

/// What a certificate says.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerCertificate {
    /// By RFC 4514, the last part first: `CN=client,O=Org`.
    pub subject: String,
    pub issuer: String,
    /// `2026-01-31T00:00:00Z - 2027-01-31T00:00:00Z`.
    pub validity: String,
    /// Hexadecimal digits.
    pub serial_number: String,
    pub common_names: Vec<String>,
    /// In the order of the certificate.
    pub alternative_names: Vec<AlternativeName>,
}

/// Another name of a certificate's subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlternativeName {
    Dns(String),
    /// As text.
    Ip(String),
    Email(String),
    Uri(String),
    /// The value of an otherName of any type.
    Other(String),
}
