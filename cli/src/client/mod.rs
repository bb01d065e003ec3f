//! Client that commands use to call a gateway.
//!
//! - [`management`]: typed access to the management API.
//! - [`http`]: single requests, downloads and uploads.
//! - [`retry`]: repeats a request when that is safe.
//! - [`url`]: validation of a gateway's address.

pub(crate) mod http;
pub(crate) mod management;
pub(crate) mod retry;
pub(crate) mod url;

pub(crate) use http::{FailureStage, HttpClient};
pub(crate) use management::ManagementClient;
pub(crate) use url::BaseUrl;
