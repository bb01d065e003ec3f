//! Client that commands use to call a gateway.
//!
//! - [`api`], [`served`]: typed access to the objects of one kind.
//! - [`watch`]: changes of objects.
//! - [`management`]: JSON requests to any path, and their errors.
//! - [`http`]: single requests, downloads and uploads.
//! - [`retry`]: repeats a request when that is safe.
//! - [`failover`]: uses another gateway if that of the login cannot be reached.

mod api;
pub(crate) mod failover;
pub(crate) mod http;
pub(crate) mod management;
pub(crate) mod retry;
mod served;
pub(crate) mod watch;

pub(crate) use api::{AnyObject, Api};
pub(crate) use hanse_local::url::BaseUrl;
pub(crate) use http::{FailureStage, HttpClient};
pub(crate) use management::{ManagementClient, Reply};
pub(crate) use served::Served;
#[cfg(test)]
pub(crate) use served::decoded;
