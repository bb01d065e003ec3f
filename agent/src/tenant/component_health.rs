//! The health endpoints of a tenant's controller manager and scheduler.

use crate::tenant::component::Component;
use hanse_base::clock::{Clock, timeout};
use kube::Client;
use std::time::Duration;

/// Path that passes once a program has accepted its arguments. It does not depend on the API server.
pub(crate) const STARTED_PATH: &str = "/healthz";
/// Timeout of one request.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after which a replaced program that is not healthy counts as failing.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(120);

/// Describes the failure of a replaced program that has had `problem` for `elapsed`, unless it may still recover.
pub(crate) fn failure(component: Component, problem: &str, elapsed: Duration) -> Option<String> {
    let seconds = HEALTH_TIMEOUT.as_secs();
    (elapsed > HEALTH_TIMEOUT).then(|| format!("{} is not healthy after {seconds} s: {problem}", component.name()))
}

/// What a probe proves about a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    /// It has accepted its arguments.
    Started,
    /// It has reached its API server, and does its work.
    Working,
}

impl Check {
    fn path(self, component: Component) -> &'static str {
        match (self, component) {
            (Self::Started, _) => STARTED_PATH,
            // It has no `/readyz`.
            (Self::Working, Component::ControllerManager) => "/healthz?verbose",
            (Self::Working, _) => "/readyz",
        }
    }

    /// Judges the response from [`Self::path`]. The error describes what is wrong with the program.
    fn judge(self, component: Component, response: Result<String, kube::Error>) -> Result<(), String> {
        let checks = match response {
            Ok(checks) => checks,
            Err(kube::Error::Api(status)) => {
                let mut lines = status.message.lines();
                let failed = lines.find_map(|line| line.strip_prefix("[-]")?.split(' ').next());
                return Err(match failed {
                    Some(check) => format!("its check {check:?} fails"),
                    None => format!("its health endpoint returns status {}", status.code),
                });
            }
            Err(_unreachable) => return Err("its health endpoint does not respond".to_owned()),
        };

        // The controller manager adds the checks of its controllers once it has set up all of them.
        let needs_controllers = self == Self::Working && component == Component::ControllerManager;
        if needs_controllers && !checks.lines().any(|line| line.ends_with("-controller ok")) {
            return Err("it has not started its controllers".to_owned());
        }
        Ok(())
    }

    /// Probes `component` once, with a `client` of its port. The error describes what is wrong with it.
    pub(crate) async fn run(self, component: Component, client: &Client, clock: &dyn Clock) -> Result<(), String> {
        let request = async {
            let request = http::Request::get(self.path(component)).body(Vec::new());
            client.request_text(request.map_err(kube::Error::HttpError)?).await
        };
        let response = timeout(clock, PROBE_TIMEOUT, Box::pin(request)).await;
        let response = response.unwrap_or_else(|elapsed| Err(kube::Error::Service(Box::new(elapsed))));
        self.judge(component, response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Component::{ControllerManager, Scheduler};

    #[test]
    fn program_that_only_listens_does_not_work_yet() {
        let listening = || Ok("[+]ping ok\nhealthz check passed\n".to_owned());
        let running = Ok("[+]ping ok\n[+]job-controller ok\nhealthz check passed\n".to_owned());
        let unsynced = Err(kube::Error::Api(Box::new(kube::core::Status {
            message: "[+]shutdown ok\n[-]sched-handler-sync failed: reason withheld\n".into(),
            code: 500,
            ..kube::core::Status::default()
        })));
        let refused = Err(kube::Error::Service("refused".into()));

        for (check, component, response, problem) in [
            (Check::Started, ControllerManager, listening(), None),
            (Check::Started, Scheduler, refused, Some("does not respond")),
            (Check::Working, ControllerManager, listening(), Some("has not started")),
            (Check::Working, ControllerManager, running, None),
            (Check::Working, Scheduler, unsynced, Some("sched-handler-sync")),
            (Check::Working, Scheduler, Ok("ok".to_owned()), None),
        ] {
            match (check.judge(component, response), problem) {
                (Ok(()), None) => {}
                (Err(actual), Some(expected)) => assert!(actual.contains(expected), "{actual}"),
                (actual, _) => panic!("{check:?} of {component:?}: {actual:?}"),
            }
        }
    }
}
