//! Keeps servers with different format versions apart.
//!
//! Every request names the caller's version in its user agent, and every status response names the server's.

use crate::codec::pb;
use hanse_base::format;
use tonic::{Request, Status};

/// Prefix of the product token with the version (RFC 9110, section 10.1.5).
const PRODUCT: &str = "hanse-format/";

/// Returns the user agent of this build's requests.
pub(crate) fn user_agent() -> String {
    format!("{PRODUCT}{}", format::VERSION)
}

/// Rejects a request from a server with another format version.
pub(crate) fn check_request(request: Request<()>) -> Result<Request<()>, Status> {
    let header = request.metadata().get("user-agent");
    let products = header.and_then(|value| value.to_str().ok()).unwrap_or_default();
    let version = products.rsplit(' ').find_map(|product| product.strip_prefix(PRODUCT));

    format::check_text(version).map_err(|other| refusal("the calling server", other))?;
    Ok(request)
}

/// Rejects the status of a server with another format version.
pub(crate) fn check_status(reply: &pb::StatusReply) -> Result<(), Status> {
    format::check(reply.format).map_err(|other| refusal(&format!("server {}", reply.name), other))
}

fn refusal(peer: &str, other: format::OtherFormat) -> Status {
    Status::failed_precondition(format!("{peer} runs {other}; run the same build on all servers"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_of_an_older_server_is_rejected() {
        let refusal = check_status(&pb::StatusReply::default()).unwrap_err();
        assert!(refusal.message().contains("an older build"), "{refusal}");
    }
}
