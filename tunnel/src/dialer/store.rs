//! Routing, retries and hedging of store calls.
//!
//! A call whose connection fails is retried on another one if it is a read, or if the server certainly has not received
//! it. Any other call fails with an error that marks its outcome as unknown. Reads do not wait for a connection to be
//! declared dead: as soon as it is suspect they are also sent to another server, and the first response wins.
//!
//! A server may be reachable but partitioned from the others, so that it knows of no leader. Calls are therefore first
//! sent with `needs_leader`, which makes such a server reject them at once. It is then avoided for a while. A call
//! waits for a leader only if no server knows of one.
//!
//! More often, a server knows of no leader because the leader has just died, and the connection to the dead leader
//! still looks healthy. So once one server cannot serve, the others are in doubt: they are probed with a read-only call
//! first, and the real call goes to one that has responded.
//!
//! All of this is tracked per store group, so that a group without a quorum does not divert the calls of other tenants.

use super::Inner;
use super::groups::{ANY, Group};
use super::link::{Link, StoreHealth};
use crate::error::TunnelError;
use crate::exchange::client;
use crate::identity::Protocol;
use crate::interface::{Body, full_body};
use crate::wire::StoreHead;
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hanse_base::clock::timeout;
use http_body_util::{BodyExt, Limited};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Maximum size of a unary call's message, which is buffered for retries. etcd accepts 1.5 MiB.
const UNARY_MAX: usize = 8 << 20;
/// Maximum number of connections that one call tries.
const ATTEMPTS_MAX: usize = 3;
/// Time that a call waits for a free stream before it tries another connection.
const STREAM_WAIT: Duration = Duration::from_secs(1);

/// Time for which a server is deprioritized after its store could not serve.
const AVOID_DURATION: Duration = Duration::from_secs(5);
/// The read-only method that a probe calls.
const PROBE_PATH: &str = "/etcdserverpb.Maintenance/Status";
/// The message of a probe: an empty one, in the framing of gRPC.
const PROBE_MESSAGE: &[u8] = &[0; 5];
/// Delay before probing a server again that cannot serve. It is short compared with a cross-region election.
const PROBE_RETRY_DELAY: Duration = Duration::from_millis(40);

type Outcome = Result<http::Response<Body>, TunnelError>;

/// Retry class of a store call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallClass {
    /// Unary and read-only. It may be retried, and sent to two servers at once.
    Read,
    /// Unary and possibly mutating. It is retried only if it was certainly not delivered.
    Write,
    /// Streaming. It fails with its connection.
    Stream,
}

/// Returns the class of a gRPC method of etcd's API. Unknown methods are treated as streams, which is the safest
/// assumption.
pub fn classify_call(path: &str) -> CallClass {
    match path {
        "/etcdserverpb.KV/Range"
        | "/etcdserverpb.Maintenance/Status"
        | "/etcdserverpb.Maintenance/Hash"
        | "/etcdserverpb.Maintenance/HashKV"
        | "/etcdserverpb.Lease/LeaseTimeToLive"
        | "/etcdserverpb.Lease/LeaseLeases"
        | "/etcdserverpb.Cluster/MemberList" => CallClass::Read,
        "/etcdserverpb.KV/Put"
        | "/etcdserverpb.KV/DeleteRange"
        | "/etcdserverpb.KV/Txn"
        | "/etcdserverpb.KV/Compact"
        | "/etcdserverpb.Lease/LeaseGrant"
        | "/etcdserverpb.Lease/LeaseRevoke" => CallClass::Write,
        _ => CallClass::Stream,
    }
}

/// The properties of a connection that determine its rank.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    preferred: bool,
    suspect: bool,
    doubted: bool,
    avoided: bool,
    /// Time since which the server has known of no leader, or zero unless it is avoided for that reason.
    leaderless_since: Duration,
    draining: bool,
    rtt: Duration,
}

/// Returns the index of the best candidate, never one that is draining.
///
/// Candidates are ranked by these criteria, in order: not suspect, not in doubt, not avoided, preferred, lowest
/// round-trip time. Among servers without a leader, the one that had a leader most recently wins, because the others
/// may be partitioned.
fn choose(candidates: &[Candidate]) -> Option<usize> {
    let usable = candidates
        .iter()
        .enumerate()
        .filter(|(_, candidate)| !candidate.draining);
    usable
        .min_by_key(|(_, c)| {
            let health = (c.suspect, c.doubted, c.avoided, Reverse(c.leaderless_since));
            (health, !c.preferred, c.rtt)
        })
        .map(|(index, _)| index)
}

