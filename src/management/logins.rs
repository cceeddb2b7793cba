//! Logins to the page with OAuth 2, by authorization code with PKCE: which there are, and what is said to their providers.
//!
//! The broker asks the provider for tokens, not the page: so the provider needs to let no other site in (CORS), a client's
//! secret stays here, and the page may connect to its own origin alone, whatever path a proxy gives it.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use super::Management;
use super::answer::Failure;

/// Names and values of a form.
pub type Form = Vec<(String, String)>;

/// How people may log in to the page.
#[derive(Clone, Debug, Default)]
pub struct Logins {
    /// Whether with a name and a password beside the others.
    pub with_password: bool,
    pub with_token: Vec<TokenLogin>,
}

/// The login for one resource server.
#[derive(Clone, Default)]
pub struct TokenLogin {
    pub resource_server: String,
    /// What the page calls it, if not by its id.
    pub label: Option<String>,
    /// A portal sends people with their token, and the page sends them there.
    pub begins_at_portal: bool,
    pub client_id: String,
    pub client_secret: Option<String>,
    pub provider_url: String,
    /// Where the provider describes itself.
    pub metadata_url: String,
    pub scopes: String,
    /// Further parameters of the address where people log in.
    pub authorization_params: BTreeMap<String, String>,
    /// Further parameters of the requests for tokens.
    pub token_params: BTreeMap<String, String>,
}

impl fmt::Debug for TokenLogin {
    /// Never shows the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenLogin")
            .field("resource_server", &self.resource_server)
            .field("metadata_url", &self.metadata_url)
            .finish_non_exhaustive()
    }
}

/// What a provider says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Provider {
    issuer: Option<String>,
    pub(crate) authorization_endpoint: String,
    pub(crate) token_endpoint: String,
    pub(crate) end_session_endpoint: Option<String>,
    pub(crate) revocation_endpoint: Option<String>,
}

impl Logins {
    /// The settings as RabbitMQ's page has them, but for secrets.
    pub(crate) fn describe(&self) -> Value {
        if self.with_token.is_empty() {
            return json!({"oauth_enabled": false});
        }
        let servers: Map<String, Value> =
            self.with_token.iter().map(|login| (login.resource_server.clone(), login.describe().into())).collect();
        let mut all = Map::from_iter([
            ("oauth_enabled".to_owned(), true.into()),
            ("oauth_disable_basic_auth".to_owned(), (!self.with_password).into()),
        ]);
        // What all of them have in common stands above them as well.
        for key in ["oauth_client_id", "oauth_scopes", "oauth_initiated_logon_type"] {
            let mut values = servers.values().map(|server| server.get(key));
            let first = values.next().flatten();
            if let Some(value) = first.filter(|first| values.all(|value| value == Some(first))) {
                all.insert(key.to_owned(), value.clone());
            }
        }
        all.insert("oauth_resource_servers".to_owned(), servers.into());
        all.into()
    }

    /// The login for a resource server, which the page begins.
    pub(crate) fn find(&self, resource_server: &str) -> Result<&TokenLogin, Failure> {
        let found = self.with_token.iter().find(|login| login.resource_server == resource_server);
        found.filter(|login| !login.begins_at_portal).ok_or_else(|| {
            Failure::bad_request(format!("nobody can log in with OAuth 2 for the resource server {resource_server:?}"))
        })
    }
}

impl TokenLogin {
    fn describe(&self) -> Map<String, Value> {
        let mut all = Map::new();
        let mut put = |key: &str, value: Value| all.insert(key.to_owned(), value);
        put("id", self.resource_server.as_str().into());
        if let Some(label) = &self.label {
            put("label", label.as_str().into());
        }
        put("oauth_provider_url", self.provider_url.as_str().into());
        if self.begins_at_portal {
            put("oauth_initiated_logon_type", "idp_initiated".into());
            return all;
        }
        put("oauth_metadata_url", self.metadata_url.as_str().into());
        put("oauth_client_id", self.client_id.as_str().into());
        put("oauth_scopes", self.scopes.as_str().into());
        for (key, params) in [
            ("oauth_authorization_endpoint_params", &self.authorization_params),
            ("oauth_token_endpoint_params", &self.token_params),
        ] {
            if !params.is_empty() {
                put(key, json!(params));
            }
        }
        all
    }

