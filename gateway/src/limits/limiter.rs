//! What each identity uses of this server: streams, buffered bodies and the rate of audit events. Also keeps a reserve
//! of the server's capacity for administrators.

use super::pool::{Pool, Reservation};
use super::responses::{CHECK_INTERVAL, Delivery, Responses};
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
use hanse_auth::rbac_cache::{LookupCache, RbacCache};
use hanse_auth::throttle::network;
use hanse_runtime::BoxError;
use hanse_runtime::clock::SharedClock;
use hanse_runtime::metrics::{IntCounterVec, counter_vec, register};
use hanse_state::objects::{ObjectError, Objects};
use hanse_tunnel::TunnelIo;
use http::Version;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// One in this many requests, streams and connections of a server is reserved for administrators.
const RESERVE_DIVISOR: usize = 10;
/// Maximum bytes of request bodies that a server buffers for all callers other than administrators.
const SHARED_REQUEST_BYTES: u64 = 512 << 20;
/// Requests to the login endpoints, which need no credentials, may be one in this many requests of a server.
const LOGIN_SHARE_DIVISOR: usize = 4;
/// Maximum number of such requests in flight from one address.
const MAX_LOGINS_PER_ADDRESS: u64 = 50;
/// Maximum number of machines of one project that download the server's binary at the same time.
const MAX_DOWNLOADS_PER_PROJECT: u64 = 32;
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

/// The part of a server's capacity that is not reserved for administrators.
struct SharedPool {
    pool: Pool,
    max: u64,
}

impl SharedPool {
    fn new(max: u64) -> Self {
        Self {
            pool: Pool::default(),
            max,
        }
    }

    fn without_reserve(total: usize) -> Self {
        Self::new((total - total / RESERVE_DIVISOR) as u64)
    }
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
    pub(super) events: Arc<EventBudget>,
    /// Orders this server's writes to one quota, which would otherwise fail each other's preconditions.
    pub(super) writer: Arc<tokio::sync::Mutex<()>>,
}

/// The identity that a request counts against.
#[derive(Clone)]
pub(crate) struct Account {
    /// Name of a user, of a team's group, or of a project's service accounts.
    pub(crate) name: String,
    /// `None` for an administrator, who has no limits.
    limited: Option<(Arc<LimitValues>, Arc<ServerUsage>)>,
    /// True if a stream occupies a whole connection.
    is_http1: bool,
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
    rbac: RbacCache,
    limits: LookupCache<Arc<LimitValues>>,
    usage: Mutex<UsageTable>,
    requests: SharedPool,
    streams: SharedPool,
    connections: SharedPool,
    request_bytes: SharedPool,
    logins: SharedPool,
    responses: Responses,
    anonymous_events: Arc<EventBudget>,
    rejections: IntCounterVec,
}

impl Limiter {
    pub(crate) fn new(deps: &GatewayDeps, rbac: RbacCache) -> Self {
        let help = "Number of requests rejected because of a limit of an identity or a project.";
        let rejections = counter_vec("hanse_gateway_limit_rejections_total", help, &["limit"]);
        Self {
            objects: deps.objects.clone(),
            clock: deps.clock.clone(),
            rbac,
            limits: LookupCache::default(),
            usage: Mutex::default(),
            requests: SharedPool::without_reserve(deps.limits.requests),
            streams: SharedPool::without_reserve(deps.limits.streams),
            connections: SharedPool::without_reserve(deps.limits.connections),
            request_bytes: SharedPool::new(SHARED_REQUEST_BYTES),
            logins: SharedPool::new(deps.limits.requests.div_ceil(LOGIN_SHARE_DIVISOR) as u64),
            responses: Responses::default(),
            anonymous_events: Arc::default(),
            rejections: register(&deps.metrics, rejections),
        }
    }

