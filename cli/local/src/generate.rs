//! Generates the keys, certificates and configuration files of a new installation.
//!
//! The plan is written last. While it is missing, no process has been started and everything can be regenerated.

use super::installation::Installation;
use super::layout::{Layout, Plan, Region};
use crate::error::{Error, Result};
use crate::files::{self, PRIVATE, PUBLIC};
use crate::required_isolation;
use hanse_api::Timestamp;
use hanse_base::rng::Rng;
use hanse_crypto::pki::{Ca, LeafSpec, PkiError, sha256_hex};
use hanse_crypto::seal::Sealer;
use std::net::IpAddr;
use std::path::Path;

/// Lifetime of the CA and of the first server certificates: ten years.
const CERT_VALIDITY_DAYS: u32 = 3650;
/// Public ID of the administrator's access key.
pub const ADMIN_KEY_ID: &str = "admin";
/// Prefix of every access key (see gateway/auth/src/authn/bearer.rs).
pub const ACCESS_KEY_PREFIX: &str = "hak1";

/// Randomness and current time for generating keys and certificates.
pub struct GenerateDeps<'a> {
    /// Source of keys and secrets.
    pub rng: &'a dyn Rng,
    /// Start of the validity of certificates.
    pub now: Timestamp,
}

fn pki_error(error: PkiError) -> Error {
    Error::failed(format!("cannot generate certificates: {error}"))
}

/// Generates the CA of a new installation.
///
/// # Errors
///
/// Returns an error if its key cannot be created.
pub fn generate_ca(deps: &GenerateDeps<'_>) -> Result<Ca> {
    Ca::generate("Hanse", CERT_VALIDITY_DAYS, deps.now).map_err(pki_error)
}

/// Writes the access key of a new installation's administrator to `dir`. Returns the SHA-256 of its secret.
///
/// # Errors
///
/// Returns an error if the file cannot be written.
pub fn write_admin_key(dir: &Path, deps: &GenerateDeps<'_>) -> Result<String> {
    let secret = deps.rng.token();
    let key = format!("{ACCESS_KEY_PREFIX}.{ADMIN_KEY_ID}.{secret}\n");
    files::write(&dir.join("admin.key"), key.as_bytes(), PRIVATE)?;
    Ok(sha256_hex(secret.as_bytes()))
}

/// Generates all files that `plan` needs.
///
/// # Errors
///
/// Returns an error if a key cannot be created, or a file cannot be written.
pub fn generate(layout: &Layout, plan: &Plan, deps: &GenerateDeps<'_>) -> Result<Installation> {
    reject_data_without_plan(layout, plan)?;

    files::create_private_dir(layout.home())?;
    files::remove_dir(&layout.pki(""))?;
    files::create_private_dir(&layout.pki(""))?;

    let ca = generate_ca(deps)?;
    files::write(&layout.pki("ca.pem"), ca.cert_pem().as_bytes(), PUBLIC)?;
    files::write(&layout.pki("ca-key.pem"), ca.key_pair().key.as_bytes(), PRIVATE)?;
    files::write(&layout.pki("seal.key"), Sealer::generate(deps.rng).as_slice(), PRIVATE)?;

    let admin_sha256 = write_admin_key(&layout.pki(""), deps)?;
    files::write(&layout.pki("admin.sha256"), admin_sha256.as_bytes(), PUBLIC)?;

    for region in plan.regions() {
        let leaf = ca.issue(&server_leaf(plan, &region), deps.now).map_err(pki_error)?;
        let name = region.server();
        files::write(&layout.pki(&format!("{name}.pem")), leaf.cert.as_bytes(), PUBLIC)?;
        files::write(&layout.pki(&format!("{name}-key.pem")), leaf.key.as_bytes(), PRIVATE)?;
    }

    let installation = Installation {
        layout: layout.clone(),
        plan: plan.clone(),
    };
    remove_stale_configs(&installation)?;
    write_missing_configs(&installation)?;

    // The plan is written last, because an installation counts as generated once it has one.
    let text = toml::to_string(plan).map_err(|e| Error::failed(format!("cannot write the plan: {e}")))?;
    files::write(&layout.plan(), text.as_bytes(), PUBLIC)?;
    Ok(installation)
}

/// Removes configuration files from an interrupted start, which refer to keys that no longer exist.
///
/// Without a plan the installation never ran, so the user has not edited them.
fn remove_stale_configs(installation: &Installation) -> Result<()> {
    let Installation { layout, plan } = installation;
    for region in &plan.regions {
        files::remove(&layout.region(region, "server.toml"))?;
        files::remove(&layout.region(region, "agent.toml"))?;
    }
    files::remove(&layout.load_balancer_config())
}