    /// The parameters of the address where somebody logs in. `asked` is what the page has chosen: `redirect_uri`, `state`,
    /// `nonce`, `code_verifier`, and `prompt` where it wants the provider to ask again who that is.
    pub(crate) fn authorization(&self, asked: &Map<String, Value>) -> Map<String, Value> {
        let text = |key: &str| asked.get(key).and_then(Value::as_str);
        let mut parameters: Map<String, Value> =
            self.authorization_params.iter().map(|(name, value)| (name.clone(), value.as_str().into())).collect();
        // Browsers have SHA-256 for pages with https alone, so it is made here.
        let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(text("code_verifier").unwrap_or_default()));
        for (name, value) in [
            ("response_type", Some("code")),
            ("client_id", Some(self.client_id.as_str())),
            ("scope", Some(self.scopes.as_str())),
            ("redirect_uri", text("redirect_uri")),
            ("state", text("state")),
            ("nonce", text("nonce")),
            ("prompt", text("prompt")),
            ("code_challenge", Some(&challenge)),
            ("code_challenge_method", Some("S256")),
        ] {
            if let Some(value) = value {
                parameters.insert(name.to_owned(), value.into());
            }
        }
        parameters
    }

    /// The form that asks for tokens: for a code, or for a refresh token. Nothing else is passed on, since anybody may ask.
    pub(crate) fn token_form(&self, asked: &Map<String, Value>) -> Result<Form, Failure> {
        let (grant, names) = match (asked.contains_key("code"), asked.contains_key("refresh_token")) {
            (true, false) => ("authorization_code", &["code", "redirect_uri", "code_verifier"][..]),
            (false, true) => ("refresh_token", &["refresh_token"][..]),
            (true, true) | (false, false) => {
                return Err(Failure::bad_request("there has to be a code or a refresh_token"));
            }
        };
        let text = |name: &str| asked.get(name).and_then(Value::as_str);
        let missing: Vec<&str> = names.iter().copied().filter(|name| text(name).is_none()).collect();
        if !missing.is_empty() {
            return Err(Failure::keys_missing(&missing));
        }
        let own = names.iter().filter_map(|name| Some((*name, text(name)?)));
        Ok(self.form([("grant_type", grant)].into_iter().chain(own)))
    }

    /// The form that ends a refresh token (RFC 7009).
    pub(crate) fn revocation_form(&self, refresh_token: &str) -> Form {
        self.form([("token", refresh_token), ("token_type_hint", "refresh_token")].into_iter())
    }

    /// A form that says who asks. What the configuration adds does not take the place of what is said here.
    fn form<'a>(&'a self, own: impl Iterator<Item = (&'a str, &'a str)>) -> Form {
        let mut form: BTreeMap<&str, &str> =
            self.token_params.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        form.extend(own);
        form.insert("client_id", &self.client_id);
        form.extend(self.client_secret.as_deref().map(|secret| ("client_secret", secret)));
        form.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }
}

impl Provider {
    /// Reads what was fetched from `address`. The error says what is wrong with it.
    fn parse(address: &str, text: &[u8]) -> Result<Self, String> {
        let document: Value = serde_json::from_slice(text).map_err(|_| format!("{address} is no JSON"))?;
        let is_usable = |url: &str| {
            // What was asked for safely does not become unsafe on the way. And the page goes there: no javascript:.
            url.starts_with("https://") || url.starts_with("http://") && !address.starts_with("https://")
        };
        let text = |key: &str| document.get(key).and_then(Value::as_str).map(str::to_owned);
        let optional = |key: &str| text(key).filter(|url| is_usable(url));
        let endpoint = |key: &str| optional(key).ok_or_else(|| format!("{address} has no usable {key}"));
        Ok(Self {
            issuer: text("issuer"),
            authorization_endpoint: endpoint("authorization_endpoint")?,
            token_endpoint: endpoint("token_endpoint")?,
            end_session_endpoint: optional("end_session_endpoint"),
            revocation_endpoint: optional("revocation_endpoint"),
        })
    }

