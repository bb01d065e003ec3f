//! Downloads a chart from a Helm repository or an OCI registry.
//!
//! The agent does this itself, because `helm pull` follows redirects and index entries to any address, and bypasses a
//! proxy for loopback addresses. Here every request is checked against the [`Reach`], and connects to the addresses
//! that were checked.

use super::error::{HelmError, one_line};
use crate::proxy::egress::{self, Rule};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use data_encoding::HEXLOWER;
use hanse_api::semver::{highest, is_range};
use hanse_base::clock::SharedClock;
use hanse_net::http_client::{Client, FailureStage, TransportError, Trust, Url};
use http::header::{ACCEPT, AUTHORIZATION, LOCATION, USER_AGENT, WWW_AUTHENTICATE};
use http::{Request, Response, StatusCode};
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// Maximum sizes of a repository's index, of a chart archive, and of an OCI registry's other responses.
const MAX_INDEX_BYTES: usize = 32 << 20;
const MAX_CHART_BYTES: usize = 16 << 20;
const MAX_JSON_BYTES: usize = 1 << 20;
/// Maximum number of YAML nodes in an index.
const MAX_INDEX_NODES: usize = 2_000_000;
const MAX_REDIRECTS: usize = 5;
/// Number of tags that are requested from an OCI registry.
const MAX_TAGS: usize = 1000;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const CHART_MEDIA_TYPES: [&str; 2] = [
    "application/vnd.cncf.helm.chart.content.v1.tar+gzip",
    "application/tar+gzip",
];

/// A chart in a repository or an OCI registry.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct RemoteChart {
    /// URL with the scheme `https`, `http` or `oci`, without the chart's name.
    pub repo: String,
    /// Name of the chart.
    pub name: String,
    /// Version or range of versions. Empty for the latest version that is not a pre-release.
    pub version: String,
    /// User name for the repository, if it needs one.
    pub username: String,
    /// Password for the repository.
    pub password: String,
    /// Skips the verification of certificates, and allows OCI registries and credentials without TLS.
    pub insecure: bool,
}

impl RemoteChart {
    /// Returns the range from which the highest version is chosen, unless the version is exact.
    fn range(&self) -> Option<&str> {
        match self.version.as_str() {
            "" => Some("*"),
            version => is_range(version).then_some(version),
        }
    }
}

impl fmt::Debug for RemoteChart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RemoteChart({} {})", self.name, self.version)
    }
}

/// The addresses that a download may connect to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Any address. Only for a source that an administrator has chosen.
    Any,
    /// Public addresses that are not the agent's own, and those that the operator's rules allow.
    Public(Vec<Rule>),
}

fn unavailable(message: impl fmt::Display) -> HelmError {
    HelmError::ChartUnavailable(one_line(&message.to_string()))
}

/// Returns the archive of `chart`.
pub(super) async fn download(chart: &RemoteChart, reach: &Reach, clock: &SharedClock) -> Result<Vec<u8>, HelmError> {
    let base = base_url(chart)?;
    let authorization = if chart.username.is_empty() && chart.password.is_empty() {
        None
    } else {
        let credentials = format!("{}:{}", chart.username, chart.password);
        Some(format!("Basic {}", STANDARD.encode(credentials)))
    };
    let mut download = Download {
        chart,
        reach,
        clock,
        base,
        authorization,
    };

    let (url, digest) = if chart.repo.starts_with("oci://") {
        download.find_in_oci_registry().await?
    } else {
        download.find_in_index().await?
    };
    let archive = download.body(&url, MAX_CHART_BYTES).await?;
    if !digest.is_empty() && digest.trim_start_matches("sha256:") != HEXLOWER.encode(&Sha256::digest(&archive)) {
        return Err(unavailable(
            "the archive does not have the digest that the repository lists",
        ));
    }
    Ok(archive)
}

/// Checks `chart`, and returns the HTTP URL of its repository with a trailing slash.
fn base_url(chart: &RemoteChart) -> Result<Url, HelmError> {
    let invalid = |message: &str| Err(HelmError::InvalidArgument(message.to_owned()));
    let is_word = |text: &str| {
        text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "._+-".contains(c))
    };
    if !is_word(&chart.name) {
        return invalid("the chart's name must consist of letters, digits, '.', '_' and '-'");
    }
    if !(chart.range().is_some() || is_word(&chart.version)) {
        return invalid("the chart's version must be exact, a range such as ^1.2, or empty for the latest");
    }

    let repo = chart.repo.trim_end_matches('/');
    let text = match repo.strip_prefix("oci://") {
        Some(rest) => format!("https://{rest}/"),
        None => format!("{repo}/"),
    };
    match Url::parse(&text) {
        Ok(url) if matches!(url.scheme(), "http" | "https") && !url.authority().contains('@') => Ok(url),
        _ => invalid("the chart's repository must be an https, http or oci URL without credentials"),
    }
}

