//! One pass over a destination. Revocation needs only the store, and comes before any request to the destination.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hanse_api::Timestamp;
use hanse_api::access::access_key::access_key;
use hanse_api::access::{AccessKey, AccessKeySpec, Grantor, KeyReference, OidcClient, Subject};
use hanse_api::kinds::{ACCESS_KEYS, ARGOCD_REGISTRATIONS, OIDC_CLIENTS};
use hanse_api::tenants::sleep::annotations::IGNORE_ACTIVITY;
use hanse_controller::{StepError, StepOutcome, key_of};
use hanse_crypto::pki::sha256_hex;
use hanse_state::objects::{ObjectKey, Op, Stored};

use crate::access::Access;
use crate::app_project;
use crate::cache::Tenants;
use crate::client::{Client, unavailable};
use crate::error::{Problem, SyncError, problem, split, undecodable};
use crate::keys::{self, Rotation};
use crate::login::{self, Lead, Leads};
use crate::members::{self, Subjects};
use crate::registration::{Destination, Registration, RegistrationSpec};
use crate::secret::{self, Secret};
use crate::settings::{Settings, SettingsWriter};

/// Maximum number of registered tenant clusters of one project.
const MAX_TENANTS: usize = 500;
/// Time after which the Secrets at a former destination are left behind. Their keys are already revoked.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

/// What a project asks for.
#[derive(Debug)]
pub(crate) struct Desired {
    pub(crate) destination: Destination,
    pub(crate) enabled_by: Grantor,
    /// False for a tenant cluster that is asleep or starting.
    pub(crate) is_ready: bool,
    /// Those who have access to the destination, if it is a tenant cluster.
    pub(crate) readers: Vec<Subject>,
    /// The tenant clusters to register.
    pub(crate) tenants: Tenants,
    /// The tenant clusters that cannot be decoded.
    pub(crate) unreadable: BTreeSet<String>,
    pub(crate) settings: Settings,
}

/// The keys that should exist, by the name of their tenant cluster.
type WantedKeys = BTreeMap<String, AccessKeySpec>;

/// A registration that is being brought up to date.
pub(crate) struct DestinationSync<'a> {
    access: Access<'a>,
    record: Registration,
    /// The lead of the login at this destination, if any project enables it.
    lead: Option<Lead>,
    /// `None` until the first key is issued, or the first setting is written.
    revision: Option<i64>,
    /// The tenant clusters that are not registered.
    failures: BTreeMap<String, Problem>,
    /// The registered tenant clusters that cannot be decoded. Their keys and Secrets stay as they are.
    untouched: BTreeSet<String>,
}

impl<'a> DestinationSync<'a> {
    pub(crate) async fn start(access: Access<'a>, destination: &Destination, leads: &Leads) -> Result<Self, StepError> {
        let ctx = access.ctx;
        let id = destination.id();
        let stored = ctx.objects.api_of(&ARGOCD_REGISTRATIONS).local().get_opt(&id).await?;
        let (record, revision) = stored.map(|stored| (stored.object, stored.revision)).unzip();

        let spec = RegistrationSpec {
            destination: destination.clone(),
            url: access.deps.external_url.trim_end_matches('/').to_owned(),
            ..RegistrationSpec::default()
        };
        let new = Registration::new(&ARGOCD_REGISTRATIONS, "", id, spec);
        Ok(Self {
            record: record.unwrap_or_else(|| new.created(ctx.rng.uuid(), ctx.clock.wall())),
            lead: leads.get(&destination.client_id()).cloned(),
            access,
            revision,
            failures: BTreeMap::new(),
            untouched: BTreeSet::new(),
        })
    }

