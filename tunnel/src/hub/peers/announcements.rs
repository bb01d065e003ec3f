//! The connection on which a server announces its agents to another. Each message is preceded by its length, in four
//! bytes (big endian).

use super::directory::{Agents, Announcement, Presence};
use crate::error::TunnelError;
use crate::frame::STATE_MAX;
use crate::hub::Inner;
use crate::hub::replicas::Recipient;
use crate::interface::TunnelIo;
use hanse_base::clock::timeout;
use prost::Message;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Maximum time between announcements. It exceeds the keep-alive interval of a store connection, so a live agent is
/// heard in every interval unless it is idle.
const INTERVAL: Duration = Duration::from_millis(500);
/// Minimum time between announcements, so that a burst of new sessions is announced once.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// Time for one announcement after which the other server counts as lost.
const TIMEOUT: Duration = Duration::from_secs(5);
const NAME: &str = "an announcement of agents";

/// Announces the agents of this server until the connection fails. Agents of other servers are never passed on.
pub(super) async fn send(hub: &Inner, mut io: TunnelIo) -> Result<Infallible, TunnelError> {
    let clock = &*hub.deps.clock;
    let mut changes = hub.changes.subscribe();
    let mut sent = Agents::new();
    let mut heard = BTreeSet::new();
    let mut received = hub.datagrams_received();
    let mut next_sample = clock.mono() + INTERVAL;

    loop {
        changes.mark_unchanged();
        if clock.mono() >= next_sample {
            let before = std::mem::replace(&mut received, hub.datagrams_received());
            let changed = received
                .iter()
                .filter(|(cluster, count)| before.get(*cluster) != Some(*count));
            heard = changed.map(|(cluster, _)| cluster.clone()).collect();
            next_sample = clock.mono() + INTERVAL;
        }

        let agents = local_agents(hub);
        let is_draining = hub.draining.is_cancelled();
        let announcement = Announcement::between(&sent, &agents, &heard, is_draining);
        timeout(clock, TIMEOUT, write(&mut io, &announcement))
            .await
            .map_err(TunnelError::deadline(NAME))??;
        sent = agents;

        let changed = async {
            clock.sleep(DEBOUNCE).await;
            changes.changed().await
        };
        tokio::select! {
            () = clock.sleep(next_sample.saturating_sub(clock.mono())) => {}
            () = hub.draining.cancelled(), if !is_draining => {}
            // The hub owns the sender, so this cannot fail.
            _changed = changed => {}
        }
    }
}

/// Applies the announcements of `server` until the connection fails.
pub(super) async fn receive(hub: &Inner, server: &str, mut io: TunnelIo) -> Result<Infallible, TunnelError> {
    let clock = &*hub.deps.clock;
    loop {
        let announcement = timeout(clock, TIMEOUT, read(&mut io))
            .await
            .map_err(TunnelError::deadline(NAME))??;
        let agents = hub.peers.directory.write().apply(server, announcement, clock.mono());
        if agents > hub.settings.sessions_max {
            return Err(TunnelError::malformed("announcement", "too many agents"));
        }
    }
}

fn local_agents(hub: &Inner) -> Agents {
    hub.by_cluster(|agent| {
        let newest = agent.all.last()?;
        let best = agent.best(Recipient::Any);
        Some(Presence {
            key: newest.key.clone(),
            has_control: best.is_some(),
            is_idle: agent.is_idle().unwrap_or(false),
            penalty: best.map_or(0, |(_, penalty)| penalty),
            leader_penalty: agent.best(Recipient::Leader).map_or(0, |(_, penalty)| penalty),
        })
    })
}

const fn too_large() -> TunnelError {
    TunnelError::TooLarge {
        what: NAME,
        limit: STATE_MAX,
    }
}

async fn write(io: &mut TunnelIo, announcement: &Announcement) -> Result<(), TunnelError> {
    let payload = announcement.encode_to_vec();
    let len = u32::try_from(payload.len()).map_err(|_overflow| too_large())?;
    let message = [&len.to_be_bytes()[..], &payload].concat();
    io.write_all(&message).await.map_err(TunnelError::Io)?;
    io.flush().await.map_err(TunnelError::Io)
}

async fn read(io: &mut TunnelIo) -> Result<Announcement, TunnelError> {
    let len = io.read_u32().await.map_err(TunnelError::Io)? as usize;
    if len > STATE_MAX {
        return Err(too_large());
    }
    let mut payload = vec![0; len];
    io.read_exact(&mut payload).await.map_err(TunnelError::Io)?;
    Announcement::decode(payload.as_slice()).map_err(|error| TunnelError::malformed("announcement", error))
}