struct Download<'a> {
    chart: &'a RemoteChart,
    reach: &'a Reach,
    clock: &'a SharedClock,
    base: Url,
    /// The header for requests to the origin of `base`.
    authorization: Option<String>,
}

impl Download<'_> {
    /// Returns the URL and the digest of the archive.
    async fn find_in_index(&self) -> Result<(Url, String), HelmError> {
        let index = self.body(&self.url("index.yaml")?, MAX_INDEX_BYTES).await?;
        let chart = self.chart.clone();
        let entry = tokio::task::spawn_blocking(move || find_entry(&index, &chart));
        let entry = entry.await.map_err(unavailable)??;
        let url = entry
            .urls
            .first()
            .ok_or_else(|| unavailable("the index has no URL for it"))?;
        Ok((self.url(url)?, entry.digest))
    }

    /// Returns the URL and the digest of the archive, as the OCI Distribution Specification describes.
    async fn find_in_oci_registry(&mut self) -> Result<(Url, String), HelmError> {
        let repository = format!("{}{}", self.base.path().trim_start_matches('/'), self.chart.name);
        self.log_in(&repository).await?;

        let tag = match self.chart.range() {
            Some(range) => self.find_tag(&repository, range).await?,
            None => self.chart.version.replace('+', "_"),
        };

        let manifest = self.json(&format!("/v2/{repository}/manifests/{tag}")).await?;
        let mut layers = manifest["layers"].as_array().into_iter().flatten();
        let layer = layers.find(|layer| CHART_MEDIA_TYPES.iter().any(|known| layer["mediaType"] == *known));
        let digest = layer.and_then(|layer| layer["digest"].as_str());
        let digest = digest.ok_or_else(|| unavailable("the artifact is not a Helm chart"))?;
        let url = self.url(&format!("/v2/{repository}/blobs/{digest}"))?;
        Ok((url, digest.to_owned()))
    }

    /// Returns the tag of `repository` that is named `range`, or else the highest one in that range.
    async fn find_tag(&self, repository: &str, range: &str) -> Result<String, HelmError> {
        let list = self.json(&format!("/v2/{repository}/tags/list?n={MAX_TAGS}")).await?;
        let tags = list["tags"].as_array().into_iter().flatten();
        let tags = Vec::from_iter(tags.filter_map(Value::as_str));
        if tags.contains(&range) {
            return Ok(range.to_owned());
        }

        // A full page may lack the highest version.
        match highest(range, tags.iter().copied()) {
            Some(tag) if tags.len() < MAX_TAGS => Ok(tag.to_owned()),
            _ => Err(unavailable(format!(
                "its latest version in the range {range} is not known"
            ))),
        }
    }

    /// Gets a token for `repository`, if the OCI registry asks for one. Public ones do so for anonymous users too.
    async fn log_in(&mut self, repository: &str) -> Result<(), HelmError> {
        let mut response = self.send(&self.url("/v2/")?, None, MAX_JSON_BYTES).await;
        let lacks_tls = matches!(&response, Err(error) if error.stage == FailureStage::Handshake);
        if lacks_tls && self.chart.insecure && self.base.set_scheme("http").is_ok() {
            response = self.send(&self.url("/v2/")?, None, MAX_JSON_BYTES).await;
        }
        let response = response.map_err(unavailable)?;

        let challenge = response
            .headers()
            .get(WWW_AUTHENTICATE)
            .and_then(|value| value.to_str().ok());
        let Some(url) = challenge.and_then(|challenge| token_url(challenge, repository)) else {
            return Ok(());
        };

        let response = self.send(&url, self.authorization.as_deref(), MAX_JSON_BYTES).await;
        let body = successful(&url, response.map_err(unavailable)?)?;
        let issued: Value = serde_json::from_slice(&body).unwrap_or_default();
        let token = issued["token"].as_str().or(issued["access_token"].as_str());
        let token = token.ok_or_else(|| unavailable("the registry issued no token"))?;
        self.authorization = Some(format!("Bearer {token}"));
        Ok(())
    }

    fn url(&self, reference: &str) -> Result<Url, HelmError> {
        self.base.join(reference).map_err(unavailable)
    }

    async fn json(&self, path: &str) -> Result<Value, HelmError> {
        let body = self.body(&self.url(path)?, MAX_JSON_BYTES).await?;
        serde_json::from_slice(&body).map_err(|_| unavailable("the server is not an OCI registry"))
    }

    /// Returns the body of `url`, after redirects.
    async fn body(&self, url: &Url, max_bytes: usize) -> Result<Vec<u8>, HelmError> {
        let mut url = url.clone();
        for _ in 0..=MAX_REDIRECTS {
            let authorization = self
                .authorization
                .as_deref()
                .filter(|_| url.origin() == self.base.origin());
            let response = self.send(&url, authorization, max_bytes).await.map_err(unavailable)?;
            match response.headers().get(LOCATION).and_then(|value| value.to_str().ok()) {
                Some(next) if response.status().is_redirection() => url = url.join(next).map_err(unavailable)?,
                _ => return successful(&url, response),
            }
        }
        Err(unavailable("there are too many redirects"))
    }

    async fn send(
        &self,
        url: &Url,
        authorization: Option<&str>,
        max_bytes: usize,
    ) -> Result<Response<Vec<u8>>, TransportError> {
        let rejected = |reason: &str| TransportError::new(FailureStage::Resolve, reason);
        let (scheme @ ("http" | "https"), Some(host), Some(port)) =
            (url.scheme(), url.host_str(), url.port_or_known_default())
        else {
            return Err(rejected("the repository refers to a URL that is not HTTP"));
        };
        if scheme == "http" && authorization.is_some() && !self.chart.insecure {
            return Err(rejected("credentials are not sent without TLS"));
        }

        let addresses = match self.reach {
            Reach::Any => Vec::new(),
            Reach::Public(allow) => egress::resolve_download(allow, host, port).await.ok_or_else(|| {
                rejected(&format!(
                    "{host}:{port} has no public address, and is not in the agent's egress.allow"
                ))
            })?,
        };

        let trust = if self.chart.insecure || scheme == "http" {
            Trust::Insecure
        } else {
            Trust::System
        };
        let client = Client::for_download(&trust, CONNECT_TIMEOUT, host, &addresses, self.clock.clone());
        let client = client.map_err(|error| rejected(&error.to_string()))?;

        let mut request = Request::get(url.as_str())
            .header(USER_AGENT, "hanse-agent")
            .header(ACCEPT, "application/vnd.oci.image.manifest.v1+json, */*");
        if let Some(authorization) = authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let request = request
            .body(Vec::<u8>::new())
            .map_err(|error| rejected(&error.to_string()))?;
        client.send(request).await?.collect(max_bytes).await
    }
}

