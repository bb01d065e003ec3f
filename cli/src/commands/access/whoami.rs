//! `hanse whoami`: shows the user, the installation and the project that commands use.

use super::user::password::caller;
use crate::app::App;
use crate::current_project;
use crate::output::Format;
use crate::output::table::sanitize;
use hanse_local::error::{ErrorClass, Result};
use serde_json::json;

/// Runs `hanse whoami`.
pub(crate) async fn whoami(app: &App, format: Format) -> Result<()> {
    let server = app.login()?.server;
    let me = caller(&app.management()?).await?;
    let project = match current_project::current(app).await {
        Err(error) if error.kind() == ErrorClass::Usage => {
            app.output
                .note(&format!("{error}; choose one with `hanse project use NAME`"));
            None
        }
        project => Some(project?),
    };

    let user = me.user.unwrap_or_default();
    let teams = Vec::from_iter(user.teams.into_iter().chain(me.team).map(|team| team.name));

    let lines = [
        ("User:", user.name.clone()),
        ("Teams:", teams.join(", ")),
        ("Project:", project.clone().unwrap_or_default()),
        ("Server:", server.clone()),
        ("Access key:", me.access_key.clone()),
    ];
    let text = lines.map(|(label, value)| format!("{label:<12} {}", sanitize(value)));

    let document = json!({
        "user": user.name, "teams": teams, "project": project, "server": server, "accessKey": me.access_key,
    });
    app.output.show(format, &document, &text.join("\n"))
}
