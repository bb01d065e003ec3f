//! `hanse tenant rotate-credentials`: replaces the CA, the signing key and the encryption key of a tenant cluster.

use crate::app::App;
use crate::confirm::ConfirmArgs;
use crate::duration::{parse_grace_period, parse_timeout};
use crate::flags::{OutputArgs, TenantArgs};
use crate::output::progress::Step;
use crate::tenant::{self, Instance};
use crate::wait::{Progress, Wait};
use clap::Args;
use hanse_api::commands::RotateCredentials;
use hanse_api::tenants::rotation::RotationPhase;
use hanse_api::tenants::{InstanceKind, VciStatus};
use hanse_local::error::{Error, Result};
use serde_json::json;
use std::time::Duration;

/// Options of `tenant rotate-credentials`.
#[derive(Debug, Args)]
pub(crate) struct RotateArgs {
    #[command(flatten)]
    tenant: TenantArgs,
    /// Keep the current certificates and tokens valid for this long after new ones can be issued, such as 2h or 7d
    #[arg(long, value_name = "DURATION", value_parser = parse_grace_period)]
    grace_period: Option<Duration>,
    /// Reject the current certificates and tokens at the gateway at once, and wait at most 15 minutes for pods
    #[arg(long, conflicts_with = "grace_period")]
    compromised: bool,
    /// Do not wait until the rotation is complete
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    /// Maximum time to wait, such as 90s or 5m
    #[arg(long, default_value = "30m", value_name = "TIME", value_parser = parse_timeout)]
    timeout: Duration,
}

/// Options of `tenant credentials`, `tenant availability` and `encryption get`.
#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    #[command(flatten)]
    pub(super) tenant: TenantArgs,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

/// Runs `tenant credentials`.
pub(crate) async fn show(app: &App, args: &ShowArgs) -> Result<()> {
    let management = app.management()?;
    let instance = Instance::tenant(&management, &args.tenant.project.project, &args.tenant.name);
    let vci = instance.require().await?;

    let status = &vci.status;
    let fields = json!({ "credentials": status.credentials, "keyRotation": status.key_rotation });
    let text = format!("{}: {}", args.tenant.name, describe(status));
    app.output.show(args.output.output, &fields, &text)
}

/// Runs `tenant rotate-credentials`.
pub(crate) async fn rotate(app: &App, args: &RotateArgs) -> Result<()> {
    let management = app.management()?;
    let name = &args.tenant.name;
    let project = &args.tenant.project.project;
    let instance = Instance::tenant(&management, project, name);
    let vci = instance.require().await?;
    tenant::require_not_terminating(&vci)?;

    if args.compromised {
        let warning = format!("the gateway rejects all tokens and client certificates of {name} at once");
        args.confirm.show_and_ask(app, &warning, "tenant cluster", name)?;
    }
    if vci.status.helm.is_some() {
        let warning = format!(
            "{name} is a vCluster, which cannot give running pods new tokens. Restart its pods when the rotation asks \
             for it. With --compromised, those that remain after 15 minutes lose their access to its API"
        );
        args.confirm.show_and_ask(app, &warning, "tenant cluster", name)?;
    }

    let api = instance.api();
    let request = |confirm_loss| {
        let command = RotateCredentials {
            compromised: args.compromised,
            grace_period_seconds: args.grace_period.unwrap_or_default().as_secs(),
            confirm_loss,
        };
        api.command(&vci, command)
    };
    let requested = args.confirm.send(app, InstanceKind::Tenant, name, request).await?;
    let number = requested.status.requested_credentials.number;

    let follow = format!("`hanse tenant credentials {name} --project {project}` shows the progress");
    if args.no_wait {
        let line = format!("requested new credentials for {name}; {follow}");
        return app.output.line(&line);
    }

    let mut step = Step::start(app.output, &app.clock, &format!("credentials of {name}"));
    let wait = Wait::new(&mut step, args.timeout, |waited, status| {
        format!("the rotation is not complete after {waited}: {status}")
    });
    let wait = wait.hint(format!("the rotation continues; {follow}"));
    let rotated = instance.wait_for(wait, async |vci| {
        let text = describe(&vci.status);
        Ok::<_, Error>(if is_answered(&vci.status, number) {
            Progress::Done((text, vci.status.key_rotation.is_some()))
        } else {
            Progress::Waiting(text)
        })
    });
    let (text, has_grace) = rotated.await?;

    step.done(if has_grace { "new ones are issued" } else { "rotated" });
    app.output
        .note("create the service account tokens and client certificates that you use outside the cluster again");
    app.output.line(&format!("{name}: {text}"))
}

/// Returns true once the request `number` is carried out, or with a grace period, once that has begun.
fn is_answered(status: &VciStatus, number: u64) -> bool {
    let has_new = status.credentials.as_ref().is_some_and(|it| it.request >= number);
    let rotation = status.key_rotation.as_ref();
    has_new && rotation.is_none_or(|it| it.grace_period_end.is_some() && it.phase == RotationPhase::Renewing)
}

/// Describes the progress of the rotation of any key, if there is one.
pub(super) fn describe_rotation(status: &VciStatus) -> Option<String> {
    let rotation = status.key_rotation.as_ref()?;
    let text = if rotation.error.is_empty() {
        &rotation.message
    } else {
        &rotation.error
    };
    Some(format!("{:?}: {text}", rotation.phase))
}

fn describe(status: &VciStatus) -> String {
    let Some(credentials) = &status.credentials else {
        return "Hanse has issued no credentials for it, because it is external or has no host yet".to_owned();
    };

    let is_compromised = !credentials.compromise.is_empty();
    let is_due = is_compromised || status.requested_credentials.number > credentials.request;
    let progress = match describe_rotation(status) {
        Some(progress) => progress,
        None if is_due => "waiting for the rotation to start".to_owned(),
        None => format!(
            "its CA and its signing key are from {}, and the CA expires at {}",
            credentials.created_at, credentials.ca_expires_at
        ),
    };

    if is_compromised {
        format!(
            "{progress} (the earlier credentials are rejected: {})",
            credentials.compromise
        )
    } else {
        progress
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_timeout_outlasts_the_publication_of_a_key_and_the_renewal() {
        let command = RotateArgs::augment_args(clap::Command::new("rotate"));
        let flag = command.get_arguments().find(|arg| arg.get_id() == "timeout").unwrap();
        let timeout = parse_timeout(flag.get_default_values()[0].to_str().unwrap()).unwrap();
        assert!(timeout.as_secs() > (5 + 15) * 60, "{timeout:?}");
    }
}
