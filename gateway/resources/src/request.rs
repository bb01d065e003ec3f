//! Requests to the management API, and the form in which custom handlers receive them.

use crate::request_schemas;
use hanse_api::access::Principal;
use hanse_api::status::ApiResult;
use hanse_apiserver::handlers::ApiRequest;
use hanse_apiserver::negotiation::{content_type, decode};
use hanse_apiserver::protobuf;
use hanse_apiserver::protobuf::descriptors::{ACCESS_REVIEW, RULES_REVIEW};
use hanse_apiserver::request_info::RequestInfo;
use hanse_auth::authn::Identity;
use http::{HeaderMap, Uri};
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

impl SpecialRequest<'_> {
    /// Decodes the request body and checks it against its schema.
    pub(crate) fn json(&self) -> ApiResult<Value> {
        if self.body.is_empty() {
            return Ok(json!({}));
        }
        let body = match (content_type(self.headers).as_str(), self.info.resource.as_str()) {
            (protobuf::MEDIA_TYPE, "selfsubjectrulesreviews") => protobuf::decode(&RULES_REVIEW, self.body),
            (protobuf::MEDIA_TYPE, _) if self.info.group.ends_with(".k8s.io") => {
                protobuf::decode(&ACCESS_REVIEW, self.body)
            }
            _ => decode(self.headers, self.body),
        }?;
        request_schemas::check(self.info, &body)?;
        Ok(body)
    }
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
