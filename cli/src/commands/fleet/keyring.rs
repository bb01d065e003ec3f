//! `hanse server keyring`: rotates the installation's CA and encryption key (docs/guides/certificates.md and
//! docs/guides/encryption-keys.md).

use crate::app::App;
use crate::confirm::ConfirmArgs;
use crate::flags::{OutputArgs, TimeoutArgs};
use crate::logins::Logins;
use crate::output::progress::Step;
use crate::output::table::{Table, sanitize};
use crate::wait::{Progress, Wait};
use clap::{Subcommand, ValueEnum};
use hanse_api::fleet::keyring::{KEYRING_PATH, KeyInfo, KeyRole, KeyringStatus, KeyringStep, ServerKeyState};
use hanse_crypto::pki::load_certs;
use hanse_local::error::{Error, Result};
use std::time::Duration;

/// Number of hex digits of an ID that the table shows.
const SHORT_ID: usize = 16;
/// Number of dependents of a key that the table shows.
const SHOWN_DEPENDENTS: usize = 20;

#[derive(Debug, Subcommand)]
pub(crate) enum KeyringCommand {
    /// Show the CAs and encryption keys, what a rotation is waiting for, and what still needs a retired key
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
    /// Encrypt all secrets with a new key, and retire the current one (it still decrypts older backups)
    RotateEncryptionKey(TimeoutArgs),
    /// Delete the oldest retired encryption key from all servers, at the earliest two minutes after its retirement
    DeleteEncryptionKey {
        /// ID of the key, from `hanse server keyring get`
        id: String,
        /// Delete it even if snapshots, scheduled backups or objects still need it (they become unreadable)
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        timeout: TimeoutArgs,
    },
    /// Print the current CA certificates for clients, and update this login with them
    Trust,
    /// Print the keyring in clear text, to replace the keyring file of a server (run on a server's host)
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
            take_step(app, step, fetch(app).await?.generation, *force, timeout.timeout).await
        }
        KeyringCommand::RotateEncryptionKey(args) => {
            let generation = fetch(app).await?.generation;
            take_step(app, KeyringStep::RotateEncryptionKey, generation, false, args.timeout).await
        }
        KeyringCommand::DeleteEncryptionKey {
            id,
            force,
            confirm,
            timeout,
        } => {
            let status = fetch(app).await?;
            confirm.show_and_ask(app, &deletion_warning(&status, id, *force)?, "key", id)?;
            wait_for_writes(app, id, *force, timeout.timeout).await?;
            take_step(
                app,
                KeyringStep::DeleteEncryptionKey,
                status.generation,
                *force,
                timeout.timeout,
            )
            .await
        }
        KeyringCommand::Trust => {
            let status = fetch(app).await?;
            update_login(app, &status).await?;
            app.output.print(&status.ca_bundle)
        }
        #[cfg(feature = "server")]
        KeyringCommand::Export { config } => export(app, config).await,
    }
}

async fn fetch(app: &App) -> Result<KeyringStatus> {
    app.management()?.fetch(KEYRING_PATH).await
}

/// Returns what is lost with the key `id`. Fails unless it is the one that the servers would delete.
fn deletion_warning(status: &KeyringStatus, id: &str, force: bool) -> Result<String> {
    let usage = |message: String| Error::usage(message).with_hint("see `hanse server keyring get`");
    let key = status.encryption_keys.iter().find(|key| key.id == id);
    let key = key.ok_or_else(|| usage(format!("the keyring has no encryption key {id:?}")))?;
    let Some(retirement) = &key.retirement else {
        return Err(usage(format!("the key {id} is not retired")));
    };
    if let Some(oldest) = status.encryption_keys.last().filter(|oldest| oldest.id != id) {
        return Err(usage(format!("delete the older key {} first", oldest.id)));
    }

    let mut warning = format!(
        "without the key {id}, backups from before {} can be restored only with a recovery kit that you have \
         exported before now; kubeconfigs, scoped tokens and logins to applications from before then stop working, \
         until their users run `hanse connect` or log in again",
        retirement.time
    );
    if force && retirement.dependent_count > 0 {
        warning.push_str(&format!(
            "\nthe servers can no longer read these:\n{}",
            dependents(key).join("\n")
        ));
    }
    Ok(warning)
}