fn successful(url: &Url, response: Response<Vec<u8>>) -> Result<Vec<u8>, HelmError> {
    match response.status() {
        StatusCode::OK => Ok(response.into_body()),
        status => Err(unavailable(format!(
            "{} returned {status}",
            url.host_str().unwrap_or_default()
        ))),
    }
}

/// Returns the URL that issues a token, if `challenge` asks for one.
fn token_url(challenge: &str, repository: &str) -> Option<Url> {
    let (_, parameters) = challenge
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))?;
    let parameter = |name: &str| Some(parameters.split_once(&format!("{name}=\""))?.1.split_once('"')?.0);
    let mut url = Url::parse(parameter("realm")?).ok()?;
    url.query_pairs_mut()
        .extend_pairs(parameter("service").map(|service| ("service", service)))
        .append_pair("scope", &format!("repository:{repository}:pull"));
    Some(url)
}

#[derive(Deserialize)]
struct Index {
    entries: BTreeMap<String, Vec<IndexEntry>>,
}

#[derive(Clone, Deserialize)]
struct IndexEntry {
    version: String,
    #[serde(default)]
    digest: String,
    #[serde(default)]
    urls: Vec<String>,
}

fn find_entry(index: &[u8], chart: &RemoteChart) -> Result<IndexEntry, HelmError> {
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_nodes: MAX_INDEX_NODES,
            max_events: 2 * MAX_INDEX_NODES,
            max_total_scalar_bytes: MAX_INDEX_BYTES,
        },
        // Helm writes no merge keys, and their cost has no limit.
        merge_keys: serde_saphyr::MergeKeyPolicy::AsOrdinary,
        with_snippet: false,
    };
    // The parser's message would quote a response that the user may not be able to request.
    let index: Index = serde_saphyr::from_slice_with_options(index, options)
        .map_err(|_| unavailable("the repository's index.yaml is invalid or too large"))?;

    let entries = index.entries.get(&chart.name);
    let entries = entries.ok_or_else(|| unavailable(format!("the repository has no chart {}", chart.name)))?;

    let versions = || entries.iter().map(|entry| entry.version.as_str());
    let wanted = match chart.range() {
        Some(range) if versions().all(|version| version != range) => highest(range, versions()).unwrap_or(range),
        _ => &chart.version,
    };
    let is_wanted = |entry: &&IndexEntry| entry.version.trim_start_matches('v') == wanted.trim_start_matches('v');
    let Some(entry) = entries.iter().find(is_wanted) else {
        let newest = highest("*", versions()).unwrap_or("unknown");
        return Err(unavailable(format!(
            "{} has no version {wanted}, and its latest is {newest}",
            chart.name
        )));
    };
    Ok(entry.clone())
}

#[cfg(test)]
mod e2e_fuzz {
    use super::*;

    #[test]
    fn repository_indexes() {
        let seed = "entries:\n  web:\n  - &a {version: 1.0.0, digest: ab, urls: [web.tgz], other: {a: [1]}}\n  - *a\n";
        let chart = RemoteChart {
            name: "web".into(),
            ..RemoteChart::default()
        };
        hanse_testkit::Fuzzer::DOCUMENT.bytes(&[seed], move |index| find_entry(index, &chart).is_ok());
    }
}
