//! The page for browsers: what `management-ui/` was built to, sent as it lies there. It has no state and no secrets: all it
//! shows it asks of the API, with the login of whoever looks.

use std::io::Read as _;

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY, ETAG, HeaderMap, IF_NONE_MATCH, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use flate2::read::GzDecoder;

use super::answer::{Answer, Content, Failure};
use super::call::{Call, Query};
use super::dispatch::accepts_gzip;

/// Scripts and styles are files of this broker, nothing in the page is run or applied as it stands there, and no other site
/// is asked for anything or may show the page in a frame of its own.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
/// Browsers keep the files and ask each time whether they are still the same: an upgrade is seen at once.
const CACHE: &str = "public, max-age=0, must-revalidate";

struct File {
    name: &'static str,
    kind: &'static str,
    /// With gzip.
    compressed: &'static [u8],
}

macro_rules! file {
    ($name:literal, $kind:literal) => {
        File {
            name: $name,
            kind: $kind,
            compressed: include_bytes!(concat!("../../management-ui/dist/", $name, ".gz")),
        }
    };
}

static PAGE: File = file!("index.html", "text/html");
static FILES: [File; 4] = [
    file!("app.js", "text/javascript"),
    file!("app.css", "text/css"),
    file!("icon.svg", "image/svg+xml"),
    file!("licenses.txt", "text/plain"),
];

pub(crate) async fn page(call: Call) -> Result<Answer, Failure> {
    PAGE.answer(&call.headers)
}

/// The page with the token that a portal has sent, for it to keep: an address would show it to others.
pub(crate) async fn page_with_token(call: Call) -> Result<Answer, Failure> {
    if !call.management.settings.logins.with_token.iter().any(|login| login.begins_at_portal) {
        return Err(Failure::bad_request("management.oauth_initiated_logon_type is not idp_initiated"));
    }
    let form = Query::parse(&String::from_utf8_lossy(&call.body));
    let content = with_token(PAGE.plain()?, form.get("access_token").unwrap_or_default())?;
    Ok(protected(Answer::with(StatusCode::OK, Content::Stream(PAGE.kind, Body::from(content))))
        .header(CACHE_CONTROL, "no-store"))
}

fn with_token(page: Vec<u8>, token: &str) -> Result<String, Failure> {
    // The characters that a token has (RFC 6750) need no care in HTML.
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~+/=".contains(&byte);
    if token.is_empty() || !token.bytes().all(is_token) {
        return Err(Failure::bad_request("access_token has no token"));
    }
    let page = String::from_utf8_lossy(&page).into_owned();
    Ok(page.replacen("</head>", &format!("<meta name=\"access-token\" content=\"{token}\">\n</head>"), 1))
}

/// With what a browser is to hold the page to.
fn protected(answer: Answer) -> Answer {
    answer
        .header(CONTENT_SECURITY_POLICY, POLICY)
        .header(X_CONTENT_TYPE_OPTIONS, "nosniff")
        .header(REFERRER_POLICY, "no-referrer")
}

pub(crate) async fn file(call: Call) -> Result<Answer, Failure> {
    let file = FILES.iter().find(|file| file.name == call.name(0)).ok_or_else(Failure::not_found)?;
    file.answer(&call.headers)
}

impl File {
    /// The checksum and the length with which the compressed form ends.
    fn tag(&self) -> String {
        let end = self.compressed.len().saturating_sub(8);
        let hex: String = self.compressed[end..].iter().map(|byte| format!("{byte:02x}")).collect();
        format!("\"{hex}\"")
    }