/// Returns true for a trailers-only gRPC UNAVAILABLE response: the server is reachable, but its store has no leader or
/// is behind.
fn is_unavailable<B>(response: &http::Response<B>) -> bool {
    response
        .headers()
        .get("grpc-status")
        .is_some_and(|status| status == "14")
}

/// Returns true if the server is reachable but its store cannot serve.
fn cannot_serve(outcome: &Outcome) -> bool {
    outcome
        .as_ref()
        .map_or_else(|error| matches!(error, TunnelError::NoLeader { .. }), is_unavailable)
}

fn record_health(health: &StoreHealth, outcome: &Outcome, now: Duration) {
    match outcome {
        Err(TunnelError::NoLeader { .. }) => health.mark_leaderless(now),
        // A rejected watch is not retried here, so its client's next attempt must go to another server.
        Err(TunnelError::Busy { .. }) => return health.avoid_until(now + AVOID_DURATION),
        Err(_no_response) => return,
        Ok(response) if is_unavailable(response) => {}
        Ok(_) => health.mark_serving(),
    }
    health.require_probe_until(Duration::ZERO);
    if cannot_serve(outcome) {
        health.avoid_until(now + AVOID_DURATION);
    }
}

/// Waits for a link change after which all of `links` are suspect or closed.
async fn all_suspect(links: &[Arc<Link>], changed: &mut watch::Receiver<u64>) {
    loop {
        if changed.changed().await.is_err() {
            // The dialer has been dropped with its connections, so their calls are about to fail.
            std::future::pending::<()>().await;
        }
        if links.iter().all(|link| link.is_suspect() || link.conn.is_closed()) {
            return;
        }
    }
}

/// Reads the whole body of a unary call, so that it can be sent more than once.
async fn read_message(body: Body) -> Result<Bytes, TunnelError> {
    match Limited::new(body, UNARY_MAX).collect().await {
        Ok(message) => Ok(message.to_bytes()),
        Err(error) => match error.downcast::<TunnelError>() {
            Ok(error) => Err(*error),
            Err(_too_long) => Err(TunnelError::TooLarge {
                what: "the message of a store call",
                limit: UNARY_MAX,
            }),
        },
    }
}

fn encode_head(head: &StoreHead) -> Result<BytesMut, TunnelError> {
    let mut frame = BytesMut::new();
    head.put(&mut frame).map(|()| frame)
}

impl Inner {
    pub(super) async fn store_call(&self, head: StoreHead, body: Body) -> Outcome {
        let call = Call {
            dialer: self,
            tenant: head.tenant.clone(),
            group: self.groups.of(&head.tenant),
        };
        let response = call.send(head, body).await?;
        self.groups.learn(call.tenant, &call.group, response.headers());
        Ok(response)
    }
}

/// One call, which sees the health of the servers in its tenant's group.
struct Call<'a> {
    dialer: &'a Inner,
    tenant: String,
    group: Group,
}