/// Fails if server data exists, because new keys would make it unreadable.
fn reject_data_without_plan(layout: &Layout, plan: &Plan) -> Result<()> {
    for region in &plan.regions {
        let data = layout.region(region, "server");
        if std::fs::read_dir(&data).is_ok_and(|mut entries| entries.next().is_some()) {
            let message = format!(
                "{} contains data, but {} is missing",
                data.display(),
                layout.plan().display()
            );
            return Err(Error::failed(message)
                .with_hint("restore that file, or remove the installation with `hanse down --delete`"));
        }
    }
    Ok(())
}

/// Writes the configuration files that are missing. Existing ones are left alone, because they may have been edited.
///
/// # Errors
///
/// Returns an error if a file cannot be written.
pub fn write_missing_configs(installation: &Installation) -> Result<()> {
    let Installation { layout, plan } = installation;
    let mut required = vec!["ca.pem", "admin.key", "admin.sha256"];
    // A server that has a keyring file no longer reads these two, and may have deleted them.
    let has_keyring = |region: Region| layout.pki(&format!("{}-key.keyring", region.server())).is_file();
    if !plan.regions().into_iter().all(has_keyring) {
        required.extend(["ca-key.pem", "seal.key"]);
    }
    for file in required {
        if !layout.pki(file).is_file() {
            return Err(
                Error::failed(format!("{} is missing", layout.pki(file).display())).with_hint(
                    "restore it: the data cannot be used without it (`hanse down --delete` removes the installation)",
                ),
            );
        }
    }

    let hash = files::read_required(&layout.pki("admin.sha256"))?;
    for region in plan.regions() {
        files::create_private_dir(&layout.region(&region.name, "server"))?;
        files::create_private_dir(&layout.region(&region.name, "agent"))?;
        files::create_dir(&layout.region(&region.name, "log"))?;
        files::create_private_dir(&layout.region(&region.name, "run"))?;

        write_missing(&layout.region(&region.name, "server.toml"), || {
            server_toml(layout, plan, &region, hash.trim())
        })?;
        write_missing(&layout.region(&region.name, "agent.toml"), || {
            agent_toml(layout, plan, &region)
        })?;
    }

    for dir in ["run", "log"] {
        files::create_dir(&layout.home().join(dir))?;
    }
    write_missing(&layout.load_balancer_config(), || load_balancer_toml(layout, plan))
}

fn write_missing(path: &Path, text: impl FnOnce() -> String) -> Result<()> {
    if path.exists() {
        Ok(())
    } else {
        files::write(path, text().as_bytes(), PUBLIC)
    }
}

fn server_leaf(plan: &Plan, region: &Region) -> LeafSpec {
    LeafSpec {
        common_name: region.server(),
        dns: vec!["localhost".to_owned()],
        ips: vec![IpAddr::V4(region.ip), plan.load_balancer().ip()],
        uris: vec![format!("hanse://server/{}", region.server())],
        client: true,
        server: true,
        days: CERT_VALIDITY_DAYS,
        ..LeafSpec::default()
    }
}

/// Quotes a string for TOML.
fn quote(text: &str) -> String {
    toml::Value::from(text).to_string()
}

fn path(path: &Path) -> String {
    // `Layout::find` accepts only UTF-8 paths.
    quote(&path.to_string_lossy())
}

const FILE_HEADER: &str =
    "# Written by `hanse up` when it was missing; edits are kept. Check it with `hanse config check FILE`.\n";

/// Unoptimized servers that share a machine would spend most of it on the heartbeats of their five Raft groups.
const RAFT_TIMING: &str = if cfg!(debug_assertions) {
    "heartbeat_ms = 300\nelection_ms = 900\n"
} else {
    ""
};

