//! HTML pages of the login flow. They have no scripts or external resources, and all untrusted text is escaped.

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_apiserver::body::{self, Response};
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue, LOCATION, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use http::{HeaderMap, StatusCode};
use std::fmt::Write as _;
use std::sync::LazyLock;

const STYLE: &str = include_str!("pages.css");
/// Hash by which the Content Security Policy allows this style sheet and no other.
static STYLE_HASH: LazyLock<String> = LazyLock::new(|| STANDARD.encode(digest(&SHA256, STYLE.as_bytes())));
/// The Hanse logo.
const LOGO: &str = "<svg viewBox=\"0 0 32 32\" fill=\"currentColor\" aria-hidden=\"true\"><path d=\"M2 19h8l-2 6H4zM12 19h8l-2 6h-4zM22 19h8l-2 \
                    6h-4zM5 8h2v9H5zM15 5h2v12h-2zM25 8h2v9h-2zM2 28h28v2H2z\"/></svg>";

/// Escapes text for use in HTML content and quoted attributes.
pub(crate) fn escape(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => safe.push_str("&amp;"),
            '<' => safe.push_str("&lt;"),
            '>' => safe.push_str("&gt;"),
            '"' => safe.push_str("&quot;"),
            '\'' => safe.push_str("&#39;"),
            c => safe.push(c),
        }
    }
    safe
}

/// Sets the security headers that every login page and redirect needs.
fn set_security_headers(headers: &mut HeaderMap) {
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // URLs contain authorization codes.
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
}

/// Outcome that a page reports, which selects the style of its heading.
#[derive(Clone, Copy)]
enum Outcome {
    Neutral,
    Success,
    Failure,
}

/// Renders a page that only `frame_ancestors` may embed. `content` must already be escaped.
fn render_embeddable(code: StatusCode, tone: Outcome, title: &str, content: &str, frame_ancestors: &str) -> Response {
    let title = escape(title);
    let class = match tone {
        Outcome::Neutral => "",
        Outcome::Success => " class=\"good\"",
        Outcome::Failure => " class=\"bad\"",
    };
    let html = format!(
        "<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" \
         content=\"width=device-width,initial-scale=1\"><title>{title} - Hanse</title><style>{STYLE}</style></head><body>\
         <header>{LOGO}Hanse</header><main><h1{class}>{title}</h1>{content}</main></body></html>\n"
    );

    // Forms may be submitted only to this origin.
    let policy = format!(
        "default-src 'none'; style-src 'sha256-{}'; form-action 'self'; base-uri 'none'; frame-ancestors {frame_ancestors}",
        *STYLE_HASH
    );

    let mut response = Response::new(body::full(html));
    *response.status_mut() = code;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    let strict = HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'");
    headers.insert(
        CONTENT_SECURITY_POLICY,
        HeaderValue::from_str(&policy).unwrap_or(strict),
    );
    set_security_headers(headers);
    response
}

/// Renders a page that cannot be embedded. `content` must already be escaped.
fn page(code: StatusCode, tone: Outcome, title: &str, content: &str) -> Response {
    let mut response = render_embeddable(code, tone, title, content, "'none'");
    response
        .headers_mut()
        .insert(X_FRAME_OPTIONS, HeaderValue::from_static("DENY"));
    response
}

/// Renders an error page.
pub(crate) fn error_page(code: StatusCode, reason: &str) -> Response {
    let content = format!(
        "<p class=\"why\">{}</p><p class=\"soft\">If an application sent you here, start again from there. \
         Otherwise, <a href=\"/ui/sign-in\">log in again</a>.</p>",
        escape(reason)
    );
    page(code, Outcome::Failure, "Login failed", &content)
}

/// Redirects the browser with 303 See Other.
pub(crate) fn redirect(to: &str) -> Response {
    let Ok(location) = HeaderValue::from_str(to) else {
        return error_page(StatusCode::INTERNAL_SERVER_ERROR, "the redirect URL is invalid");
    };
    let mut response = Response::new(body::empty());
    *response.status_mut() = StatusCode::SEE_OTHER;
    response.headers_mut().insert(LOCATION, location);
    set_security_headers(response.headers_mut());
    response
}

