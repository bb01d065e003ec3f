//! Changes the keyring on all servers (`docs/design/keys.md`).
//!
//! - `rules` decides when a step may be taken, from the reports that servers exchange over the Raft port.
//! - `delivery` encrypts a keyring for the current members.
//! - `retirement` has the store resealed after a new encryption key is active, and finds what still needs an old one.

mod delivery;
mod retirement;
mod rules;

pub(crate) use rules::KeyReport;

use super::keyring::{Keyring, SharedKeyring};
use super::resealing::Resealer;
use super::secrets::Secrets;
use crate::changes::Changes;
use crate::ping;
use age::pq::Identity;
use async_trait::async_trait;
use delivery::Delivery;
use hanse_api::fleet::AgentKey;
use hanse_api::fleet::keyring::{KeyringStatus, KeyringStep, ServerKeyStatus};
use hanse_api::kinds::KEYRINGS;
use hanse_api::meta::Object;
use hanse_api::nodes::NodeCredential;
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::rng::SharedRng;
use hanse_base::supervisor::error_chain;
use hanse_consensus::{MemberStatus, Node};
use hanse_gateway::{KeyringError, KeyringService};
use hanse_state::objects::{Api, ObjectError, Objects, Op};
use hanse_tunnel::Hub;
use rules::Survey;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Name of the object with the delivery.
const OBJECT_NAME: &str = "installation";
/// Interval at which a server asks whether a peer has missed the keyring.
const SURVEY_INTERVAL: Duration = Duration::from_secs(10);
/// Delay of the first survey, and the interval while an encryption key waits for all peers to have it.
const SHORT_SURVEY_INTERVAL: Duration = Duration::from_millis(500);
/// Delay after a delivery that could not be stored.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

type DeliveryObject = Object<Delivery, ()>;

/// The part of a peer's status response that concerns the keyring.
#[derive(Deserialize)]
struct Reported {
    keyring: KeyReport,
}

fn concurrent_change() -> KeyringError {
    KeyringError::Rejected("the keyring has just changed; check `hanse server keyring get`".into())
}

/// Returns true if the store has recorded a rotation after which agents and nodes reject the CA of `keyring`.
pub(crate) async fn is_ca_replaced(objects: &Objects, keyring: &Keyring) -> Result<bool, BoxError> {
    let deliveries = objects.api_of::<DeliveryObject>(&KEYRINGS).local();
    match deliveries.get_opt(OBJECT_NAME).await? {
        Some(delivery) => delivery.spec.has_replaced_ca_of(keyring),
        None => Ok(false),
    }
}

/// Deletes the delivery from a store that is restored with an older CA, so that later backups do not name the lost one.
pub(crate) async fn forget_delivery(objects: &Objects) -> Result<(), ObjectError> {
    let deliveries = objects.api_of::<DeliveryObject>(&KEYRINGS).local();
    if let Some(delivery) = deliveries.get_opt(OBJECT_NAME).await? {
        objects.commit(vec![delivery.delete()]).await?;
    }
    Ok(())
}

/// This server's part in changes of the keyring.
pub(crate) struct KeyRotation {
    keyring: SharedKeyring,
    resealer: Resealer,
    identity: Identity,
    loaded_ca_generation: u64,
    node: Node,
    objects: Objects,
    clock: SharedClock,
    rng: SharedRng,
}

impl KeyRotation {
    pub(crate) fn new(secrets: &Secrets, node: &Node, resealer: Resealer) -> Self {
        Self {
            keyring: secrets.keyring.clone(),
            identity: Identity::generate(),
            loaded_ca_generation: secrets.keyring.current().ca_generation(),
            node: node.clone(),
            objects: resealer.objects.clone(),
            clock: Arc::clone(&resealer.clock),
            rng: Arc::clone(&resealer.rng),
            resealer,
        }
    }

    /// Returns the source of this server's reports. The hub's session limits bound their size. A simulated server has
    /// no hub, and reports no agents or nodes.
    pub(crate) fn reporter(&self, hub: Option<Arc<Hub>>) -> impl Fn() -> KeyReport + Send + Sync + use<> {
        let shared = self.keyring.clone();
        let fixed = KeyReport {
            loaded_ca_generation: self.loaded_ca_generation,
            recipient: self.identity.to_public().to_string(),
            ..KeyReport::default()
        };
        move || {
            let keyring = shared.current();
            let mut report = KeyReport {
                generation: keyring.generation(),
                digest: keyring.digest(),
                ..fixed.clone()
            };
            if let Some(hub) = &hub
                && keyring.is_rotating_ca()
            {
                report.agents = hub.agents_with_ca_generation(keyring.ca_generation());
                report.nodes = hub.nodes_with_ca_generation(keyring.ca_generation());
            }
            report
        }
    }