fn server_toml(layout: &Layout, plan: &Plan, region: &Region, admin_sha256: &str) -> String {
    let name = region.server();
    let mut text = format!(
        "{FILE_HEADER}name = {}\nid = {}\nregion = {}\ndata_dir = {}\nlog_format = \"json\"\n",
        quote(&name),
        region.id,
        quote(&region.name),
        path(&layout.region(&region.name, "server")),
    );

    text.push_str(&format!(
        "\n[tls]\nca = {}\nca_key = {}\ncert = {}\nkey = {}\nseal_key = {}\n",
        path(&layout.pki("ca.pem")),
        path(&layout.pki("ca-key.pem")),
        path(&layout.pki(&format!("{name}.pem"))),
        path(&layout.pki(&format!("{name}-key.pem"))),
        path(&layout.pki("seal.key")),
    ));

    text.push_str(&format!(
        "\n[gateway]\nlisten = \"{}\"\nexternal_url = \"{}\"\ntenant_domain = \"tenants.localhost:{}\"\n\
         \n[raft]\nlisten = \"{}\"\n{RAFT_TIMING}\n[tunnel]\nlisten = \"{}\"\n\n[store]\nlisten = \"{}\"\n",
        region.gateway(),
        plan.url(),
        plan.load_balancer().port(),
        region.raft(),
        region.tunnel(),
        region.store(),
    ));

    text.push_str(&format!("\n[metrics]\nlisten = \"{}\"\n", region.server_metrics()));
    text.push_str(&format!(
        "\n[gateway.trusted_proxies]\nproxy_protocol = [\"{}\"]\n",
        plan.load_balancer_source()
    ));

    text.push_str(&format!(
        "\n[bootstrap]\nadmin_key_id = {}\nadmin_key_sha256 = {}\n",
        quote(ADMIN_KEY_ID),
        quote(admin_sha256)
    ));

    for member in plan.regions() {
        text.push_str(&format!(
            "\n[[member]]\nid = {}\nname = {}\nregion = {}\ngateway = \"{}\"\nraft = \"{}\"\ntunnel = \"{}\"\n",
            member.id,
            quote(&member.server()),
            quote(&member.name),
            member.url(),
            member.raft(),
            member.tunnel(),
        ));
    }

    text
}

fn agent_toml(layout: &Layout, plan: &Plan, region: &Region) -> String {
    let mut text = format!(
        "{FILE_HEADER}cluster = {name}\ndata_dir = {}\nregion = {name}\nca_file = {}\nenrolment_token_file = {}\n\
         listen_address = \"{}\"\nlog_format = \"json\"\n\n[simulation]\n\
         # `kubectl exec` in a simulated pod runs on this machine. `hanse up` sets this from --exec-on-host.\n\
         exec_on_host = false\n",
        path(&layout.region(&region.name, "agent")),
        path(&layout.pki("ca.pem")),
        path(&enrolment_token(layout, &region.name)),
        region.ip,
        name = quote(&region.name),
    );
    text.push_str(&format!("\n[isolation]\n{}", required_isolation::OPTIONAL));
    text.push_str(&format!("\n[metrics]\nlisten = \"{}\"\n", region.agent_metrics()));
    for server in plan.regions() {
        text.push_str(&format!(
            "\n[[server]]\nname = {}\nregion = {}\naddress = \"{}\"\n",
            quote(&server.server()),
            quote(&server.name),
            server.tunnel(),
        ));
    }
    text
}

/// Returns the path of the enrolment token for the agent of `region`.
pub fn enrolment_token(layout: &Layout, region: &str) -> std::path::PathBuf {
    layout.region(region, "run/enrolment.token")
}

