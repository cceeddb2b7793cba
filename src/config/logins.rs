//! Logins to the management page with OAuth 2: `management.oauth_resource_servers`, what comes of it together with the keys
//! beside it, and whether that is enough.

use std::collections::BTreeMap;

use super::Origins;
use super::kind::{Boolean, Kind, MASK, OneOf, Password, Secrets, Table, Text};
use super::origin::Problems;
use super::raw::Raw;
use super::schema::Config;
use super::types::{AuthBackend, FurtherResourceServer, LogonType, ResourceServerLogin, Secret};
use super::users::Fields;

/// What one resource server has of its own.
pub(crate) struct ResourceServerLoginTable;

const KEYS: [&str; 10] = [
    "label",
    "disabled",
    "oauth_client_id",
    "oauth_client_secret",
    "oauth_provider_url",
    "oauth_metadata_url",
    "oauth_scopes",
    "oauth_initiated_logon_type",
    "oauth_authorization_endpoint_params",
    "oauth_token_endpoint_params",
];
const TEXTS: Table<Text> = Table(Text::ANY);
const LOGON_TYPE: OneOf<LogonType> = OneOf::NEW;
/// Where a provider describes itself (OpenID Connect Discovery 1.0).
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

/// How people log in for one resource server, with everything in place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// The id in `[oauth2]`.
    pub resource_server: String,
    /// What the page calls it, where it has another name there.
    pub label: Option<String>,
    pub logon_type: LogonType,
    pub client_id: String,
    pub client_secret: Option<Secret>,
    pub provider_url: String,
    pub metadata_url: String,
    pub scopes: String,
    pub authorization_params: BTreeMap<String, String>,
    pub token_params: BTreeMap<String, String>,
}

/// What is sent to an endpoint of OAuth 2, by name. One of them may be the client's secret.
pub(crate) struct EndpointParameters;

impl Kind for EndpointParameters {
    type Value = BTreeMap<String, String>;

    fn read(&self, key: &str, raw: &Raw, problems: &mut Problems) -> Option<Self::Value> {
        TEXTS.read(key, raw, problems)
    }

    fn write(&self, value: &Self::Value, secrets: Secrets) -> String {
        let mut shown = value.clone();
        if let Some(secret) = shown.get_mut("client_secret").filter(|_| secrets == Secrets::Masked) {
            MASK.clone_into(secret);
        }
        TEXTS.write(&shown, secrets)
    }

    fn expects(&self) -> String {
        TEXTS.expects()
    }
}

impl Kind for ResourceServerLoginTable {
    type Value = ResourceServerLogin;

    fn read(&self, key: &str, raw: &Raw, problems: &mut Problems) -> Option<ResourceServerLogin> {
        let Some(fields) = Fields::of(key, raw, &KEYS, problems) else {
            self.refuse(key, raw, problems);
            return None;
        };
        // Each is read, for the mistakes in all of them, before one that failed spoils the whole.
        let mut text = |name| fields.optional(name, &Text::NAME, problems);
        let label = text("label");
        let [client_id, provider_url, metadata_url, scopes] =
            ["oauth_client_id", "oauth_provider_url", "oauth_metadata_url", "oauth_scopes"].map(&mut text);
        let disabled = fields.optional("disabled", &Boolean, problems);
        let client_secret = fields.optional("oauth_client_secret", &Password, problems);
        let logon_type = fields.optional("oauth_initiated_logon_type", &LOGON_TYPE, problems);
        let authorization = fields.optional("oauth_authorization_endpoint_params", &EndpointParameters, problems);
        let token = fields.optional("oauth_token_endpoint_params", &EndpointParameters, problems);
        Some(ResourceServerLogin {
            label: label?,
            disabled: disabled?,
            oauth_client_id: client_id?,
            oauth_client_secret: client_secret?,
            oauth_provider_url: provider_url?,
            oauth_metadata_url: metadata_url?,
            oauth_scopes: scopes?,
            oauth_initiated_logon_type: logon_type?,
            oauth_authorization_endpoint_params: authorization?,
            oauth_token_endpoint_params: token?,
        })
    }

    fn write(&self, value: &ResourceServerLogin, secrets: Secrets) -> String {
        let text = |name, value: &Option<String>| field(name, &Text::ANY, value.as_ref(), secrets);
        let fields = [
            text("label", &value.label),
            field("disabled", &Boolean, value.disabled.as_ref(), secrets),
            text("oauth_client_id", &value.oauth_client_id),
            field("oauth_client_secret", &Password, value.oauth_client_secret.as_ref(), secrets),
            text("oauth_provider_url", &value.oauth_provider_url),
            text("oauth_metadata_url", &value.oauth_metadata_url),
            text("oauth_scopes", &value.oauth_scopes),
            field("oauth_initiated_logon_type", &LOGON_TYPE, value.oauth_initiated_logon_type.as_ref(), secrets),
            field(
                "oauth_authorization_endpoint_params",
                &EndpointParameters,
                value.oauth_authorization_endpoint_params.as_ref(),
                secrets,
            ),
            field(
                "oauth_token_endpoint_params",
                &EndpointParameters,
                value.oauth_token_endpoint_params.as_ref(),
                secrets,
            ),
        ];
        let fields: Vec<String> = fields.into_iter().flatten().collect();
        if fields.is_empty() { "{}".to_owned() } else { format!("{{ {} }}", fields.join(", ")) }
    }