impl Call<'_> {
    /// Returns the best store connection that is not in `tried`.
    fn pick(&self, tried: &BTreeSet<u64>) -> Option<Arc<Link>> {
        let mut links = self.dialer.links_of(Protocol::Store);
        links.retain(|link| !tried.contains(&link.id) && !link.conn.is_closed());
        let now = self.dialer.deps.clock.mono();
        let candidates: Vec<Candidate> = links
            .iter()
            .map(|link| Candidate {
                preferred: self
                    .group
                    .has_voter(&link.server)
                    .unwrap_or_else(|| self.dialer.prefers(link)),
                suspect: link.is_suspect(),
                doubted: link.stores[self.group.slot].needs_probe(now),
                avoided: link.stores[self.group.slot].is_avoided(now),
                leaderless_since: link.stores[self.group.slot].leaderless_since(now),
                draining: link.is_draining(),
                rtt: link.conn.rtt(),
            })
            .collect();
        choose(&candidates).map(|index| links.swap_remove(index))
    }

    /// Returns a healthy connection to the server that a call names.
    fn named_link(&self, head: &StoreHead) -> Option<Arc<Link>> {
        let server = head.headers.get(StoreHead::SERVER_HEADER)?.to_str().ok()?;
        let now = self.dialer.deps.clock.mono();
        self.dialer.links_of(Protocol::Store).into_iter().find(|link| {
            let is_unusable = link.conn.is_closed()
                || link.is_draining()
                || link.is_suspect()
                || link.stores[self.group.slot].is_avoided(now);
            link.server == server && !is_unusable
        })
    }

    /// Like [`Self::pick`], but waits for a connection to become available.
    async fn pick_or_wait(&self, tried: &BTreeSet<u64>) -> Result<Arc<Link>, TunnelError> {
        let mut changed = self.dialer.changed.subscribe();
        let waiting = async {
            loop {
                if let Some(link) = self.pick(tried) {
                    return Some(link);
                }
                if changed.changed().await.is_err() {
                    return None;
                }
            }
        };
        let found = timeout(&*self.dialer.deps.clock, self.dialer.settings.connect_timeout, waiting).await;
        found.ok().flatten().ok_or_else(|| TunnelError::NotConnected {
            peer: "any server".into(),
        })
    }

    async fn send(&self, mut head: StoreHead, body: Body) -> Outcome {
        let class = classify_call(&head.path);
        if class == CallClass::Stream {
            self.find_leader(&head).await?;
            return self.stream(self.named_link(&head), encode_head(&head)?, body).await;
        }

        let message = read_message(body).await?;
        let mut refusals = 0;
        loop {
            // During an election, or without any quorum, the store decides how long to wait for a leader.
            head.needs_leader = self.find_leader(&head).await? && refusals < ATTEMPTS_MAX;
            let frame = encode_head(&head)?;
            let outcome = match class {
                CallClass::Read => self.read(frame, message.clone()).await,
                CallClass::Write | CallClass::Stream => self.write(frame, message.clone()).await,
            };
            match outcome {
                Err(TunnelError::NoLeader { .. }) if head.needs_leader => refusals += 1,
                outcome => return outcome,
            }
        }
    }

    /// Returns true if the best server is believed to know of a leader. If no server is known to be serving, probes
    /// them first, on behalf of `call`'s tenant.
    async fn find_leader(&self, call: &StoreHead) -> Result<bool, TunnelError> {
        let clock = &*self.dialer.deps.clock;
        let best = || self.pick(&BTreeSet::new());
        let now = clock.mono();
        let is_in_doubt = |link: Arc<Link>| {
            let health = &link.stores[self.group.slot];
            health.is_avoided(now) || health.needs_probe(now)
        };
        if !best().is_some_and(is_in_doubt) {
            return Ok(true);
        }

        let probe_head = encode_head(&StoreHead {
            path: PROBE_PATH.to_owned(),
            needs_leader: true,
            ..call.clone()
        })?;
        // One round of probes serves all waiting calls, to limit the load on servers during an election.
        let round = async {
            let mut last_round = self.dialer.last_probe_round[self.group.slot].lock().await;
            if *last_round <= now {
                self.probe_all(probe_head).await;
                *last_round = clock.mono();
            }
        };
        // Boxed, because this path is rare and its state would otherwise enlarge every call's future. Servers that do
        // not respond in time remain in doubt.
        timeout(clock, self.dialer.settings.hedge_after, Box::pin(round))
            .await
            .ok();

        Ok(best().is_none_or(|link| link.stores[self.group.slot].leaderless_since(clock.mono()).is_zero()))
    }

    /// Probes all servers concurrently, until one is serving or each has responded or become suspect.
    async fn probe_all(&self, probe_head: BytesMut) {
        let mut pending = self.dialer.links_of(Protocol::Store);
        pending.retain(|link| !link.is_draining() && !link.is_suspect());
        let mut probes = FuturesUnordered::new();
        for link in &pending {
            probes.push(self.probe(Arc::clone(link), probe_head.clone(), None));
        }
        while let Some((link, serves)) = probes.next().await {
            pending.retain(|other| other.id != link.id && !other.is_suspect());
            if serves || pending.is_empty() {
                return;
            }
            probes.push(self.probe(link, probe_head.clone(), Some(PROBE_RETRY_DELAY)));
        }
    }

    /// Probes the server of `link` after `pause`, and returns the link and whether the server is serving.
    async fn probe(&self, link: Arc<Link>, probe_head: BytesMut, pause: Option<Duration>) -> (Arc<Link>, bool) {
        if let Some(pause) = pause {
            self.dialer.deps.clock.sleep(pause).await;
        }

        let outcome = self
            .exchange(&link, probe_head, Bytes::from_static(PROBE_MESSAGE))
            .await;
        self.record_server_outcome(&link, &outcome);
        if let Ok(response) = &outcome {
            // Only a voter serves some calls, and their responses do not name the group.
            self.dialer
                .groups
                .learn(self.tenant.clone(), &self.group, response.headers());
        }

        let serves = outcome.is_ok() && !link.stores[self.group.slot].is_avoided(self.dialer.deps.clock.mono());
        (link, serves)
    }

    /// Sends a streaming call once, on `named` or else on the best connection that has a free stream.
    async fn stream(&self, mut named: Option<Arc<Link>>, frame: BytesMut, body: Body) -> Outcome {
        let mut tried = BTreeSet::new();
        loop {
            let link = match named.take() {
                Some(link) => link,
                None => self.pick_or_wait(&tried).await?,
            };
            match self.open(&link).await {
                Ok(streams) => {
                    let call = client::call(streams, link.conn.peer(), frame, body, &self.dialer.deps.supervisor);
                    return self.record_outcome(&link, call.await);
                }
                Err(error) if tried.len() + 1 >= ATTEMPTS_MAX => return Err(error),
                Err(_try_next) => tried.insert(link.id),
            };
        }
    }

    /// Sends a write to one server after another, as long as each attempt was certainly not delivered. A `NoLeader`
    /// error is returned at once.
    async fn write(&self, frame: BytesMut, message: Bytes) -> Outcome {
        let mut tried = BTreeSet::new();
        loop {
            let link = self.pick_or_wait(&tried).await?;
            tried.insert(link.id);
            match self.attempt(&link, frame.clone(), message.clone()).await {
                Err(error @ TunnelError::NoLeader { .. }) => return Err(error),
                Err(error) if error.certainly_not_delivered() && error.retryable() && tried.len() < ATTEMPTS_MAX => {
                    tracing::debug!(server = link.server, %error, "retrying a store call on the next server");
                }
                outcome => return outcome,
            }
        }
    }

    /// Sends a read and returns the first successful response from up to [`ATTEMPTS_MAX`] connections. Another
    /// connection is tried when the current ones fail, become suspect, are slow, or report that their store cannot
    /// serve.
    async fn read(&self, frame: BytesMut, message: Bytes) -> Outcome {
        let mut changed = self.dialer.changed.subscribe();
        let mut tried = BTreeSet::new();
        let mut used_links: Vec<Arc<Link>> = Vec::new();
        let mut running = FuturesUnordered::new();
        let mut fallback = None;

        loop {
            if used_links.len() < ATTEMPTS_MAX {
                let next = match (running.is_empty(), &fallback) {
                    (true, Some(Err(TunnelError::NoLeader { .. }))) => None,
                    (true, None | Some(Err(_))) => Some(self.pick_or_wait(&tried).await),
                    // There is already a fallback response, so do not wait for a new connection.
                    (true, Some(Ok(_))) | (false, _) => self.pick(&tried).map(Ok),
                };
                match next {
                    Some(Ok(link)) => {
                        tried.insert(link.id);
                        running.push(self.attempt_owned(Arc::clone(&link), frame.clone(), message.clone()));
                        used_links.push(link);
                    }
                    Some(Err(error)) => return fallback.unwrap_or(Err(error)),
                    None => {}
                }
            }

            if running.is_empty() {
                return fallback.unwrap_or_else(|| {
                    Err(TunnelError::NotConnected {
                        peer: "any server".into(),
                    })
                });
            }

            tokio::select! {
                biased;
                Some(outcome) = running.next() => match outcome {
                    Err(error @ TunnelError::NoLeader { .. }) if !matches!(fallback, Some(Ok(_))) => fallback = Some(Err(error)),
                    Err(error) if error.retryable() => fallback = fallback.or(Some(Err(error))),
                    Ok(response) if is_unavailable(&response) => fallback = Some(Ok(response)),
                    outcome => return outcome,
                },
                () = all_suspect(&used_links, &mut changed) => {}
                () = self.dialer.deps.clock.sleep(self.dialer.settings.hedge_after), if used_links.len() < 2 => {}
            }
        }
    }

    async fn attempt_owned(&self, link: Arc<Link>, frame: BytesMut, message: Bytes) -> Outcome {
        self.attempt(&link, frame, message).await
    }

    async fn attempt(&self, link: &Link, frame: BytesMut, message: Bytes) -> Outcome {
        self.record_outcome(link, self.exchange(link, frame, message).await)
    }

    async fn exchange(&self, link: &Link, frame: BytesMut, message: Bytes) -> Outcome {
        let streams = self.open(link).await?;
        let body = full_body(message);
        client::call(streams, link.conn.peer(), frame, body, &self.dialer.deps.supervisor).await
    }

    /// Updates the health of the call's server from its outcome. If that server cannot serve, puts the others in doubt.
    fn record_outcome(&self, link: &Link, outcome: Outcome) -> Outcome {
        if cannot_serve(&outcome) {
            let until = self.dialer.deps.clock.mono() + AVOID_DURATION;
            for other in self
                .dialer
                .links_of(Protocol::Store)
                .iter()
                .filter(|other| other.id != link.id)
            {
                for slot in [self.group.slot, ANY] {
                    other.stores[slot].require_probe_until(until);
                }
            }
        }
        self.record_server_outcome(link, &outcome);
        outcome
    }

    /// Updates the health of the call's server from its outcome.
    fn record_server_outcome(&self, link: &Link, outcome: &Outcome) {
        let now = self.dialer.deps.clock.mono();
        for slot in [self.group.slot, ANY] {
            record_health(&link.stores[slot], outcome, now);
        }
    }

    async fn open(&self, link: &Link) -> Result<(crate::quic::QuicSend, crate::quic::QuicRecv), TunnelError> {
        timeout(&*self.dialer.deps.clock, STREAM_WAIT, link.conn.open(0))
            .await
            .map_err(|_elapsed| TunnelError::Busy {
                peer: link.conn.peer().to_owned(),
            })?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_read_only_methods_are_classified_as_reads() {
        assert_eq!(classify_call("/etcdserverpb.KV/Range"), CallClass::Read);
        assert_eq!(classify_call("/etcdserverpb.Maintenance/Status"), CallClass::Read);
        assert_eq!(classify_call("/etcdserverpb.KV/Txn"), CallClass::Write);
        assert_eq!(classify_call("/etcdserverpb.KV/Compact"), CallClass::Write);
        assert_eq!(classify_call("/etcdserverpb.Watch/Watch"), CallClass::Stream);
        assert_eq!(classify_call("/etcdserverpb.KV/Range2"), CallClass::Stream);
        assert_eq!(classify_call("/x/Range"), CallClass::Stream);
    }

    #[test]
    fn best_connection_is_chosen_by_health_preference_and_rtt() {
        let ms = Duration::from_millis;
        let c = |flags: &str, rtt| Candidate {
            preferred: flags.contains('p'),
            suspect: flags.contains('s'),
            doubted: flags.contains('?'),
            avoided: flags.contains('a'),
            leaderless_since: if flags.contains('l') { ms(rtt) } else { Duration::ZERO },
            draining: flags.contains('d'),
            rtt: ms(rtt),
        };
        let cases: [(&[Candidate], Option<usize>); 11] = [
            (&[], None),
            (&[c("", 80), c("", 20)], Some(1)),
            (&[c("p", 80), c("", 20)], Some(0)),
            (&[c("ps", 1), c("", 20)], Some(1)),
            (&[c("pa", 1), c("", 20)], Some(1)),
            (&[c("s", 1), c("a", 20)], Some(1)),
            (&[c("ps", 1), c("d", 20)], Some(0)),
            // The preferred server has been without a leader for longer than the others, which are holding an election.
            (&[c("pal", 1), c("al", 20), c("al", 19)], Some(1)),
            (&[c("p?", 1), c("al", 20)], Some(1)),
            (&[c("ps", 1), c("?", 20)], Some(1)),
            (&[c("pd", 1)], None),
        ];
        for (candidates, want) in cases {
            assert_eq!(choose(candidates), want, "{candidates:?}");
        }
    }
}