fn load_balancer_toml(layout: &Layout, plan: &Plan) -> String {
    let mut text = format!(
        "{FILE_HEADER}listen = \"{}\"\nca = {}\n# These two settings enable discovery of servers.\naccess_key_file \
         = {}\nservers_file = {}\n",
        plan.load_balancer(),
        path(&layout.pki("ca.pem")),
        path(&layout.pki("admin.key")),
        path(&layout.run("load-balancer.servers")),
    );
    text.push_str(&format!(
        "# The gateways trust the PROXY protocol only from this address.\nsource_address = \"{}\"\n\
         proxy_protocol = true\n",
        plan.load_balancer_source()
    ));
    for region in plan.regions() {
        text.push_str(&format!(
            "\n[[backend]]\nname = {}\naddress = \"{}\"\n",
            quote(&region.name),
            region.gateway()
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load_balancer::config::LoadBalancerConfig;
    use hanse_agent::config::AgentConfig;
    use hanse_base::config::load;
    use hanse_base::rng::SeededRng;
    use hanse_server::ServerConfig;
    use std::os::unix::fs::PermissionsExt as _;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    fn generated(dir: &Path) -> Installation {
        let layout = Layout::find(Some(dir)).unwrap();
        let plan = Plan::new(&["eu".into(), "us".into(), "ap".into()], 3).unwrap();
        generate(
            &layout,
            &plan,
            &GenerateDeps {
                rng: &SeededRng::new(1),
                now: NOW,
            },
        )
        .unwrap()
    }

    #[test]
    fn generated_configs_are_valid() {
        let dir = tempfile::tempdir().unwrap();
        let installation = generated(dir.path());
        let layout = &installation.layout;
        for region in installation.plan.regions() {
            let server: ServerConfig = load(&layout.region(&region.name, "server.toml")).unwrap();
            assert_eq!(
                (server.name, server.id, server.members.len()),
                (region.server(), region.id, 3)
            );
            assert_eq!(server.gateway.external_url, "https://127.3.0.1:8443");
            let key = installation.admin_key().unwrap();
            let secret = key.rsplit('.').next().unwrap();
            assert_eq!(
                server.bootstrap.admin_key_sha256.unwrap(),
                sha256_hex(secret.as_bytes())
            );
            let agent: AgentConfig = load(&layout.region(&region.name, "agent.toml")).unwrap();
            assert_eq!((agent.cluster, agent.servers.len()), (region.name.clone(), 3));
            assert_eq!(agent.listen_address, IpAddr::V4(region.ip));
        }
        let balancer: LoadBalancerConfig = load(&layout.load_balancer_config()).unwrap();
        assert_eq!(balancer.backends.len(), 3);
        assert!(balancer.proxy_protocol && balancer.source_address == "127.3.0.2".parse().ok());
        assert!(Installation::load(layout).unwrap().is_some());
    }

    #[test]
    fn configs_of_interrupted_start_are_regenerated() {
        let dir = tempfile::tempdir().unwrap();
        let layout = generated(dir.path()).layout;
        std::fs::remove_file(layout.plan()).unwrap();
        let plan = Plan::new(&["eu".into(), "us".into(), "ap".into()], 3).unwrap();
        let rng = SeededRng::new(2);
        generate(&layout, &plan, &GenerateDeps { rng: &rng, now: NOW }).unwrap();
        let hash = files::read_required(&layout.pki("admin.sha256")).unwrap();
        let server: ServerConfig = load(&layout.region("eu", "server.toml")).unwrap();
        assert_eq!(server.bootstrap.admin_key_sha256.unwrap(), hash.trim());
    }

    #[test]
    fn secrets_are_private_and_not_in_configs() {
        let dir = tempfile::tempdir().unwrap();
        let installation = generated(dir.path());
        let layout = &installation.layout;
        for file in ["ca-key.pem", "seal.key", "admin.key", "eu-1-key.pem"] {
            let mode = std::fs::metadata(layout.pki(file)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{file}");
        }
        let key = installation.admin_key().unwrap();
        for path in [
            layout.region("eu", "server.toml"),
            layout.region("eu", "agent.toml"),
            layout.load_balancer_config(),
        ] {
            assert!(
                !std::fs::read_to_string(&path)
                    .unwrap()
                    .contains(key.rsplit('.').next().unwrap())
            );
        }
    }

    #[test]
    fn partial_installation_is_regenerated_unless_it_has_data() {
        let dir = tempfile::tempdir().unwrap();
        let installation = generated(dir.path());
        let layout = &installation.layout;
        std::fs::remove_file(layout.plan()).unwrap();
        std::fs::remove_file(layout.pki("seal.key")).unwrap();
        let again = generated(dir.path());
        assert!(again.layout.pki("seal.key").is_file());
        std::fs::remove_file(layout.plan()).unwrap();
        std::fs::write(layout.region("us", "server").join("CURRENT"), "x").unwrap();
        let plan = installation.plan.clone();
        let error = generate(
            layout,
            &plan,
            &GenerateDeps {
                rng: &SeededRng::new(2),
                now: NOW,
            },
        )
        .unwrap_err();
        assert!(error.to_string().contains("contains data"), "{error}");
    }

    #[test]
    fn edited_configs_are_preserved_and_missing_ones_recreated() {
        let dir = tempfile::tempdir().unwrap();
        let installation = generated(dir.path());
        let layout = &installation.layout;
        std::fs::write(layout.load_balancer_config(), "# mine\n").unwrap();
        let server = layout.region("eu", "server.toml");
        let before = std::fs::read_to_string(&server).unwrap();
        std::fs::remove_file(&server).unwrap();
        write_missing_configs(&installation).unwrap();
        assert_eq!(
            std::fs::read_to_string(layout.load_balancer_config()).unwrap(),
            "# mine\n"
        );
        assert_eq!(std::fs::read_to_string(&server).unwrap(), before);
        std::fs::remove_file(layout.pki("seal.key")).unwrap();
        assert!(
            write_missing_configs(&installation)
                .unwrap_err()
                .to_string()
                .contains("seal.key")
        );
    }
}