    /// Whether it was this provider that sent somebody back with a code (RFC 9207), as far as that was said.
    pub(crate) fn check_issuer(&self, issuer: Option<&str>) -> Result<(), Failure> {
        match (issuer, &self.issuer) {
            (Some(told), Some(own)) if told != own => {
                Err(Failure::refused("invalid_issuer", format!("the code comes from {told:?}, not from {own:?}")))
            }
            (Some(_) | None, Some(_) | None) => Ok(()),
        }
    }
}

/// What the page gets of the provider's answer with tokens. With an ID token, it must be of the login that `nonce` stands for.
pub(crate) fn tokens(status: u16, answer: &[u8], nonce: Option<&str>) -> Result<Value, Failure> {
    let answer: Value = serde_json::from_slice(answer).unwrap_or_default();
    let text = |key: &str| answer.get(key).and_then(Value::as_str);
    if let Some(error) = text("error") {
        return Err(Failure::refused(error, text("error_description").unwrap_or(error)));
    }
    if status != 200 || text("access_token").is_none() {
        return Err(Failure::unavailable(format!("the provider gives no token; its answer has status {status}")));
    }
    if let (Some(nonce), Some(id_token)) = (nonce, text("id_token"))
        && nonce_of(id_token).as_deref() != Some(nonce)
    {
        return Err(Failure::refused("invalid_nonce", "the provider's ID token is not of this login"));
    }
    // Some write the number as text.
    let expires = answer.get("expires_in").and_then(|value| value.as_f64().or_else(|| value.as_str()?.parse().ok()));
    Ok(json!({
        "access_token": text("access_token"),
        "refresh_token": text("refresh_token"),
        "id_token": text("id_token"),
        "expires_in": expires,
    }))
}

/// It came from the provider itself, so its signature needs no check (OpenID Connect Core, 3.1.3.7).
fn nonce_of(id_token: &str) -> Option<String> {
    let claims = URL_SAFE_NO_PAD.decode(id_token.split('.').nth(1)?).ok()?;
    let claims: Value = serde_json::from_slice(&claims).ok()?;
    claims.get("nonce")?.as_str().map(str::to_owned)
}

impl Management {
    /// Asks the provider what it is, for somebody who has not logged in.
    pub(crate) async fn provider(&self, login: &TokenLogin, peer: Option<IpAddr>) -> Result<Provider, Failure> {
        let (status, text) = self.ask_provider(&login.metadata_url, None, peer).await?;
        let described = match status {
            200 => Provider::parse(&login.metadata_url, &text),
            status => Err(format!("{} answers with status {status}", login.metadata_url)),
        };
        described.map_err(|error| {
            tracing::warn!(peer = peer.map(tracing::field::display), %error, "a provider of logins cannot be used");
            Failure::unavailable(format!("the provider cannot be used: {error}"))
        })
    }

