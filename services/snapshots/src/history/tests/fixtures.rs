//! Reads the backups, snapshots and archived changes that earlier builds have written, without starting a server. The
//! suite `upgrade` saves and restores them (docs/TESTING.md#backup-fixtures).

use crate::Contents;
use crate::files::Files;
use crate::testing::{context, files_in};
use hanse_api::fleet::internal::TenantStore;
use hanse_api::services::Snapshot;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::{Timestamp, kinds, stored};
use hanse_controller::secret_cipher::SecretCipher;
use hanse_controller::{StepCtx, tenant_pki};
use hanse_crypto::seal::Sealer;
use hanse_state::backup::BackupReader;
use hanse_state::backup::format::BackupEntry;
use hanse_state::keys::split_object_key;
use hanse_state::objects::{ObjectKey, Op};
use hanse_state::pb::KeyValue;
use hanse_state::{KeySpace, sealed};
use hanse_testkit::{Run as _, repo_path};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

const NAMESPACE: &str = "p-shop";

/// The rows of a tenant cluster by their key, with its Secrets in clear text.
struct Rows(BTreeMap<String, String>);

impl Rows {
    fn has_config_map(&self, name: &str) -> bool {
        self.0.contains_key(&format!("/registry/configmaps/default/{name}"))
    }

    fn check_filled(&self) {
        assert!(self.has_config_map("backed-up"));
        // The value follows its key in the protobuf of a Secret.
        assert!(self.0["/registry/secrets/default/backed-up"].contains("key\x12\x06secret"));
    }
}

/// An unpacked fixture. `ctx` has the objects of its backup.
struct Fixture {
    ctx: StepCtx,
    files: Files,
    dir: TempDir,
}

impl Fixture {
    async fn open(archive: &Path) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let script = "tar --no-same-owner -xzf \"$0\" && mkdir storage && cp -r h/regions/*/server/storage/. storage";
        let mut unpack = Command::new("sh");
        unpack
            .args(["-c", script])
            .arg(archive)
            .current_dir(&dir)
            .run()
            .unwrap();

        let seal_key = fs::read(dir.path().join("h/pki/seal.key")).unwrap();
        let ctx = StepCtx {
            sealer: Sealer::from_key(&seal_key.try_into().unwrap()).unwrap(),
            ..context()
        };
        let files = files_in(&dir.path().join("storage"), &ctx);