    fn expects(&self) -> String {
        format!("a table with any of {}", KEYS.join(", "))
    }
}

fn field<K: Kind>(name: &str, kind: &K, value: Option<&K::Value>, secrets: Secrets) -> Option<String> {
    value.map(|value| format!("{name} = {}", kind.write(value, secrets)))
}

impl Config {
    /// The resource servers for which people can log in to the management page with OAuth 2, the first one first. Those
    /// without a client or a provider are left out.
    #[must_use]
    pub fn logins(&self) -> Vec<Login> {
        if !self.management.oauth_enabled {
            return Vec::new();
        }
        let first = FurtherResourceServer::default();
        let id = &self.oauth2.resource_server_id;
        let first = (!id.is_empty()).then_some((id, &first));
        let servers = first.into_iter().chain(&self.oauth2.resource_servers);
        servers.filter_map(|(id, server)| self.login(id, server)).collect()
    }

    fn login(&self, id: &str, server: &FurtherResourceServer) -> Option<Login> {
        let (all, none) = (&self.management, ResourceServerLogin::default());
        let own = all.oauth_resource_servers.get(id).unwrap_or(&none);
        let text = |own: &Option<String>, all: &String| own.as_ref().unwrap_or(all).clone();
        let issuers = server.issuers.as_ref().unwrap_or(&self.oauth2.issuers);
        let provider_url = match text(&own.oauth_provider_url, &all.oauth_provider_url) {
            url if url.is_empty() => issuers.first()?.clone(),
            url => url,
        };
        let metadata_url = match (&own.oauth_metadata_url, &own.oauth_provider_url) {
            (Some(url), _) => url.clone(),
            // The description of another provider is not that of this one.
            (None, None) if !all.oauth_metadata_url.is_empty() => all.oauth_metadata_url.clone(),
            (None, _) => format!("{}{DISCOVERY_PATH}", provider_url.trim_end_matches('/')),
        };
        let logon_type = own.oauth_initiated_logon_type.unwrap_or(all.oauth_initiated_logon_type);
        let client_id = text(&own.oauth_client_id, &all.oauth_client_id);
        let params = |own: &Option<BTreeMap<_, _>>, all: &BTreeMap<_, _>| own.as_ref().unwrap_or(all).clone();
        let login = Login {
            resource_server: id.to_owned(),
            label: own.label.clone(),
            logon_type,
            client_id,
            client_secret: own.oauth_client_secret.clone().or_else(|| all.oauth_client_secret.clone()),
            provider_url,
            metadata_url,
            scopes: text(&own.oauth_scopes, &all.oauth_scopes),
            authorization_params: params(
                &own.oauth_authorization_endpoint_params,
                &all.oauth_authorization_endpoint_params,
            ),
            token_params: params(&own.oauth_token_endpoint_params, &all.oauth_token_endpoint_params),
        };
        let has_client = logon_type == LogonType::IdpInitiated || !login.client_id.is_empty();
        (has_client && own.disabled != Some(true)).then_some(login)
    }
}

/// What logins with OAuth 2 need, once they are on.
pub(crate) fn check(config: &Config, origins: &Origins, problems: &mut Problems) {
    let management = &config.management;
    let mut tell = |key: &str, message: &str| problems.value(&origins.of(key), key, message);
    for id in management.oauth_resource_servers.keys() {
        if *id != config.oauth2.resource_server_id && !config.oauth2.resource_servers.contains_key(id) {
            tell(&format!("management.oauth_resource_servers.{id}"), "[oauth2] has no such resource server");
        }
    }
    if !management.oauth_enabled {
        return;
    }
    let takes_tokens = |backend: &AuthBackend| backend.name().split('+').any(|one| one == "oauth2");
    if !config.auth.backends.iter().any(takes_tokens) {
        tell("management.oauth_enabled", "is true but auth.backends has no oauth2: no token would be accepted");
        return;
    }
    let logins = config.logins();
    for login in &logins {
        for (name, url) in [("oauth_provider_url", &login.provider_url), ("oauth_metadata_url", &login.metadata_url)] {
            if !url.starts_with("https://") && !url.starts_with("http://") {
                let key = match management.oauth_resource_servers.get(&login.resource_server) {
                    Some(_) => format!("management.oauth_resource_servers.{}", login.resource_server),
                    None => format!("management.{name}"),
                };
                return tell(&key, &format!("{url:?} begins with neither https:// nor http://"));
            }
        }
    }
    if logins.is_empty() && management.oauth_client_id.is_empty() {
        tell("management.oauth_client_id", "is needed by management.oauth_enabled");
    } else if logins.is_empty() && management.oauth_provider_url.is_empty() && config.oauth2.issuers.is_empty() {
        tell("management.oauth_provider_url", "is empty, as is oauth2.issuers: nobody could log in");
    } else if logins.is_empty() {
        tell("management.oauth_enabled", "is true but no resource server can be logged in for");
    }
}

/// What is allowed and yet likely to be a mistake.
pub(crate) fn warnings(config: &Config) -> Option<String> {
    let login = config.logins().into_iter().find(|login| login.metadata_url.starts_with("http://"))?;
    let risk = "whoever changes its answers on the way can take the place of the provider";
    Some(format!("{} is not https: {risk}", login.metadata_url))
}