    /// Registers the desired tenant clusters and no others. Returns the message of the condition.
    pub(crate) async fn register(mut self, desired: &Desired) -> Result<String, SyncError> {
        let spec = &mut self.record.spec;
        let is_changed = spec.retired.take().is_some() || spec.enabled_by != desired.enabled_by;
        spec.enabled_by = desired.enabled_by.clone();
        if is_changed && self.revision.is_some() {
            self.commit(None).await?;
        }

        // If the check fails, no key is wanted, and so all are revoked.
        let allowed = split(self.access.check(&self.record.spec, &desired.readers).await)?;
        let wanted = match allowed {
            Ok(()) => self.wanted_keys(desired).await?,
            Err(_) => WantedKeys::new(),
        };
        self.revoke_except(&wanted).await?;
        self.revoke_login().await?;

        if !desired.is_ready {
            return Err(allowed.err().unwrap_or_else(unavailable).into());
        }

        // The settings hold no key. A former member must lose their roles even while no key can be delivered.
        let configured = split(Box::pin(self.write_settings(&desired.settings)).await)?;
        let written = split(self.write_secrets(&wanted, &desired.tenants).await)?;
        allowed.and(written).and(configured)?;

        let total = desired.tenants.len() + self.untouched.len();
        let summary = format!(
            "{} of {total} tenant clusters are registered",
            total - self.failures.len()
        );
        match self.failures.first_key_value() {
            Some((name, first)) => Err(problem(first.reason, format!("{summary}; {name}: {first}")).into()),
            None => Ok(format!("{summary} with the URL {}", self.record.spec.url)),
        }
    }

    /// Revokes all keys of a former destination, and its login.
    pub(crate) async fn retire(&mut self) -> Result<(), StepError> {
        self.revoke_except(&WantedKeys::new()).await?;
        self.revoke_login().await?;
        if self.revision.is_some() && self.record.spec.retired.is_none() {
            self.record.spec.retired = Some(self.access.ctx.clock.wall());
            self.commit(None).await?;
        }
        Ok(())
    }

    /// Removes the Secrets and settings of a retired destination, unless they are to be left behind, and its record.
    pub(crate) async fn remove(mut self, leave_secrets: bool) -> Result<(), SyncError> {
        let ctx = self.access.ctx;
        let Some((mut expected, retired)) = self.revision.zip(self.record.spec.retired) else {
            return Ok(());
        };
        if !leave_secrets && ctx.clock.wall().since(retired) < REMOVAL_TIMEOUT {
            self.write_secrets(&WantedKeys::new(), &Tenants::new()).await?;
            Box::pin(self.write_settings(&Settings::default())).await?;
            expected = self.revision.unwrap_or(expected);
        }
        let key = ObjectKey::new(&ARGOCD_REGISTRATIONS, "", &self.record.metadata.name);
        ctx.commit(vec![Op::Delete { key, expected }]).await?;
        Ok(())
    }

    async fn wanted_keys(&mut self, desired: &Desired) -> Result<WantedKeys, StepError> {
        for name in &desired.unreadable {
            if self.record.spec.keys.contains_key(name) {
                self.untouched.insert(name.clone());
                self.failures.insert(name.clone(), undecodable("it"));
            }
        }

        let mut wanted = WantedKeys::new();
        let mut ordered = Vec::from_iter(&desired.tenants);
        // New tenant clusters must not displace registered ones at the limit.
        ordered.sort_by_key(|(name, _)| !self.record.spec.keys.contains_key(*name));
        for (name, tenant) in ordered {
            let key = if wanted.len() + self.untouched.len() < MAX_TENANTS {
                split(self.access.key_for(&self.record.spec, name, tenant).await)?
            } else {
                Err(problem(
                    "LimitExceeded",
                    format!("the limit is {MAX_TENANTS}; use another project"),
                ))
            };
            match key {
                Ok(key) => {
                    wanted.insert(name.clone(), key);
                }
                Err(problem) => {
                    self.failures.insert(name.clone(), problem);
                }
            }
        }
        Ok(wanted)
    }

    async fn stored_key(&self, tenant: &str) -> Result<Option<Stored<AccessKey>>, StepError> {
        let Some(reference) = self.record.spec.keys.get(tenant) else {
            return Ok(None);
        };
        let keys = self.access.ctx.objects.api::<AccessKey>().local();
        let stored = keys.get_opt(&reference.name).await?;
        Ok(stored.filter(|key| key.metadata.uid == reference.uid))
    }

    async fn revoke_except(&mut self, wanted: &WantedKeys) -> Result<(), StepError> {
        for tenant in self.record.spec.keys.clone().into_keys() {
            if self.untouched.contains(&tenant) {
                continue;
            }
            let stored = self.stored_key(&tenant).await?;
            let both = stored.as_ref().zip(wanted.get(&tenant));
            if !both.is_some_and(|(stored, wanted)| keys::is_same_binding(&stored.spec, wanted)) {
                self.record.spec.keys.remove(&tenant);
                self.commit(stored.map(|key| key.delete())).await?;
            }
        }
        Ok(())
    }

