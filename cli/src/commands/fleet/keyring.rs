//! `hanse server keyring`: rotates the installation's CA and adds encryption keys (docs/guides/certificates.md).

use crate::app::App;
use crate::flags::{OutputArgs, TimeoutArgs};
use crate::logins::Logins;
use crate::output::progress::Step;
use crate::output::table::Table;
use crate::wait::{Progress, Wait};
use clap::{Subcommand, ValueEnum};
use hanse_api::fleet::keyring::{KEYRING_PATH, KeyRole, KeyringStatus, KeyringStep, ServerKeyState};
use hanse_crypto::pki::load_certs;
use hanse_local::error::{Error, Result};
use std::time::Duration;

/// Number of hex digits of an ID that the table shows.
const SHORT_ID: usize = 16;

#[derive(Debug, Subcommand)]
pub(crate) enum KeyringCommand {
    /// Show the CAs and encryption keys, and what a rotation is waiting for
    Get(OutputArgs),
    /// Take one step of a CA rotation (restart the servers one at a time after each step)
    RotateCa {
        /// The step
        step: CaStep,
        /// Do not wait for agents and nodes that have missed the previous step (they must enrol again)
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        timeout: TimeoutArgs,
    },
    /// Encrypt new secrets with a new key (earlier keys remain for decryption)
    AddEncryptionKey(TimeoutArgs),
    /// Print the current CA certificates for clients, and update this login with them
    Trust,
    /// Print the secret keys that a restore from a backup needs (run on a server's host)
    #[cfg(feature = "server")]
    Export {
        /// Configuration file of the server
        #[arg(long, value_name = "FILE")]
        config: std::path::PathBuf,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum CaStep {
    /// Create a CA and trust it besides the current one
    Add,
    /// Sign all certificates with the new CA
    Reissue,
    /// Stop trusting the old CA
    Retire,
}

/// Runs a `keyring` subcommand.
pub(crate) async fn keyring(app: &App, command: &KeyringCommand) -> Result<()> {
    match command {
        KeyringCommand::Get(args) => {
            let status = fetch(app).await?;
            if app.output.print_document(args.output, &status)? {
                return Ok(());
            }
            print_status(app, &status)
        }
        KeyringCommand::RotateCa { step, force, timeout } => {
            let step = match step {
                CaStep::Add => KeyringStep::AddCa,
                CaStep::Reissue => KeyringStep::Reissue,
                CaStep::Retire => KeyringStep::RetireCa,
            };
            take_step(app, step, *force, timeout.timeout).await
        }
        KeyringCommand::AddEncryptionKey(args) => {
            take_step(app, KeyringStep::AddEncryptionKey, false, args.timeout).await
        }
        KeyringCommand::Trust => {
            let status = fetch(app).await?;
            update_login(app, &status).await?;
            app.output.print(&status.ca_bundle)
        }
        #[cfg(feature = "server")]
        KeyringCommand::Export { config } => export(app, config),
    }
}

async fn fetch(app: &App) -> Result<KeyringStatus> {
    app.management()?.fetch(KEYRING_PATH).await
}

/// Takes a step, and waits until every server has stored its result.
async fn take_step(app: &App, step: KeyringStep, force: bool, timeout: Duration) -> Result<()> {
    let management = app.management()?;
    let generation = fetch(app).await?.generation;
    let path = format!(
        "{KEYRING_PATH}?step={}&generation={generation}&force={force}",
        step.name()
    );
    let status: KeyringStatus = management.call(path, &()).await?;
    update_login(app, &status).await?;

    let mut progress = Step::start(app.output, &app.clock, step.name());
    let status = Wait::new(&mut progress, timeout, |_, reason| format!("still {reason}"))
        .hint("the servers continue by themselves; follow them with `hanse server keyring get`")
        .poll(async || {
            let current: KeyringStatus = management.fetch(KEYRING_PATH).await?;
            // Another server may not have applied the step yet.
            let current = if current.generation < status.generation {
                status.clone()
            } else {
                current
            };
            Ok(match waiting_for(&current) {
                Some(reason) => Progress::Polling(reason),
                None => Progress::Done(current),
            })
        })
        .await?;
    progress.done("every server has stored the keyring");

    print_status(app, &status)?;
    app.output
        .note("save `hanse server keyring export` from a server in a safe place: later backups need it for a restore");
    Ok(())
}

fn waiting_for(status: &KeyringStatus) -> Option<String> {
    let behind = [ServerKeyState::OutOfSync, ServerKeyState::Unknown]
        .map(|state| status.servers_in(state))
        .concat();
    if !behind.is_empty() {
        let names = behind.join(", ");
        return Some(format!(
            "waiting for {names}; if a server is lost for good, run `hanse server remove NAME`"
        ));
    }
    let is_pending = status.encryption_keys.iter().any(|key| key.role == KeyRole::Next);
    is_pending.then(|| "waiting for the new encryption key to become active".to_owned())
}

/// Stores the CA bundle in the login, if the login relies on the installation's CA.
async fn update_login(app: &App, status: &KeyringStatus) -> Result<()> {
    let mut login = app.login()?;
    let Some(pinned) = &login.ca else { return Ok(()) };
    let parse = |pem| load_certs(pem).map_err(|error| Error::failed(error.to_string()));
    let pinned = parse(pinned)?;
    let current = parse(&status.ca_bundle)?;
    if pinned == current || !pinned.iter().any(|ca| current.contains(ca)) {
        return Ok(());
    }

    login.ca = Some(status.ca_bundle.clone());
    if let Err(error) = app.http(&login)?.check_connection().await {
        // The login may also pin the CA of a public certificate.
        app.output.note(&format!(
            "this login keeps its CAs, because with the installation's alone: {error}"
        ));
        return Ok(());
    }

    let mut logins = Logins::load()?;
    logins.set_ca(&login.server, &status.ca_bundle);
    logins.save()?;

    app.output
        .note("updated the CAs of this login; run `hanse connect` again to update kubeconfig contexts");
    Ok(())
}

fn print_status(app: &App, status: &KeyringStatus) -> Result<()> {
    let mut keys = Table::new(&["KEY", "ID", "ROLE", "EXPIRES"]);
    for (kind, all) in [("CA", &status.authorities), ("encryption", &status.encryption_keys)] {
        for key in all {
            let id = key.id.chars().take(SHORT_ID).collect();
            let expires = key.expires.map(|at| at.to_string());
            keys.row(vec![
                kind.to_owned(),
                id,
                format!("{:?}", key.role),
                expires.unwrap_or_default(),
            ]);
        }
    }

    let mut holders = Table::new(&["KIND", "NAME", "STATE"]);
    for server in &status.servers {
        holders.row(vec![
            "server".to_owned(),
            server.name.clone(),
            format!("{:?}", server.state),
        ]);
    }
    for (kind, names) in [("agent", &status.pending_agents), ("node", &status.pending_nodes)] {
        for name in names {
            holders.row(vec![kind.to_owned(), name.clone(), "Pending".to_owned()]);
        }
    }

    let keys = keys.render(app.output.out);
    let holders = holders.render(app.output.out);
    app.output.line(&format!("{keys}\n{holders}\n{}", advice(status)))
}

/// Returns what the administrator should do next.
fn advice(status: &KeyringStatus) -> String {
    if let Some(reason) = waiting_for(status) {
        return reason;
    }
    let restarts = status.servers_in(ServerKeyState::RestartRequired);
    if !restarts.is_empty() {
        return format!("next: restart {}, one at a time", restarts.join(", "));
    }
    let has_pending = !status.pending_agents.is_empty() || !status.pending_nodes.is_empty();
    match status.next_ca_step() {
        _ if has_pending => {
            "next: start or upgrade the pending agents and nodes; if they are lost, add --force to the next step"
        }
        KeyringStep::Reissue => {
            "next: give clients the output of `hanse server keyring trust`, then run \
             `hanse server keyring rotate-ca reissue`"
        }
        KeyringStep::RetireCa => "next: run `hanse server keyring rotate-ca retire`",
        KeyringStep::AddCa | KeyringStep::AddEncryptionKey => "no rotation is in progress",
    }
    .to_owned()
}

#[cfg(feature = "server")]
fn export(app: &App, config: &std::path::Path) -> Result<()> {
    use hanse_base::supervisor::error_chain;
    use hanse_server::keys::keyring::Keyring;
    use hanse_server::{ServerConfig, ServerError};
    use std::io::IsTerminal as _;

    if std::io::stdout().is_terminal() {
        return Err(Error::usage("the keyring is secret, and is not printed to a terminal")
            .with_hint("redirect the output to a file that only you can read"));
    }
    let config = hanse_base::config::load::<ServerConfig>(config).map_err(ServerError::from);
    let text = config.and_then(|config| Keyring::load(&config.tls)?.export());
    app.output
        .line(&text.map_err(|error| Error::failed(error_chain(&error)))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::fleet::keyring::ServerKeyStatus;

    #[test]
    fn advice_names_the_way_past_a_lost_server_or_agent() {
        for (state, expected) in [
            (ServerKeyState::Unknown, "`hanse server remove NAME`"),
            (ServerKeyState::Current, "--force"),
        ] {
            let status = KeyringStatus {
                servers: vec![ServerKeyStatus {
                    name: "eu-1".to_owned(),
                    state,
                }],
                pending_agents: vec!["eu".to_owned()],
                ..KeyringStatus::default()
            };
            assert!(advice(&status).contains(expected), "{}", advice(&status));
        }
    }
}
