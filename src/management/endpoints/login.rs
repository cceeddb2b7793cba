//! What the page for browsers asks for when somebody logs in or out with OAuth 2. Nobody has logged in yet.

use axum::http::StatusCode;
use axum::http::header::LOCATION;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value, json};

use super::super::answer::{Answer, Failure};
use super::super::call::Call;
use super::super::logins::{TokenLogin, tokens};

/// What a provider says when it sends somebody back.
const SAID: [&str; 5] = ["code", "state", "iss", "error", "error_description"];

/// How browsers are to log in.
pub(crate) async fn settings(call: Call) -> Result<Answer, Failure> {
    Ok(Answer::json(call.management.settings.logins.describe()))
}

/// Where somebody logs in: an address, and parameters for its query.
pub(crate) async fn begin(call: Call) -> Result<Answer, Failure> {
    let asked = call.object_with(&["resource_server", "redirect_uri", "state", "nonce", "code_verifier"])?;
    let login = login_of(&call, &asked)?;
    let provider = call.management.provider(login, call.peer).await?;
    Ok(Answer::json(json!({"address": provider.authorization_endpoint, "parameters": login.authorization(&asked)})))
}

/// Tokens for a code, or for a refresh token.
pub(crate) async fn token(call: Call) -> Result<Answer, Failure> {
    let asked = call.object_with(&["resource_server"])?;
    let login = login_of(&call, &asked)?;
    let form = login.token_form(&asked)?;
    let provider = call.management.provider(login, call.peer).await?;
    provider.check_issuer(text(&asked, "iss"))?;
    let (status, answer) = call.management.ask_provider(&provider.token_endpoint, Some(form), call.peer).await?;
    let told = tokens(status, &answer, text(&asked, "nonce"));
    if let Err(failure) = &told {
        tracing::warn!(
            peer = call.peer.map(tracing::field::display),
            resource_server = login.resource_server,
            error = failure.reason(),
            "the provider gives no token"
        );
    }
    Ok(Answer::json(told?))
}

/// Ends the refresh token, and says where the login at the provider ends, if it has told.
pub(crate) async fn end(call: Call) -> Result<Answer, Failure> {
    let asked = call.object_with(&["resource_server", "redirect_uri"])?;
    let login = login_of(&call, &asked)?;
    let provider = call.management.provider(login, call.peer).await?;
    if let (Some(address), Some(refresh_token)) = (&provider.revocation_endpoint, text(&asked, "refresh_token")) {
        // If that fails, the token ends by itself.
        let _ = call.management.ask_provider(address, Some(login.revocation_form(refresh_token)), call.peer).await;
    }
    let mut parameters = Map::from_iter([("client_id".to_owned(), login.client_id.as_str().into())]);
    for (name, value) in [("post_logout_redirect_uri", "redirect_uri"), ("id_token_hint", "id_token")] {
        parameters.extend(text(&asked, value).map(|value| (name.to_owned(), value.into())));
    }
    Ok(Answer::json(json!({"address": provider.end_session_endpoint, "parameters": parameters})))
}

/// Where providers send people back that know the broker as a RabbitMQ: leads on to the page.
pub(crate) async fn come_back(call: Call) -> Result<Answer, Failure> {
    let said = SAID.into_iter().filter_map(|name| Some((name, call.query.get(name)?)));
    let said: Vec<String> =
        said.map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC))).collect();
    Ok(Answer::status(StatusCode::FOUND).header(LOCATION, &format!("../../?{}", said.join("&"))))
}

fn text<'a>(object: &'a Map<String, Value>, key: &str) -> Option<&'a str> {
    object.get(key).and_then(Value::as_str)
}

fn login_of<'a>(call: &'a Call, asked: &Map<String, Value>) -> Result<&'a TokenLogin, Failure> {
    call.management.settings.logins.find(text(asked, "resource_server").unwrap_or_default())
}
