//! Storage on the servers and in a directory, hostile storage settings and services, and snapshots. The tests with a
//! real S3 server are in `e2e_snapshots`.

mod built_in;
pub(crate) mod conformance;
mod namespace_restore;
pub(crate) mod snapshots;

use anyhow::{Result, ensure};
use conformance::{add_backup, assert_fails, content, deps, for_project, prune};
use hanse_e2e::Installation;
use hanse_e2e::s3::S3Server;
use hanse_storage::backups::{Catalog, Contents};
use hanse_storage::{Credentials, Storage, backups};
use http::StatusCode;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

fn directory(path: &Path) -> Storage {
    Storage::for_installation(path.to_str().unwrap(), &Credentials::default(), deps(1)).unwrap()
}

/// Makes `storage` in the installation's home its storage, so that a test finds each new file in one place.
pub(crate) fn use_directory(installation: &Installation) -> Result<()> {
    let path = installation.home().join("storage").display().to_string();
    installation.hanse(&["storage", "set", &path]).map(drop)
}

/// Runs on a directory, unless the environment names a bucket (docs/TESTING.md).
#[tokio::test]
async fn storage_conforms() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let url = std::env::var("HANSE_TEST_STORAGE_URL").unwrap_or_else(|_| dir.path().display().to_string());
    let credentials = match std::env::var_os("HANSE_TEST_STORAGE_CREDENTIALS_FILE") {
        Some(path) => Credentials::parse(&fs::read_to_string(path)?)?,
        None => Credentials::default(),
    };
    // The suite deletes what it finds in `backups`, so it must never run on an installation's prefix.
    let (base, query) = url.split_at(url.find('?').unwrap_or(url.len()));
    let url = format!("{}/test-{}{query}", base.trim_end_matches('/'), deps(1).rng.uuid());
    conformance::run(&url, &credentials).await
}

#[tokio::test]
async fn files_are_private_and_encrypted_and_every_change_is_detected() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let storage = directory(&dir.path().join("new"));
    let file = storage.put("a/file", content(200_000)).await?;
    for path in ["new", "new/a", "new/a/file"] {
        assert_eq!(fs::metadata(dir.path().join(path))?.permissions().mode() & 0o077, 0);
    }
    let path = dir.path().join("new/a/file");
    let original = fs::read(&path)?;
    assert_eq!(hanse_crypto::pki::sha256_hex(&original), file.sha256);
    ensure!(original.starts_with(b"age-encryption.org/v1\n") && !String::from_utf8_lossy(&original).contains("secret"));
    for offset in [0, 40, 100, 1000, 100_000, original.len() - 1] {
        let mut modified = original.clone();
        modified[offset] ^= 1;
        fs::write(&path, modified)?;
        assert_fails(conformance::read(&storage, &file).await.map(drop), "modified");
        fs::write(&path, &original[..offset])?;
        assert_fails(storage.verify(&file).await, "truncated");
    }
    Ok(())
}

#[tokio::test]
async fn old_backup_cannot_pose_as_a_newer_one() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let storage = directory(dir.path());
    let folder = dir.path().join("backups");
    let old = add_backup(&storage, 0, Contents::default()).await?.name;
    let new = "20300101T000000Z-0";
    fs::copy(folder.join(format!("{old}.age")), folder.join(format!("{new}.age")))?;
    let manifest = fs::read_to_string(folder.join(format!("{old}.json")))?;
    for (forged, expected) in [
        (manifest.replace(&old, new), "was modified"),
        (manifest, "another file"),
    ] {
        fs::write(folder.join(format!("{new}.json")), forged)?;
        assert_fails(backups::get(&storage, new).await.map(drop), expected);
        ensure!(Catalog::read(&storage).await?.backups()[1].problem.is_some());
    }
    Ok(())
}

#[tokio::test]
async fn backup_of_an_older_build_is_refused_and_never_deleted() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let storage = directory(dir.path());
    let old = add_backup(&storage, 1, Contents::default()).await?.name;
    let path = dir.path().join(format!("backups/{old}.json"));
    let mut manifest: serde_json::Map<_, _> = serde_json::from_slice(&fs::read(&path)?)?;
    manifest.remove("format");
    fs::write(&path, serde_json::to_vec(&manifest)?)?;

    for number in 2..=6 {
        add_backup(&storage, number, Contents::default()).await?;
    }
    prune(&storage, 6).await?;

    assert_fails(backups::get(&storage, &old).await.map(drop), "an older build");
    ensure!(path.with_extension("age").exists());
    Ok(())
}

#[tokio::test]
async fn incomplete_or_damaged_backup_replaces_nothing() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let storage = directory(dir.path());
    let mut all = Vec::new();

    // The tenant moves to another store group after day 2, and its last backup here is then damaged.
    for number in 1..=6 {
        let tenants = Vec::from_iter((number <= 2).then(|| "moved".to_owned()));
        let contents = Contents {
            tenants,
            ..Contents::default()
        };
        all.push(add_backup(&storage, number, contents).await?);
    }
    fs::write(dir.path().join(format!("backups/{}.age", all[1].name)), "")?;
    all.drain(1..=2);
    assert_eq!(prune(&storage, 6).await?, all);

    for number in 7..=10 {
        let contents = Contents {
            missing: vec!["default/bank".to_owned()],
            ..Contents::default()
        };
        all.push(add_backup(&storage, number, contents).await?);
    }
    assert_eq!(prune(&storage, 10).await?, all);
    Ok(())
}

