//! Verified downloads of the programs that agents and nodes run. Administrators choose their URLs.

use crate::http_client::{Client, StreamingResponse, Trust, Url};
use aws_lc_rs::digest::{Context, SHA256};
use data_encoding::HEXLOWER;
use hanse_base::clock::{SharedClock, timeout};
use hanse_meta::Artifact;
use http::{Request, StatusCode};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;

/// Maximum size of a file. The largest ones have about 100 MiB.
const MAX_FILE_BYTES: u64 = 512 << 20;
/// Maximum size of a checksum file.
const MAX_CHECKSUM_BYTES: usize = 64 << 10;
/// Maximum number of redirects of one request.
const MAX_REDIRECTS: usize = 5;
/// Maximum length of the cause in the error of a transfer.
const MAX_CAUSE_CHARS: usize = 80;
/// Maximum time to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time without any data.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time for one file.
const FILE_TIMEOUT: Duration = Duration::from_secs(1800);

/// Error from a download. Its message is short enough for a condition, and ends with the remedy.
#[derive(Debug, thiserror::Error)]
#[error("cannot download {name} from {host}: {problem}")]
pub struct DownloadError {
    name: String,
    host: String,
    problem: Problem,
}

#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error("{0}; check the network, or set spec.mirror of the KubernetesVersion")]
    Transfer(String),
    #[error("{1} for {0}; check the name and spec.mirror of the KubernetesVersion")]
    Status(String, StatusCode),
    #[error("{0}; pin the checksum in spec.sha256 of the KubernetesVersion")]
    NoChecksum(&'static str),
    #[error(
        "its SHA-256 starts with {actual:.12} instead of {expected:.12}; repair the mirror, or correct spec.sha256 of \
         the KubernetesVersion"
    )]
    Mismatch { actual: String, expected: String },
    #[error("{0}; check the free space and the permissions on this machine")]
    File(#[from] std::io::Error),
}

impl DownloadError {
    /// Returns true if the file has arrived, but is not the expected one.
    pub const fn is_mismatch(&self) -> bool {
        matches!(self.problem, Problem::Mismatch { .. })
    }

    /// Returns the reason for a condition.
    pub const fn reason(&self) -> &'static str {
        if self.is_mismatch() {
            "ChecksumMismatch"
        } else {
            "DownloadFailed"
        }
    }

    /// Returns true if another attempt may succeed without an administrator's help.
    pub fn retryable(&self) -> bool {
        match &self.problem {
            Problem::Transfer(_) => true,
            Problem::Status(_, status) => status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS,
            Problem::NoChecksum(_) | Problem::Mismatch { .. } | Problem::File(_) => false,
        }
    }
}

/// Downloads `artifact` once, verifies it, and only then moves it to `target`, with mode 0755. `progress` receives the
/// number of bytes so far. Calls for the same target must not overlap.
///
/// # Errors
///
/// Fails if the file or its checksum cannot be fetched, if they disagree, or if the file cannot be written. `target` is
/// then unchanged.
pub async fn download(
    artifact: &Artifact,
    target: &Path,
    clock: &SharedClock,
    progress: impl Fn(u64) + Send + Sync,
) -> Result<(), DownloadError> {
    let temporary = target.with_added_extension("tmp");
    let attempt = Box::pin(async {
        let expected = expected_checksum(artifact, clock).await?;
        let response = get(&artifact.url, true, clock).await?;
        let actual = save(response, &temporary, clock, &progress).await?;
        if !actual.eq_ignore_ascii_case(&expected) {
            return Err(Problem::Mismatch { actual, expected });
        }

        tokio::fs::set_permissions(&temporary, Permissions::from_mode(0o755)).await?;
        tokio::fs::rename(&temporary, target).await?;
        hanse_os::fs::sync_parent_dir(target).map_err(Problem::File)
    });
    let problem = match timeout(&**clock, FILE_TIMEOUT, attempt).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(problem)) => problem,
        Err(elapsed) => transfer(elapsed),
    };

    // Cleanup is best effort: the download's error is the one to report.
    let _removed = tokio::fs::remove_file(&temporary).await.is_ok();
    let url = Url::parse(&artifact.url).ok();
    Err(DownloadError {
        name: artifact.name.clone(),
        host: url.as_ref().and_then(Url::host_str).unwrap_or("its mirror").to_owned(),
        problem,
    })
}

