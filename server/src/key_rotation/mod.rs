//! Changes the keyring on all servers (`docs/design/0049-key-rotation.md`).
//!
//! - `rules` decides when a step may be taken, from the reports that servers exchange over the Raft port.
//! - `delivery` encrypts a keyring for the current members.

mod delivery;
mod rules;

pub(crate) use rules::KeyReport;

use crate::agent_sync::{decode, list_local};
use crate::config::TlsConfig;
use crate::keyring::{Keyring, SharedKeyring};
use crate::secrets::Secrets;
use age::pq::Identity;
use async_trait::async_trait;
use delivery::Delivery;
use hanse_api::keyring::{KeyringStatus, KeyringStep, ServerKeyStatus};
use hanse_api::kinds::{AGENT_KEYS, KEYRINGS, NODE_CREDENTIALS};
use hanse_api::resources::{AgentKey, NodeCredential};
use hanse_consensus::{MemberStatus, Node};
use hanse_gateway::{KeyringError, KeyringService};
use hanse_runtime::BoxError;
use hanse_runtime::clock::SharedClock;
use hanse_runtime::rng::SharedRng;
use hanse_runtime::supervisor::error_chain;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op, StoredObject};
use hanse_tunnel::Hub;
use rules::Survey;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Name of the only object of its kind.
const OBJECT_NAME: &str = "installation";
/// Interval between checks of the local store for a delivery.
const RECEIVE_INTERVAL: Duration = Duration::from_millis(500);
/// Number of such checks after which a server asks whether a peer has missed the keyring.
const CHECKS_PER_SURVEY: u64 = 20;
/// Delay after a delivery that could not be stored.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
struct DeliveryObject {
    spec: Delivery,
}

/// The part of a peer's status response that concerns the keyring.
#[derive(Deserialize)]
struct Reported {
    keyring: KeyReport,
}

fn object_key() -> ObjectKey {
    ObjectKey::new(&KEYRINGS, "", OBJECT_NAME)
}

fn delivery_in(stored: Option<&StoredObject>) -> Result<Delivery, BoxError> {
    let object = stored.map(|stored| serde_json::from_slice::<DeliveryObject>(&stored.value));
    Ok(object.transpose()?.map(|object| object.spec).unwrap_or_default())
}

fn concurrent_change() -> KeyringError {
    KeyringError::Rejected("the keyring has just changed; check `hanse keyring status`".into())
}

/// This server's part in changes of the keyring.
pub(crate) struct KeyRotation {
    keyring: SharedKeyring,
    tls: TlsConfig,
    identity: Identity,
    loaded_ca_generation: u64,
    node: Node,
    objects: Objects,
    clock: SharedClock,
    rng: SharedRng,
}

impl KeyRotation {
    pub(crate) fn new(tls: &TlsConfig, secrets: &Secrets, node: &Node, clock: &SharedClock, rng: &SharedRng) -> Self {
        Self {
            keyring: secrets.keyring.clone(),
            tls: tls.clone(),
            identity: Identity::generate(),
            loaded_ca_generation: secrets.keyring.current().ca_generation(),
            node: node.clone(),
            objects: Objects::new(node.management()),
            clock: Arc::clone(clock),
            rng: Arc::clone(rng),
        }
    }