    fn answer(&self, asked: &HeaderMap) -> Result<Answer, Failure> {
        let tag = self.tag();
        // Proxies that compress by themselves mark the tag as weak.
        let known = asked.get(IF_NONE_MATCH).and_then(|known| known.to_str().ok()).unwrap_or_default();
        let is_known = known.split(',').any(|known| known.trim().trim_start_matches("W/") == tag);
        let answer = if is_known {
            Answer::status(StatusCode::NOT_MODIFIED)
        } else if accepts_gzip(asked) {
            let content = Content::Stream(self.kind, Body::from(self.compressed));
            Answer::with(StatusCode::OK, content).header(CONTENT_ENCODING, "gzip")
        } else {
            Answer::with(StatusCode::OK, Content::Stream(self.kind, Body::from(self.plain()?)))
        };
        Ok(protected(answer).header(ETAG, &tag).header(CACHE_CONTROL, CACHE))
    }

    fn plain(&self) -> Result<Vec<u8>, Failure> {
        let mut content = Vec::new();
        let read = GzDecoder::new(self.compressed).read_to_end(&mut content);
        read.map_err(|error| Failure::unavailable(format!("{} cannot be unpacked: {error}", self.name)))?;
        Ok(content)
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;
    use axum::http::header::ACCEPT_ENCODING;

    use super::*;

    fn status(headers: &[(axum::http::HeaderName, &str)]) -> (StatusCode, bool) {
        let asked = headers.iter().map(|(name, value)| (name.clone(), HeaderValue::from_str(value).unwrap())).collect();
        let answer = PAGE.answer(&asked).unwrap();
        (answer.status, answer.headers.iter().any(|(name, _)| *name == CONTENT_ENCODING))
    }

    #[test]
    fn the_page_names_files_that_are_there() {
        let page = String::from_utf8(PAGE.plain().unwrap()).unwrap();
        let named: Vec<&str> =
            page.split("=\"ui/").skip(1).filter_map(|rest| rest.split_once('"').map(|(name, _)| name)).collect();
        assert!(named.len() >= 3, "{named:?}");
        for name in named {
            let file = FILES.iter().find(|file| file.name == name).unwrap();
            assert!(!file.plain().unwrap().is_empty());
        }
        assert!(!page.contains("=\"/"), "an address from the top would not work behind a proxy's path");
    }

    #[test]
    fn the_page_asks_its_own_origin_alone() {
        // Logins with OAuth 2 go through the broker.
        let answer = PAGE.answer(&HeaderMap::new()).unwrap();
        let policy = answer.headers.iter().find(|(name, _)| *name == CONTENT_SECURITY_POLICY).unwrap();
        let policy = policy.1.to_str().unwrap();
        assert!(policy.contains("default-src 'none'") && policy.contains("connect-src 'self';"), "{policy}");
        assert!(!policy.contains("http") && !policy.contains('*') && !policy.contains("unsafe"), "{policy}");
    }

    #[test]
    fn a_portals_token_is_a_token() {
        let page = with_token(PAGE.plain().unwrap(), "a.b-c_~+/=").unwrap();
        assert!(page.contains("<meta name=\"access-token\" content=\"a.b-c_~+/=\">\n</head>"));
        for wrong in ["", "a b", "\"><script>", "é"] {
            assert_eq!(with_token(PAGE.plain().unwrap(), wrong).unwrap_err().status(), 400, "{wrong}");
        }
    }

    #[test]
    fn all_of_it_is_small() {
        let sum: usize = FILES.iter().map(|file| file.compressed.len()).sum::<usize>() + PAGE.compressed.len();
        assert!(sum < 200_000, "{sum} bytes");
    }

    #[test]
    fn it_is_sent_once() {
        assert_eq!(status(&[]), (StatusCode::OK, false));
        assert_eq!(status(&[(ACCEPT_ENCODING, "br, gzip")]), (StatusCode::OK, true));
        for known in [PAGE.tag(), format!("\"other\", W/{}", PAGE.tag())] {
            assert_eq!(status(&[(IF_NONE_MATCH, &known)]), (StatusCode::NOT_MODIFIED, false));
        }
        assert_eq!(status(&[(IF_NONE_MATCH, FILES[0].tag().as_str())]), (StatusCode::OK, false));
    }
}
