//! Keycloak as the identity provider, with a realm that has a group, a user, and a client that manages users.

use super::service::Service;
use anyhow::{Context as _, Result, ensure};
use hanse_base::clock::SystemClock;
use hanse_crypto::pki::{Ca, LeafSpec};
use hanse_e2e::{Background, Installation, MANAGEMENT, ensure_fails, wait_for_text};
use hanse_testkit::blocking::eventually;
use hanse_testkit::{Run as _, lease_port, tool};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::Write as _;
use std::process::Stdio;

const CLIENT_SECRET: &str = "only-for-tests";

fn realm(hanse: &str) -> Value {
    let mapper = json!({
        "name": "groups", "protocol": "openid-connect", "protocolMapper": "oidc-group-membership-mapper",
        "config": { "claim.name": "groups", "full.path": "false", "id.token.claim": "true" },
    });
    json!({
        "realm": "corp", "enabled": true, "groups": [{ "name": "eng", "id": "eng-id" }], "revokeRefreshToken": true,
        "clients": [{
            "clientId": "hanse", "secret": CLIENT_SECRET, "redirectUris": [format!("{hanse}/auth/corp/callback")],
            "attributes": { "backchannel.logout.url": format!("{hanse}/auth/corp/backchannel-logout") },
            "protocolMappers": [mapper],
        }, {
            "clientId": "operator", "secret": CLIENT_SECRET, "serviceAccountsEnabled": true,
        }],
        "users": [{
            "username": "ann", "enabled": true, "firstName": "Ann", "lastName": "Lee", "email": "ann@example.com",
            "groups": ["eng"], "credentials": [{ "type": "password", "value": "ann-password" }],
            "id": "ann-id", "realmRoles": ["default-roles-corp"],
        }, {
            "username": "service-account-operator", "enabled": true, "serviceAccountClientId": "operator",
            "clientRoles": { "realm-management": ["manage-users"] },
        }],
    })
}

/// Starts Keycloak and adds it as the provider `corp`. Returns it with its issuer URL.
fn start_keycloak(installation: &Installation) -> Result<(Service, String)> {
    let now = SystemClock::shared().wall();
    let ca = Ca::generate("tests", 1, now)?;
    let spec = LeafSpec {
        ips: vec!["127.0.0.1".parse()?],
        server: true,
        days: 1,
        ..LeafSpec::default()
    };
    let leaf = ca.issue(&spec, now)?;
    installation.write("tls.crt", &leaf.cert)?;
    installation.write("tls.key", &leaf.key)?;
    let hanse_ca = installation.ca_file();
    installation.write("cas.pem", fs::read_to_string(&hanse_ca)? + ca.cert_pem())?;

    // Keycloak writes into its own directory. Its Java is next to that.
    let script = tool("kc.sh").canonicalize()?;
    let package = script.ancestors().nth(3).context("find Keycloak")?.display();
    installation.run(&format!("cp -r '{package}/keycloak' .; mkdir -p keycloak/data/import"))?;
    installation.write("keycloak/data/import/corp-realm.json", realm(&installation.url()))?;
    let port = lease_port();
    let line = format!(
        "JAVA='{package}/env/bin/java' JAVA_OPTS_APPEND=-XX:TieredStopAtLevel=1 $PWD/keycloak/bin/kc.sh start \
         --optimized --import-realm --cache=local --http-host=127.0.0.1 --hostname=127.0.0.1 --https-port={port} \
         --https-certificate-file=$PWD/tls.crt --https-certificate-key-file=$PWD/tls.key --truststore-paths={hanse_ca}"
    );
    let keycloak = Service::start(installation, "keycloak", &line)?;
    let issuer = format!("https://127.0.0.1:{port}/realms/corp");
    eventually("Keycloak", || browse(installation, &issuer, ""))?;
    let provider = json!({
        "apiVersion": "hanse.dev/v1", "kind": "IdentityProvider", "metadata": { "name": "corp" },
        "spec": {
            "issuerUrl": issuer, "clientId": "hanse", "clientSecret": CLIENT_SECRET, "caCertificates": ca.cert_pem(),
        },
    });
    installation.apply(MANAGEMENT, provider)?;
    Ok((keycloak, issuer))
}