    /// Returns the account of a request that `caller` makes as `effective`.
    pub(crate) async fn account(
        &self,
        caller: &Identity,
        effective: &Principal,
        version: Version,
    ) -> ApiResult<Account> {
        // The holder of the credential pays, so that neither team keys nor impersonation multiply a limit. Only an
        // administrator who impersonates a user acts on that user's account.
        // A key for Argo CD may belong to an administrator, but a project's administrators can read it.
        let is_integration_key = caller.ignores_activity && caller.principal.scope.proxy_only;
        let is_admin = caller.principal.is_in(GROUP_ADMINS) && !is_integration_key;
        let is_limited = !is_admin || !effective.is_in(GROUP_ADMINS);
        let creator = match !is_admin && caller.principal.user.starts_with(GROUP_TEAM_PREFIX) {
            true => Box::pin(self.creator_of_team_key(&caller.key)).await?,
            false => None,
        };
        let holder = creator.as_ref().unwrap_or(&caller.principal.user);
        let name = if is_admin { &effective.user } else { holder };
        let limited = match is_limited {
            true => Some((self.cached_limits(name).await?, self.usage(name))),
            false => None,
        };
        Ok(Account {
            name: name.clone(),
            limited,
            is_http1: version < Version::HTTP_2,
        })
    }

    /// Returns the account that all service accounts of a project's tenant clusters share. Users can create more of
    /// both, so neither may have limits of its own.
    pub(crate) async fn service_accounts(&self, project: &str, version: Version) -> ApiResult<Account> {
        let name = format!("{SERVICE_ACCOUNTS_PREFIX}{project}");
        Ok(Account {
            limited: Some((self.cached_limits(&name).await?, self.usage(&name))),
            name,
            is_http1: version < Version::HTTP_2,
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
                let is_admin = self.rbac.principal_of(&owner).await?.is_in(GROUP_ADMINS);
                return Ok((!is_admin).then_some(owner.user));
            }
            let Some(parent) = binding.parent else { break };
            name = parent.name;
        }
        Ok(None)
    }

