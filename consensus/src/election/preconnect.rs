//! Opens connections between voters before an election needs them.
//!
//! Followers do not normally talk to each other, so a candidate would first have to connect. TCP and TLS would cost two
//! round trips before its vote request, and two more before its first append, while all writes wait.

use crate::group::Group;
use crate::transport::peers::TrafficClass;
use crate::transport::status::ping;
use hanse_base::BoxError;
use hanse_base::clock::timeout;
use openraft::async_runtime::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between pings. A restarted server is without connections from the other followers for at most this long.
const PING_INTERVAL: Duration = Duration::from_secs(5);

/// Pings the other voters on the control and bulk connections until `stop` is cancelled.
pub(crate) async fn keep_connected(management: Arc<Group>, stop: CancellationToken) -> Result<(), BoxError> {
    let mut leadership = management.leadership.subscribe();
    let ping_loop = async {
        loop {
            // Without a leader, the election opens the connections and must not queue behind these pings.
            if leadership.borrow_and_update().leader.is_some() {
                ping_voters(&management).await;
            }
            timeout(management.clock().as_ref(), PING_INTERVAL, leadership.changed())
                .await
                .ok();
        }
    };
    stop.run_until_cancelled(ping_loop).await;
    Ok(())
}

async fn ping_voters(management: &Group) {
    let members = Arc::clone(&management.raft.metrics().borrow_watched().membership_config);
    let others = members.voter_ids().filter(|id| *id != management.me);
    let infos = others.filter_map(|id| Some((id, members.get_node(&id)?)));
    let pings = infos.flat_map(|(id, info)| {
        [TrafficClass::Control, TrafficClass::Bulk].map(|class| ping(&management.peers, id, &info.member, class))
    });
    // Failures are ignored. The next interval retries them.
    futures::future::join_all(pings).await;
}