/// Waits until no write with the key `id` can be in flight, unless the servers would reject its deletion anyway.
async fn wait_for_writes(app: &App, id: &str, force: bool, timeout: Duration) -> Result<()> {
    let mut step = Step::start(app.output, &app.clock, "wait for writes with the key");
    let message = |waited: &str, reason: &str| format!("the key is not deleted after {waited}: {reason}");
    let has_waited = async || -> Result<Progress<()>> {
        let key = fetch(app).await?.encryption_keys.into_iter().find(|key| key.id == id);
        let retirement = key.and_then(|key| key.retirement);
        let is_early = retirement.is_some_and(|it| it.wait_seconds > 0 && (force || it.dependent_count == 0));
        Ok(if is_early {
            Progress::Polling("it was retired less than two minutes ago".to_owned())
        } else {
            Progress::Done(())
        })
    };

    Wait::new(&mut step, timeout, message).poll(has_waited).await?;
    step.done("");
    Ok(())
}

/// Returns a line for each of the first dependents of `key`.
fn dependents(key: &KeyInfo) -> Vec<String> {
    let Some(retirement) = &key.retirement else {
        return Vec::new();
    };
    let shown = retirement.dependents.iter().take(SHOWN_DEPENDENTS);
    let mut lines = Vec::from_iter(shown.map(|it| format!("  {:?} {}", it.kind, sanitize(it.name.clone()))));

    let hidden = retirement.dependent_count.saturating_sub(lines.len());
    if hidden > 0 {
        lines.push(format!("  and {hidden} more (see `hanse server keyring get -o yaml`)"));
    }
    lines
}

/// Takes a step from the keyring with `generation`, and waits until the servers have completed it.
async fn take_step(app: &App, step: KeyringStep, generation: u64, force: bool, timeout: Duration) -> Result<()> {
    let management = app.management()?;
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
            let resealing = resealing(&current).filter(|_| step == KeyringStep::RotateEncryptionKey);
            Ok(match waiting_for(&current).or(resealing) {
                Some(reason) => Progress::Polling(reason),
                None => Progress::Done(current),
            })
        })
        .await?;
    progress.done(match step {
        KeyringStep::RotateEncryptionKey => "the store is encrypted with the new key",
        _ => "every server has stored the keyring",
    });

    print_status(app, &status)?;
    app.output
        .note("run `hanse kit export FILE` on a server, because later backups need the new keyring");
    if step == KeyringStep::DeleteEncryptionKey {
        app.output
            .note("keep your previous recovery kit for as long as you keep older backups");
    }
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

/// Describes the progress of resealing, unless it has finished.
fn resealing(status: &KeyringStatus) -> Option<String> {
    let progress = status.resealing.as_ref()?;
    let count = format!(
        "encrypting the store with the new key ({} values so far)",
        progress.resealed
    );
    Some(match progress.waiting_for.first() {
        Some(place) => format!("{count}; waiting for {}", sanitize(place.clone())),
        None => count,
    })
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
    app.output.line(&format!("{keys}\n{holders}"))?;

    for key in &status.encryption_keys {
        if let Some(retirement) = &key.retirement {
            let mut lines = dependents(key);
            lines.push(format!(
                "  any backup file of your own from before {}\n",
                retirement.time
            ));
            app.output.line(&format!(
                "The retired key {} is needed by:\n{}",
                key.id,
                lines.join("\n")
            ))?;
        }
    }
    app.output.line(&advice(status))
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
    let next_step = status.next_ca_step();
    if let Some(progress) = resealing(status).filter(|_| next_step == KeyringStep::AddCa) {
        return progress;
    }
    match next_step {
        _ if has_pending => {
            "next: start or upgrade the pending agents and nodes; if they are lost, add --force to the next step"
        }
        KeyringStep::Reissue => {
            "next: give clients the output of `hanse server keyring trust`, then run \
             `hanse server keyring rotate-ca reissue`"
        }
        KeyringStep::RetireCa => "next: run `hanse server keyring rotate-ca retire`",
        KeyringStep::AddCa | KeyringStep::RotateEncryptionKey | KeyringStep::DeleteEncryptionKey => {
            "no rotation is in progress"
        }
    }
    .to_owned()
}

#[cfg(feature = "server")]
async fn export(app: &App, config: &std::path::Path) -> Result<()> {
    use hanse_base::supervisor::error_chain;
    use hanse_server::keys::keyring::Keyring;
    use hanse_server::{ServerConfig, ServerError};
    use std::io::IsTerminal as _;

    if std::io::stdout().is_terminal() {
        return Err(Error::usage("the keyring is secret, and is not printed to a terminal")
            .with_hint("redirect the output to a file that only you can read"));
    }
    let failed = |error: ServerError| Error::failed(error_chain(&error));
    let config = hanse_base::config::load::<ServerConfig>(config).map_err(|error| failed(error.into()))?;
    let keyring = Keyring::load(&config.tls, &app.clock).await.map_err(failed)?;
    app.output.line(&keyring.export().map_err(failed)?)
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
