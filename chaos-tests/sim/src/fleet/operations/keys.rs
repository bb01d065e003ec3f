//! Rotations of keys, and revocations.

use super::Step;
use crate::fleet::client::{LOFT, instance, text};
use crate::fleet::keyring;
use crate::fleet::state::{CLUSTERS, Enrolment, fleet};
use anyhow::{Context as _, Result, ensure};
use hanse_api::commands::{Command as _, RevokeCredentials, RotateCredentials, RotateEncryptionKey};
use serde_json::json;

pub(super) async fn revoke_credentials(step: Step) -> Result<()> {
    let path = format!("{}/{}", instance(step.tenant), RevokeCredentials::NAME);
    let revoked = step.customer().post(&path, &json!({})).await.ok()?;

    let time = text(&revoked, "/status/issuedCredentials/notBefore");
    fleet(|fleet| {
        let tenant = fleet.tenant(text(&revoked, "/metadata/uid"));
        tenant.cut_off = time.max(tenant.cut_off.as_str()).to_owned();
    });
    Ok(())
}

pub(super) async fn rotate_key(step: Step) -> Result<()> {
    let path = format!("{}/{}", instance(step.tenant), RotateEncryptionKey::NAME);
    step.customer().post(&path, &json!({})).await.ok().map(drop)
}

pub(super) async fn rotate_credentials(step: Step) -> Result<()> {
    let path = format!("{}/{}", instance(step.tenant), RotateCredentials::NAME);
    let request = json!({ "spec": { "compromised": step.choose(&[false, true]) } });
    step.customer().post(&path, &request).await.ok().map(drop)
}

pub(super) async fn rotate_seal_key(step: Step) -> Result<()> {
    keyring::rotate(step.operator()).await
}

pub(super) async fn delete_seal_key(step: Step) -> Result<()> {
    keyring::delete(step.operator(), step.flag()).await
}

/// Revokes the agent of the tenant cluster's host, or of any host.
pub(super) async fn revoke_agent(step: Step) -> Result<()> {
    let index = if step.flag() {
        step.choice % CLUSTERS.len()
    } else {
        let tenant = step.operator().get(&instance(step.tenant)).await?;
        let host = text(&tenant, "/status/placement/cluster");
        let found = CLUSTERS.iter().position(|cluster| cluster.name == host);
        found.context("it has no host")?
    };
    revoke(step, index).await
}

/// Revokes the agent with this index. Its host is lost until the next `heal`.
pub(super) async fn revoke(step: Step, index: usize) -> Result<()> {
    let cluster = CLUSTERS[index].name;
    fleet(|fleet| {
        let enrolment = &mut fleet.agents[index].enrolment;
        ensure!(*enrolment == Enrolment::Enrolled, "{cluster} has not enrolled again");
        *enrolment = Enrolment::Revoking;
        fleet.healed_at = None;
        Ok(())
    })?;

    let path = format!("{LOFT}/clusters/{cluster}/agentrevocation");
    let response = step.operator().post(&path, &json!({})).await;
    fleet(|fleet| {
        let agent = &mut fleet.agents[index];
        agent.enrolment = Enrolment::Revoked;
        if response.is_success() {
            // This includes what arrived after the commit, because no server may send new keys to a revoked agent.
            let leaked = agent.received_keys.iter().map(|id| (id.clone(), cluster));
            fleet.leaked_keys.extend(leaked);
        }
    });
    response.ok().map(drop)
}
