//! Requests to the management API, and the form in which custom handlers receive them.

use crate::request_schemas::{self, closed, envelope, merged};
use hanse_api::ObjectMeta;
use hanse_api::access::Principal;
use hanse_api::kinds::LOFT_GROUP;
use hanse_api::status::{ApiResult, Cause, Status};
use hanse_apiserver::handlers::ApiRequest;
use hanse_apiserver::kind::type_check::type_errors;
use hanse_apiserver::negotiation::{content_type, decode};
use hanse_apiserver::object::drop_nulls;
use hanse_apiserver::protobuf;
use hanse_apiserver::protobuf::descriptors::{ACCESS_REVIEW, RULES_REVIEW};
use hanse_apiserver::request_info::RequestInfo;
use hanse_auth::authn::Identity;
use http::{HeaderMap, Uri};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::net::IpAddr;

/// An authorized request whose body has been read.
pub(crate) struct SpecialRequest<'a> {
    pub(crate) info: &'a RequestInfo,
    pub(crate) body: &'a [u8],
    pub(crate) headers: &'a HeaderMap,
    pub(crate) uri: &'a Uri,
    pub(crate) identity: &'a Identity,
    pub(crate) principal: &'a Principal,
    pub(crate) source: IpAddr,
}

/// A body of which a handler reads only `spec`.
#[derive(Deserialize)]
pub(crate) struct WithSpec<S> {
    #[serde(default)]
    pub(crate) spec: S,
}

impl SpecialRequest<'_> {
    /// Returns the `spec` of a body that must have no unknown fields.
    pub(crate) fn spec<S: DeserializeOwned + JsonSchema + Default>(&self) -> ApiResult<S> {
        let body: WithSpec<S> = self.decode(self.document(&request_schemas::strict::<S>())?)?;
        Ok(body.spec)
    }

    /// Returns the `spec` of a body that may have unknown fields, and that `spec` as it was sent.
    pub(crate) fn lenient_spec<S: DeserializeOwned + JsonSchema + Default>(&self) -> ApiResult<(S, Value)> {
        let body = self.document(&envelope(&request_schemas::of::<S>()))?;
        let sent = body["spec"].clone();
        Ok((self.decode::<WithSpec<S>>(body)?.spec, sent))
    }

    /// Returns a mandatory body that has only the fields of `T`.
    pub(crate) fn flat_document<T: JsonSchema>(&self) -> ApiResult<Value> {
        self.check(&closed(request_schemas::flat::<T>()), decode(self.headers, self.body)?)
    }

    /// Returns the body, which is optional. Fails with 422 if it does not match `schema`.
    pub(crate) fn document(&self, schema: &Value) -> ApiResult<Value> {
        let body = match (content_type(self.headers).as_str(), self.info.resource.as_str()) {
            _ if self.body.is_empty() => Ok(json!({})),
            (protobuf::MEDIA_TYPE, "selfsubjectrulesreviews") => protobuf::decode(&RULES_REVIEW, self.body),
            (protobuf::MEDIA_TYPE, _) if self.info.group.ends_with(".k8s.io") => {
                protobuf::decode(&ACCESS_REVIEW, self.body)
            }
            _ => decode(self.headers, self.body),
        };
        self.check(schema, body?)
    }

    /// Decodes a body. A null counts as absent.
    pub(crate) fn decode<T: DeserializeOwned>(&self, mut body: Value) -> ApiResult<T> {
        drop_nulls(&mut body);
        hanse_api::json::decode(&body)
            .map_err(|error| self.reject(vec![Cause::type_invalid(error.path, error.message)]))
    }

    fn check(&self, schema: &Value, body: Value) -> ApiResult<Value> {
        match type_errors(schema, &body) {
            errors if errors.is_empty() => Ok(body),
            errors => Err(self.reject(errors)),
        }
    }

    fn reject(&self, causes: Vec<Cause>) -> Box<Status> {
        let info = self.info;
        Status::invalid(&info.group, &info.resource, &info.name, causes).into()
    }

    /// Returns a response of `kind` with these `fields`, in the group of the request.
    pub(crate) fn flat_response(&self, kind: &str, fields: impl Serialize) -> Value {
        let api_version = format!("{}/v1", self.info.group);
        merged(json!(fields), json!({ "apiVersion": api_version, "kind": kind }))
    }

    /// Like [`Self::flat_response`], with the name and namespace of the request in `metadata`.
    pub(crate) fn response(&self, kind: &str, fields: impl Serialize) -> Value {
        let metadata = ObjectMeta {
            name: self.info.name.clone(),
            namespace: Some(self.info.namespace.clone()).filter(|namespace| !namespace.is_empty()),
            ..ObjectMeta::default()
        };
        merged(self.flat_response(kind, fields), json!({ "metadata": metadata }))
    }

    /// Answers a get or a list of computed objects of `kind`, each of which comes with its name.
    pub(crate) fn get_or_list<T: Serialize>(
        &self,
        kind: &str,
        items: impl IntoIterator<Item = (String, T)>,
    ) -> ApiResult<Value> {
        let info = self.info;
        let mut items = items.into_iter();
        let present = |(name, item)| merged(self.flat_response(kind, item), json!({ "metadata": { "name": name } }));
        if info.verb == "list" {
            let list = json!({ "metadata": {}, "items": Vec::from_iter(items.map(present)) });
            return Ok(self.flat_response(&format!("{kind}List"), list));
        }
        let found = items.find(|(name, _)| *name == info.name).map(present);
        found.ok_or_else(|| Status::not_found(&info.group, &info.resource, &info.name).into())
    }
}

/// Returns the 422 error for one field of a request. `kind` is in the group of vCluster Platform's management API.
pub(crate) fn invalid(kind: &str, name: &str, field: &str, message: String) -> Box<Status> {
    let cause = Cause::invalid(field, message);
    Box::new(Status::invalid(LOFT_GROUP, kind, name, vec![cause]))
}

/// A request to the management API.
pub struct ManagementRequest<'a> {
    /// The parts that the generic API server needs.
    pub api: ApiRequest<'a>,
    /// Raw URI. For HTTP/2 it includes the authority.
    pub uri: &'a Uri,
    /// The authenticated identity, before impersonation.
    pub identity: &'a Identity,
    /// IP address of the client.
    pub source: IpAddr,
}
