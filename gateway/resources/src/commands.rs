//! Declaration of commands (docs/design/management-api.md#commands).
//!
//! A kind implements [`Apply`] for the parameters of a command, and lists it in `TypedKind::COMMANDS`. The API server
//! provides the route, discovery, authorization, retries, dry runs and the audit event.

use crate::admission::{AuthzContext, ServedCommand};
use crate::request_schemas;
use async_trait::async_trait;
use hanse_api::commands::Command;
use hanse_api::json::encode_over;
use hanse_api::kinds::KindName;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::kind::type_check::type_errors;
use hanse_apiserver::kind::{Subresource, typed};
use hanse_apiserver::{errors, object};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::marker::PhantomData;

/// The effect of a command on an object of type `T`.
#[async_trait]
pub(crate) trait Apply<T>: Command {
    /// Changes the status of `object`, which the caller may update. It is called again after a conflict.
    async fn apply(self, authz: AuthzContext<'_>, kind: &KindName, object: &mut T) -> ApiResult<()>;
}

/// Returns the command `C` for a kind whose objects decode as `T`.
pub(crate) const fn command<C, T>() -> &'static dyn ServedCommand
where
    C: Apply<T>,
    T: Serialize + DeserializeOwned + Send + 'static,
{
    const { &Typed::<C, T>(PhantomData) }
}

struct Typed<C, T>(PhantomData<fn(C, T)>);

#[async_trait]
impl<C, T> ServedCommand for Typed<C, T>
where
    C: Apply<T>,
    T: Serialize + DeserializeOwned + Send + 'static,
{
    fn subresource(&self, kind: &KindName) -> Subresource {
        Subresource {
            name: C::NAME,
            kind: kind.kind,
            verbs: &["create"],
            description: C::DESCRIPTION,
        }
    }

    async fn run(&self, authz: AuthzContext<'_>, kind: &KindName, body: &Value, object: &mut Value) -> ApiResult<()> {
        let name = object::name(object);
        errors::require_valid(kind, name, type_errors(&request_schemas::strict::<C>(), body))?;

        let invalid = |cause| errors::invalid(kind, name, vec![cause]);
        let parameters: C = match body.get("spec") {
            Some(spec) => typed(spec).map_err(invalid)?,
            None => C::default(),
        };
        let mut decoded: T = typed(object).map_err(invalid)?;

        parameters.apply(authz, kind, &mut decoded).await?;

        *object = encode_over(object, &decoded)
            .map_err(|error| Status::new(Reason::InternalError, format!("cannot encode object: {error}")))?;
        Ok(())
    }
}
