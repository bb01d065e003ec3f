//! HTTPS client for user commands. It uses one connection per request, supports a pinned CA, and retries only when that
//! is safe.

pub(crate) mod http;
pub(crate) mod management;
pub(crate) mod retry;
pub(crate) mod tls;
pub(crate) mod url;

pub(crate) use http::{FailureStage, HttpClient};
pub(crate) use management::ManagementClient;
pub(crate) use url::BaseUrl;
