//! The connection test, which runs each module as a claim would, and stops before `apply`.

use super::Terraform;
use super::backend::Backend;
use super::inputs::Inputs;
use super::lock::Lock;
use super::run::Run;
use super::state::Outputs;
use crate::deps::ProviderDeps;
use crate::provider::{ConnectionTest, ProviderError};
use crate::records::MemoryRecords;
use std::sync::Arc;

impl Terraform {
    pub(super) async fn test_modules(&self, test: &mut ConnectionTest) -> Result<(), ProviderError> {
        test.pass(&match self.spec.credentials_secret.as_str() {
            "" if !self.deps.credentials.is_empty() => "it uses variables of the server's environment".to_owned(),
            "" => "it names no credentials".to_owned(),
            name => format!("the shared secret {name} exists, and its keys are valid variables"),
        });

        test.begin("program");
        self.deps.tofu.program()?;
        test.pass("tofu is installed");

        if let Some(module) = self.environment_module() {
            let inputs = Inputs::for_environment(&self.object, module, &test.environment());
            self.test_module("the environment", &inputs, true, test).await?;
        }
        if let Some(module) = self.object.spec.kubernetes_module() {
            let inputs = Inputs::for_environment(&self.object, module, &test.environment());
            self.test_module("the tenant's objects", &inputs, false, test).await?;
        }

        for declared in test.node_types(&self.spec.node_types)? {
            let module = self.machine_module(declared)?;
            let request = test.machine(declared);
            let inputs = Inputs::for_machine(&self.object, declared, module, &request, &Outputs::new());
            let can_plan = self.environment_module().is_none();
            self.test_module(&declared.name, &inputs, can_plan, test).await?;
        }

        test.skip(
            "apply",
            "only a claim shows whether the credentials may create a machine, scripts work, and the node joins",
        );
        test.skip(
            "other servers",
            "one server ran the test; all need the same programs, sandbox and network access",
        );
        Ok(())
    }

    async fn test_module(
        &self,
        subject: &str,
        inputs: &Inputs,
        can_plan: bool,
        test: &mut ConnectionTest,
    ) -> Result<(), ProviderError> {
        // With a state and a lock of its own, an interrupted test leaves nothing in the inventory.
        let deps = ProviderDeps {
            records: Arc::new(MemoryRecords::default()),
            ..self.deps.clone()
        };

        let operation = test.operation();
        let name = &self.object.metadata.name;
        test.begin(&format!("module of {subject}"));
        let slot = deps.tofu.slot(&operation).await?;
        let (lock, _) = Lock::acquire(&deps, "test".to_owned(), &operation).await?;
        let backend = Backend::bind(&deps, &test.uid, lock, None).await?;
        let mut run = Run::new(&deps, name, slot.dir.path(), inputs, &backend, &operation)?;

        let work = async {
            let fetched = run.initialize(inputs).await?.git;
            let source = fetched.map(|git| format!("commit {} was fetched, and ", git.commit));
            test.pass(&format!("{}tofu init succeeded", source.unwrap_or_default()));

            let check = format!("plan of {subject}");
            if !can_plan {
                test.skip(&check, "it needs an environment, which the test does not create");
                return Ok(());
            }
            test.begin(&check);
            test.tried(
                run.plan().await,
                "tofu plan succeeded; it uses the credentials only where a plugin or a data source calls the cloud",
            )
        };
        backend.serve_during(Box::pin(work)).await
    }
}
