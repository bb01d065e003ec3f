//! Tests of validation, reboots and power control.

use hanse_api::nodes::claim::validation_job;
use hanse_api::nodes::power::{ANNOTATION_REBOOT, DesiredPower, PowerState};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

fn faulty(condition: &str, status: &str) -> Option<NodeReport> {
    node(json!({ "drained": true, "problems": [{ "condition": condition, "status": status }] }))
}

impl Case {
    fn report_validation(&mut self, state: &str) {
        self.profile = serde_json::from_value(json!({ "validation": {} })).unwrap();
        self.node = node(json!({ "validation": { "job": validation_job(&self.claim), "state": state } }));
        self.settle();
    }

    /// Returns a claim whose pool has started its reboot, and whose node is drained.
    fn rebooting() -> Self {
        let mut case = Self::available();
        let status = &mut case.claim.status;
        (status.power.state, status.power.deadline) = (PowerState::Draining, Some(case.now.plus(HOUR)));
        assert!(case.settle().call.is_none(), "the drain comes first");
        case.node = faulty("GpuMemWatch", "True");
        case
    }

    /// Ends the calls of a reboot. The coordinator changes after each.
    fn power_cycle(&mut self) {
        for on in [false, true] {
            self.complete(Verb::Power(on), Ok(Machine::default()));
            self.finished = None;
        }
        assert!(self.settle().call.is_none());
    }
}

#[test]
fn validation_decides_whether_a_node_stays_and_whether_its_machine_is_at_fault() {
    for (state, phase, message, is_fault) in [
        ("Passed", "Available", "", false),
        ("Failed", "Draining", "Job failed", true),
        ("Running", "Joining", "did not end within 10m", true),
        ("Pending", "Joining", "did not start", false),
    ] {
        let mut case = Case::launched();
        case.report_validation(state);
        assert_eq!(case.claim.status.phase, phase);
        case.wait(HOUR);
        let release = case.claim.status.release.unwrap_or_default();
        assert!(release.message.contains(message), "{release:?}");
        assert_eq!(release.is_failed_start(), state != "Passed");
        assert_eq!(!case.claim.status.fault.is_empty(), is_fault, "{state}");
    }
}

#[test]
fn outage_of_the_tenant_cluster_fails_neither_a_validation_nor_a_reboot() {
    let mut new = Case::launched();
    let mut rebooted = Case::rebooting();
    new.report_validation("Running");
    rebooted.power_cycle();
    for mut case in [new, rebooted] {
        case.is_reporting = false;
        case.wait(HOUR);
        case.is_reporting = true;
        case.settle();
        assert!(case.claim.status.release.is_none() && case.claim.status.power.failure.is_empty());
    }
}

#[test]
fn outage_of_the_tenant_cluster_does_not_use_up_the_drain_before_a_reboot() {
    let mut case = Case::rebooting();
    (case.node.as_mut().unwrap().drained, case.is_reporting) = (false, false);
    case.wait(2 * HOUR);
    case.is_reporting = true;
    assert!(case.settle().call.is_none());
    assert!(case.wait(HOUR).call.is_some());
}

#[test]
fn reboot_happens_once_and_ends_with_a_new_validation() {
    let mut case = Case::rebooting();
    case.power_cycle();
    case.report_validation("Running");
    case.node.as_mut().unwrap().validation =
        serde_json::from_value(json!({ "job": "old", "state": "Passed" })).unwrap();
    assert_eq!(case.settle().claim.status.phase, "Rebooting");
    case.report_validation("Passed");
    assert_eq!(
        (case.claim.status.phase.as_str(), case.claim.status.fault.as_str()),
        ("Available", "")
    );
}

#[test]
fn reboot_fails_if_the_fault_stays_or_the_provider_cannot() {
    let mut case = Case::rebooting();
    case.power_cycle();
    assert!(case.wait(HOUR).call.is_none());
    assert!(case.claim.status.power.failure.contains("did not recover"));
    for (error, attempts) in [
        (ProviderError::Invalid("no".into()), 1),
        (ProviderError::Failed("no".into()), MAX_ATTEMPTS),
    ] {
        let mut case = Case::rebooting();
        for _ in 0..attempts {
            assert_eq!(case.wait(HOUR).claim.status.power.failure, "");
            case.complete(Verb::Power(false), Err(error.clone()));
        }
        assert!(case.claim.status.power.failure.contains("cannot be powered off"));
    }
}

#[test]
fn fault_outlasts_the_tenant_cluster_but_not_a_recovery() {
    for (condition, status, recovers, expected) in [
        ("GpuMemWatch", "True", false, true),
        ("GpuMemWatch", "True", true, false),
        ("Ready", "Unknown", false, false),
    ] {
        let mut case = Case::available();
        case.node = faulty(condition, status);
        case.settle();
        (case.node, case.is_reporting) = (node(json!({})), recovers);
        case.wait(HOUR);
        case.owner = Owner::Gone;
        assert_eq!(case.settle().call.unwrap().verb, Verb::Delete);
        assert_eq!(!case.claim.status.fault.is_empty(), expected, "{condition} {recovers}");
    }
}

#[test]
fn standalone_machine_follows_its_desired_power() {
    let mut case = Case::new();
    (case.owner, case.claim.spec.v_cluster_ref) = (Owner::Project, String::new());
    case.complete(Verb::Create, Ok(Machine::default()));
    case.claim
        .metadata
        .annotations
        .insert(ANNOTATION_REBOOT.into(), String::new());
    case.power_cycle();

    // A call that has begun may take effect, so it is completed and then undone.
    case.claim.spec.power.state = DesiredPower::Off;
    case.settle();
    case.claim.spec.power.state = DesiredPower::On;
    case.power_cycle();

    case.claim.spec.power.state = DesiredPower::Off;
    case.complete(Verb::Power(false), Err(ProviderError::Invalid("no control".into())));
    case.finished = None;
    assert!(case.wait(HOUR).call.is_none() && case.claim.status.message.contains("no control"));
}

#[test]
fn forged_node_gives_no_fault_to_a_claim_without_a_machine() {
    let mut case = Case::new();
    case.node = faulty("GpuMemWatch", "True");
    let status = case.settle().claim.status;
    assert_eq!((status.phase.as_str(), status.fault.as_str()), ("Provisioning", ""));
}
