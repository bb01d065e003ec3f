//! Store calls: which connection takes one, and what is safe to repeat.
//!
//! A call whose connection dies is asked again on another when it changes nothing (a read), or when the server certainly has not
//! seen it. Anything else fails with an error that says that the outcome is unknown. Reads do not wait for a connection to be
//! declared dead: as soon as it is suspect they are asked elsewhere too, and the first answer counts.
//!
//! A server may be there and cut off from the others, so that it knows no leader. Each call is therefore first asked so that such a
//! server turns it away at once, and comes after the others for a while. Only when nobody knows a leader is one asked to wait.
//!
//! More often it knows none because the leader has just died, and the connection to that one still looks sound. So once a server
//! cannot serve, the others are in doubt: they get a harmless question first, and the call goes to one that has answered it.

use super::Inner;
use super::link::Link;
use crate::api::{Body, full_body};
use crate::error::TunnelError;
use crate::exchange::client;
use crate::identity::Protocol;
use crate::wire::StoreHead;
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hanse_runtime::clock::timeout;
use http_body_util::{BodyExt, Limited};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Largest message of a call that is kept for asking again; etcd takes 1.5 MiB.
const UNARY_MAX: usize = 8 << 20;
/// How many connections one call tries at most.
const ATTEMPTS_MAX: usize = 3;
/// How long a call waits for a free stream before it tries another connection.
const STREAM_WAIT: Duration = Duration::from_secs(1);

/// How long a server whose store could not serve comes after the others.
const AVOID: Duration = Duration::from_secs(5);
/// The harmless question, and its empty gRPC message.
const QUESTION: (&str, &[u8]) = ("/etcdserverpb.Maintenance/Status", &[0; 5]);
/// Pause before a server that cannot serve is asked it again; short beside an election between regions.
const ASK_AGAIN: Duration = Duration::from_millis(40);

type Outcome = Result<http::Response<Body>, TunnelError>;

/// What may be done with a call whose connection fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallClass {
    /// One message each way, changes nothing: may be asked again, and of two servers at once.
    Read,
    /// One message each way, may change something: asked again only when certainly not delivered.
    Write,
    /// Many messages: ends with its connection.
    Stream,
}

/// The class of a gRPC method of etcd's API. Unknown methods count as streams: nothing is assumed of them.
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

/// What the choice of a connection depends on.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    preferred: bool,
    suspect: bool,
    doubted: bool,
    avoided: bool,
    /// Since when its server has known no leader, if it is avoided for that.
    leaderless: Duration,
    draining: bool,
    rtt: Duration,
}

/// The best of `candidates`: alive before doubted and suspect, serving before not serving, preferred before others, near before far; never
/// one that drains. Of those that know no leader, the one that had one last: the others may be cut off.
fn choose(candidates: &[Candidate]) -> Option<usize> {
    let usable = candidates
        .iter()
        .enumerate()
        .filter(|(_, candidate)| !candidate.draining);
    usable
        .min_by_key(|(_, c)| {
            let health = (c.suspect, c.doubted, c.avoided, Reverse(c.leaderless));
            (health, !c.preferred, c.rtt)
        })
        .map(|(index, _)| index)
}

/// Whether the whole answer is gRPC's UNAVAILABLE: the server is there, but its store has no leader or is behind.
fn says_unavailable<B>(response: &http::Response<B>) -> bool {
    response
        .headers()
        .get("grpc-status")
        .is_some_and(|status| status == "14")
}

/// Whether the server is there and its store is not.
fn cannot_serve(outcome: &Outcome) -> bool {
    outcome
        .as_ref()
        .map_or_else(|error| matches!(error, TunnelError::NoLeader { .. }), says_unavailable)
}

/// Completes at the next change after which no connection that was asked shows signs of life.
async fn all_suspect(asked: &[Arc<Link>], changed: &mut watch::Receiver<u64>) {
    loop {
        if changed.changed().await.is_err() {
            // The dialer is gone, and so are its connections: their calls are about to fail.
            std::future::pending::<()>().await;
        }
        if asked.iter().all(|link| link.is_suspect() || link.conn.is_closed()) {
            return;
        }
    }
}

fn framed(head: &StoreHead) -> Result<BytesMut, TunnelError> {
    let mut frame = BytesMut::new();
    head.put(&mut frame).map(|()| frame)
}

impl Inner {
    /// The best store connection that is not among `tried`.
    fn pick(&self, tried: &BTreeSet<u64>) -> Option<Arc<Link>> {
        let mut links = self.links_of(Protocol::Store);
        links.retain(|link| !tried.contains(&link.id) && !link.conn.is_closed());
        let now = self.parts.clock.mono();
        let candidates: Vec<Candidate> = links
            .iter()
            .map(|link| Candidate {
                preferred: self.prefers(link),
                suspect: link.is_suspect(),
                doubted: link.is_doubted(now),
                avoided: link.is_avoided(now),
                leaderless: link.leaderless(now),
                draining: link.is_draining(),
                rtt: link.conn.rtt(),
            })
            .collect();
        choose(&candidates).map(|index| links.swap_remove(index))
    }