/// Opens a page as a browser with cookies would, or submits `form` if it is not empty.
fn browse(installation: &Installation, url: &str, form: &str) -> Result<String> {
    let mut curl = installation.command("curl");
    curl.args("-sSL --fail-with-body --noproxy * --cacert cas.pem -b cookies -c cookies".split(' '));
    if !form.is_empty() {
        curl.args(["--data", form]);
    }
    curl.arg(url).run()
}

fn between(text: &str, from: &str, to: &str) -> Result<String> {
    let found = text.split_once(from).and_then(|(_, rest)| rest.split_once(to));
    let (found, _) = found.with_context(|| format!("no {from} in {text}"))?;
    Ok(found.replace("&amp;", "&"))
}

/// Runs `hanse login --headless` as Ann, with the login file `ann.toml`.
fn log_in(installation: &Installation) -> Result<()> {
    let log = installation.scratch_path("login.log");
    let url = installation.url();
    let mut command = installation.hanse_command();
    command.args(["login", &url, "--headless", "--ca-file", &installation.ca_file()]);
    command.env("HANSE_CONFIG", "ann.toml").stdin(Stdio::piped());
    let mut login = Background(command.stderr(File::create(&log)?).spawn()?);
    let path = eventually("the URL", || {
        between(&fs::read_to_string(&log)?, &format!("{url}/login"), "\n")
    })?;
    let page = eventually("the provider", || {
        between(
            &browse(installation, &format!("{url}/login{path}"), "")?,
            "/auth/corp/",
            "\"",
        )
    })?;
    let page = browse(installation, &format!("{url}/auth/corp/{page}"), "")?;
    let action = between(&page, " action=\"", "\"")?;
    let page = browse(installation, &action, "username=ann&password=ann-password")?;
    let code = between(&page, "<code>", "</code>")?;
    writeln!(login.0.stdin.take().context("no input")?, "{code}")?;
    ensure!(login.0.wait()?.success(), "{}", fs::read_to_string(log)?);
    Ok(())
}

/// Sends a request about Ann to Keycloak's admin API.
fn manage_ann(installation: &Installation, issuer: &str, method: &str, path: &str, body: &Value) -> Result<()> {
    let form = format!("grant_type=client_credentials&client_id=operator&client_secret={CLIENT_SECRET}");
    let tokens = browse(installation, &format!("{issuer}/protocol/openid-connect/token"), &form)?;
    let token = between(&tokens, "\"access_token\":\"", "\"")?;
    installation.write(
        "headers",
        format!("Authorization: Bearer {token}\nContent-Type: application/json\n"),
    )?;

    let realm = issuer.replace("/realms/", "/admin/realms/");
    let mut curl = installation.command("curl");
    curl.args("-sS --fail-with-body --noproxy * --cacert cas.pem -H @headers".split(' '));
    curl.args(["-X", method, "--data", &body.to_string()]);
    curl.arg(format!("{realm}/users/ann-id{path}")).run().map(drop)
}

