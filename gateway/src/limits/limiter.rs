//! What each identity uses of this server: streams, buffered bodies and the rate of audit events. Also decides which
//! customer is charged for its requests.

use super::pool::{Pool, Reservation};
use super::responses::{CHECK_INTERVAL, Responses, count_body};
use crate::deps::GatewayDeps;
use hanse_api::access::limits::{AUDIT_EVENTS_PER_MINUTE, Limit, LimitValues, REQUEST_BYTES, RESPONSE_BYTES, STREAMS};
use hanse_api::access::{AccessKey, GROUP_ADMINS, GROUP_TEAM_PREFIX, Owner, Principal};
use hanse_api::kinds::{PROJECTS, TEAMS, USERS};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::body::Response;
use hanse_audit::budget::{EventBudget, Priority};
use hanse_audit::context::AuditContext;
use hanse_audit::policy::AuditPolicy;
use hanse_auth::authn::Identity;
use hanse_auth::authz::Authorizer;
use hanse_auth::rbac_cache::LookupCache;
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_ledger::Turns;
use hanse_shares::{Eviction, Holder};
use hanse_state::objects::{ObjectError, Objects};
use hanse_telemetry::metrics::{IntCounterVec, counter_vec, register};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// Time for which the projects of a user are remembered.
const PROJECTS_TTL: Duration = Duration::from_secs(1);
/// Maximum number of lists that a server builds for one account at once. Their size is known only afterwards.
const MAX_CONCURRENT_LISTS: usize = 16;
/// Audit events per minute that all unauthenticated clients together may cause in full detail.
const ANONYMOUS_EVENTS_PER_MINUTE: u64 = 300;
/// Maximum number of keys that are read to find the creator of a team's key. No valid key has more ancestors.
const MAX_KEY_CHAIN: usize = 8;
/// Prefix of the account of a project's service accounts. No user has a name with spaces.
const SERVICE_ACCOUNTS_PREFIX: &str = "service accounts of project ";
/// Number of entries from which those without any usage are removed. The threshold is twice the number that remain.
const MIN_SWEEP_THRESHOLD: usize = 1024;

/// The projects that name a user or a team.
#[derive(Default)]
struct KnownProjects {
    names: BTreeSet<String>,
    expires: Duration,
}

/// Permits for building lists.
struct ListPermits(Arc<Semaphore>);

impl Default for ListPermits {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_CONCURRENT_LISTS)))
    }
}

/// What is in use under one name on this server.
#[derive(Default)]
pub(super) struct ServerUsage {
    streams: Pool,
    request_bytes: Pool,
    response_bytes: Pool,
    lists: ListPermits,
    projects: Mutex<KnownProjects>,
    pub(super) events: Arc<EventBudget>,
}

/// The identity that a request counts against.
#[derive(Clone)]
pub(crate) struct Account {
    /// Name of a user, of a team's group, or of a project's service accounts.
    pub(crate) name: String,
    /// `None` for an administrator, who has no limits.
    limited: Option<(Arc<LimitValues>, Arc<ServerUsage>)>,
    /// The party whose share of the server the request uses.
    pub(crate) holder: Holder,
    /// Ends the request if it loses one of its shares.
    pub(crate) eviction: Eviction,
}

impl Account {
    /// Returns true unless the caller is an administrator.
    pub(crate) const fn is_limited(&self) -> bool {
        self.limited.is_some()
    }
}

/// Describes an account in a message.
pub(super) fn describe(account: &str) -> String {
    if let Some(project) = account.strip_prefix(SERVICE_ACCOUNTS_PREFIX) {
        return format!("project {project:?}, with its service accounts,");
    }
    match account.strip_prefix(GROUP_TEAM_PREFIX) {
        Some(team) => format!("team {team:?}"),
        None => format!("user {account:?}"),
    }
}