fn transfer(error: impl std::fmt::Display) -> Problem {
    // The root cause comes last, so the outer errors are the ones to drop.
    let text = error.to_string();
    let mut causes = text.as_str();
    while causes.len() > MAX_CAUSE_CHARS
        && let Some((_, inner)) = causes.split_once(": ")
    {
        causes = inner;
    }

    Problem::Transfer(causes.chars().take(MAX_CAUSE_CHARS).collect())
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

async fn expected_checksum(artifact: &Artifact, clock: &SharedClock) -> Result<String, Problem> {
    if !artifact.sha256.is_empty() {
        return Ok(artifact.sha256.clone());
    }
    let response = get(&artifact.checksum_url, false, clock).await?;
    let collected = timeout(&**clock, STALL_TIMEOUT, response.collect(MAX_CHECKSUM_BYTES)).await;
    let body = collected.map_err(transfer)?.map_err(transfer)?.into_body();
    let checksum = find_checksum(&String::from_utf8_lossy(&body), file_name(&artifact.url));
    checksum.ok_or(Problem::NoChecksum("its checksum file does not list it"))
}

/// Returns the checksum of `file` in `text`, which is a bare checksum or contains the output of `sha256sum`.
fn find_checksum(text: &str, file: &str) -> Option<String> {
    text.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        let sum = words.next()?;
        let is_sum = sum.len() == 64 && sum.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_for_file = words
            .next()
            .is_none_or(|name| file_name(name.trim_start_matches('*')) == file);
        (is_sum && is_for_file).then(|| sum.to_owned())
    })
}

/// Requests `first` and follows its redirects. Unless the content `is_verified` later, every hop must use HTTPS.
async fn get(first: &str, is_verified: bool, clock: &SharedClock) -> Result<StreamingResponse, Problem> {
    let mut url = Url::parse(first).map_err(transfer)?;
    for _ in 0..=MAX_REDIRECTS {
        let trust = match url.scheme() {
            "https" => Trust::System,
            // This request has no TLS, so it must also work on a machine without CA certificates.
            _ if is_verified => Trust::Insecure,
            _ => return Err(Problem::NoChecksum("a checksum file is trusted only over HTTPS")),
        };
        let client = Client::for_download(&trust, CONNECT_TIMEOUT, "", &[], clock.clone()).map_err(transfer)?;
        let request = Request::get(url.as_str()).header(http::header::USER_AGENT, "hanse");
        let request = request.body(Vec::<u8>::new()).map_err(transfer)?;
        let sent = timeout(&**clock, STALL_TIMEOUT, client.send(request)).await;
        let response = sent.map_err(transfer)?.map_err(transfer)?;
        if response.status() == StatusCode::OK {
            return Ok(response);
        }
        let Some(location) = response.redirect() else {
            return Err(Problem::Status(file_name(first).to_owned(), response.status()));
        };
        url = url.join(location).map_err(transfer)?;
    }
    Err(transfer("too many redirects"))
}