#[test]
fn disabled_user_loses_their_keys_until_the_next_login() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    installation.hanse("down")?;
    let config = installation.region_dir("eu").join("server.toml");
    let settings = "[gateway]\nrevalidation_interval_seconds = 5\n";
    fs::write(&config, fs::read_to_string(&config)?.replace("[gateway]\n", settings))?;
    installation.ensure_up()?;

    let (keycloak, issuer) = start_keycloak(&installation)?;
    let checks = installation.hanse("auth test-login corp")?;
    ensure!(
        checks.contains("offline_access") && !checks.contains("Warning"),
        "{checks}"
    );
    log_in(&installation)?;
    let key = installation.run("HANSE_CONFIG=ann.toml hanse key create ci 2>/dev/null")?;
    let robot = installation.as_user(key.trim())?;
    let user = robot.hanse("user get ann")?;
    ensure!(user.contains("Ann Lee") && user.contains("corp:eng"), "{user}");

    manage_ann(&installation, &issuer, "DELETE", "/groups/eng-id", &json!({}))?;
    eventually("the loss of the group", || {
        let user = robot.hanse("user get ann")?;
        ensure!(user.contains("Confirmed") && !user.contains("corp:eng"), "{user}");
        Ok(())
    })?;

    manage_ann(&installation, &issuer, "PUT", "", &json!({ "enabled": false }))?;
    wait_for_text("Suspended", || installation.hanse("user list"))?;
    ensure_fails(robot.hanse("key list"), "is suspended")?;
    ensure_fails(installation.run("HANSE_CONFIG=ann.toml hanse key list"), "is suspended")?;
    // The reason shows that Keycloak refused the account, and not a token that Hanse had used before.
    let user = installation.hanse("user get ann")?;
    ensure!(user.contains("User disabled"), "{user}");
    wait_for_text("spec.suspendedBy", || {
        installation.hanse("audit list --verb suspend -o yaml")
    })?;
    let unlocked = installation.run("hanse user unlock ann 2>&1")?;
    ensure!(unlocked.contains("stays suspended"), "{unlocked}");

    manage_ann(&installation, &issuer, "PUT", "", &json!({ "enabled": true }))?;
    fs::remove_file(installation.scratch_path("cookies"))?;
    log_in(&installation)?;
    robot.hanse("key list")?;
    drop(keycloak);
    installation.finish()
}

#[test]
fn logout_ends_the_login_and_an_unknown_scope_fails_the_test_login() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    let (keycloak, issuer) = start_keycloak(&installation)?;
    // With `offline_access`, Keycloak keeps no session to log out of.
    let patch = r#"{"spec":{"scopes":["profile","email"]}}"#;
    installation.management(&format!("patch identityprovider corp --type=merge -p {patch}"))?;
    let checks = installation.hanse("auth test-login corp")?;
    ensure!(checks.contains("Passed") && !checks.contains("Warning"), "{checks}");

    log_in(&installation)?;
    let as_ann = || installation.run("HANSE_CONFIG=ann.toml hanse key list");
    as_ann()?;
    wait_for_text("Unchecked", || installation.hanse("user list"))?;

    let logout = format!("{issuer}/protocol/openid-connect/logout");
    let page = browse(&installation, &logout, "")?;
    let action = between(&page, "/protocol/openid-connect/logout", "\"")?;
    let code = between(&page, "name=\"session_code\" value=\"", "\"")?;
    browse(
        &installation,
        &format!("{logout}{action}"),
        &format!("session_code={code}"),
    )?;
    eventually("the logout", || ensure_fails(as_ann(), "hanse login"))?;

    let patch = r#"{"spec":{"scopes":["profile","email","groups"]}}"#;
    installation.management(&format!("patch identityprovider corp --type=merge -p {patch}"))?;
    ensure_fails(installation.hanse("auth test-login corp"), "invalid_scope")?;
    drop(keycloak);
    installation.finish()
}

#[test]
fn login_needs_the_required_acr() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    let (keycloak, _issuer) = start_keycloak(&installation)?;
    let require = |acr: &str| {
        let patch = json!({ "spec": { "requiredAcr": [acr] } });
        installation.management(&format!("patch identityprovider corp --type=merge -p {patch}"))
    };
    // Keycloak states the level 1 for a login by password, and 0 for one by its cookie.
    let log_in_by_password = || {
        installation.run("rm -f cookies")?;
        log_in(&installation)
    };

    require("2")?;
    eventually("the refusal", || {
        ensure_fails(log_in_by_password(), "requires a second factor")
    })?;

    require("1")?;
    eventually("the login", log_in_by_password)?;
    installation.run("HANSE_CONFIG=ann.toml hanse key list")?;

    drop(keycloak);
    installation.finish()
}
