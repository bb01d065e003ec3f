//! Ends the watches of a tenant that leaves this host. Their clients resume on the other host, from their last event.

use futures::StreamExt as _;
use hanse_tunnel::Body;
use http::uri::PathAndQuery;
use http_body_util::{BodyExt, BodyStream, StreamBody};
use tokio_util::sync::CancellationToken;

/// Returns true if the request is certainly a watch. Any other response would look complete if it were ended early.
pub(super) fn is_watch(path: &PathAndQuery) -> bool {
    // kube-apiserver reads the first value.
    let mut options = path.query().unwrap_or_default().split('&');
    let watch = options.find_map(|option| option.strip_prefix("watch="));

    let is_passed_on = path.path().split('/').any(|part| matches!(part, "proxy" | "log"));
    matches!(watch, Some("true" | "1")) && !is_passed_on
}

/// Returns `body`, which now ends without an error when `leaving` is cancelled.
pub(super) fn until(leaving: CancellationToken, body: Body) -> Body {
    let frames = BodyStream::new(body).take_until(leaving.cancelled_owned());
    BodyExt::boxed_unsync(StreamBody::new(frames))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_watch_may_be_ended_early() {
        for (path, expected) in [
            ("/api/v1/pods?watch=true", true),
            ("/api/v1/pods?resourceVersion=7&watch=1", true),
            ("/api/v1/pods", false),
            ("/api/v1/pods?watch=false&watch=true", false),
            ("/api/v1/namespaces/a/pods/b/log?follow=true", false),
            ("/api/v1/namespaces/a/pods/b/proxy/file?watch=true", false),
        ] {
            assert_eq!(is_watch(&PathAndQuery::from_static(path)), expected, "{path}");
        }
    }
}
