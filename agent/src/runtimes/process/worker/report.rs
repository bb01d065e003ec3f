//! The worker's reports: the state of a tenant, and the reasons why its processes have exited.

use super::{RunningProcess, STABLE_UPTIME, Worker};
use crate::isolation::Sandbox;
use crate::runtimes::config;
use crate::runtimes::process::plan::ComponentState;
use crate::runtimes::rollout::Status;
use crate::store::socket::StoreSocket;
use crate::tenant::component::Component;
use crate::tenant::health::Health;
use hanse_api::fleet::HostRole;
use hanse_api::fleet::intent::{ApplyResult, TenantIntent, TenantReport, TenantState};
use hanse_api::fleet::placement_status::STARTUP_QUEUE_MESSAGE;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::tenants::version_catalog::DownloadState;
use hanse_base::backoff::Backoff;

/// Number of consecutive exits after which an API server that never became ready is reported as failed.
const MAX_STARTUP_FAILURES: u32 = 5;
/// Number of consecutive early exits after which another component counts as a failure of the configuration.
const MAX_CRASHES: u32 = 2;
/// Maximum number of characters of a log line quoted in a report.
const MAX_QUOTED_CHARS: usize = 200;

impl Worker {
    /// Publishes the state of the tenant.
    pub(super) fn report(&mut self, desired: Option<&TenantIntent>) {
        let health = self.health();
        if health.ready {
            self.was_ready = true;
            self.exit_messages.retain(|component, _| {
                !matches!(
                    self.observed.components.get(component),
                    Some(ComponentState::Running(_))
                )
            });
        }

        let (state, message) = self.state(desired, &health);
        let status = Status {
            state,
            message,
            stage: self.upgrade_stage(),
            has_served: self.was_ready,
            is_first_start: !self.was_ready,
            component_failure: self.failing_component().map(str::to_owned),
        };

        // A host that first sees a tenant as leaving opens no socket.
        let leaving = desired.filter(|intent| intent.role == HostRole::Leaving);
        let epoch = leaving.map(|intent| intent.epoch).or(self.observed.socket);
        self.host.status_cache.set(TenantReport {
            tenant: self.tenant.clone(),
            epoch: epoch.unwrap_or_default(),
            role: self.role,
            drained: self.is_drained(),
            kubernetes_version: health.version,
            restarts: self.restarts,
            isolation: self.sandbox.as_ref().map(|_| self.host.isolation.status()),
            crashing: status.component_failure.is_some(),
            keys: desired.and_then(|intent| self.confirm_keys(intent)),
            ..status.into_report(self.rollout(), desired)
        });
    }

    /// Confirms the keys of `intent` once the only API server has them.
    fn confirm_keys(&self, intent: &TenantIntent) -> Option<ApplyResult> {
        let api_server = self.running.get(&Component::ApiServer);
        let is_active = api_server.is_some_and(|running| self.api_spec.as_ref() == Some(&running.record.spec));
        let is_alone = is_active && self.was_ready && self.spare.is_none();
        config::confirm_keys(self.rollout()?, intent, is_alone)
    }

    /// Describes the controller manager or the scheduler, if it keeps exiting soon after it starts, or has not become
    /// healthy after an upgrade.
    pub(super) fn failing_component(&self) -> Option<&str> {
        let now = self.host.clock.mono();
        let is_stable = |component: &Component| {
            let running = self.running.get(component);
            running.is_some_and(|running| now > running.since + STABLE_UPTIME)
        };
        let mut crashes = self.crashes.iter();
        match crashes.find(|(component, crashes)| crashes.count >= MAX_CRASHES && !is_stable(component)) {
            Some((_, crashes)) => Some(&crashes.last_message),
            None => self.unhealthy.as_deref(),
        }
    }

    /// Returns the version of the active configuration, if it is not installed.
    pub(super) fn missing_version(&self) -> Option<Version> {
        let version = self.rollout()?.active().version;
        self.releases.get(version).is_none().then_some(version)
    }

