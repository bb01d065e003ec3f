//! Chooses between a tenant cluster's host and its standby, by what this server hears
//! (docs/design/failover.md#requests-during-a-failover).

use crate::interface::AgentHub;
use hanse_api::fleet::Routes;
use hanse_base::clock::Clock;
use std::time::Duration;

/// Interval at which the users of a lost host check whether another one has become usable.
const REPLACEMENT_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the host for the next attempt of a request or a connection. `failed` is the host of the previous attempt.
pub fn choose_host<'a>(hub: &dyn AgentHub, routes: &'a Routes, failed: Option<&str>) -> &'a str {
    choose(routes, failed, |host| hub.is_silent(host))
}

fn choose<'a>(routes: &'a Routes, failed: Option<&str>, is_silent: impl Fn(&str) -> bool) -> &'a str {
    // A host that has failed may still recover, whereas a write to a silent one would have an unknown outcome.
    if failed.is_some() && is_silent(&routes.primary) {
        return routes.choose(is_silent);
    }
    routes.choose(|host| failed == Some(host) || is_silent(host))
}

/// Completes once `host` is lost and new requests go to another host. `routes` returns the current routes, if any.
///
/// Without another host, giving up on this one would gain nothing, and its sessions may yet recover.
pub async fn wait_until_replaced(
    hub: &dyn AgentHub,
    clock: &dyn Clock,
    host: &str,
    routes: impl Fn() -> Option<Routes>,
) {
    loop {
        hub.wait_until_lost(host).await;
        if routes().is_some_and(|routes| choose_host(hub, &routes, None) != host) {
            return;
        }
        clock.sleep(REPLACEMENT_POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_alternate_between_the_hosts_that_are_heard() {
        let routes = Routes {
            primary: "eu".to_owned(),
            ready_standby: Some("us".to_owned()),
            prefers_standby: false,
            second: Some("us".to_owned()),
        };
        for (silent, failed, expected) in [
            ("", None, "eu"),
            ("", Some("eu"), "us"),
            ("", Some("us"), "eu"),
            ("eu", None, "us"),
            ("eu", Some("eu"), "us"),
            ("eu", Some("us"), "us"),
            ("us", Some("eu"), "eu"),
            ("eu us", Some("eu"), "eu"),
        ] {
            let chosen = choose(&routes, failed, |host| silent.contains(host));
            assert_eq!(chosen, expected, "silent: {silent}, failed: {failed:?}");
        }
    }
}
