//! Switches a machine on or off, by applying only the resource that its module has named `power`.

use super::backend::Backend;
use super::inputs::Inputs;
use super::lock::Lock;
use super::run::Run;
use super::{INPUTS, MACHINE, Terraform, state};
use crate::provider::{Operation, ProviderError};
use crate::records;

impl Terraform {
    pub(super) async fn switch(&self, uid: &str, on: bool, operation: &Operation) -> Result<(), ProviderError> {
        operation.check()?;
        let deps = &self.deps;
        let store = &*self.deps.records;
        let inputs = records::read::<Inputs>(store, &format!("{INPUTS}{uid}")).await?;
        let (Some(mut inputs), Some(address)) = (inputs, state::power_resource(store, uid).await?) else {
            let message = "this machine has no power control, because its module created no resource named \"power\"";
            return Err(ProviderError::Invalid(message.to_owned()));
        };
        inputs.variables["vcluster"]["power"] = if on { "on" } else { "off" }.into();

        let slot = deps.tofu.slot(operation).await?;
        let (lock, _) = Lock::acquire(deps, format!("{MACHINE}{uid}"), operation).await?;
        let locked = async {
            let backend = Backend::bind(deps, uid, lock.clone(), None).await?;
            let mut run = Run::new(deps, self.object.name(), slot.dir.path(), &inputs, &backend, operation)?;
            let work = async {
                run.initialize(&inputs).await?;
                run.plan_power(&address).await?;
                run.apply().await
            };
            backend.serve_during(Box::pin(work)).await
        };

        match lock.hold(Box::pin(locked)).await {
            Ok(()) => lock.release(None).await,
            Err(error) => Err(lock.release_after(error).await),
        }
    }
}