    async fn write_secrets(&mut self, wanted: &WantedKeys, tenants: &Tenants) -> Result<(), SyncError> {
        let client = Client::new(self.access, &self.record.spec).await?;
        let listed = client.list().await?;

        let mut kept = BTreeSet::new();
        kept.extend(self.untouched.iter().map(|one| secret::name(self.access.project, one)));
        for (tenant, key) in wanted {
            let name = secret::name(self.access.project, tenant);
            let resumed = tenants.get(tenant).and_then(|tenant| tenant.resumed);
            let written = self.write_secret(&client, tenant, key, resumed, listed.get(&name));
            if let Err(problem) = split(written.await)? {
                self.failures.insert(tenant.clone(), problem);
            }
            kept.insert(name);
        }

        for (name, secret) in &listed {
            if !kept.contains(name) && name.starts_with(&secret::name(self.access.project, "")) {
                client.delete(name, secret).await?;
            }
        }
        Ok(())
    }

    async fn write_secret(
        &mut self,
        client: &Client<'_>,
        tenant: &str,
        wanted: &AccessKeySpec,
        resumed: Option<Timestamp>,
        listed: Option<&Secret>,
    ) -> Result<(), SyncError> {
        let ctx = self.access.ctx;
        let now = ctx.clock.wall();
        let stored = self.stored_key(tenant).await?;
        let (key, revision) = stored.map(|key| (key.object, key.revision)).unzip();
        let mut key = key.unwrap_or_else(|| {
            let suffix: String = ctx.rng.uuid().replace('-', "").chars().take(12).collect();
            AccessKey::new(&ACCESS_KEYS, "", format!("argocd-{suffix}"), wanted.clone()).created(ctx.rng.uuid(), now)
        });

        let name = key.metadata.name.clone();
        let uid = key.metadata.uid.clone();
        if key.spec.disabled || key.metadata.deletion_timestamp.is_some() {
            let message = format!("its access key {name} is disabled; enable it, or revoke it to get a new one");
            return Err(problem("KeyDisabled", message).into());
        }

        let mut token = listed.and_then(secret::token).unwrap_or_default();
        let delivered = token.strip_prefix(&access_key(&name, ""));
        let delivered = delivered.map(|secret| sha256_hex(secret.as_bytes()));
        match keys::rotation(&key.spec, delivered.as_deref(), now) {
            Rotation::NotDue => {}
            Rotation::TooSoon => return Err(problem("Pending", "its access key is about to be replaced").into()),
            Rotation::Due => {
                // Do not issue or replace a secret that the destination would reject.
                client.write(self.render(tenant, "dry-run"), listed, true).await?;

                let secret = ctx.rng.token();
                token = access_key(&name, &secret);
                keys::rotate(&mut key.spec, sha256_hex(secret.as_bytes()), delivered.as_deref(), now);
                // A rotation by a user has bound the key to that user's credential.
                key.spec.binding.clone_from(&wanted.binding);
                key.metadata.labels.insert(IGNORE_ACTIVITY.into(), "true".into());
                if revision.is_some() {
                    key.metadata.generation += 1;
                }

                self.record.spec.keys.insert(tenant.into(), KeyReference { name, uid });
                self.commit(Some(Op::put(key_of(&key), &key, revision)?)).await?;
            }
        }

        let rendered = self.render(tenant, &token).refreshed_at(resumed);
        if !listed.is_some_and(|listed| secret::is_current(listed, &rendered)) {
            client.write(rendered, listed, false).await?;
        }
        Ok(())
    }

    /// Deletes the OIDC client once no project uses it. That ends all logins to this Argo CD.
    async fn revoke_login(&mut self) -> Result<(), StepError> {
        if self.lead.is_some() {
            return Ok(());
        }
        match self.stored_client().await? {
            Some(client) => self.commit(Some(client.delete())).await,
            None => Ok(()),
        }
    }

    async fn stored_client(&self) -> Result<Option<Stored<OidcClient>>, StepError> {
        let id = self.record.spec.destination.client_id();
        Ok(self.access.ctx.objects.api::<OidcClient>().local().get_opt(&id).await?)
    }