/// Writes the body of `response` to `path`, and returns its SHA-256.
async fn save(
    mut response: StreamingResponse,
    path: &Path,
    clock: &SharedClock,
    progress: &(dyn Fn(u64) + Sync),
) -> Result<String, Problem> {
    let mut options = tokio::fs::OpenOptions::new();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
        .await?;

    let mut digest = Context::new(&SHA256);
    let mut size = 0_u64;
    loop {
        let next = timeout(&**clock, STALL_TIMEOUT, response.chunk()).await;
        let Some(chunk) = next.map_err(transfer)?.map_err(transfer)? else {
            break;
        };
        size += chunk.len() as u64;
        if size > MAX_FILE_BYTES {
            return Err(transfer(format!("it is larger than {} MiB", MAX_FILE_BYTES >> 20)));
        }
        digest.update(&chunk);
        file.write_all(&chunk).await?;
        progress(size);
    }

    // Only `flush` returns the error of the last write.
    file.flush().await?;
    file.sync_all().await?;
    Ok(HEXLOWER.encode(digest.finish().as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::SystemClock;
    use hanse_crypto::pki::sha256_hex;
    use tokio::io::{AsyncBufReadExt as _, BufReader};

    #[test]
    fn checksum_is_found_in_each_upstream_format() {
        let sum = sha256_hex(b"a");
        let other = sha256_hex(b"b");
        for (text, is_found) in [
            (sum.clone(), true),
            (format!("{sum} *dist/runc.amd64\r\n"), true),
            (
                format!("Hash: SHA256\n\n{other}  runc.arm64\n{sum}  runc.amd64\n"),
                true,
            ),
            (format!("{other}  runc.amd64.asc\n"), false),
            ("<html>".to_owned(), false),
        ] {
            assert_eq!(
                find_checksum(&text, "runc.amd64"),
                is_found.then(|| sum.clone()),
                "{text}"
            );
        }
    }

    #[test]
    fn long_error_keeps_its_root_cause() {
        let outer = "x".repeat(70);
        let problem = transfer(format!("{outer}: tcp connect error: Connection refused")).to_string();
        assert!(
            problem.starts_with("tcp connect error: Connection refused; "),
            "{problem}"
        );
    }

    #[tokio::test]
    async fn only_a_verified_file_reaches_its_target() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mut stream = BufReader::new(stream);
                let mut head = String::new();
                while stream.read_line(&mut head).await.unwrap() > 2 {}
                let response = match head.split(' ').nth(1).unwrap() {
                    "/file" => "200 OK\r\ncontent-length: 2\r\n\r\nok",
                    "/other" => "200 OK\r\ncontent-length: 2\r\n\r\nno",
                    "/short" => "200 OK\r\ncontent-length: 9\r\n\r\nok",
                    "/moved" => "302 Found\r\nlocation: /file\r\n\r\n",
                    "/loop" => "302 Found\r\nlocation: /loop\r\n\r\n",
                    _ => "404 Not Found\r\n\r\n",
                };
                stream
                    .write_all(format!("HTTP/1.1 {response}").as_bytes())
                    .await
                    .unwrap();
            }
        });

        let dir = tempfile::tempdir().unwrap();
        let clock = SystemClock::shared();
        let pin = sha256_hex(b"ok");
        let target = dir.path().join("kubelet");
        let artifact = |path: &str, pin: &str| Artifact {
            name: "kubelet".into(),
            url: format!("http://{address}/{path}"),
            sha256: pin.into(),
            checksum_url: format!("http://{address}/{path}.sha256"),
        };

        for (artifact, expected, retryable) in [
            (artifact("other", &pin), "repair the mirror", false),
            (artifact("short", &pin), "check the network", true),
            (artifact("loop", &pin), "too many redirects", true),
            (artifact("gone", &pin), "404 Not Found for gone", false),
            (artifact("file", ""), "only over HTTPS", false),
        ] {
            let error = download(&artifact, &target, &clock, |_| {}).await.unwrap_err();
            assert!(
                error.to_string().contains(expected) && error.retryable() == retryable,
                "{error}"
            );
            assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "{error}");
        }

        download(&artifact("moved", &pin), &target, &clock, |_| {})
            .await
            .unwrap();
        assert_eq!(std::fs::read(&target).unwrap(), b"ok");
    }
}
