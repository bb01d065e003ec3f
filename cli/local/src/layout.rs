//! Paths and addresses of a local installation, derived from its home directory and plan
//! (docs/design/management-api.md#the-command-line).

use super::ports::Protocol;
use crate::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

/// HTTPS port of the gateways and the load balancer.
pub(crate) const GATEWAY_PORT: u16 = 8443;
/// Port for Raft traffic between servers.
pub(crate) const RAFT_PORT: u16 = 8444;
/// QUIC port for agent tunnels.
pub(crate) const TUNNEL_PORT: u16 = 8445;
/// TCP port of a server's etcd endpoint for administrators.
pub(crate) const STORE_PORT: u16 = 8446;
/// Port of a server's metrics.
const SERVER_METRICS_PORT: u16 = 8447;
/// Port of an agent's metrics.
const AGENT_METRICS_PORT: u16 = 8448;
/// Maximum number of regions. Each uses the address `127.<block>.<n>.1`.
const MAX_REGIONS: usize = 9;
/// Maximum path length of an agent's directory. Its socket paths add 20 bytes and must fit the 107-byte limit of
/// unix(7).
const MAX_AGENT_DIR_LEN: usize = 107 - 20;

/// Settings that are fixed by the first `up`, stored in `installation.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// Format version of this file.
    pub format: u32,
    /// Region names, in address order.
    pub regions: Vec<String>,
    /// Second octet of every address.
    pub address_block: u8,
}

/// One region of a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Region {
    /// Name of the region.
    pub name: String,
    /// Raft node ID of the region's server, starting at 1.
    pub id: u64,
    /// IP address of the region's server.
    pub ip: Ipv4Addr,
}

impl Region {
    /// Returns the name of the region's server.
    pub fn server(&self) -> String {
        format!("{}-1", self.name)
    }

    /// Returns the gateway address.
    pub const fn gateway(&self) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(self.ip), GATEWAY_PORT)
    }

    /// Returns the Raft address.
    pub const fn raft(&self) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(self.ip), RAFT_PORT)
    }

    /// Returns the address, protocol and description of each port that the server listens on.
    pub const fn ports(&self) -> [(SocketAddr, Protocol, &'static str); 5] {
        [
            (self.gateway(), Protocol::Tcp, "the gateway"),
            (self.raft(), Protocol::Tcp, "the Raft service"),
            (self.tunnel(), Protocol::Udp, "the tunnel"),
            (self.store(), Protocol::Tcp, "the admin etcd endpoint"),
            (self.server_metrics(), Protocol::Tcp, "the metrics endpoint"),
        ]
    }

    /// Returns the tunnel address.
    pub const fn tunnel(&self) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(self.ip), TUNNEL_PORT)
    }

    /// Returns the address of the etcd endpoint for administrators.
    pub const fn store(&self) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(self.ip), STORE_PORT)
    }

    /// Returns the address of the server's metrics.
    pub(crate) const fn server_metrics(&self) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(self.ip), SERVER_METRICS_PORT)
    }

    /// Returns the address of the agent's metrics.
    pub(crate) const fn agent_metrics(&self) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(self.ip), AGENT_METRICS_PORT)
    }

    /// Returns the base URL of the gateway.
    pub fn url(&self) -> String {
        format!("https://{}", self.gateway())
    }
}

impl Plan {
    /// Validates `regions` and creates a plan.
    ///
    /// # Errors
    ///
    /// Returns an error if the regions or the address block are invalid.
    pub fn new(regions: &[String], address_block: u8) -> Result<Self> {
        if regions.is_empty() || regions.len() > MAX_REGIONS {
            return Err(
                Error::usage(format!("--regions lists {} regions", regions.len())).with_hint(format!(
                    "specify 1 to {MAX_REGIONS} regions, such as --regions eu,us,ap"
                )),
            );
        }
        for (i, name) in regions.iter().enumerate() {
            if let Err(reason) = hanse_api::name::check_label(name) {
                return Err(Error::usage(format!(
                    "--regions: {name:?} is not a valid region name: {reason}"
                )));
            }
            if regions[..i].contains(name) {
                return Err(Error::usage(format!("--regions lists {name:?} twice")));
            }
        }
        Ok(Self {
            format: hanse_base::format::VERSION,
            regions: regions.to_vec(),
            address_block,
        })
    }

    /// Returns the regions with their addresses.
    pub fn regions(&self) -> Vec<Region> {
        let numbered = self.regions.iter().zip(1u8..);
        numbered
            .map(|(name, n)| Region {
                name: name.clone(),
                id: u64::from(n),
                ip: Ipv4Addr::new(127, self.address_block, n, 1),
            })
            .collect()
    }

    /// Returns the region called `name`.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no such region.
    pub fn region(&self, name: &str) -> Result<Region> {
        self.regions().into_iter().find(|r| r.name == name).ok_or_else(|| {
            Error::not_found(format!("there is no region {name:?} in this installation"))
                .with_hint(format!("the regions are: {}", self.regions.join(", ")))
        })
    }

    /// Returns the address of the load balancer.
    pub const fn load_balancer(&self) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, self.address_block, 0, 1)), GATEWAY_PORT)
    }

    /// Returns the address from which the load balancer connects to the gateways. Other local clients connect from
    /// 127.0.0.1, unless they choose an address.
    pub(crate) const fn load_balancer_source(&self) -> Ipv4Addr {
        Ipv4Addr::new(127, self.address_block, 0, 2)
    }

    /// Returns the URL that clients use.
    pub fn url(&self) -> String {
        format!("https://{}", self.load_balancer())
    }
}