/// What the user is logging in for.
#[derive(Clone, Copy)]
pub(crate) enum LoginPurpose<'a> {
    /// The user opened the login page directly.
    Direct,
    /// A command-line client is waiting.
    Terminal,
    /// A device that shows this user code is waiting.
    Device(&'a str),
    /// An OIDC client with this name is waiting.
    Client(&'a str),
}

/// Renders the login page with one button (title and link) per provider. If `form` is set, adds a password form that
/// posts to that URL.
pub(crate) fn login_page(buttons: &[(String, String)], form: Option<&str>, purpose: LoginPurpose<'_>) -> Response {
    let mut content = match purpose {
        LoginPurpose::Direct => String::new(),
        LoginPurpose::Terminal => "<p>After logging in, return to your terminal.</p>".to_owned(),
        LoginPurpose::Client(name) => format!("<p>Log in to continue to <b>{}</b>.</p>", escape(name)),
        LoginPurpose::Device(code) => format!(
            "<p>Log in to authorize the device that shows this code:</p><code class=\"code\">{}</code>",
            escape(code)
        ),
    };

    for (title, href) in buttons {
        let title = escape(title);
        let href = escape(href);
        write!(content, "<a class=\"button\" href=\"{href}\">Log in with {title}</a>").ok();
    }
    if let Some(action) = form {
        let action = escape(action);
        write!(
            content,
            "<form action=\"{action}\" method=\"post\"><p><label>User name or email <input name=\"username\" \
             autocomplete=\"username\" required maxlength=\"253\"></label></p><p><label>Password <input \
             type=\"password\" name=\"password\" autocomplete=\"current-password\" required \
             maxlength=\"1024\"></label></p><button>Log in</button></form>"
        )
        .ok();
    }

    page(StatusCode::OK, Outcome::Neutral, "Log in", &content)
}

/// Renders the form for setting a password with a reset code.
pub(crate) fn reset_password_page() -> Response {
    let content = "<form action=\"/auth/password/reset\" method=\"post\"><p><label>Reset code <input type=\"password\" \
         name=\"code\" autocomplete=\"one-time-code\" autofocus required \
         maxlength=\"300\"></label></p><p><label>New password <input type=\"password\" name=\"password\" \
         autocomplete=\"new-password\" required minlength=\"12\" maxlength=\"1024\"></label></p><p><label>Confirm \
         password <input type=\"password\" name=\"confirm\" autocomplete=\"new-password\" required minlength=\"12\" \
         maxlength=\"1024\"></label></p><button>Set password</button></form>";
    page(StatusCode::OK, Outcome::Neutral, "Set your password", content)
}

/// Confirms that the password was changed.
pub(crate) fn password_set_page(user: &str) -> Response {
    let content = format!(
        "<p>You are <b>{}</b>. Your new password is active, and all your sessions have been logged out.</p><p><a \
         class=\"button\" href=\"/ui/sign-in\">Log in</a></p>",
        escape(user)
    );
    page(StatusCode::OK, Outcome::Success, "Your password is set", &content)
}

/// Renders a page that redirects with a meta refresh, for targets that `form-action` does not allow.
pub(crate) fn meta_refresh(to: &str) -> Response {
    let to = escape(to);
    let content = format!(
        "<meta http-equiv=\"refresh\" content=\"0;url={to}\"><p><a class=\"button\" href=\"{to}\">Continue</a></p>"
    );
    page(StatusCode::OK, Outcome::Success, "You are logged in", &content)
}

/// Renders the form for entering a device's user code.
pub(crate) fn device_code_page() -> Response {
    let content = "<form action=\"/login\" method=\"get\"><label for=\"code\">Code that the device shows</label><input \
         class=\"code\" id=\"code\" name=\"device\" autocomplete=\"off\" autocapitalize=\"characters\" \
         spellcheck=\"false\" autofocus required maxlength=\"24\" aria-describedby=\"form\"><p class=\"soft\" \
         id=\"form\">Ten letters, such as BCDFG-HJKLM.</p><button>Continue</button></form>";
    page(StatusCode::OK, Outcome::Neutral, "Authorize a device", content)
}

/// Asks a logged-in user to approve a device.
pub(crate) fn confirm_device_page(user: &str, code: &str, sealed: &str) -> Response {
    let user = escape(user);
    let code = escape(code);
    let sealed = escape(sealed);
    let content = format!(
        "<p>You are <b>{user}</b>. A device wants to log in as you. It must show this code:</p><code \
         class=\"code\">{code}</code><p>If you did not start this login yourself, on a device in front of you, \
         close this page. Approving it would give another person access to your account.</p><form \
         action=\"/auth/device/confirm\" method=\"post\"><input type=\"hidden\" name=\"confirmation\" \
         value=\"{sealed}\"><button>Authorize</button></form>"
    );
    page(StatusCode::OK, Outcome::Neutral, "Authorize this device?", &content)
}

/// Shows a code to paste into the CLI.
pub(crate) fn paste_code_page(user: &str, code: &str) -> Response {
    let user = escape(user);
    let code = escape(code);
    let content = format!(
        "<p>You are <b>{user}</b>. Paste this code into the program that is waiting for \
         it:</p><code>{code}</code><p class=\"soft\">Do this only if you started that program yourself. The code \
         gives access to your account.</p>"
    );
    page(StatusCode::OK, Outcome::Neutral, "Your code", &content)
}

/// Confirms a completed login.
pub(crate) fn login_complete_page(user: Option<&str>) -> Response {
    let greeting = user
        .map(|user| format!("<p>You are <b>{}</b>.</p>", escape(user)))
        .unwrap_or_default();
    let content = format!("{greeting}<p>You can close this page and return to where you started.</p>");
    page(StatusCode::OK, Outcome::Success, "You are logged in", &content)
}

/// The result of a test login.
pub(crate) enum TestResult {
    /// The user who would be logged in.
    User(String),
    /// The reason why the login would be rejected.
    Rejected(String),
}

/// Renders the result of a test login: the user that it would log in as, or the reason for rejection, and the claims
/// that were received.
pub(crate) fn test_result_page(provider: &str, result: &TestResult, details: &[(&str, String)]) -> Response {
    let provider = escape(provider);
    let (tone, title, outcome) = match result {
        TestResult::User(user) => {
            let text = format!("With {provider} you would log in as <b>{}</b>.", escape(user));
            (Outcome::Success, "The login works", text)
        }
        TestResult::Rejected(reason) => (Outcome::Failure, "The login would be rejected", escape(reason)),
    };

    let mut content = format!("<p class=\"why\">{outcome}</p><dl>");
    for (name, value) in details {
        write!(content, "<dt>{}</dt><dd>{}</dd>", escape(name), escape(value)).ok();
    }
    content.push_str("</dl><p class=\"soft\">This was a test: no user was logged in, and nothing was changed.</p>");
    page(StatusCode::OK, tone, title, &content)
}

/// Renders the front-channel logout page, which the provider at `origin` embeds in a frame.
pub(crate) fn logged_out_page(origin: &str) -> Response {
    let content = "<p>Your Hanse session has ended.</p>";
    render_embeddable(StatusCode::OK, Outcome::Success, "You are logged out", content, origin)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_text_is_escaped() {
        assert_eq!(escape("<a href='x'>\"&"), "&lt;a href=&#39;x&#39;&gt;&quot;&amp;");
        assert_eq!(redirect("https://a/\r\nset-cookie: x").status(), 500);
    }

    #[test]
    fn only_the_logout_page_can_be_framed_and_only_by_its_provider() {
        let policy = |page: &Response| page.headers()[CONTENT_SECURITY_POLICY].to_str().unwrap().to_owned();
        let out = logged_out_page("https://id.example.com");
        assert!(
            policy(&out).ends_with("frame-ancestors https://id.example.com"),
            "{}",
            policy(&out)
        );
        assert!(!out.headers().contains_key(X_FRAME_OPTIONS));
        for page in [
            device_code_page(),
            login_complete_page(None),
            error_page(StatusCode::FORBIDDEN, "x"),
        ] {
            assert!(policy(&page).ends_with("frame-ancestors 'none'") && page.headers()[X_FRAME_OPTIONS] == "DENY");
            assert!(!policy(&page).contains("unsafe"));
        }
    }
}
