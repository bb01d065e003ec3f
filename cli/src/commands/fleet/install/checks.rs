//! Checks of a machine. They run before a file is written or a token is spent.

use super::{AGENT_DIR, AGENT_METRICS, InstallArgs};
use crate::app::App;
use crate::client::http::HttpRequest;
use crate::client::{BaseUrl, HttpClient};
use hanse_agent::isolation::{Starter, missing_parts};
use hanse_api::Timestamp;
use hanse_api::fleet::diagnostics::rules::{CLOCK_FAILURE_MS, CLOCK_WARNING_MS, SLOW_FSYNC_MS};
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::ports::{self, Protocol};
use hanse_local::preflight;
use hanse_net::http_client::Trust;
use hanse_server::config::DEFAULT_ELECTION_MS;
use hanse_server::diagnostics::local::measure_fsync;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

/// Duration of a sync at which a server would miss the default election timeout.
const MAX_FSYNC: Duration = Duration::from_millis(DEFAULT_ELECTION_MS);
/// Maximum size of the response that tells a server's time.
const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// Resolution of the header `Date`.
const DATE_RESOLUTION: Duration = Duration::from_secs(1);

/// Checks that `address` can be bound for `purpose`. `flag` chooses another port, if there is such a flag.
pub(crate) fn free_port(address: SocketAddr, protocol: Protocol, purpose: &str, flag: Option<&str>) -> Result<()> {
    ports::check(address, protocol, purpose).map_err(|error| match (error.kind(), flag) {
        (ErrorClass::Conflict, Some(flag)) => error.with_hint(format!("stop that process, or pass {flag}")),
        (ErrorClass::Conflict, None) => error.with_hint("stop that process"),
        _ => error.with_hint("check --address; behind NAT, also pass --listen 0.0.0.0"),
    })
}

fn free_space(dir: &Path) -> Result<()> {
    preflight::check_disk_space(dir).map_err(|error| error.with_hint("free some space, or mount a larger disk there"))
}

/// Checks that the file system of a server's `dir`, which need not exist, has space and syncs fast enough.
pub(crate) fn disk(app: &App, dir: &Path) -> Result<()> {
    free_space(dir)?;

    let existing = dir.ancestors().find(|path| path.exists()).unwrap_or(dir);
    let time = measure_fsync(existing, &app.clock);
    let time = time.map_err(|error| Error::failed(format!("cannot sync a file in {}: {error}", existing.display())))?;

    let finding = format!("a sync in {} takes {} ms", existing.display(), time.as_millis());
    let remedy = format!("mount an SSD at {}, because every write waits for it", dir.display());
    if time > MAX_FSYNC {
        return Err(Error::failed(finding).with_hint(remedy));
    }
    if time.as_secs_f64() * 1000.0 > SLOW_FSYNC_MS {
        app.output.warn(&format!("{finding}; {remedy}"));
    }
    Ok(())
}

/// Checks that this machine can host tenant clusters.
pub(crate) fn host(app: &App, args: InstallArgs) -> Result<()> {
    let dir = Path::new(AGENT_DIR);
    free_space(dir)?;
    free_port(AGENT_METRICS, Protocol::Tcp, "the agent's metrics", None)?;

    let missing = missing_parts(Starter::Systemd, dir);
    if missing.is_empty() {
        return Ok(());
    }

    let finding = format!("tenant clusters on this machine would lack {}", missing.join(", "));
    if args.partial_isolation {
        app.output.warn(&finding);
        return Ok(());
    }
    Err(Error::failed(finding).with_hint(
        "use Linux 5.13 or later with Landlock and cgroups, or pass --partial-isolation if you trust all users. A \
         server can also do without a host: --no-host",
    ))
}

/// Checks that the gateway at `url` can be reached, and that its clock agrees with that of this machine.
///
/// The server is not authenticated, because a wrong clock also makes its certificate invalid. The request carries no
/// credential, and the response can only stop the command.
pub(crate) async fn gateway(app: &App, url: &BaseUrl) -> Result<()> {
    let client = HttpClient::new(url.clone(), &Trust::Insecure, None, app.clock.clone())?;
    let open_port = format!(
        "check the URL, and open TCP port {} of {} to this machine",
        url.port(),
        url.host()
    );

    let sent = app.clock.wall();
    let response = client.open(&HttpRequest::get("/version")).await;
    let response = response.map_err(|error| error.with_hint(open_port))?;
    let received = app.clock.wall();

    let response = response.collect(MAX_RESPONSE_BYTES).await;
    let response = response.map_err(|failure| client.to_user_error(&failure))?;
    let date = response.headers().get(http::header::DATE);
    let Some(date) = date.and_then(|date| parse_date(date.to_str().ok()?)) else {
        return Err(Error::failed(format!("{url} is not a Hanse server")).with_hint("check the URL and its port"));
    };

    let offset = clock_offset(date, sent, received);
    let finding = format!(
        "the clocks of this machine and of {} differ by at least {:.1} s",
        url.host(),
        offset.as_secs_f64()
    );
    let remedy = "synchronize both with NTP (see `timedatectl`)";
    if offset >= Duration::from_millis(CLOCK_FAILURE_MS) {
        return Err(Error::failed(finding).with_hint(remedy));
    }
    if offset >= Duration::from_millis(CLOCK_WARNING_MS) {
        app.output.warn(&format!("{finding}; {remedy}"));
    }
    Ok(())
}

fn parse_date(text: &str) -> Option<Timestamp> {
    let time = jiff::fmt::rfc2822::parse(text).ok()?;
    Some(Timestamp::from_millis(time.timestamp().as_millisecond()))
}

/// Returns the part of a clock's offset that neither the duration of a request nor the resolution of its `date`
/// explains.
fn clock_offset(date: Timestamp, sent: Timestamp, received: Timestamp) -> Duration {
    let ahead = date.since(received);
    let behind = sent.since(date.plus(DATE_RESOLUTION));
    ahead.max(behind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_response_is_not_mistaken_for_a_wrong_clock() {
        let sent = Timestamp::from_millis(60_500);
        let received = Timestamp::from_millis(63_000);
        for (time, offset_millis) in [("00:00:50", 9500), ("00:01:00", 0), ("00:01:03", 0), ("00:01:10", 7000)] {
            let date = parse_date(&format!("Thu, 01 Jan 1970 {time} GMT")).unwrap();
            assert_eq!(clock_offset(date, sent, received).as_millis(), offset_millis, "{time}");
        }
    }
}
