//! Connections between voters are there before an election needs them.
//!
//! Followers have nothing to say to each other, so whoever is to lead next would first have to dial: two round trips for TCP and TLS before
//! its request for a vote, and two more before its first entries, while every write waits.

use crate::group::Group;
use crate::peers::Lane;
use crate::status::ask;
use hanse_runtime::BoxError;
use hanse_runtime::clock::timeout;
use openraft::async_runtime::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// For so long at most, a server that is back stays without connections from the other followers.
const EVERY: Duration = Duration::from_secs(5);

/// Asks the other voters of `council` how they are, on both lanes of Raft, until `stop`.
pub(crate) async fn keep_connected(council: Arc<Group>, stop: CancellationToken) -> Result<(), BoxError> {
    let mut leadership = council.leadership.subscribe();
    let for_ever = async {
        loop {
            // Without a leader the elections dial, and must not queue behind this.
            if leadership.borrow_and_update().leader.is_some() {
                greet(&council).await;
            }
            timeout(council.clock().as_ref(), EVERY, leadership.changed())
                .await
                .ok();
        }
    };
    stop.run_until_cancelled(for_ever).await;
    Ok(())
}

async fn greet(council: &Group) {
    let members = Arc::clone(&council.raft.metrics().borrow_watched().membership_config);
    let others = members.voter_ids().filter(|id| *id != council.me);
    let seats = others.filter_map(|id| Some((id, members.get_node(&id)?)));
    let lanes = seats
        .flat_map(|(id, seat)| [Lane::Control, Lane::Bulk].map(|lane| ask(&council.peers, id, &seat.member, lane)));
    // Who does not answer is asked again next time.
    futures::future::join_all(lanes).await;
}
