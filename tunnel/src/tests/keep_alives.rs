//! Tests of the keep-alives of idle and of busy agents.

use super::relay::Relay;
use super::*;
use tokio::time::{Instant, sleep};

/// Interval at which a test samples the hub, as the failure detector of a server does.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the number of samples within `window` in which `hub` heard the agent anew. The agent must never be silent.
async fn times_heard(hub: &Hub, window: Duration) -> usize {
    let began = Instant::now();
    let mut activity = hub.activity();
    let mut count = 0;
    while began.elapsed() < window {
        sleep(SAMPLE_INTERVAL).await;
        assert!(!hub.is_silent("eu"), "silent after {:?}", began.elapsed());

        let before = std::mem::replace(&mut activity, hub.activity());
        if activity != before {
            count += 1;
        }
    }
    count
}

async fn agent_sends_frequent_keep_alives_only_while_it_is_busy(transport: Transport) {
    let mut fixture = Fixture::detecting_silence(transport);
    // No keep-alive of an idle agent is due during this test, and a loaded machine gets more time for the others.
    let never = 10 * TIMEOUT;
    let settings = &mut fixture.settings;
    settings.idle_keep_alive = never;
    settings.store.idle = never;
    settings.control.idle = never;
    settings.suspect_after = Duration::from_secs(2);
    let window = Duration::from_secs(3);

    let server = fixture.server("s1");
    let relay = Relay::over(transport, server.address).await;
    let agent = fixture.agent("eu", &[("s1", relay.address)], echo());
    agent.dialer.set_idle(true);
    agent.connected(2).await;
    server.wait_for_agents(&["eu"]).await;
    let sessions = server.hub.sessions();
    let is_known = async || !server.hub.is_silent("eu");
    eventually("the store connection", is_known).await.unwrap();

    // The handshake is followed by a few more datagrams.
    let is_quiet = async || times_heard(&server.hub, window).await == 0;
    eventually("an idle agent to be quiet", is_quiet).await.unwrap();
    assert!(agent.dialer.connections().iter().all(|link| !link.suspect));

    let before = server.hub.activity();
    agent.dialer.set_idle(false);
    let is_heard = async || server.hub.activity() != before;
    eventually("a keep-alive", is_heard).await.unwrap();
    let count = times_heard(&server.hub, window).await;
    assert!(count >= 3, "{count}");
    assert_eq!(server.hub.sessions(), sessions, "the agent must not have reconnected");

    // With the allowance of an idle agent, both ends would outlast the timeout of the test.
    relay.cut();
    let is_noticed = async || {
        server.hub.activity();
        let is_healthy = |link: &&crate::ConnectionInfo| !link.suspect;
        let healthy = agent.dialer.connections().iter().filter(is_healthy).count();
        server.hub.is_silent("eu") && healthy < 2
    };
    eventually("the silence to be noticed", is_noticed).await.unwrap();
}

over_both_transports! {
    agent_sends_frequent_keep_alives_only_while_it_is_busy,
}