/// Reads the limits of an account from the local replica.
pub(super) async fn load_limits(objects: &Objects, account: &str) -> Result<LimitValues, ObjectError> {
    if let Some(project) = account.strip_prefix(SERVICE_ACCOUNTS_PREFIX) {
        return hanse_resources::limits::load(objects, &PROJECTS, project).await;
    }
    match account.strip_prefix(GROUP_TEAM_PREFIX) {
        Some(team) => hanse_resources::limits::load(objects, &TEAMS, team).await,
        None => hanse_resources::limits::load(objects, &USERS, account).await,
    }
}

#[derive(Default)]
struct UsageTable {
    entries: HashMap<String, Arc<ServerUsage>>,
    sweep_threshold: usize,
}

/// Enforces the limits of all identities on one server.
pub(crate) struct Limiter {
    objects: Objects,
    pub(super) clock: SharedClock,
    authorizer: Arc<Authorizer>,
    limits: LookupCache<Arc<LimitValues>>,
    usage: Mutex<UsageTable>,
    pub(super) turns: Turns,
    responses: Responses,
    anonymous_events: Arc<EventBudget>,
    rejections: IntCounterVec,
}

impl Limiter {
    pub(crate) fn new(deps: &GatewayDeps, authorizer: Arc<Authorizer>) -> Self {
        let help = "Number of requests rejected because of a limit of an identity or a project.";
        let rejections = counter_vec("hanse_gateway_limit_rejections_total", help, &["limit"]);
        Self {
            objects: deps.objects.clone(),
            clock: deps.clock.clone(),
            authorizer,
            limits: LookupCache::default(),
            usage: Mutex::default(),
            turns: Turns::default(),
            responses: Responses::new(&deps.metrics),
            anonymous_events: Arc::default(),
            rejections: register(&deps.metrics, rejections),
        }
    }

    /// Returns the account of a request that `caller` makes as `effective`. `project` is the one that it names.
    pub(crate) async fn account(
        &self,
        caller: &Identity,
        effective: &Principal,
        project: Option<&str>,
        eviction: Eviction,
    ) -> ApiResult<Account> {
        // The holder of the credential pays, so that neither team keys nor impersonation multiply a limit. Only an
        // administrator who impersonates a user acts on that user's account.
        // A key for Argo CD may belong to an administrator, but a project's administrators can read it.
        let is_integration_key = caller.ignores_activity && caller.principal.scope.proxy_only;
        let is_admin = caller.principal.is_in(GROUP_ADMINS) && !is_integration_key;
        let is_limited = !is_admin || !effective.is_in(GROUP_ADMINS);

        let creator = if !is_admin && caller.principal.user.starts_with(GROUP_TEAM_PREFIX) {
            Box::pin(self.creator_of_team_key(&caller.key)).await?
        } else {
            None
        };
        let payer = if is_admin { effective } else { &caller.principal };
        let name = creator.as_ref().unwrap_or(&payer.user);
        let customer = if is_limited {
            self.customer_of(payer, project)
        } else {
            Holder::operator()
        };

        let limited = if is_limited {
            Some((self.cached_limits(name).await?, self.usage(name)))
        } else {
            None
        };
        Ok(Account {
            name: name.clone(),
            limited,
            holder: customer.member(name),
            eviction,
        })
    }

    /// Returns the project that is charged for a request of `principal`.
    ///
    /// Anyone can name any project, so `named` counts only if the principal belongs to it. Every other request is
    /// charged to the first of the principal's projects, so that more users get a customer no larger share.
    fn customer_of(&self, principal: &Principal, named: Option<&str>) -> Holder {
        let usage = self.usage(&principal.user);
        let mut projects = usage.projects.lock();
        let now = self.clock.mono();
        if now >= projects.expires
            && let Some(names) = self.authorizer.projects_naming(principal)
        {
            let expires = now + PROJECTS_TTL;
            *projects = KnownProjects { names, expires };
        }

        let own = named.and_then(|name| projects.names.get(name));
        let project = own.or_else(|| projects.names.first());
        project.map_or_else(Holder::unassigned, |name| Holder::project(name))
    }