#[tokio::test]
async fn retention_keeps_the_newest_file_of_the_unbound_tenants() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let storage = directory(dir.path());
    let unbound = Contents {
        missing: vec!["default/bank".to_owned()],
        unbound_only: true,
        ..Contents::default()
    };

    let mut all = Vec::new();
    for number in 1..=4 {
        all.push(add_backup(&storage, number, unbound.clone()).await?);
        all.push(add_backup(&storage, number, Contents::default()).await?);
    }
    ensure!(all[6].unbound_only);
    assert_eq!(prune(&storage, 4).await?, all[3..]);
    Ok(())
}

#[tokio::test]
async fn backup_is_kept_if_the_one_that_would_replace_it_was_modified() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let storage = directory(dir.path());
    let mut all = Vec::new();
    for number in 1..=4 {
        all.push(add_backup(&storage, number, Contents::default()).await?);
    }

    // The period of two days would begin with this one.
    let path = dir.path().join(format!("backups/{}.age", all[1].name));
    let mut content = fs::read(&path)?;
    *content.last_mut().unwrap() ^= 1;
    fs::write(&path, content)?;
    assert_eq!(prune(&storage, 4).await?, all);

    all[1].problem = Some("found earlier".to_owned());
    let mut catalog = Catalog::read(&storage).await?;
    catalog.recheck(&all).await?;
    ensure!(catalog.backups()[1].problem.is_some());

    // The newest one that can be read to its end is found too.
    fs::copy(&path, dir.path().join(format!("backups/{}.age", all[3].name)))?;
    assert_eq!(catalog.verify_latest().await?.as_ref(), Some(&all[2]));
    Ok(())
}

#[test]
fn project_storage_cannot_use_the_servers_files_identity_or_network() {
    let keys = S3Server::credentials();
    let azure = "https://a.blob.core.windows.net/c";
    for (url, secret, expected) in [
        ("/tmp", keys.as_str(), "must have the form"),
        ("file:///tmp", &keys, "must have the form"),
        ("s3://b?endpoint=http://169.254.169.254", &keys, "not allowed"),
        ("s3://b?endpoint=https://0x7f.1", &keys, "not allowed"),
        ("s3://b", "", "lack the key"),
        (
            "s3://b",
            "AWS_WEB_IDENTITY_TOKEN_FILE=/token\nAWS_ROLE_ARN=a",
            "lack the key",
        ),
        ("s3://b", "AWS_ACCESS_KEY_ID=a\0b", "ASCII"),
        ("gs://b", "GOOGLE_APPLICATION_CREDENTIALS=/key", "JSON key"),
        (
            "gs://b",
            r#"GOOGLE_SERVICE_ACCOUNT_KEY={"credential_source":{"file":"/key"}}"#,
            "JSON key",
        ),
        (
            "gs://b",
            r#"GOOGLE_SERVICE_ACCOUNT_KEY={"private_key":"","private_key_id":"","client_email":"","disable_oauth":true}"#,
            "malformed",
        ),
        (
            azure,
            "AZURE_USE_AZURE_CLI=true\nAZURE_CLIENT_ID=a",
            "need AZURE_STORAGE_KEY",
        ),
        (azure, "AZURE_CLIENT_SECRET=a\nAZURE_TENANT_ID=../b", "UUID"),
    ] {
        assert_fails(for_project(url, secret, None), expected);
    }
}

#[tokio::test]
async fn hostile_service_cannot_redirect_flood_or_leak() -> Result<()> {
    let respond = |uri: http::Uri, _body: bytes::Bytes| async move {
        let (status, body) = match uri.path() {
            "/b/redirect" => (StatusCode::TEMPORARY_REDIRECT, String::new()),
            "/b/flood" => (StatusCode::OK, "x".repeat(9 << 20)),
            "/b/quota" => (StatusCode::FORBIDDEN, "<Code>QuotaExceeded</Code>".into()),
            "/b/leak" => (StatusCode::FORBIDDEN, "<Code>internal data</Code>".into()),
            _ => (StatusCode::OK, String::new()),
        };
        (status, [("location", "/b/fine"), ("etag", "1")], body)
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let keys = S3Server::credentials();
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(respond)).into_future());
    let storage = for_project(&format!("s3://b?endpoint=http://{address}"), &keys, Some(address))?;
    let file = storage.put("fine", content(1)).await?;
    assert_fails(storage.verify(&file).await, "unexpected response");
    for (path, expected) in [
        ("redirect", "HTTP 307"),
        ("flood", "larger than"),
        ("quota", "is full"),
        ("leak", "(HTTP 403)"),
    ] {
        assert_fails(storage.put(path, content(1)).await, expected);
    }

    // A name passes the early check, and is rejected when it is resolved.
    let elsewhere = ([127, 0, 0, 2], address.port()).into();
    let by_name = for_project(
        &format!("s3://b?endpoint=http://localhost:{}", address.port()),
        &keys,
        Some(elsewhere),
    )?;
    assert_fails(by_name.put("fine", content(1)).await, "not allowed");
    Ok(())
}
