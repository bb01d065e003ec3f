//! The command and the script that join a machine. The script only fetches `hanse`, runs it, and reports a failure.

use hanse_api::Timestamp;
use hanse_tunnel::EnrolmentToken;

/// The part of the script before its variables.
const PREAMBLE: &str = "#!/bin/sh
# Joins this machine to a tenant cluster of Hanse. It runs as root, and needs systemd, curl and iptables.
# This script contains a one-time token. Do not print it, and do not run it with `sh -x`.
";
/// The part after them. `printf` is built into shells, so the token appears in the arguments of no process.
const BODY: &str = include_str!("join.sh");

/// What a machine needs to join. Its `Debug` does not reveal the token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    /// The one-time token.
    pub token: EnrolmentToken,
    /// Addresses of the servers: the `host:port` of a tunnel, or the URL of a gateway.
    pub servers: Vec<String>,
    /// Those of `servers` that have a public certificate.
    pub public_servers: Vec<String>,
    /// The CA certificates of the others, in PEM.
    pub ca_pem: String,
    /// Time at which the token expires.
    pub expires: Timestamp,
}

impl Join {
    /// Returns the shell command that joins a machine when root runs it. It contains the token.
    pub fn command(&self) -> String {
        format!("sh -s -- <<'HANSE_JOIN'\n{}HANSE_JOIN", self.user_data())
    }

    /// Returns the cloud-init script that joins a machine. It contains the token.
    pub fn user_data(&self) -> String {
        let [servers, public] = [&self.servers, &self.public_servers].map(|list| quote(&list.join(" ")));
        let token = quote(self.token.text());
        let ca = quote(self.ca_pem.trim());
        format!("{PREAMBLE}token={token}\nservers={servers}\npublic={public}\nca={ca}\n{BODY}")
    }
}

/// Quotes `text` as one word of a POSIX shell.
fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