    /// Returns the source of this server's reports. The hub's session limits bound their size.
    pub(crate) fn reporter(&self, hub: Arc<Hub>) -> impl Fn() -> KeyReport + Send + Sync + use<> {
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
            if keyring.is_rotating_ca() {
                report.agents = hub.agents_with_ca_generation(keyring.ca_generation());
                report.nodes = hub.nodes_with_ca_generation(keyring.ca_generation());
            }
            report
        }
    }

    /// Receives keyrings, repeats missed deliveries and activates encryption keys, until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        for check in 0_u64.. {
            self.clock.sleep(RECEIVE_INTERVAL).await;
            if let Err(error) = self.receive().await {
                tracing::error!(error = error_chain(&*error), "cannot update the keyring");
                self.clock.sleep(RETRY_INTERVAL).await;
            }
            let keyring = self.keyring.current();
            let is_due = check.is_multiple_of(CHECKS_PER_SURVEY) || keyring.with_next_key_active().is_some();
            if keyring.generation() > 0 && is_due {
                match self.reconcile().await {
                    Ok(()) => {}
                    Err(KeyringError::Internal(error)) => tracing::error!(%error, "cannot deliver the keyring"),
                    Err(error) => tracing::debug!(%error, "cannot deliver the keyring now"),
                }
            }
        }
    }

    async fn receive(&self) -> Result<(), BoxError> {
        let delivery = delivery_in(self.objects.get_local(&object_key()).await?.as_ref())?;
        if delivery.generation > self.keyring.current().generation()
            && let Some(keyring) = delivery.open(&self.identity)?
        {
            self.keyring.adopt(keyring, &self.tls)?;
        }
        Ok(())
    }

    async fn reconcile(&self) -> Result<(), KeyringError> {
        let survey = self.survey().await?;
        match survey.plan() {
            Some(keyring) => self.deliver(&self.objects, &survey, &keyring).await,
            None => Ok(()),
        }
    }

    async fn survey(&self) -> Result<Survey, KeyringError> {
        // This read is linearizable, so the members that follow include no server whose removal has completed.
        let stored = self.objects.get(&object_key()).await?;
        self.receive().await?;
        let member = |member: MemberStatus| {
            let reported = serde_json::from_slice::<Reported>(&member.extra).ok();
            (member.name, reported.map(|reported| reported.keyring))
        };
        Ok(Survey {
            members: self.node.cluster_status().await.into_iter().map(member).collect(),
            keyring: self.keyring.current(),
            delivery: delivery_in(stored.as_ref())?,
            revision: stored.map_or(0, |stored| stored.revision),
        })
    }

    /// Commits `keyring` for the members in `survey`, unless another delivery was made since.
    async fn deliver(&self, objects: &Objects, survey: &Survey, keyring: &Keyring) -> Result<(), KeyringError> {
        let delivery = Delivery::new(keyring, survey.reports().map(|report| report.recipient.as_str()))?;
        let object = json!({
            "apiVersion": KEYRINGS.api_version(),
            "kind": KEYRINGS.kind,
            "metadata": { "name": OBJECT_NAME },
            "spec": delivery,
        });
        let (key, value) = (object_key(), object.to_string().into());
        let op = match survey.revision {
            0 => Op::Create { key, value },
            expected => Op::Update { key, value, expected },
        };
        objects.commit(vec![op]).await.map_err(|error| match error {
            ObjectError::PreconditionFailed { .. } => concurrent_change(),
            error => error.into(),
        })?;
        Ok(self.keyring.adopt(keyring.clone(), &self.tls).map_err(BoxError::from)?)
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
        if !survey.keyring.is_rotating_ca() {
            return Ok(status);
        }
        let agents: BTreeSet<&String> = survey.reports().flat_map(|report| &report.agents).collect();
        for stored in list_local(&self.objects, &AGENT_KEYS).await?.items {
            let is_enrolled = decode::<AgentKey>(&stored).is_some_and(|key| !key.spec.key_sha256.is_empty());
            if is_enrolled && !agents.contains(&stored.name) {
                status.pending_agents.push(stored.name);
            }
        }
        let nodes: BTreeSet<&String> = survey.reports().flat_map(|report| &report.nodes).collect();
        for stored in list_local(&self.objects, &NODE_CREDENTIALS).await?.items {
            if let Some(NodeCredential { spec, .. }) = decode(&stored)
                && !spec.key_sha256.is_empty()
                && !nodes.contains(&stored.name)
            {
                status
                    .pending_nodes
                    .push(format!("{}/{}", spec.claim_namespace, spec.claim_name));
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
        let next = survey
            .keyring
            .after(step, &*self.rng, self.clock.wall())
            .map_err(KeyringError::Rejected)?;
        rules::check(&self.describe(&survey).await?, step, force).map_err(KeyringError::Rejected)?;
        self.deliver(objects, &survey, &next).await
    }
}