    /// Describes the exit of `process` with `status`.
    pub(super) fn exit_message(&mut self, component: Component, process: &RunningProcess, status: &str) -> String {
        let uptime = self.host.clock.mono().saturating_sub(process.since);
        let oom_kill = self.sandbox.as_mut().and_then(Sandbox::take_oom_kill);
        let last = oom_kill.unwrap_or_else(|| last_error_line(&self.log_path(&process.record.name)));
        format!("{} {status} after {} s{last}", component.name(), uptime.as_secs())
    }

    fn state(&self, desired: Option<&TenantIntent>, health: &Health) -> (TenantState, String) {
        if desired.is_none() {
            return (TenantState::Stopping, "its processes are being stopped".into());
        }
        if self.role == HostRole::Leaving && !health.ready {
            return (TenantState::Stopping, "it is leaving this host".into());
        }

        if let Some(version) = self.missing_version()
            && !self.running.contains_key(&Component::ApiServer)
        {
            if let Some(download) = self.releases.download(version) {
                let state = if download.state == DownloadState::ChecksumMismatch {
                    TenantState::Failed
                } else {
                    TenantState::Starting
                };
                return (state, download.message);
            }
            let message = format!(
                "Kubernetes {version} is no longer installed on its host; offer it again, or upgrade the tenant cluster"
            );
            return (TenantState::Failed, message);
        }

        let exit_message = self.exit_messages.values().next().cloned().unwrap_or_default();
        if let Some((error, retryable)) = &self.last_error {
            let is_running = self.running.contains_key(&Component::ApiServer);
            let state = if is_running && health.ready {
                TenantState::Ready
            } else if is_running {
                TenantState::Unhealthy
            } else if *retryable {
                TenantState::Starting
            } else {
                TenantState::Failed
            };
            return (state, error.clone());
        }

        if self.socket.as_ref().is_some_and(StoreSocket::fenced) {
            return (
                TenantState::Unhealthy,
                "another host has taken over this tenant; the store rejects requests from this host".into(),
            );
        }

        if health.ready {
            return (TenantState::Ready, exit_message);
        }
        if self.was_ready {
            let message = if exit_message.is_empty() {
                health.message.clone()
            } else {
                exit_message
            };
            return (TenantState::Unhealthy, message);
        }

        let tries = self.backoffs.get(&Component::ApiServer).map_or(0, Backoff::attempts);
        if tries >= MAX_STARTUP_FAILURES && !self.running.contains_key(&Component::ApiServer) {
            return (TenantState::Failed, exit_message);
        }

        // A backoff without an exit means that no startup permit was free.
        let api_server = self.observed.components.get(&Component::ApiServer);
        let queued = self.startup_permit.is_none() && matches!(api_server, Some(ComponentState::Backoff(_)));
        let message = if !exit_message.is_empty() {
            exit_message
        } else if queued {
            STARTUP_QUEUE_MESSAGE.into()
        } else if health.message.is_empty() {
            "its API server is being started".into()
        } else {
            health.message.clone()
        };
        (TenantState::Starting, message)
    }
}

/// Returns the last line of a log, formatted as a message suffix, if it looks like an error.
fn last_error_line(path: &std::path::Path) -> String {
    let text = read_tail(path).unwrap_or_default();
    match text.lines().rev().find(|line| !line.trim().is_empty()) {
        Some(line) if looks_like_error(line) => {
            format!(": {}", line.chars().take(MAX_QUOTED_CHARS).collect::<String>())
        }
        _ => String::new(),
    }
}

/// Returns the last 4 KiB of a file.
fn read_tail(path: &std::path::Path) -> std::io::Result<String> {
    use std::io::{Read, Seek, SeekFrom};
    const TAIL_BYTES: u64 = 4096;

    let mut file = std::fs::File::open(path)?;
    let from = file.metadata()?.len().saturating_sub(TAIL_BYTES);
    file.seek(SeekFrom::Start(from))?;

    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn looks_like_error(line: &str) -> bool {
    // klog error lines start with `E` or `F`, followed by the date.
    let is_klog_error = line.starts_with(['E', 'F']) && line.as_bytes().get(1).is_some_and(u8::is_ascii_digit);
    is_klog_error
        || ["Error", "error", "panic", "fatal"]
            .iter()
            .any(|word| line.starts_with(word))
}