        let fixture = Self { ctx, files, dir };
        for row in fixture.backed_up(&KeySpace::Registry) {
            fixture.load_object(&row).await;
        }
        fixture
    }

    /// Returns the rows of a key space in the backup, which is verified to its end.
    fn backed_up(&self, wanted: &KeySpace) -> Vec<KeyValue> {
        let file = File::open(self.dir.path().join("saved/all.backup")).unwrap();
        let mut reader = BackupReader::new(file).unwrap();
        let mut is_inside = false;
        let mut all = Vec::new();
        while let Some(entry) = reader.next_entry().unwrap() {
            match entry {
                BackupEntry::Space(space, _) => is_inside = space == *wanted,
                BackupEntry::Rows(rows) if is_inside => all.extend(rows.keys),
                BackupEntry::Group(_) | BackupEntry::Rows(_) | BackupEntry::SpaceEnd(_) => {}
            }
        }
        all
    }

    /// Checks that a row of the registry is a decodable object of a known kind, and stores it if it is the project's.
    async fn load_object(&self, row: &KeyValue) {
        let key = row.key.escape_ascii();
        let mut matches = kinds::ALL
            .iter()
            .filter_map(|kind| Some((kind, split_object_key(kind, &row.key)?)));
        let (kind, (namespace, name)) = matches.next().unwrap_or_else(|| panic!("{key} is of no kind"));

        let plain = match row.value.strip_prefix(sealed::MAGIC) {
            Some(sealed) => self.ctx.sealer.open(sealed, &row.key).unwrap().to_vec(),
            None => row.value.to_vec(),
        };
        let object = stored::parse(kind, &plain).unwrap_or_else(|error| panic!("{key}: {error}"));

        if namespace == NAMESPACE {
            let create = Op::put(ObjectKey::new(kind, namespace, name), &object, None).unwrap();
            self.ctx.objects.commit(vec![create]).await.unwrap();
        }
    }

    fn saved_time(&self, name: &str) -> Timestamp {
        let text = fs::read_to_string(self.dir.path().join("saved").join(name)).unwrap();
        serde_json::from_value(Value::from(text.trim())).unwrap()
    }

    /// Returns the rows of a tenant cluster in the backup, decrypted with the keys that the backup has for it.
    async fn read_backup(&self, name: &str) -> Rows {
        let tenants = self.ctx.objects.api::<VirtualClusterInstance>().within(NAMESPACE);
        let uid = tenants.get(name).await.unwrap().object.metadata.uid;
        let stores = self.ctx.objects.api::<TenantStore>().within(NAMESPACE);
        let store = stores
            .select(|store| store.spec.tenant == uid)
            .await
            .unwrap()
            .remove(0)
            .object;
        let pki = tenant_pki::open(&self.ctx.sealer, &uid, &store.spec.sealed_pki).unwrap();

        let rows = self.backed_up(&KeySpace::Tenant(uid.clone()));
        self.decrypt(SecretCipher::new(&pki.encryption).unwrap(), &uid, rows)
    }

    async fn snapshot(&self, is_wanted: impl Fn(&Snapshot) -> bool + Send + Sync) -> Snapshot {
        let snapshots = self.ctx.objects.api::<Snapshot>().within(NAMESPACE);
        snapshots.select(is_wanted).await.unwrap().remove(0).object
    }

    /// Returns the rows of a snapshot or of a time after it, decrypted with the copies of the keys among them.
    async fn read_snapshot(&self, snapshot: &Snapshot, at: Option<Timestamp>) -> Rows {
        let clock = self.ctx.clock.as_ref();
        let contents = Contents::open(&self.files, &self.ctx.objects, clock, snapshot, at).await;
        let mut contents = contents.unwrap();

        let mut rows = Vec::new();
        while let Some(keys) = contents.next_keys().await.unwrap() {
            rows.extend(keys);
        }
        self.decrypt(SecretCipher::default(), &snapshot.spec.tenant_uid, rows)
    }

    fn decrypt(&self, mut cipher: SecretCipher, uid: &str, rows: Vec<KeyValue>) -> Rows {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let plain = rows
            .into_iter()
            .filter_map(|row| cipher.read(&self.ctx.sealer, uid, row).unwrap());
        Rows(plain.map(|row| (text(&row.key), text(&row.value))).collect())
    }
}

#[tokio::test]
async fn backups_snapshots_and_archived_changes_of_earlier_builds_are_readable() {
    let dirs = Vec::from_iter(fs::read_dir(repo_path("e2e/fixtures/backups")).unwrap());
    assert!(!dirs.is_empty());

    for dir in dirs {
        let archive = dir.unwrap().path().join("backup.tar.gz");
        println!("reading {}", archive.display());
        let fixture = Box::pin(Fixture::open(&archive)).await;

        let backed_up = fixture.read_backup("work").await;
        backed_up.check_filled();
        assert!(backed_up.has_config_map("lost"));

        let first = fixture.snapshot(|snapshot| snapshot.name() == "first").await;
        let in_snapshot = fixture.read_snapshot(&first, None).await;
        in_snapshot.check_filled();
        assert!(!in_snapshot.has_config_map("lost"));

        Box::pin(check_history(&fixture)).await;
    }
}

/// Checks the changes that `fill_history` in the suite `upgrade` makes.
async fn check_history(fixture: &Fixture) {
    let earlier = fixture.saved_time("history-earlier");
    let later = fixture.saved_time("history-later");
    let is_chain = |snapshot: &Snapshot| {
        let changes = snapshot.status.changes.as_ref();
        snapshot.spec.tenant == "sleeper" && changes.is_some_and(|changes| changes.covers(later))
    };
    let snapshot = fixture.snapshot(is_chain).await;

    for (at, expected) in [
        (None, None),
        (Some(earlier), Some("earlier")),
        (Some(later), Some("later")),
    ] {
        let rows = fixture.read_snapshot(&snapshot, at).await;
        rows.check_filled();
        for name in ["earlier", "later"] {
            assert_eq!(rows.has_config_map(name), expected == Some(name), "{name} at {at:?}");
        }
    }
}
