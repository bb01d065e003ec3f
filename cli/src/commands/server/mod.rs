//! `hanse server` subcommands: list servers and change their membership (docs/design/0009-membership.md).

use super::{admin_key, etcd_cert, list, print_document, tenant};
use crate::app::App;
use crate::client::ManagementClient;
use crate::client::management::path as api_path;
use crate::error::{Error, ErrorClass, Result};
use crate::files;
use crate::output::Format;
use crate::output::progress::{Step, format_duration};
use crate::output::secret;
use crate::output::table::Table;
use crate::server_args::{JoinArgs, LeaderPreferenceArgs, RemoveArgs, ServerCommand, TokenCommand};
use hanse_api::Timestamp;
use hanse_api::kinds::{REGIONS, SERVERS};
use hanse_api::name::check_label;
use hanse_runtime::pki;
use hanse_runtime::supervisor::error_chain;
use hanse_server::config::TlsConfig;
use hanse_server::joining::{self, JoinOutcome, ServerDescription};
use serde_json::{Value, json};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Interval between attempts of `remove --wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Names of the Raft groups.
const GROUPS: [&str; 2] = ["management", "tenants"];
/// Default port of a tunnel endpoint.
const TUNNEL_PORT: u16 = 8445;
/// Files that `join` writes to the server's directory.
const SERVER_FILES: [&str; 4] = ["ca.pem", "server.pem", "server-key.pem", "server.toml"];

/// Runs a `server` subcommand. Returns a configuration path if this process should continue as a server.
pub(crate) async fn server(app: &App, command: &ServerCommand) -> Result<Option<PathBuf>> {
    match command {
        ServerCommand::List(output) => list_servers(app, output.output).await.map(|()| None),
        ServerCommand::Token {
            command: TokenCommand::Create { region, ttl, output },
        } => token(app, region, *ttl, output.output).await.map(|()| None),
        ServerCommand::AdminKey { config } => admin_key::create_admin_key(app, config).map(|()| None),
        ServerCommand::EtcdCert(args) => etcd_cert::issue_etcd_cert(app, args).map(|()| None),
        ServerCommand::Join(args) => join(app, args).await,
        ServerCommand::Update {
            which: name_or_id,
            peer_address,
        } => update_peer_address(app, name_or_id, peer_address).await.map(|()| None),
        ServerCommand::LeaderPreference(args) => set_leader_preference(app, args).await.map(|()| None),
        ServerCommand::Remove(args) => remove(app, args).await.map(|()| None),
    }
}

async fn list_servers(app: &App, format: Format) -> Result<()> {
    let servers: Vec<Value> = app.management()?.list(&SERVERS, None).await?;
    if print_document(&app.output, format, &servers)? {
        return Ok(());
    }
    app.output
        .print(&table(&servers, app.clock.wall()).render(app.output.out))
}

fn table(servers: &[Value], now: Timestamp) -> Table {
    let headers = &[
        "NAME", "ID", "REGION", "ROLE", "STATE", "LEADS", "ADDRESS", "APPLIED", "LAG", "AGE",
    ];
    let mut table = Table::new(headers);
    for server in servers {
        let groups = server["status"]["groups"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();
        let numbers = |field: &str| {
            let all: Vec<String> = groups.iter().map(|g| format_number(&g[field])).collect();
            all.join("/")
        };
        let online = server["status"]["online"] == true;
        table.row(vec![
            tenant::name(server).to_owned(),
            format_number(&server["spec"]["id"]),
            tenant::text(server, "/spec/region").to_owned(),
            tenant::text(server, "/status/role").to_owned(),
            if online { "Online" } else { "Offline" }.to_owned(),
            led_groups(groups),
            match tenant::text(server, "/status/address") {
                "" => tenant::text(server, "/spec/raft").to_owned(),
                address => address.to_owned(),
            },
            numbers("appliedIndex"),
            numbers("lag"),
            list::object_age(server, now),
        ]);
    }
    table
}

fn format_number(value: &Value) -> String {
    value.as_u64().map(|n| n.to_string()).unwrap_or_default()
}

/// Returns the names of the groups that a server leads.
fn led_groups(groups: &[Value]) -> String {
    let led = groups.iter().filter(|group| group["role"] == "Leader");
    let name = |group: &Value| match group["group"].as_u64() {
        Some(0) => "management".to_owned(),
        Some(1) => "tenants".to_owned(),
        other => format!("group-{}", other.unwrap_or_default()),
    };
    led.map(name).collect::<Vec<_>>().join(",")
}

/// Creates a join token. Only the token goes to standard output, so that it can be redirected to a file.
async fn token(app: &App, region: &str, ttl: Option<Duration>, format: Format) -> Result<()> {
    check_label(region).map_err(|reason| Error::usage(format!("region {region:?}: {reason}")))?;
    let management = app.management()?;
    let mut body = json!({ "spec": {} });
    if let Some(lifetime) = ttl {
        body["spec"]["ttlSeconds"] = lifetime.as_secs().into();
    }
    let path = format!("{}/jointoken", api_path(&REGIONS, None, Some(region)));
    let created: Value = management.parse(&management.post(path, &body).await?)?;
    if print_document(&app.output, format, &created)? {
        return Ok(());
    }
    app.output.note(&format!(
        "join token for one server in region {region}, valid until {}. It is shown only once: save it in a file \
         with mode 0600",
        tenant::text(&created, "/status/expires")
    ));
    app.output.line(tenant::text(&created, "/status/token"))
}

/// Directory of a joining server.
struct ServerDir<'a>(&'a Path);

impl ServerDir<'_> {
    fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Returns the server's private key, reusing the one from an earlier attempt. It is written before the join request
    /// and never sent.
    fn key(&self) -> Result<String> {
        let path = self.file(SERVER_FILES[2]);
        if let Some(key) = files::read(&path)? {
            return Ok(key);
        }
        let pair = pki::generate_key_pair().map_err(|e| Error::failed(format!("cannot generate a key: {e}")))?;
        files::write(&path, pair.key.as_bytes(), files::PRIVATE)?;
        Ok(pair.key)
    }

    /// Writes the certificates and then the configuration, whose presence marks the join as complete.
    fn write(&self, args: &JoinArgs, joined: &JoinOutcome) -> Result<()> {
        let [ca, cert, key, config] = SERVER_FILES.map(|name| self.file(name));
        files::write(&ca, joined.ca_pem.as_bytes(), files::PUBLIC)?;
        files::write(&cert, joined.cert_pem.as_bytes(), files::PUBLIC)?;
        let tls = TlsConfig {
            ca,
            cert,
            key,
            ca_key: absolute(&args.ca_key)?,
            seal_key: absolute(&args.seal_key)?,
        };
        let any_address = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let listen = args.listen.or_else(|| args.address.parse().ok()).unwrap_or(any_address);
        let server_config = joining::build_config(joined, tls, &self.file("data"), listen);
        let server_config = server_config.map_err(|e| Error::failed(error_chain(&e)))?;
        let text = toml::to_string(&server_config)
            .map_err(|e| Error::failed(format!("cannot serialize the configuration: {e}")))?;
        let text = format!("# Written by `hanse server join`. Check it with `hanse config check FILE`.\n{text}");
        files::write(&config, text.as_bytes(), files::PUBLIC)
    }
}

fn server_info(args: &JoinArgs) -> ServerDescription {
    let host = match args.address.parse::<Ipv6Addr>() {
        Ok(ip) => format!("[{ip}]"),
        Err(_) => args.address.clone(),
    };
    ServerDescription {
        name: args.name.clone(),
        gateway: format!("https://{host}:{}", args.gateway_port),
        raft: format!("{host}:{}", args.raft_port),
        tunnel: format!("{host}:{}", args.tunnel_port),
        version: String::new(),
    }
}

/// Returns `host:port` of a tunnel endpoint, adding the default port if needed.
fn endpoint(at: &str) -> String {
    if let Ok(ip) = at.parse::<Ipv6Addr>() {
        return format!("[{ip}]:{TUNNEL_PORT}");
    }
    let has_port = at.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if has_port && !at.ends_with(']') {
        at.to_owned()
    } else {
        format!("{at}:{TUNNEL_PORT}")
    }
}

fn absolute(path: &Path) -> Result<PathBuf> {
    std::path::absolute(path).map_err(|e| Error::io("resolve", path, &e))
}

async fn join(app: &App, args: &JoinArgs) -> Result<Option<PathBuf>> {
    check_label(&args.name).map_err(|reason| Error::usage(format!("name {:?}: {reason}", args.name)))?;
    let dir = absolute(&args.dir)?;
    let server_dir = ServerDir(&dir);
    let config_file = server_dir.file(SERVER_FILES[3]);
    if config_file.exists() {
        let message = format!("{} exists: this server has already joined", config_file.display());
        let hint = format!("start it with `hanse server --config {}`", config_file.display());
        return Err(Error::new(ErrorClass::Conflict, message).hint(hint));
    }
    let ca_key = secret::from_file("the CA key", &args.ca_key)?;
    // The key's contents are checked later, against the join response.
    secret::check_file("the seal key", &args.seal_key)?;
    let token = if args.token_file == Path::new("-") {
        secret::from_stdin("the token")?
    } else {
        secret::from_file("the token", &args.token_file)?
    };
    files::create_dir(&dir, true)?;
    let key = server_dir.key()?;
    let mut step = Step::start(app.output, &app.clock, &format!("join as {}", args.name));
    let at = endpoint(&args.at);
    step.set_status(&format!("contacting {at}"));
    let outcome = joining::request_join(&at, token.trim(), &key, server_info(args), &app.clock).await;
    let retry_hint = "you can retry the same command with the same directory until the token expires";
    let joined = outcome.map_err(|e| Error::failed(error_chain(&e)).hint(retry_hint))?;
    joining::check_keys(&joined, &ca_key, &args.seal_key)
        .map_err(|e| Error::failed(error_chain(&e)).hint(retry_hint))?;
    server_dir.write(args, &joined)?;
    let assignment = &joined.assignment;
    step.done(&format!(
        "ID {}, region {}, {} members; it becomes a voter once it has caught up",
        assignment.id,
        assignment.region,
        assignment.members.len()
    ));
    if !assignment.oidc.is_empty() {
        app.output.note(&format!(
            "the other servers have the identity providers {}: copy their [[oidc]] sections into {}",
            assignment.oidc.join(", "),
            config_file.display()
        ));
    }
    if args.start {
        return Ok(Some(config_file));
    }
    app.output.note(&format!(
        "start it with `hanse server --config {}`, and follow its progress with `hanse server list`",
        config_file.display()
    ));
    Ok(None)
}

/// Finds a server by name or ID.
async fn find(management: &ManagementClient, name_or_id: &str) -> Result<Value> {
    let servers: Vec<Value> = management.list(&SERVERS, None).await?;
    let by_name = servers.iter().find(|server| tenant::name(server) == name_or_id);
    let by_id = || {
        servers
            .iter()
            .find(|server| format_number(&server["spec"]["id"]) == name_or_id)
    };
    by_name.or_else(by_id).cloned().ok_or_else(|| {
        let names: Vec<&str> = servers.iter().map(tenant::name).collect();
        Error::not_found(format!("there is no server {name_or_id:?}"))
            .hint(format!("the servers are: {}", names.join(", ")))
    })
}

async fn update_peer_address(app: &App, name_or_id: &str, raft: &str) -> Result<()> {
    let management = app.management()?;
    let name = tenant::name(&find(&management, name_or_id).await?).to_owned();
    let path = format!("{}/move", api_path(&SERVERS, None, Some(&name)));
    management.post(path, &json!({ "spec": { "raft": raft } })).await?;
    app.output.note(&format!(
        "the other servers now reach {name} at {raft}; update its configuration to match ([raft] listen and its \
         own [[member]]), and restart it"
    ));
    app.output.line(&format!("{name} updated"))
}

/// Returns the new leader preference of `region` when `chosen` is to lead `groups`. All other regions lose those
/// groups.
fn preferred_groups(region: &Value, groups: &[&str], chosen: Option<&str>) -> Vec<String> {
    let preference = region["spec"]["leaderPreference"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    let others = preference
        .iter()
        .filter_map(Value::as_str)
        .filter(|group| !groups.contains(group));
    let own = groups.iter().copied().filter(|_| chosen == Some(tenant::name(region)));
    let mut led: Vec<String> = others.chain(own).map(str::to_owned).collect();
    led.sort();
    led
}

async fn set_leader_preference(app: &App, args: &LeaderPreferenceArgs) -> Result<()> {
    let management = app.management()?;
    let groups = args.group.as_deref().map_or(GROUPS.to_vec(), |group| vec![group]);
    let mut regions: Vec<Value> = management.list(&REGIONS, None).await?;
    let chosen = args.region.as_deref();
    let exists = |name: &str| regions.iter().any(|region| tenant::name(region) == name);
    if let Some(region) = chosen.filter(|name| !exists(name)) {
        let names: Vec<&str> = regions.iter().map(tenant::name).collect();
        let error = Error::new(ErrorClass::NotFound, format!("there is no region {region:?}"));
        return Err(error.hint(format!("the regions are: {}", names.join(", "))));
    }
    for region in &mut regions {
        let led = preferred_groups(region, &groups, chosen);
        if region["spec"]
            .get("leaderPreference")
            .cloned()
            .unwrap_or_else(|| json!([]))
            != json!(led)
        {
            region["spec"]["leaderPreference"] = json!(led);
            (region["apiVersion"], region["kind"]) = (REGIONS.api_version().into(), REGIONS.kind.into());
            let name = tenant::name(region).to_owned();
            management.replace(&REGIONS, None, &name, region).await?;
        }
    }
    let location = match chosen {
        Some(region) => {
            format!("in {region}, within seconds and whenever a server there is able to lead (see `hanse server list`)")
        }
        None => "anywhere".to_owned(),
    };
    app.output
        .line(&format!("leaders of {}: {location}", groups.join(" and ")))
}

async fn remove(app: &App, args: &RemoveArgs) -> Result<()> {
    let management = app.management()?;
    let name = tenant::name(&find(&management, &args.which).await?).to_owned();
    let mut step = Step::start(app.output, &app.clock, &format!("remove {name}"));
    let deadline = app.clock.mono() + args.timeout.timeout;
    loop {
        let outcome = management.delete(&SERVERS, None, &name).await;
        let is_transient = |error: &Error| error.kind().retryable();
        match outcome {
            // This includes "not found": an earlier attempt has removed the server.
            Ok(_) => break,
            Err(error) if !args.wait || !is_transient(&error) => return Err(error),
            Err(error) if app.clock.mono() >= deadline => {
                let message = format!(
                    "{name} is still a member after {}: {error}",
                    format_duration(args.timeout.timeout)
                );
                return Err(Error::new(ErrorClass::TimedOut, message));
            }
            Err(error) => step.set_status(&error.to_string()),
        }
        app.clock.sleep(POLL_INTERVAL).await;
    }
    step.done("no longer a member; its process exits by itself");
    app.output.line(&format!("{name} removed"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::style::Painter;

    #[test]
    fn table_shows_role_leadership_and_lag() {
        let now = Timestamp::from_millis(1_700_000_060_000);
        let servers = [
            json!({
                "metadata": { "name": "eu-1", "creationTimestamp": "2023-11-14T22:13:20Z" },
                "spec": { "id": 1, "region": "eu", "raft": "old:1" },
                "status": { "online": true, "role": "Voter", "address": "h:8444", "groups": [
                    { "group": 0, "role": "Leader", "appliedIndex": 70, "lag": 0 },
                    { "group": 1, "role": "Leader", "appliedIndex": 9, "lag": 0 }] },
            }),
            json!({
                "metadata": { "name": "us-1" },
                "spec": { "id": 4, "region": "us", "raft": "u:8444" },
                "status": { "online": false, "role": "Promoting" },
            }),
        ];
        let text = table(&servers, now).render(Painter::new(false));
        let expected = "NAME   ID   REGION   ROLE        STATE     LEADS                ADDRESS   APPLIED   LAG   AGE\n\
                        eu-1   1    eu       Voter       Online    management,tenants   h:8444    70/9      0/0   60s\n\
                        us-1   4    us       Promoting   Offline   -                    u:8444    -         -     -\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn endpoint_adds_default_port() {
        for (at, expected) in [
            ("eu.example.com", "eu.example.com:8445"),
            ("127.0.1.1:9", "127.0.1.1:9"),
            ("::1", "[::1]:8445"),
            ("[::1]:7", "[::1]:7"),
            ("[::1]", "[::1]:8445"),
        ] {
            assert_eq!(endpoint(at), expected);
        }
    }
}