    /// Creates or repairs the OIDC client of the Argo CD at `url`.
    async fn write_client(&mut self, url: &str) -> Result<(), StepError> {
        let ctx = self.access.ctx;
        let id = self.record.spec.destination.client_id();
        let spec = login::client(&id, url);

        let operation = match self.stored_client().await? {
            Some(stored) if stored.spec == spec => return Ok(()),
            Some(stored) => {
                let mut client = stored.object;
                client.spec = spec;
                client.metadata.generation += 1;
                Op::put(key_of(&client), &client, Some(stored.revision))?
            }
            None => {
                let client = OidcClient::new(&OIDC_CLIENTS, "", id, spec).created(ctx.rng.uuid(), ctx.clock.wall());
                Op::put(key_of(&client), &client, None)?
            }
        };
        self.commit(Some(operation)).await
    }

    /// Brings the login and the AppProject to `settings`. A project that never had them causes no request.
    async fn write_settings(&mut self, settings: &Settings) -> Result<(), SyncError> {
        let spec = &self.record.spec;
        let has_login = spec.has_login || settings.sso.is_some();
        let has_app_project = spec.has_app_project || settings.app_project.is_some();
        if !has_login && !has_app_project {
            return Ok(());
        }
        self.record_settings(has_login, has_app_project).await?;

        let members = match settings.sso {
            Some(_) => Some(members::resolve(&self.access.ctx.objects, &settings.members).await?),
            None => None,
        };
        let client = Client::new(self.access, &self.record.spec).await?;

        // A failure of one part does not hold up the other.
        let mut outcome = Ok(());
        if has_app_project {
            outcome = self.write_app_project(&client, settings, members.as_ref()).await;
        }
        if has_login {
            outcome = outcome.and(split(self.write_login(&client, settings, members.as_ref()).await)?);
        }
        outcome?;

        Ok(self
            .record_settings(settings.sso.is_some(), settings.app_project.is_some())
            .await?)
    }

    async fn write_app_project(
        &self,
        client: &Client<'_>,
        settings: &Settings,
        members: Option<&Subjects>,
    ) -> Result<(), Problem> {
        let registration = &self.record.spec;
        let writer = SettingsWriter { client, registration };
        match &settings.app_project {
            Some(wanted) => {
                writer
                    .write_app_project(app_project::render(registration, wanted, members))
                    .await
            }
            None => writer.remove_app_project().await,
        }
    }

    async fn write_login(
        &mut self,
        client: &Client<'_>,
        settings: &Settings,
        members: Option<&Subjects>,
    ) -> Result<(), SyncError> {
        let registration = self.record.spec.clone();
        let writer = SettingsWriter {
            client,
            registration: &registration,
        };
        let (Some(sso), Some(members), Some(lead)) = (&settings.sso, members, self.lead.clone()) else {
            writer.write_policy("").await?;
            if self.lead.is_none() {
                writer.remove_login().await?;
            }
            return Ok(());
        };

        // The policy comes first, so that a former member loses their roles even if the login is in conflict.
        writer
            .write_policy(&login::policy(sso, settings.app_project.is_some(), members))
            .await?;
        if lead.url != sso.url() {
            let message = format!(
                "another project gives this Argo CD the address {}; use the same sso.host",
                lead.url
            );
            return Err(problem("LoginConflict", message).into());
        }

        let ca_pem = self.access.deps.ca_for(&registration.url);
        let is_lead = lead.project == registration.destination.project;
        writer.write_login(&lead.url, ca_pem, is_lead).await?;
        Ok(self.write_client(&lead.url).await?)
    }

    /// Records which settings the destination may have.
    async fn record_settings(&mut self, has_login: bool, has_app_project: bool) -> Result<(), StepError> {
        let spec = &mut self.record.spec;
        if spec.has_login == has_login && spec.has_app_project == has_app_project {
            return Ok(());
        }

        spec.has_login = has_login;
        spec.has_app_project = has_app_project;
        self.commit(None).await
    }

    fn render(&self, tenant: &str, token: &str) -> Secret {
        let spec = &self.record.spec;
        secret::render(spec, tenant, token, self.access.deps.ca_for(&spec.url))
    }

    /// Stores the record together with the change of a key, so that no key exists that the record does not list.
    async fn commit(&mut self, key: Option<Op>) -> Result<(), StepError> {
        let record = ObjectKey::new(&ARGOCD_REGISTRATIONS, "", self.record.name());
        let mut ops = vec![Op::put(record, &self.record, self.revision)?];
        ops.extend(key);
        if let StepOutcome::Committed(commit) = self.access.ctx.commit(ops).await? {
            self.revision = Some(commit.revision);
        }
        Ok(())
    }
}
