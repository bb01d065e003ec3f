//! `hanse ui`: opens the web UI with a one-time sign-in link.

use crate::app::App;
use crate::browser;
use crate::client::ManagementClient;
use crate::logins::{Login, Logins};
use clap::Args;
use hanse_local::error::Result;
use hanse_local::files;
use serde::Deserialize;
use serde_json::json;

/// Name of the file, next to the logins, that leads the browser to the latest link.
const REDIRECT_FILE: &str = "sign-in.html";

/// Options of `ui`.
#[derive(Clone, Debug, Args)]
pub(crate) struct UiArgs {
    /// Only print the link
    #[arg(long)]
    pub(crate) no_browser: bool,
}

/// The server's response to a request for a link.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LinkResponse {
    code: String,
    expires_in_seconds: u64,
}

/// A one-time sign-in link.
struct Link {
    url: String,
    /// Minutes for which it is valid.
    minutes: u64,
}

/// Runs `hanse ui`.
pub(crate) async fn ui(app: &App, args: &UiArgs) -> Result<()> {
    let link = create_link(app, &app.login()?).await?;
    if !args.no_browser {
        let lead = if open(&link.url)? {
            "opening the web UI; if no page appears, use this link"
        } else {
            "open this link in a browser"
        };
        let minutes = link.minutes;
        app.output
            .note(&format!("{lead} (it signs you in once, within {minutes} minutes):"));
    }
    app.output.line(&link.url)
}

/// Prints a link to a local installation, at the end of `hanse up`. The installation works even if this fails.
#[cfg(feature = "server")]
pub(super) async fn print_local_link(app: &App, login: &Login) -> Result<()> {
    match create_link(app, login).await {
        Ok(Link { url, minutes }) => app.output.line(&format!(
            "\nOpen the web UI. Your browser will warn about the certificate, because this installation has its own CA.\n\
             The link signs you in once, within {minutes} minutes; `hanse ui` opens a new one.\n\n  {url}"
        )),
        Err(error) => {
            let note = format!("cannot create a link to the web UI: {error}; try `hanse ui`");
            app.output.note(&note);
            Ok(())
        }
    }
}

async fn create_link(app: &App, login: &Login) -> Result<Link> {
    let management = ManagementClient::new(app.http(login)?);
    let reply = management.post("/auth/session/link".to_owned(), &json!({})).await?;
    let created: LinkResponse = management.parse(&reply)?;
    Ok(Link {
        // A browser sends the fragment to no server, so the code appears in no log.
        url: format!(
            "{}/ui/sign-in#code={}",
            management.http().gateways.current(),
            created.code
        ),
        minutes: created.expires_in_seconds.div_ceil(60),
    })
}

/// Opens `url` through a private file, because other users could read the code from the browser's arguments. Returns
/// true if a browser was started.
fn open(url: &str) -> Result<bool> {
    if !browser::is_available() {
        return Ok(false);
    }
    let file = Logins::load()?.sibling(REDIRECT_FILE);
    files::write(&file, redirect_page(url).as_bytes(), files::PRIVATE)?;
    Ok(browser::open(&file))
}

fn redirect_page(url: &str) -> String {
    let url = url.replace('&', "&amp;").replace('"', "&quot;");
    format!(
        "<!doctype html><meta charset=\"utf-8\"><title>Hanse</title><meta http-equiv=\"refresh\" \
         content=\"0;url={url}\"><a href=\"{url}\">Open Hanse</a>\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_cannot_inject_markup_into_the_local_page() {
        let page = redirect_page("https://a/#code=\"><script>");
        assert!(
            page.contains("content=\"0;url=https://a/#code=&quot;><script>\""),
            "{page}"
        );
        assert!(!page.contains("\"><script>"), "{page}");
    }
}