    /// Returns the account that all service accounts of a project's tenant clusters share. Users can create more of
    /// both, so neither may have limits of its own.
    pub(crate) async fn service_accounts(&self, project: &str, eviction: Eviction) -> ApiResult<Account> {
        let name = format!("{SERVICE_ACCOUNTS_PREFIX}{project}");
        Ok(Account {
            limited: Some((self.cached_limits(&name).await?, self.usage(&name))),
            holder: Holder::project(project).member(&name),
            name,
            eviction,
        })
    }

    /// Returns the user who created a team's key or the key that it derives from, unless that is an administrator.
    async fn creator_of_team_key(&self, key: &str) -> ApiResult<Option<String>> {
        let mut name = key.to_owned();
        for _ in 0..MAX_KEY_CHAIN {
            let Some(key) = self.objects.api::<AccessKey>().local().get_opt(&name).await? else {
                break;
            };
            let binding = key.object.spec.binding.unwrap_or_default();
            let users = [binding.creator.unwrap_or_default().user, key.object.spec.user];
            if let Some(user) = users.iter().find(|user| !user.is_empty()) {
                let owner = Owner::user(user);
                let is_admin = self.authorizer.rbac().principal_of(&owner).await?.is_in(GROUP_ADMINS);
                return Ok((!is_admin).then_some(owner.user));
            }
            let Some(parent) = binding.parent else { break };
            name = parent.name;
        }
        Ok(None)
    }

    async fn cached_limits(&self, name: &str) -> ApiResult<Arc<LimitValues>> {
        let version = self.authorizer.rbac().version();
        if let Some(limits) = self.limits.get(name.as_bytes(), version) {
            return Ok(limits);
        }
        let limits = Arc::new(load_limits(&self.objects, name).await?);
        self.limits.put(name.into(), version, Arc::clone(&limits));
        Ok(limits)
    }

    /// Returns the usage under `name`. It is remembered for as long as it is referenced or not zero.
    pub(super) fn usage(&self, name: &str) -> Arc<ServerUsage> {
        let mut table = self.usage.lock();
        if let Some(usage) = table.entries.get(name) {
            return Arc::clone(usage);
        }
        if table.entries.len() >= table.sweep_threshold {
            let now = self.clock.mono();
            table.entries.retain(|_, usage| {
                let is_referenced = Arc::strong_count(usage) > 1 || Arc::strong_count(&usage.events) > 1;
                is_referenced
                    || !usage.streams.is_empty()
                    || !usage.request_bytes.is_empty()
                    || !usage.response_bytes.is_empty()
                    || !usage.events.is_unused(now)
            });
            table.sweep_threshold = MIN_SWEEP_THRESHOLD.max(table.entries.len() * 2);
        }
        Arc::clone(table.entries.entry(name.to_owned()).or_default())
    }

    pub(super) fn count_rejection(&self, limit: &str) {
        self.rejections.with_label_values(&[limit]).inc();
    }

    /// Returns the 429 error for a limit of an account. `usage` completes a sentence about the account.
    pub(super) fn throttled(&self, account: &str, limit: &Limit, usage: &str, retry_after: u32) -> Box<Status> {
        self.count_rejection(limit.name);
        let message = format!(
            "{} {usage} on this server; try again later, or ask an administrator to raise {}",
            describe(account),
            limit.field()
        );
        Box::new(Status::new(Reason::TooManyRequests, message).retry_after(retry_after))
    }

    /// Reserves one of the account's long-running requests, or fails with 429.
    pub(crate) fn reserve_stream(&self, account: &Account) -> ApiResult<Option<Reservation>> {
        let Some((limits, usage)) = &account.limited else {
            return Ok(None);
        };
        let max = limits.get(&STREAMS);
        usage.streams.reserve(1, max).map(Some).map_err(|used| {
            let usage = format!("has {used} of {max} allowed watches and other streams open");
            self.throttled(&account.name, &STREAMS, &usage, 1)
        })
    }