    async fn cached_limits(&self, name: &str) -> ApiResult<Arc<LimitValues>> {
        let version = self.rbac.version();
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
                let is_referenced = Arc::strong_count(usage) > 1
                    || Arc::strong_count(&usage.events) > 1
                    || Arc::strong_count(&usage.writer) > 1;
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
            limit.annotation()
        );
        Box::new(Status::new(Reason::TooManyRequests, message).retry_after(retry_after))
    }

    fn reserve_shared(&self, shared: &SharedPool, amount: u64) -> ApiResult<Reservation> {
        shared.pool.reserve(amount, shared.max).map_err(|_| {
            self.count_rejection("administrator-reserve");
            let message = "this server is handling too many requests; try again later";
            Box::new(Status::new(Reason::TooManyRequests, message).retry_after(1))
        })
    }

    /// Reserves a short request of a caller other than an administrator, or fails with 429.
    pub(crate) fn reserve_request(&self) -> ApiResult<Reservation> {
        self.reserve_shared(&self.requests, 1)
    }

    /// Reserves a request to a login endpoint, or fails with 429. Anyone can keep such a request open by withholding
    /// its body.
    pub(crate) fn reserve_login(&self, source: IpAddr) -> ApiResult<[Reservation; 2]> {
        let usage = self.usage(&format!("address/{}", network(source)));
        let own = usage.streams.reserve(1, MAX_LOGINS_PER_ADDRESS).map_err(|_| {
            self.count_rejection("logins-in-flight");
            let message = "too many login requests from this address are in progress; try again later";
            Box::new(Status::new(Reason::TooManyRequests, message).retry_after(1))
        })?;
        Ok([own, self.reserve_shared(&self.logins, 1)?])
    }

    /// Reserves a download by a machine of the project that has this namespace, or fails with 429.
    pub(crate) fn reserve_download(&self, namespace: &str) -> ApiResult<[Reservation; 2]> {
        let usage = self.usage(&format!("downloads/{namespace}"));
        let own = usage.streams.reserve(1, MAX_DOWNLOADS_PER_PROJECT).map_err(|_| {
            self.count_rejection("node-downloads");
            let message = "too many machines of this project are downloading hanse; try again later";
            Box::new(Status::new(Reason::TooManyRequests, message).retry_after(1))
        })?;
        Ok([own, self.reserve_shared(&self.streams, 1)?])
    }

    /// Reserves a long-running request, or fails with 429.
    pub(crate) fn reserve_stream(&self, account: &Account) -> ApiResult<Vec<Reservation>> {
        let Some((limits, usage)) = &account.limited else {
            return Ok(Vec::new());
        };
        let max = limits.get(&STREAMS);
        let own = usage.streams.reserve(1, max).map_err(|used| {
            let usage = format!("has {used} of {max} allowed watches and other streams open");
            self.throttled(&account.name, &STREAMS, &usage, 1)
        })?;
        let mut reservations = vec![own, self.reserve_shared(&self.streams, 1)?];
        if account.is_http1 {
            reservations.push(self.reserve_shared(&self.connections, 1)?);
        }
        Ok(reservations)
    }

    /// Reserves memory for a request body that is about to be buffered, or fails with 429. A body of unknown length
    /// counts as `max_body` bytes.
    pub(crate) fn reserve_body(
        &self,
        account: &Account,
        body: &impl http_body::Body,
        max_body: usize,
    ) -> ApiResult<Vec<Reservation>> {
        let Some((limits, usage)) = account.limited.as_ref().filter(|_| !body.is_end_stream()) else {
            return Ok(Vec::new());
        };
        let bytes = body.size_hint().upper().unwrap_or(u64::MAX).min(max_body as u64);
        let max = limits.get(&REQUEST_BYTES);
        let own = usage.request_bytes.reserve(bytes, max).map_err(|used| {
            let usage = format!("has {used} of {max} allowed bytes of request bodies in progress");
            self.throttled(&account.name, &REQUEST_BYTES, &usage, 1)
        })?;
        Ok(vec![own, self.reserve_shared(&self.request_bytes, bytes)?])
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
        let (used, max) = (usage.response_bytes.used(), limits.get(&RESPONSE_BYTES));
        if used < max {
            return Ok(());
        }
        let usage = format!("has {used} of {max} allowed bytes of unread responses");
        Err(self.throttled(&account.name, &RESPONSE_BYTES, &usage, 1))
    }

    /// Counts a response against the account until it is read. `buffered` bytes of it are in memory. `source` is the
    /// connected cluster that sends it, or empty.
    pub(crate) fn track_response(
        &self,
        account: &Account,
        source: &str,
        response: Response,
        buffered: u64,
    ) -> Response {
        let Some((_, usage)) = &account.limited else {
            return response;
        };
        let memory = usage.response_bytes.add(buffered);
        response.map(|body| self.responses.track_body(&account.name, source, body, memory))
    }

    /// Like [`Self::track_response`], for an upgraded connection.
    pub(crate) fn track_upgrade(
        &self,
        account: &Account,
        source: &str,
        io: TunnelIo,
    ) -> (TunnelIo, Option<Arc<Delivery>>) {
        if !account.is_limited() {
            return (io, None);
        }
        let (io, delivery) = self.responses.track_upgrade(&account.name, source, io);
        (io, Some(delivery))
    }

    /// Aborts the responses of accounts that leave too many unread, until `stop` is cancelled.
    pub(crate) async fn abort_stalled_responses(self: Arc<Self>, stop: CancellationToken) -> Result<(), BoxError> {
        loop {
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = self.clock.sleep(CHECK_INTERVAL) => {}
            }
            for _ in 0..self.responses.abort_stalled() {
                self.count_rejection("stalled-responses");
            }
        }
    }

    /// Makes the account pay for the audit events of a request. Fails with 429 if it would cause one and cannot pay.
    pub(crate) fn admit_audited(&self, account: &Account, audit: &AuditContext, policy: &AuditPolicy) -> ApiResult<()> {
        let Some((limits, usage)) = &account.limited else {
            return Ok(());
        };
        let (rate, now) = (limits.get(&AUDIT_EVENTS_PER_MINUTE), self.clock.mono());
        let is_exhausted = usage.events.delay(rate, Priority::Normal, now).is_some();
        audit.set_budget(&usage.events, is_exhausted);
        let priority = is_exhausted.then(|| audit.priority(policy)).flatten();
        match priority.and_then(|priority| usage.events.delay(rate, priority, now)) {
            None => Ok(()),
            Some(seconds) => {
                let usage = format!("has caused more than {rate} audit events per minute");
                Err(self.throttled(&account.name, &AUDIT_EVENTS_PER_MINUTE, &usage, seconds))
            }
        }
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
