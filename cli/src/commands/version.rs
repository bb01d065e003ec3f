//! `hanse version`: prints the client version and, if logged in, the server version.

use crate::app::App;
use crate::client::http::HttpRequest;
use crate::output::Format;
use hanse_local::error::Result;
use serde::Serialize;
use serde_json::Value;

/// Version of this binary.
pub(crate) const CLIENT_VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(Debug, Serialize)]
struct Versions {
    client: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    server: Option<Value>,
}

/// Runs `hanse version`. An unreachable server does not make the command fail.
pub(crate) async fn version(app: &App, format: Format) -> Result<()> {
    let mut server = None;
    let mut note = None;
    if let Ok(login) = app.login() {
        let http = app.http(&login)?;
        match http.send_once(&HttpRequest::get("/version")).await {
            Ok(reply) if reply.status.is_success() => server = serde_json::from_slice::<Value>(&reply.body).ok(),
            Ok(reply) => {
                note = Some(format!(
                    "{} responded with HTTP {}",
                    login.server,
                    reply.status.as_u16()
                ))
            }
            Err(error) => note = Some(http.to_user_error(&error).to_string()),
        }
    }

    let versions = Versions {
        client: CLIENT_VERSION.to_owned(),
        server,
    };
    if !app.output.print_document(format, &versions)? {
        app.output.line(&format!("hanse {CLIENT_VERSION}"))?;
        if let Some(server) = &versions.server {
            let server_version = server
                .get("hanseVersion")
                .or_else(|| server.get("gitVersion"))
                .and_then(Value::as_str);
            app.output
                .line(&format!("server {}", server_version.unwrap_or("version unknown")))?;
        }
    }

    if let Some(note) = note {
        app.output.note(&note);
    }
    Ok(())
}