    /// A status and an answer.
    pub(crate) async fn ask_provider(
        &self,
        address: &str,
        form: Option<Form>,
        peer: Option<IpAddr>,
    ) -> Result<(u16, Vec<u8>), Failure> {
        self.node.fetch(address, form).await.map_err(|error| {
            tracing::warn!(
                peer = peer.map(tracing::field::display),
                address,
                error,
                "a provider of logins gives no answer"
            );
            Failure::unavailable(format!("the provider gives no answer: {error}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login() -> TokenLogin {
        TokenLogin {
            resource_server: "rabbitmq".into(),
            client_id: "page".into(),
            client_secret: Some("s3cret".into()),
            provider_url: "https://login.example".into(),
            metadata_url: "https://login.example/.well-known/openid-configuration".into(),
            scopes: "openid profile".into(),
            authorization_params: BTreeMap::from([
                ("audience".into(), "rabbitmq".into()),
                ("state".into(), "fixed".into()),
            ]),
            token_params: BTreeMap::from([("grant_type".into(), "password".into())]),
            ..TokenLogin::default()
        }
    }

    fn object(value: Value) -> Map<String, Value> {
        value.as_object().unwrap().clone()
    }

    #[test]
    fn secrets_are_not_told() {
        let logins = Logins { with_password: true, with_token: vec![login()] };
        let described = logins.describe();
        assert_eq!(described["oauth_enabled"], true);
        assert_eq!(described["oauth_disable_basic_auth"], false);
        assert_eq!(described["oauth_client_id"], "page");
        assert_eq!(described["oauth_resource_servers"]["rabbitmq"]["oauth_provider_url"], "https://login.example");
        assert!(!described.to_string().contains("s3cret") && !format!("{logins:?}").contains("s3cret"));
        let other = TokenLogin { resource_server: "other".into(), client_id: "another".into(), ..login() };
        let described = Logins { with_password: false, with_token: vec![login(), other] }.describe();
        assert_eq!((described.get("oauth_client_id"), &described["oauth_scopes"]), (None, &json!("openid profile")));
        assert_eq!(Logins::default().describe(), json!({"oauth_enabled": false}));
    }

    #[test]
    fn the_address_has_the_challenge_and_never_the_verifier() {
        // RFC 7636, appendix B.
        let asked = json!({
            "code_verifier": "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk", "state": "abc", "redirect_uri": "http://a/",
        });
        let parameters = login().authorization(&object(asked));
        assert_eq!(parameters["code_challenge"], "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM");
        assert_eq!((&parameters["state"], &parameters["audience"]), (&json!("abc"), &json!("rabbitmq")));
        assert!(!parameters.contains_key("code_verifier") && !parameters.contains_key("prompt"));
    }

    #[test]
    fn no_other_grants_are_passed_on() {
        let value = |form: &Form, name: &str| form.iter().find(|(own, _)| own == name).map(|(_, value)| value.clone());
        let asked = json!({"code": "c", "redirect_uri": "http://a/", "code_verifier": "v", "grant_type": "password"});
        let form = login().token_form(&object(asked)).unwrap();
        assert_eq!(value(&form, "grant_type").unwrap(), "authorization_code");
        assert_eq!(value(&form, "client_secret").unwrap(), "s3cret");
        let form = login().token_form(&object(json!({"refresh_token": "r"}))).unwrap();
        assert_eq!(value(&form, "grant_type").unwrap(), "refresh_token");
        for asked in [json!({}), json!({"code": "c"}), json!({"code": "c", "refresh_token": "r"})] {
            assert_eq!(login().token_form(&object(asked.clone())).unwrap_err().status(), 400, "{asked}");
        }
    }

    #[test]
    fn providers_lead_to_safe_addresses_alone() {
        let document = |authorization: &str| {
            json!({"issuer": "i", "authorization_endpoint": authorization, "token_endpoint": "https://a/t"}).to_string()
        };
        let parse = |address, authorization| Provider::parse(address, document(authorization).as_bytes());
        assert_eq!(parse("https://a/d", "https://a/l").unwrap().token_endpoint, "https://a/t");
        assert!(parse("http://a/d", "http://a/l").is_ok());
        for (address, authorization) in [("https://a/d", "http://a/l"), ("http://a/d", "javascript:alert(1)")] {
            assert_eq!(
                parse(address, authorization).unwrap_err(),
                format!("{address} has no usable authorization_endpoint")
            );
        }
        let provider = parse("https://a/d", "https://a/l").unwrap();
        assert!(provider.check_issuer(None).is_ok() && provider.check_issuer(Some("i")).is_ok());
        assert_eq!(provider.check_issuer(Some("j")).unwrap_err().status(), 400);
    }

    #[test]
    fn an_id_token_must_be_of_this_login() {
        let id_token = format!("e30.{}.x", URL_SAFE_NO_PAD.encode(r#"{"nonce":"n"}"#));
        let answer = json!({"access_token": "a", "id_token": id_token, "expires_in": "300", "secret": 1}).to_string();
        let told = tokens(200, answer.as_bytes(), Some("n")).unwrap();
        assert_eq!((&told["expires_in"], told.get("secret")), (&json!(300.0), None));
        assert_eq!(tokens(200, answer.as_bytes(), Some("m")).unwrap_err().status(), 400);
        let refused = br#"{"error": "invalid_grant", "error_description": "Code not valid"}"#;
        assert_eq!(tokens(400, refused, None).unwrap_err().reason(), "Code not valid");
        assert_eq!(tokens(502, b"<html>", None).unwrap_err().status(), 503);
    }
}
