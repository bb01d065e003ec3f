//! The command and the script that join a machine.

use hanse_api::Timestamp;
use hanse_tunnel::EnrolmentToken;

/// The part of the user data before the join command.
const PREAMBLE: &str = r#"#!/bin/sh
# Joins this machine to a tenant cluster of Hanse. It runs as root, and installs nothing. The machine needs:
#   - hanse, the binary, on PATH;
#   - kubelet on PATH, no newer than the tenant cluster's Kubernetes version;
#   - containerd, running, with runc and the CNI plugins;
#   - ip, from iproute2, on PATH;
#   - outbound UDP or TCP to the servers in the last line. It needs no inbound port.
# This script contains a one-time token. Do not print it, and do not run it with `sh -x`.
set -eu
PATH="$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
for program in hanse kubelet containerd ip; do
  if ! command -v "$program" >/dev/null; then
    echo "cannot join: $program is not on PATH; use an image with hanse, kubelet, containerd and iproute2" >&2
    exit 1
  fi
done
"#;

/// What a machine needs to join. Its `Debug` does not reveal the token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    /// The one-time token.
    pub token: EnrolmentToken,
    /// Addresses of the servers: the `host:port` of a tunnel, or the URL of a gateway.
    pub servers: Vec<String>,
    /// Time at which the token expires.
    pub expires: Timestamp,
}

impl Join {
    /// Returns the shell command that joins a machine when root runs it. It contains the token.
    ///
    /// `printf` is built into shells, so the token appears in the arguments of no process.
    pub fn command(&self) -> String {
        let servers = Vec::from_iter(self.servers.iter().map(|server| quote(server)));
        let token = quote(self.token.text());
        format!("printf '%s\\n' {token} | hanse node join {}", servers.join(" "))
    }

    /// Returns the cloud-init script that joins a machine. It contains the token.
    pub fn user_data(&self) -> String {
        format!("{PREAMBLE}{}\n", self.command())
    }
}

/// Quotes `text` as one word of a POSIX shell.
fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