    /// The same; waits for one to come up.
    async fn pick_or_wait(&self, tried: &BTreeSet<u64>) -> Result<Arc<Link>, TunnelError> {
        let mut changed = self.changed.subscribe();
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
        let found = timeout(&*self.parts.clock, self.settings.connect_wait, waiting).await;
        found.ok().flatten().ok_or_else(|| TunnelError::NotConnected {
            peer: "any server".into(),
        })
    }

    pub(super) async fn store_call(&self, mut head: StoreHead, body: Body) -> Outcome {
        let class = classify_call(&head.path);
        if class == CallClass::Stream {
            self.find_leader(&head).await?;
            return self.stream(framed(&head)?, body).await;
        }
        let message =
            Limited::new(body, UNARY_MAX)
                .collect()
                .await
                .map_err(|error| match error.downcast::<TunnelError>() {
                    Ok(error) => *error,
                    Err(_too_long) => TunnelError::TooLarge {
                        what: "the message of a store call",
                        limit: UNARY_MAX,
                    },
                })?;
        let message = message.to_bytes();
        let mut refusals = 0;
        loop {
            // In an election, or with no quorum anywhere, the store itself says how long a leader is waited for.
            head.needs_leader = self.find_leader(&head).await? && refusals < ATTEMPTS_MAX;
            let frame = framed(&head)?;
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

    /// Whether the best server is thought to know a leader. Asks around first, in the name of `call`'s tenant, when none is known to serve.
    async fn find_leader(&self, call: &StoreHead) -> Result<bool, TunnelError> {
        let (clock, best) = (&*self.parts.clock, || self.pick(&BTreeSet::new()));
        let now = clock.mono();
        if best().is_none_or(|link| !link.is_avoided(now) && !link.is_doubted(now)) {
            return Ok(true);
        }
        let question = framed(&StoreHead {
            path: QUESTION.0.to_owned(),
            needs_leader: true,
            ..call.clone()
        })?;
        // One call asks for all that wait: servers in an election have better to do than to answer each.
        let round = async {
            let mut ended = self.asked_around.lock().await;
            if *ended <= now {
                self.ask_around(question).await;
                *ended = clock.mono();
            }
        };
        // Boxed: it is rare, and its state would be part of that of every call. Who has not answered in time stays in doubt.
        timeout(clock, self.settings.hedge_after, Box::pin(round)).await.ok();
        Ok(best().is_none_or(|link| link.leaderless(clock.mono()).is_zero()))
    }

    /// Asks all servers at once until one serves, or each has answered or is suspect.
    async fn ask_around(&self, question: BytesMut) {
        let mut silent = self.links_of(Protocol::Store);
        silent.retain(|link| !link.is_draining() && !link.is_suspect());
        let mut asked = FuturesUnordered::new();
        for link in &silent {
            asked.push(self.ask(Arc::clone(link), question.clone(), None));
        }
        while let Some((link, serves)) = asked.next().await {
            silent.retain(|other| other.id != link.id && !other.is_suspect());
            if serves || silent.is_empty() {
                return;
            }
            asked.push(self.ask(link, question.clone(), Some(ASK_AGAIN)));
        }
    }

    /// Whether the server of `link` serves, after `pause`.
    async fn ask(&self, link: Arc<Link>, question: BytesMut, pause: Option<Duration>) -> (Arc<Link>, bool) {
        if let Some(pause) = pause {
            self.parts.clock.sleep(pause).await;
        }
        let outcome = self.exchange(&link, question, Bytes::from_static(QUESTION.1)).await;
        self.judge_server(&link, &outcome);
        let serves = outcome.is_ok() && !link.is_avoided(self.parts.clock.mono());
        (link, serves)
    }

    /// Once, on the best connection that has a free stream.
    async fn stream(&self, frame: BytesMut, body: Body) -> Outcome {
        let mut tried = BTreeSet::new();
        loop {
            let link = self.pick_or_wait(&tried).await?;
            match self.open(&link).await {
                Ok(streams) => {
                    let call = client::call(streams, link.conn.peer(), frame, body, &self.parts.supervisor);
                    return self.judge_all(&link, call.await);
                }
                Err(error) if tried.len() + 1 >= ATTEMPTS_MAX => return Err(error),
                Err(_try_next) => tried.insert(link.id),
            };
        }
    }

    /// One after the other, for as long as each certainly has not been delivered. A server that knows no leader ends that.
    async fn write(&self, frame: BytesMut, message: Bytes) -> Outcome {
        let mut tried = BTreeSet::new();
        loop {
            let link = self.pick_or_wait(&tried).await?;
            tried.insert(link.id);
            match self.attempt(&link, frame.clone(), message.clone()).await {
                Err(error @ TunnelError::NoLeader { .. }) => return Err(error),
                Err(error) if error.certainly_not_delivered() && error.retryable() && tried.len() < ATTEMPTS_MAX => {
                    tracing::debug!(server = link.server, %error, "a store call goes to the next server");
                }
                outcome => return outcome,
            }
        }
    }

    /// The first good answer of up to [`ATTEMPTS_MAX`] connections; a further one is asked when the asked ones fail, are suspect,
    /// let one wait, or say that their store cannot serve now.
    async fn read(&self, frame: BytesMut, message: Bytes) -> Outcome {
        let mut changed = self.changed.subscribe();
        let mut tried = BTreeSet::new();
        let mut asked: Vec<Arc<Link>> = Vec::new();
        let mut running = FuturesUnordered::new();
        let mut worse = None;
        loop {
            if asked.len() < ATTEMPTS_MAX {
                let next = match (running.is_empty(), &worse) {
                    (true, Some(Err(TunnelError::NoLeader { .. }))) => None,
                    (true, None | Some(Err(_))) => Some(self.pick_or_wait(&tried).await),
                    // There is an answer already, if a poor one: no waiting for a connection to come up.
                    (true, Some(Ok(_))) | (false, _) => self.pick(&tried).map(Ok),
                };
                match next {
                    Some(Ok(link)) => {
                        tried.insert(link.id);
                        running.push(self.attempt_owned(Arc::clone(&link), frame.clone(), message.clone()));
                        asked.push(link);
                    }
                    Some(Err(error)) => return worse.unwrap_or(Err(error)),
                    None => {}
                }
            }
            if running.is_empty() {
                return worse.unwrap_or_else(|| {
                    Err(TunnelError::NotConnected {
                        peer: "any server".into(),
                    })
                });
            }
            tokio::select! {
                biased;
                Some(outcome) = running.next() => match outcome {
                    Err(error @ TunnelError::NoLeader { .. }) if !matches!(worse, Some(Ok(_))) => worse = Some(Err(error)),
                    Err(error) if error.retryable() => worse = worse.or(Some(Err(error))),
                    Ok(response) if says_unavailable(&response) => worse = Some(Ok(response)),
                    answer => return answer,
                },
                () = all_suspect(&asked, &mut changed) => {}
                () = self.parts.clock.sleep(self.settings.hedge_after), if asked.len() < 2 => {}
            }
        }
    }

    async fn attempt_owned(&self, link: Arc<Link>, frame: BytesMut, message: Bytes) -> Outcome {
        self.attempt(&link, frame, message).await
    }

    async fn attempt(&self, link: &Link, frame: BytesMut, message: Bytes) -> Outcome {
        self.judge_all(link, self.exchange(link, frame, message).await)
    }

    async fn exchange(&self, link: &Link, frame: BytesMut, message: Bytes) -> Outcome {
        let (streams, body) = (self.open(link).await?, full_body(message));
        client::call(streams, link.conn.peer(), frame, body, &self.parts.supervisor).await
    }

    /// Remembers what the outcome of a call says of its server, and of the others.
    fn judge_all(&self, link: &Link, outcome: Outcome) -> Outcome {
        if cannot_serve(&outcome) {
            let until = self.parts.clock.mono() + AVOID;
            for other in self
                .links_of(Protocol::Store)
                .iter()
                .filter(|other| other.id != link.id)
            {
                other.doubt_until(until);
            }
        }
        self.judge_server(link, &outcome);
        outcome
    }

    /// Remembers what an outcome says of its own server.
    fn judge_server(&self, link: &Link, outcome: &Outcome) {
        let now = self.parts.clock.mono();
        match outcome {
            Err(TunnelError::NoLeader { .. }) => link.knows_no_leader(now),
            Err(_no_answer) => return,
            Ok(response) if says_unavailable(response) => {}
            Ok(_) => link.serves(),
        }
        link.doubt_until(Duration::ZERO);
        if cannot_serve(outcome) {
            link.avoid_until(now + AVOID);
        }
    }

    async fn open(&self, link: &Link) -> Result<(crate::quic::QuicSend, crate::quic::QuicRecv), TunnelError> {
        timeout(&*self.parts.clock, STREAM_WAIT, link.conn.open(0))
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
    fn only_reads_are_asked_twice() {
        assert_eq!(classify_call("/etcdserverpb.KV/Range"), CallClass::Read);
        assert_eq!(classify_call("/etcdserverpb.Maintenance/Status"), CallClass::Read);
        assert_eq!(classify_call("/etcdserverpb.KV/Txn"), CallClass::Write);
        assert_eq!(classify_call("/etcdserverpb.KV/Compact"), CallClass::Write);
        assert_eq!(classify_call("/etcdserverpb.Watch/Watch"), CallClass::Stream);
        assert_eq!(classify_call("/etcdserverpb.KV/Range2"), CallClass::Stream);
        assert_eq!(classify_call("/x/Range"), CallClass::Stream);
    }

    #[test]
    fn the_best_connection() {
        let ms = Duration::from_millis;
        let c = |flags: &str, rtt| Candidate {
            preferred: flags.contains('p'),
            suspect: flags.contains('s'),
            doubted: flags.contains('?'),
            avoided: flags.contains('a'),
            leaderless: if flags.contains('l') { ms(rtt) } else { Duration::ZERO },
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
            // The preferred one has known no leader for longer than the others, which are electing one.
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
