//! Backups of earlier builds, which every later release must restore.

use super::content;
use anyhow::{Context as _, Result, ensure};
use hanse_crypto::pki::{cert_key_sha256, load_certs};
use hanse_e2e::{Installation, REGIONS};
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
    let commit = std::env::var("HANSE_PREVIOUS_COMMIT").context("set COMMIT in xtask/src/e2e/upgrade.rs")?;
    let dir = repo_path(FIXTURES).join(&commit);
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
    let pki = |file: &str| fs::read_to_string(site.home().join("pki").join(file));
    let replaced_admin = pki("admin.sha256")?;
    site.run("rm -rf h/regions/*/{server,agent} kubeconfig login.toml")?;
    site.run(&format!("tar --no-same-owner -xzf {:?}", fixture.join(ARCHIVE)))?;
    for region in REGIONS {
        let path = site.region_dir(region).join("server.toml");
        let mut config = fs::read_to_string(&path)?.replace(&replaced_admin, &pki("admin.sha256")?);
        // See "Replace a server's key" in docs/guides/certificates.md.
        for (id, member) in (1..).zip(REGIONS) {
            let key = cert_key_sha256(&load_certs(&pki(&format!("{member}-1.pem"))?)?[0])?;
            let section = format!("[[member]]\nid = {id}\n");
            ensure!(config.contains(&section), "{config}");
            config = config.replace(&section, &format!("{section}key_sha256 = \"{key}\"\n"));
        }
        fs::write(&path, config)?;
        site.hanse(&[
            "backup",
            "restore",
            "saved/all.backup",
            "--config",
            &path.display().to_string(),
        ])?;
    }
    site.start("")?;
    content::wait_for(&site, "hanse connect shop/work")?;
    content::check(&site)?;
    site.finish()
}

/// Restores the fixture of every release. There is none before the first one.
pub fn restore_released() -> Result<()> {
    let root = repo_path(FIXTURES);
    if !root.exists() {
        ensure!(
            std::env::var_os("HANSE_PREVIOUS_COMMIT").is_none(),
            "{FIXTURES} has no fixture; run the suite with HANSE_WRITE_FIXTURE=1"
        );
        return Ok(());
    }

    for fixture in fs::read_dir(root)? {
        let path = fixture?.path();
        restore(&path).with_context(|| format!("restore {}", path.display()))?;
    }
    Ok(())
}
