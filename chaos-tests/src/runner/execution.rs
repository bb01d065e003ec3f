//! Carries out the rounds of a schedule.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result};
use hanse_testkit::eventually_within;

use super::{migration, tenants};
use crate::checkers::CheckResult;
use crate::history::Recorder;
use crate::lab::Lab;
use crate::report::{Event, Observations};
use crate::schedule::{Action, Edge, Round, Schedule, Step};
use crate::workloads::Workloads;

/// Time after which an installation with a healthy majority counts as stuck rather than slow.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(180);
/// Time under load without a fault, before the first round and after the last.
const BASELINE: Duration = Duration::from_secs(3);

/// State of a schedule in progress.
pub(super) struct Execution<'a> {
    lab: &'a mut Lab,
    workloads: &'a Workloads,
    recorder: Recorder,
    /// Region of the main tenant cluster, as last seen.
    host: String,
    events: Vec<Event>,
    failovers: BTreeSet<String>,
    /// Each wait for the installation to serve, to fail over or to move a tenant.
    liveness: CheckResult,
}

impl<'a> Execution<'a> {
    pub(super) fn new(lab: &'a mut Lab, workloads: &'a Workloads, recorder: Recorder) -> Self {
        Self {
            lab,
            workloads,
            recorder,
            host: String::new(),
            events: Vec::new(),
            failovers: BTreeSet::new(),
            liveness: CheckResult::new("liveness", 0, Vec::new()),
        }
    }

    /// Runs the rounds of `schedule`, up to the first in which the installation is stuck. Every fault is healed when
    /// this returns successfully.
    pub(super) async fn run(mut self, schedule: &Schedule) -> Result<Observations> {
        let start = self.recorder.now();
        tokio::time::sleep(BASELINE).await;

        for (number, round) in (1..).zip(&schedule.rounds) {
            let host =
                eventually_within("the tenant's region", LIVENESS_TIMEOUT, || self.workloads.host_region()).await;
            self.host = host?;
            self.log(&format!(
                "round {number} of {}: the tenant is in {}",
                schedule.rounds.len(),
                self.host
            ));

            let round = round.resolve(&self.lab.regions(), &self.host);
            self.round(&round).await.with_context(|| format!("round {number}"))?;
            self.settle(number).await;
            if !self.liveness.violations.is_empty() {
                self.log("skipping the remaining rounds");
                break;
            }
        }
        tokio::time::sleep(BASELINE).await;

        let failovers = self.failovers.len();
        let exits = CheckResult::new("unexpected-exits", self.events.len(), self.lab.unexpected_exits());
        let mut checks = vec![self.liveness, exits];
        if schedule.forbids_failover {
            checks.push(CheckResult::new(
                "false-failovers",
                schedule.rounds.len(),
                Vec::from_iter(self.failovers),
            ));
        }

        Ok(Observations {
            events: self.events,
            checks,
            measurements: Vec::new(),
            failovers,
            start,
            end: self.recorder.now(),
        })
    }

    async fn round(&mut self, round: &Round) -> Result<()> {
        let has_faults = round.steps.iter().any(|step| matches!(step.action, Action::Fault(_)));
        let mut events = vec![None; round.steps.len()];
        let mut previous = Duration::ZERO;
        for (at, edge, index) in round.edges() {
            tokio::time::sleep(at.saturating_sub(previous)).await;
            previous = at;
            let step = &round.steps[index];
            match (edge, &mut events[index]) {
                _ if step.action == Action::Wait => {}
                (Edge::End, Some(event)) => self.end(step, event).await?,
                (_, slot) => *slot = Some(self.begin(&step.action, has_faults).await?),
            }

            // A fault that another one hides takes effect when that one is healed.
            for (step, event) in round.steps.iter().zip(&mut events) {
                if let (Action::Fault(fault), Some(event)) = (&step.action, event) {
                    event.had_effect |= self.lab.is_in_effect(fault);
                }
            }
        }
        self.events.extend(events.into_iter().flatten());
        self.events.sort_by_key(|event| event.start);
        Ok(())
    }