    /// Receives keyrings, repeats missed deliveries and activates encryption keys, until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut changes = Changes::new(&self.objects, &self.clock, &[KEYRINGS]);
        let mut next_survey = self.clock.mono() + SHORT_SURVEY_INTERVAL;
        loop {
            let wait = next_survey.saturating_sub(self.clock.mono());
            let is_due = timeout(self.clock.as_ref(), wait, changes.next()).await.is_err();

            if let Err(error) = self.receive().await {
                tracing::error!(error = error_chain(&*error), "cannot update the keyring");
                self.clock.sleep(RETRY_INTERVAL).await;
            }

            let keyring = self.keyring.current();
            if is_due {
                next_survey = self.clock.mono() + SURVEY_INTERVAL;
            }
            if keyring.with_next_key_active().is_some() {
                next_survey = next_survey.min(self.clock.mono() + SHORT_SURVEY_INTERVAL);
            }

            if keyring.generation() > 0 && is_due {
                match self.reconcile().await {
                    Ok(()) => {}
                    Err(KeyringError::Internal(error)) => tracing::error!(%error, "cannot deliver the keyring"),
                    Err(error) => tracing::debug!(%error, "cannot deliver the keyring now"),
                }
            }
        }
    }

    fn deliveries(&self) -> Api<'_, DeliveryObject> {
        self.objects.api_of(&KEYRINGS)
    }

    async fn receive(&self) -> Result<(), BoxError> {
        if let Some(delivery) = self.deliveries().local().get_opt(OBJECT_NAME).await?
            && delivery.spec.generation > self.keyring.current().generation()
            && let Some(keyring) = delivery.spec.open(&self.identity)?
        {
            self.keyring.adopt(keyring)?;
        }
        Ok(())
    }

    async fn reconcile(&self) -> Result<(), KeyringError> {
        // A survey fetches several kilobytes from each peer, and finds work only in these two cases.
        let keyring = self.keyring.current();
        let has_next_key = keyring.with_next_key_active().is_some();
        if !has_next_key && ping::all_have_generation(&self.node.ping_members().await, keyring.generation()) {
            return Ok(());
        }

        let survey = self.survey().await?;
        match survey.plan() {
            Some(keyring) => self.deliver(&self.objects, &survey, &keyring).await,
            None => Ok(()),
        }
    }

    async fn survey(&self) -> Result<Survey, KeyringError> {
        // This read is linearizable, so the members that follow include no server whose removal has completed.
        let stored = self.deliveries().get_opt(OBJECT_NAME).await?;
        self.receive().await?;
        let member = |member: MemberStatus| {
            let reported = serde_json::from_slice::<Reported>(&member.extra).ok();
            (member.name, reported.map(|reported| reported.keyring))
        };
        Ok(Survey {
            members: self.node.cluster_status().await.into_iter().map(member).collect(),
            keyring: self.keyring.current(),
            revision: stored.as_ref().map_or(0, |stored| stored.revision),
            delivery: stored.map(|stored| stored.object.spec).unwrap_or_default(),
        })
    }

    /// Commits `keyring` for the members in `survey`, unless another delivery was made since.
    async fn deliver(&self, objects: &Objects, survey: &Survey, keyring: &Keyring) -> Result<(), KeyringError> {
        let delivery = Delivery::new(keyring, survey.reports().map(|report| report.recipient.as_str()))?;
        let object = DeliveryObject::new(&KEYRINGS, "", OBJECT_NAME, delivery);
        let expected = Some(survey.revision).filter(|revision| *revision > 0);
        let op = Op::put(self.deliveries().key(OBJECT_NAME), &object, expected)?;
        objects.commit(vec![op]).await.map_err(|error| match error {
            ObjectError::PreconditionFailed { .. } => concurrent_change(),
            error => error.into(),
        })?;
        Ok(self.keyring.adopt(keyring.clone()).map_err(BoxError::from)?)
    }

    async fn describe(&self, survey: &Survey) -> Result<KeyringStatus, KeyringError> {
        let server = |(name, report): &(String, Option<KeyReport>)| ServerKeyStatus {
            name: name.clone(),
            state: survey.state(report.as_ref()),
        };
        let mut status = KeyringStatus {
            generation: survey.keyring.generation(),
            authorities: survey.keyring.authorities().map_err(BoxError::from)?,
            ca_bundle: survey.keyring.ca_pem(),
            encryption_keys: survey.keyring.encryption_keys(),
            servers: survey.members.iter().map(server).collect(),
            ..KeyringStatus::default()
        };
        self.describe_retirement(&survey.keyring, &mut status).await?;
        if !survey.keyring.is_rotating_ca() {
            return Ok(status);
        }

        let agents: BTreeSet<&String> = survey.reports().flat_map(|report| &report.agents).collect();
        for agent in self.objects.api::<AgentKey>().local().select(|_| true).await? {
            if !agent.spec.key_sha256.is_empty() && !agents.contains(&agent.key.name) {
                status.pending_agents.push(agent.key.name);
            }
        }

        let nodes: BTreeSet<&String> = survey.reports().flat_map(|report| &report.nodes).collect();
        for node in self.objects.api::<NodeCredential>().local().select(|_| true).await? {
            if !node.spec.key_sha256.is_empty() && !nodes.contains(&node.key.name) {
                let claim = format!("{}/{}", node.spec.claim_namespace, node.spec.claim_name);
                status.pending_nodes.push(claim);
            }
        }
        Ok(status)
    }
}

#[async_trait]
impl KeyringService for KeyRotation {
    async fn status(&self) -> Result<KeyringStatus, KeyringError> {
        self.describe(&self.survey().await?).await
    }

    async fn take_step(
        &self,
        objects: &Objects,
        step: KeyringStep,
        generation: u64,
        force: bool,
    ) -> Result<(), KeyringError> {
        let survey = self.survey().await?;
        if generation != survey.keyring.generation() {
            return Err(concurrent_change());
        }
        let next = survey.keyring.after(step, &*self.rng, self.clock.wall())?;
        rules::check(&self.describe(&survey).await?, step, force)?;
        if step == KeyringStep::DeleteEncryptionKey {
            self.prepare_deletion(&survey.keyring, force).await?;
        }
        self.deliver(objects, &survey, &next).await
    }
}