/// Paths inside an installation's home directory.
#[derive(Clone, Debug)]
pub struct Layout {
    home: PathBuf,
}

impl Layout {
    /// Uses `explicit` as the home directory if set, otherwise the user's data directory.
    ///
    /// # Errors
    ///
    /// Returns an error if the directory cannot be determined.
    pub fn find(explicit: Option<&Path>) -> Result<Self> {
        let variable = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
        let home = match explicit {
            Some(path) => path.to_owned(),
            None => match variable("XDG_DATA_HOME").filter(|p| p.is_absolute()) {
                Some(data) => data.join("hanse"),
                None => variable("HOME")
                    .ok_or_else(|| Error::failed("HOME is not set").with_hint("specify a directory with --home DIR"))?
                    .join(".local/share/hanse"),
            },
        };
        let home = std::path::absolute(&home).map_err(|e| Error::io("resolve", &home, &e))?;
        if home.to_str().is_none() {
            return Err(
                Error::usage("the path of the installation directory is not valid UTF-8")
                    .with_hint("choose another --home"),
            );
        }
        Ok(Self { home })
    }

    /// Checks that the agents' socket paths do not exceed the length limit.
    pub(crate) fn check_path_lengths(&self, plan: &Plan) -> Result<()> {
        for region in &plan.regions {
            let path = self.region(region, "agent");
            if path.as_os_str().len() > MAX_AGENT_DIR_LEN {
                let message = format!("the path {} is longer than {MAX_AGENT_DIR_LEN} bytes", path.display());
                return Err(Error::usage(message)
                    .with_hint("socket paths inside it would be too long: choose a shorter --home or region name"));
            }
        }
        Ok(())
    }

    /// Returns the home directory.
    pub fn home(&self) -> &Path {
        &self.home
    }

    /// Returns the path of the plan. If the file exists, all other files have been generated.
    pub fn plan(&self) -> PathBuf {
        self.home.join("installation.toml")
    }

    /// Returns the path of the file that records that the built-in templates were installed.
    pub fn templates_marker(&self) -> PathBuf {
        self.home.join("templates.installed")
    }

    /// Returns the path of the file that records the last value of `HANSE_KUBE_TOOLS` that `hanse up` was given.
    pub fn kube_tools(&self) -> PathBuf {
        self.home.join("kube-tools.path")
    }

    /// Returns the path of the installation's lock file.
    pub fn lock(&self) -> PathBuf {
        self.home.join("run/hanse.lock")
    }

    /// Returns the path of a key or certificate.
    pub fn pki(&self, file: &str) -> PathBuf {
        self.home.join("pki").join(file)
    }

    /// Returns the path of a PID or lock file that belongs to no region.
    pub fn run(&self, file: &str) -> PathBuf {
        self.home.join("run").join(file)
    }

    /// Returns the path of a log file that belongs to no region.
    pub fn log(&self, file: &str) -> PathBuf {
        self.home.join("log").join(file)
    }

    /// Returns the path of the load balancer's configuration.
    pub(crate) fn load_balancer_config(&self) -> PathBuf {
        self.home.join("load-balancer.toml")
    }

    /// Returns a path inside the directory of `region`.
    pub fn region(&self, region: &str, path: &str) -> PathBuf {
        self.home.join("regions").join(region).join(path)
    }

    /// Returns the directory that contains all regions.
    pub fn regions(&self) -> PathBuf {
        self.home.join("regions")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(list: &[&str]) -> Vec<String> {
        list.iter().map(|s| (*s).to_owned()).collect()
    }

    #[test]
    fn addresses_differ_by_region_and_block() {
        let plan = Plan::new(&names(&["eu", "us", "ap"]), 0).unwrap();
        assert_eq!(plan.url(), "https://127.0.0.1:8443");
        let urls: Vec<String> = plan.regions().iter().map(Region::url).collect();
        assert_eq!(
            urls,
            [
                "https://127.0.1.1:8443",
                "https://127.0.2.1:8443",
                "https://127.0.3.1:8443"
            ]
        );
        let other = Plan::new(&names(&["eu"]), 7).unwrap();
        assert_eq!(other.load_balancer().to_string(), "127.7.0.1:8443");
        assert_eq!(other.regions()[0].raft().to_string(), "127.7.1.1:8444");
        assert_eq!(other.regions()[0].server(), "eu-1");
    }

    #[test]
    fn invalid_regions_are_rejected_and_hint_lists_valid_ones() {
        for bad in [&[][..], &["EU"], &["eu", "eu"], &["a b"], &["a"; 10]] {
            assert!(Plan::new(&names(bad), 0).is_err(), "{bad:?}");
        }
        let error = Plan::new(&names(&["eu", "us"]), 0).unwrap().region("mars").unwrap_err();
        assert!(error.to_string().contains("mars") && error.hint().unwrap().contains("eu, us"));
    }

    #[test]
    fn home_too_long_for_sockets_is_rejected() {
        let plan = Plan::new(&names(&["eu"]), 0).unwrap();
        let layout_of_length =
            |length: usize| Layout::find(Some(&PathBuf::from(format!("/{}", "x".repeat(length))))).unwrap();
        let max_len = MAX_AGENT_DIR_LEN - "//regions/eu/agent".len();
        assert!(layout_of_length(max_len).check_path_lengths(&plan).is_ok());
        assert!(
            layout_of_length(max_len + 1)
                .check_path_lengths(&plan)
                .unwrap_err()
                .hint()
                .unwrap()
                .contains("shorter")
        );
    }
}
