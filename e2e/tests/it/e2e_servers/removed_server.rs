//! Tests that the CA key on a removed server's host opens neither the Raft port nor the tunnel, and that a member who
//! missed a join still catches up.

use anyhow::{Result, ensure};
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_chaos_tests::joining_server::{JoiningServer, path_arg, servers, wait_for_voters};
use hanse_consensus::codec::pb::{self, consensus_client::ConsensusClient};
use hanse_consensus::transport::{channel, tls::Tls};
use hanse_consensus::{Member, TlsPem};
use hanse_crypto::pki::{Ca, LeafSpec};
use hanse_e2e::{Background, Installation, wait_for_text};
use hanse_testkit::TIMEOUT;
use hanse_testkit::blocking::eventually;
use std::fs::{self, File};

/// Signs a certificate for `uri` with the installation's CA key.
fn forge(installation: &Installation, uri: &str) -> Result<TlsPem> {
    let read = |name: &str| fs::read_to_string(installation.home().join("pki").join(name));
    let spec = LeafSpec {
        uris: vec![uri.to_owned()],
        client: true,
        server: true,
        days: 1,
        ..LeafSpec::default()
    };
    let ca = read("ca.pem")?;
    let pair = Ca::load(&ca, &read("ca-key.pem")?)?.issue(&spec, SystemClock::new().wall())?;
    Ok(TlsPem {
        ca,
        cert: pair.cert,
        key: pair.key,
    })
}

async fn check_forged_servers_are_denied(installation: &Installation) -> Result<()> {
    let target = Member {
        name: "eu-1".into(),
        address: format!("{}:8444", installation.ip(1, 1)),
    };
    for name in ["far-1", "ap-1", "us-1", "eu-1", "unheard-of"] {
        let tls = Tls::new(&forge(installation, &format!("hanse://server/{name}"))?, name)?;
        let mut client = ConsensusClient::new(channel(&tls, &target, TIMEOUT)?);
        let outcomes = [
            client.change(pb::ChangeRequest::default()).await.map(drop),
            client.forward(futures::stream::empty()).await.map(drop),
            client.status(pb::StatusRequest::default()).await.map(drop),
        ];
        for outcome in outcomes {
            let code = outcome.err().map(|status| status.code());
            ensure!(code == Some(tonic::Code::PermissionDenied), "{name}: {code:?}");
        }
    }
    Ok(())
}

/// Runs an agent with a forged certificate for a cluster that has never had one.
fn check_forged_agent_is_rejected(installation: &Installation) -> Result<()> {
    let dir = installation.scratch_path("g");
    let forged = forge(installation, "hanse://agent/ghost")?;
    fs::create_dir(&dir)?;
    for (name, text) in [
        ("ca.pem", forged.ca),
        ("agent.crt", forged.cert),
        ("agent.key", forged.key),
        (hanse_base::format::MARKER_FILE, hanse_base::format::marker()),
    ] {
        fs::write(dir.join(name), text)?;
    }
    let config = dir.join("agent.toml");
    let log = dir.join("log");
    let path = path_arg(&dir);
    let block = installation.block();
    let text = format!(
        "cluster = 'ghost'\ndata_dir = '{path}'\nca_file = '{path}/ca.pem'\nlisten_address = '127.{block}.9.1'\n\
         server = [{{ name = 'eu-1', region = 'eu', address = '127.{block}.1.1:8445' }}]\n"
    );
    fs::write(&config, text)?;
    let mut command = installation.hanse_command();
    let output = File::create(&log)?;
    command.args(["agent", "--config", path_arg(&config)]);
    let _agent = Background(command.stdout(output.try_clone()?).stderr(output).spawn()?);
    wait_for_text("the servers refuse this agent", || Ok(fs::read_to_string(&log)?))
}

fn start_server(installation: &Installation, (name, region): (&'static str, &str), host: u8) -> Result<JoiningServer> {
    let mut server = JoiningServer::new(installation, name, host, name);
    let token = eventually("a token", || server.token(installation, region))?;
    eventually("the join", || server.join(installation, &token))?;
    server.start(installation)?;
    Ok(server)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_member_accepts_a_new_leader_and_forged_certificates_are_rejected() -> Result<()> {
    let installation = Installation::up()?;
    // The fourth server votes once there is a fifth.
    let fourth = start_server(&installation, ("us-2", "us"), 5)?;
    installation.process("server", "ap")?.kill()?;
    let mut far = start_server(&installation, ("far-1", "far"), 4)?;
    wait_for_voters(&installation, &["eu-1", "far-1", "us-1", "us-2"])?;
    eventually("leadership of the new server", || {
        installation.hanse("server leader-preference far")?;
        ensure!(installation.leader(0)? == "far", "another server leads");
        Ok(())
    })?;
    installation.hanse("start ap")?;
    eventually("the lagging member", || {
        let ap = &servers(&installation)?[0];
        ensure!(ap["status"]["groups"][0]["leader"] == "far-1", "{ap}");
        let keys = fs::read_to_string(installation.region_dir("ap").join("server/member-keys.json"))?;
        ensure!(keys.contains("far-1"), "{keys}");
        Ok(())
    })?;
    installation.hanse("server leader-preference --clear")?;
    installation.hanse("server remove far-1 --yes")?;
    eventually("the exit of the removed server", || far.exit_log())?;
    check_forged_servers_are_denied(&installation).await?;
    check_forged_agent_is_rejected(&installation)?;
    drop(fourth);
    installation.finish()
}
