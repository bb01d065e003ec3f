//! Collects the checks of a connection test, and makes up the claim that it tries.

use super::{EnvironmentRequest, MachineRequest, Operation, OperationLog, ProviderError};
use hanse_api::ObjectMeta;
use hanse_api::name::project_namespace;
use hanse_api::nodes::provider::{CheckResult, ProviderCheck, ProviderNodeType, ProviderTest};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Name of the claim, tenant cluster and project that a test makes up.
const NAME: &str = "connection-test";
/// Maximum number of node types that are tried. The others are reported as skipped.
const MAX_NODE_TYPES: usize = 16;
/// Number of lines that are kept of a check's output. The oldest are dropped first.
const MAX_LOG_LINES: usize = 30;
/// Number of characters that are kept of a message or a line.
const MAX_TEXT_CHARS: usize = 600;

/// A connection test in progress.
pub struct ConnectionTest {
    provider: String,
    /// A UID that no claim has.
    pub(crate) uid: String,
    /// The check in progress, to which an error or a timeout belongs.
    current: String,
    checks: Vec<ProviderCheck>,
    log: Arc<Tail>,
}

#[derive(Default)]
struct Tail(Mutex<VecDeque<String>>);

impl OperationLog for Tail {
    fn line(&self, text: &str) {
        let mut lines = self.0.lock();
        if lines.len() == MAX_LOG_LINES {
            lines.pop_front();
        }
        lines.push_back(text.chars().take(MAX_TEXT_CHARS).collect());
    }
}

impl ConnectionTest {
    /// Starts a test of `provider`, with the check of its settings. `uid` must be random.
    pub fn new(provider: &str, uid: String) -> Self {
        Self {
            provider: provider.to_owned(),
            uid,
            current: "settings".to_owned(),
            checks: Vec::new(),
            log: Arc::default(),
        }
    }

    /// Returns the checks and the log. An error is the failure of the check in progress.
    pub fn finish(mut self, result: Result<(), ProviderError>) -> ProviderTest {
        let mut log = Vec::new();
        if let Err(error) = result {
            log.extend(self.log.0.lock().drain(..));
            self.record(CheckResult::Failed, &error.to_string());
            self.skip("further checks", "the test ends at the first failure");
        }
        ProviderTest {
            checks: self.checks,
            log,
            ..ProviderTest::default()
        }
    }

    /// Starts a check.
    pub(crate) fn begin(&mut self, check: &str) {
        check.clone_into(&mut self.current);
        self.log.0.lock().clear();
    }

    /// Ends the check in progress with success.
    pub(crate) fn pass(&mut self, message: &str) {
        self.record(CheckResult::Passed, message);
    }

    /// Ends the trial of a node type. A lack of capacity is only a warning, because the provider works.
    pub(crate) fn tried(&mut self, result: Result<(), ProviderError>, success: &str) -> Result<(), ProviderError> {
        match result {
            Ok(()) => self.pass(success),
            Err(error @ ProviderError::NoCapacity(_)) => self.record(CheckResult::Warning, &error.to_string()),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Reports what is not checked.
    pub(crate) fn skip(&mut self, check: &str, message: &str) {
        self.begin(check);
        self.record(CheckResult::Skipped, message);
    }

    fn record(&mut self, result: CheckResult, message: &str) {
        let check = self.current.clone();
        let message = message.chars().take(MAX_TEXT_CHARS).collect();
        self.checks.push(ProviderCheck { check, result, message });
    }

    /// Returns the node types to try, or an error if there are none.
    pub(crate) fn node_types<'a>(
        &mut self,
        all: &'a [ProviderNodeType],
    ) -> Result<&'a [ProviderNodeType], ProviderError> {
        self.begin("node types");
        if all.is_empty() {
            return Err(ProviderError::Invalid(
                "the provider has no node types; add one".to_owned(),
            ));
        }
        if all.len() > MAX_NODE_TYPES {
            let message = format!("only the first {MAX_NODE_TYPES} of {} are tried", all.len());
            self.record(CheckResult::Skipped, &message);
        }
        Ok(all.get(..MAX_NODE_TYPES).unwrap_or(all))
    }

    /// Returns the context for commands, whose output becomes the log.
    pub(crate) fn operation(&self) -> Operation {
        Operation {
            cancel: CancellationToken::new(),
            log: self.log.clone(),
        }
    }

    /// Returns a request for a machine. Its user data has no join token.
    pub(crate) fn machine(&self, declared: &ProviderNodeType) -> MachineRequest {
        let mut request = MachineRequest {
            project: NAME.to_owned(),
            project_uid: self.uid.clone(),
            node_type: declared.name.clone(),
            user_data: "#!/bin/sh\nexit 0\n".to_owned(),
            ..MachineRequest::default()
        };
        let claim = &mut request.claim;
        claim.metadata = self.metadata();
        claim.spec.provider_ref = self.provider.clone();
        claim.spec.v_cluster_ref = NAME.to_owned();
        request
    }

    /// Returns a request for an environment.
    pub(crate) fn environment(&self) -> EnvironmentRequest {
        let mut request = EnvironmentRequest {
            project: NAME.to_owned(),
            ..EnvironmentRequest::default()
        };
        request.environment.metadata = self.metadata();
        let spec = &mut request.environment.spec;
        spec.provider_ref = self.provider.clone();
        spec.v_cluster_ref = NAME.to_owned();
        request
    }

    fn metadata(&self) -> ObjectMeta {
        ObjectMeta {
            name: NAME.to_owned(),
            namespace: Some(project_namespace(NAME)),
            uid: self.uid.clone(),
            ..ObjectMeta::default()
        }
    }
}
