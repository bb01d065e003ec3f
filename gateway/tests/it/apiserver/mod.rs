//! The conventions of a Kubernetes API server, which hold for every kind.

pub(crate) mod api_reference;
pub(crate) mod apiserver_diff;
pub(crate) mod apiserver_diff_audit;
pub(crate) mod apiserver_diff_builtin;
pub(crate) mod apiserver_diff_kinds;
pub(crate) mod builtin_kinds;
pub(crate) mod commands;
pub(crate) mod compression;
pub(crate) mod differences;
pub(crate) mod every_kind;
pub(crate) mod field_validation;
pub(crate) mod garbage_collection;
pub(crate) mod helm;
pub(crate) mod kubectl;
pub(crate) mod objects;
pub(crate) mod openapi;
pub(crate) mod reflectors;
pub(crate) mod schema_checks;
pub(crate) mod schema_properties;
pub(crate) mod undecodable;
pub(crate) mod watches;