    /// Reserves `bytes` of the account's buffered request bodies, or fails with 429.
    pub(crate) fn reserve_body(&self, account: &Account, bytes: u64) -> ApiResult<Option<Reservation>> {
        let Some((limits, usage)) = &account.limited else {
            return Ok(None);
        };
        let max = limits.get(&REQUEST_BYTES);
        usage.request_bytes.reserve(bytes, max).map(Some).map_err(|used| {
            let usage = format!("has {used} of {max} allowed bytes of request bodies in progress");
            self.throttled(&account.name, &REQUEST_BYTES, &usage, 1)
        })
    }

    /// Waits until the account may build another list, if the request has one of the verbs that do.
    pub(crate) async fn list_permit(&self, account: &Account, verb: &str) -> Option<OwnedSemaphorePermit> {
        let is_list = matches!(verb, "list" | "watch" | "deletecollection");
        let (_, usage) = account.limited.as_ref().filter(|_| is_list)?;
        Arc::clone(&usage.lists.0).acquire_owned().await.ok()
    }

    /// Fails with 429 if the account's unread responses have reached their limit.
    pub(crate) fn check_unread_responses(&self, account: &Account) -> ApiResult<()> {
        let Some((limits, usage)) = &account.limited else {
            return Ok(());
        };

        let used = usage.response_bytes.used();
        let max = limits.get(&RESPONSE_BYTES);
        if used < max {
            return Ok(());
        }

        let usage = format!("has {used} of {max} allowed bytes of unread responses");
        Err(self.throttled(&account.name, &RESPONSE_BYTES, &usage, 1))
    }

    /// Counts a response against the account until it is read, and aborts it if too many are stalled. `buffered` bytes
    /// of it are in memory.
    pub(crate) fn track_response(&self, account: &Account, response: Response, buffered: u64) -> Response {
        let Some((_, usage)) = &account.limited else {
            return response;
        };
        let memory = usage.response_bytes.add(buffered);
        response.map(|body| self.responses.track_body(&account.holder, body, memory))
    }

    /// Counts each chunk of a proxied response against the account until it is sent. The tunnel limits the rest.
    pub(crate) fn count_proxied_response(account: &Account, response: Response) -> Response {
        let Some((_, usage)) = &account.limited else {
            return response;
        };
        let memory = usage.response_bytes.add(0);
        response.map(|body| count_body(&account.holder, body, memory))
    }

    /// Aborts the responses of the holders that leave the most unread, until `stop` is cancelled.
    pub(crate) async fn abort_stalled_responses(self: Arc<Self>, stop: CancellationToken) -> Result<(), BoxError> {
        loop {
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = self.clock.sleep(CHECK_INTERVAL) => {}
            }
            self.responses.abort_stalled();
        }
    }

    /// Makes the account pay for the audit events of a request. Fails with 429 if it would cause one and cannot pay.
    pub(crate) fn admit_audited(&self, account: &Account, audit: &AuditContext, policy: &AuditPolicy) -> ApiResult<()> {
        let Some((limits, usage)) = &account.limited else {
            return Ok(());
        };

        let rate = limits.get(&AUDIT_EVENTS_PER_MINUTE);
        let now = self.clock.mono();
        let is_exhausted = usage.events.delay(rate, Priority::Normal, now).is_some();
        audit.set_budget(&usage.events, is_exhausted);

        if is_exhausted
            && let Some(priority) = audit.priority(policy)
            && let Some(seconds) = usage.events.delay(rate, priority, now)
        {
            let usage = format!("has caused more than {rate} audit events per minute");
            return Err(self.throttled(&account.name, &AUDIT_EVENTS_PER_MINUTE, &usage, seconds));
        }
        Ok(())
    }

    /// Makes the budget that all unauthenticated clients share pay for a request, if it has no caller.
    pub(crate) fn charge_if_anonymous(&self, audit: &AuditContext) {
        if audit.is_anonymous() {
            let budget = &self.anonymous_events;
            let delay = budget.delay(ANONYMOUS_EVENTS_PER_MINUTE, Priority::Normal, self.clock.mono());
            audit.set_budget(budget, delay.is_some());
        }
    }
}