    /// Takes `action`. A move or drain that fails is a violation, unless the round `has_faults`.
    async fn begin(&mut self, action: &Action, has_faults: bool) -> Result<Event> {
        self.log(&action.to_string());
        let mut event = Event {
            kind: action.kind().to_owned(),
            description: action.to_string(),
            start: self.recorder.now(),
            ..Event::default()
        };

        if let Action::Fault(fault) = action {
            event.regions = fault.regions();
            event.hits_host = event.regions.is_empty() || event.regions.contains(&self.host);
            self.lab
                .inject(fault)
                .await
                .with_context(|| format!("inject: {fault}"))?;
        } else if let Action::Migrate(victim, step) = action {
            event.hits_host = true;
            let result = Box::pin(migration::migrate(self.lab, *victim, step)).await;
            event.had_effect = result.is_ok();
            self.expect(&event.description, result);
        } else {
            event.hits_host = !matches!(action, Action::Drain(region) if *region != self.host);
            let result = self.relocate(action).await;
            event.had_effect = result.is_ok();
            event.error = result.as_ref().err().map(|error| format!("{error:#}"));
            if !has_faults {
                self.expect(&event.description, result);
            } else if let Some(error) = &event.error {
                self.log(&format!("it failed during a fault: {error}"));
            }
        }

        event.active = self.recorder.now();
        Ok(event)
    }

    /// Makes a move or a drain with the CLI, and waits until it is complete.
    async fn relocate(&self, action: &Action) -> Result<()> {
        let access = self.lab.access();
        match action {
            Action::Move(cluster) => {
                let tenant =
                    eventually_within("the tenant", LIVENESS_TIMEOUT, || tenants::main_tenant(&access)).await?;
                self.hanse(&["move", tenants::MAIN, "--project", tenant.project(), "--to", cluster])
                    .await
            }
            Action::Drain(region) => self.hanse(&["region", "drain", region, "--yes"]).await,
            Action::Wait | Action::Fault(_) | Action::Migrate(..) => Ok(()),
        }
    }

    async fn hanse(&self, args: &[&str]) -> Result<()> {
        let output = tokio::time::timeout(LIVENESS_TIMEOUT, self.lab.access().hanse(args)).await;
        output.with_context(|| format!("hanse {}", args.join(" ")))?.map(drop)
    }

    async fn end(&mut self, step: &Step, event: &mut Event) -> Result<()> {
        if step.awaits_failover {
            let access = self.lab.access();
            let marker = event.start.as_millis().to_string();
            let moved = eventually_within("the tenant in another region", LIVENESS_TIMEOUT, || {
                tenants::serving_elsewhere(&access, &self.host, &marker)
            })
            .await;
            if let Some(host) = self.expect(&format!("failover after `{}`", event.description), moved) {
                let seconds = self.recorder.now().saturating_sub(event.start).as_secs_f64();
                self.log(&format!("the tenant serves from {host} after {seconds:.1} s"));
                self.host = host;
            }
        }

        match &step.action {
            Action::Fault(fault) => {
                self.log(&format!("heal: {fault}"));
                self.lab.heal(fault).await.with_context(|| format!("heal: {fault}"))?;
            }
            Action::Drain(region) => {
                self.log(&format!("undrain {region}"));
                let args = ["region", "undrain", region.as_str()];
                let undrained = eventually_within("the end of the drain", LIVENESS_TIMEOUT, || self.hanse(&args)).await;
                self.expect(&format!("undrain {region}"), undrained);
            }
            Action::Wait | Action::Move(_) | Action::Migrate(..) => {}
        }

        event.end = self.recorder.now();
        Ok(())
    }

    /// Waits until every region serves, and collects the round's failovers, because a status keeps only the latest.
    async fn settle(&mut self, number: usize) {
        let serving = self.workloads.wait_until_serving(LIVENESS_TIMEOUT).await;
        if self.expect(&format!("serving after round {number}"), serving).is_none() {
            return;
        }

        // With a standby, the API serves long before the controllers do.
        let working = self.workloads.wait_for_controllers(LIVENESS_TIMEOUT).await;
        self.expect(&format!("controllers after round {number}"), working);

        let access = self.lab.access();
        let listed = eventually_within("the list of tenants", LIVENESS_TIMEOUT, || tenants::list(&access)).await;
        for tenant in self
            .expect(&format!("reading after round {number}"), listed)
            .unwrap_or_default()
        {
            self.failovers.extend(tenant.failovers());
        }
    }

    /// Records the result of something that a healthy majority must achieve.
    fn expect<T>(&mut self, what: &str, result: Result<T>) -> Option<T> {
        self.liveness.checked += 1;
        if let Err(error) = &result {
            let violation = format!("{what}: {error:#}");
            self.log(&format!("violation: {violation}"));
            self.liveness.violations.push(violation);
        }
        result.ok()
    }

    fn log(&self, line: &str) {
        super::progress(&format!("{:>6.1} s  {line}", self.recorder.now().as_secs_f64()));
    }
}
