//! Backups of earlier builds, which every later release must restore.

use super::content;
use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::joining_server::JoiningServer;
use hanse_e2e::{Installation, REGIONS};
use hanse_testkit::blocking::eventually;
use hanse_testkit::repo_path;
use std::fs;
use std::path::Path;

const FIXTURES: &str = "e2e/fixtures/backups";
const ARCHIVE: &str = "backup.tar.gz";

/// Archives the backup of a filled installation in `dir`, with its snapshot and the keys that do not expire.
pub fn pack(site: &Installation, dir: &Path) -> Result<()> {
    let files = "saved h/regions/*/server/storage h/pki/seal.key h/pki/admin.key h/pki/admin.sha256";
    site.run(&format!("tar -czf {:?} {files}", dir.join(ARCHIVE))).map(drop)
}

/// Saves the backup of a filled installation as a fixture in the repository.
pub fn save(site: &Installation) -> Result<()> {
    let commit = std::env::var("HANSE_PREVIOUS_COMMIT")?;
    let dir = repo_path(FIXTURES).join(&commit);
    ensure!(!dir.exists(), "{commit} has a fixture already");
    fs::create_dir_all(&dir)?;
    pack(site, &dir)?;
    let date = site.run("date --utc +%F")?;
    let version = content::run(site, "inside work version | sed -n 's/^Server Version: //p'")?;
    let readme = format!(
        "# Backup of commit {commit}\n\n\
         A build of that commit took this backup on {}. Its tenant clusters need Kubernetes {}.\n\
         The keys in the archive belong to a test installation, and protect nothing.\n\n\
         Do not change it. See [Backup fixtures](../../../../docs/TESTING.md#backup-fixtures).\n",
        date.trim(),
        version.trim(),
    );
    Ok(fs::write(dir.join("README.md"), readme)?)
}

/// Restores a fixture into an installation that has its own addresses, CA and server keys. The agents enrol again.
pub fn restore(fixture: &Path) -> Result<()> {
    let site = Installation::up()?;
    site.hanse("down")?;
    site.run("rm -rf h/regions/*/{server,agent} kubeconfig login.toml")?;
    site.run("for region in h/regions/*; do mkdir -m 700 $region/agent; done")?;
    site.run(&format!("tar --no-same-owner -xzf {:?}", fixture.join(ARCHIVE)))?;

    // The kit has the fixture's seal key, beside the CA and the server of this installation.
    site.export_kit("--config h/regions/eu/server.toml --offline")?;
    let mut flags = "--backup-file saved/all.backup --dir h/regions/eu".to_owned();
    for region in REGIONS {
        let storage = site.region_dir(region).join("server/storage");
        if storage.exists() {
            fs::rename(storage, site.scratch_path(&format!("old-{region}")))?;
            flags = format!("{flags} --storage old-{region}");
        }
        site.erase_server(region)?;
    }
    site.hanse(&Installation::restore_line(&flags))?;
    site.hanse("start eu")?;

    let ca = site.ca_file();
    site.hanse(&[
        "login",
        &site.url(),
        "--ca-file",
        &ca,
        "--access-key-file",
        "h/pki/admin.key",
    ])?;
    for (subnet, region) in (1..).zip(REGIONS).skip(1) {
        let mut server = JoiningServer::new(&site, &format!("{region}-1"), subnet, region);
        server.dir = site.region_dir(region);
        let token = server.token(&site, region)?;
        eventually("the join", || server.join(&site, &token))?;
        site.hanse(&["start", region])?;
    }

    site.start("")?;
    content::wait_for(&site, "hanse connect shop/work")?;
    content::check(&site)?;
    site.finish()
}

/// Restores the fixture of every baseline so far.
pub fn restore_released() -> Result<()> {
    let root = repo_path(FIXTURES);
    let baseline = std::env::var("HANSE_PREVIOUS_COMMIT")?;
    ensure!(
        root.join(&baseline).exists(),
        "{FIXTURES} has no fixture of {baseline}; run the suite with HANSE_WRITE_FIXTURE=1"
    );

    for fixture in fs::read_dir(root)? {
        let path = fixture?.path();
        restore(&path).with_context(|| format!("restore {}", path.display()))?;
    }
    Ok(())
}
