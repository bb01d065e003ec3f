//! Access to the user's kubeconfig files. They are located and locked as kubectl does it, and replaced atomically.

use super::edit::{self, Changes, Section};
use super::merge::keep_user_settings;
use hanse_base::clock::SharedClock;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use serde_json::Value;
use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::OpenOptions;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Maximum time to wait for another writer's lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_POLL: Duration = Duration::from_millis(50);

/// The kubeconfig files in use, in order of precedence. There is at least one.
#[derive(Clone, Debug)]
pub(crate) struct KubeconfigStore {
    paths: Vec<PathBuf>,
    clock: SharedClockDebug,
}

/// Wrapper that implements `Debug` for the clock.
#[derive(Clone)]
struct SharedClockDebug(SharedClock);

impl std::fmt::Debug for SharedClockDebug {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Clock")
    }
}

impl KubeconfigStore {
    /// Uses `explicit` if set, otherwise the files in `$KUBECONFIG`, otherwise `~/.kube/config`.
    pub(crate) fn find(explicit: Option<&Path>, clock: &SharedClock) -> Result<Self> {
        let clock = SharedClockDebug(clock.clone());
        if let Some(path) = explicit {
            return Ok(Self {
                paths: vec![path.to_owned()],
                clock,
            });
        }

        let listed = std::env::var_os("KUBECONFIG").unwrap_or_default();
        let mut paths = distinct_paths(&listed);
        if paths.is_empty() {
            let home = std::env::home_dir().filter(|home| home.is_absolute()).ok_or_else(|| {
                Error::failed("neither KUBECONFIG nor HOME is set").with_hint("specify the file with --kubeconfig FILE")
            })?;
            paths.push(home.join(".kube/config"));
        }
        Ok(Self { paths, clock })
    }

    /// Returns the file that receives new entries. As with kubectl, it is the first that exists, or else the last.
    pub(crate) fn primary_path(&self) -> &Path {
        &self.paths[self.primary_index()]
    }

    fn primary_index(&self) -> usize {
        let first_existing = self.paths.iter().position(|path| path.is_file());
        first_existing.unwrap_or(self.paths.len().saturating_sub(1))
    }

    /// Loads and merges the files as kubectl does: the first file that defines an entry wins.
    pub(crate) fn load(&self) -> Result<Value> {
        let mut merged = serde_json::Map::new();
        for path in &self.paths {
            let Value::Object(config) = Self::read(path)? else {
                continue;
            };

            for section in Section::ALL {
                let Some(Value::Array(items)) = config.get(section.key()) else {
                    continue;
                };
                let list = merged.entry(section.key()).or_insert_with(|| Value::Array(Vec::new()));
                if let Value::Array(list) = list {
                    for item in items {
                        if !list.iter().any(|known| known.get("name") == item.get("name")) {
                            list.push(item.clone());
                        }
                    }
                }
            }

            if let Some(current) = edit::current(&Value::Object(config.clone())) {
                merged.entry("current-context").or_insert_with(|| Value::from(current));
            }
        }
        Ok(Value::Object(merged))
    }

    fn read(path: &Path) -> Result<Value> {
        edit::parse(&files::read(path)?.unwrap_or_default()).map_err(|reason| Self::invalid_file(path, reason))
    }

    fn invalid_file(path: &Path, reason: impl std::fmt::Display) -> Error {
        Error::failed(format!("kubeconfig {}: {reason}", path.display()))
            .with_hint("the file was not modified; fix it, or use another file with --kubeconfig FILE")
    }

    /// Applies the changes that `plan` returns, each to the file that contains the entry. All files stay locked from
    /// the read to the write.
    pub(crate) async fn change(&self, plan: impl Fn(&Value) -> Changes) -> Result<Changes> {
        let primary = self.primary_index();

        // Lock in sorted order, as kubectl does, so that two writers with different lists cannot deadlock.
        let mut lockable: Vec<&PathBuf> = self.paths.iter().filter(|path| path.is_file()).collect();
        lockable.push(&self.paths[primary]);
        lockable.sort_by_key(|path| path.as_os_str());
        lockable.dedup();

        let mut locks = Vec::new();
        for path in lockable {
            if path.exists() && !path.is_file() {
                return Err(Self::invalid_file(path, "it is not a regular file"));
            }
            locks.push(self.lock(path).await?);
        }

        let config = self.load()?;
        let changes = keep_user_settings(&config, plan(&config));
        if changes.is_empty() {
            return Ok(changes);
        }

        let mut texts = Vec::new();
        let mut configs = Vec::new();
        for path in &self.paths {
            let text = files::read(path)?.unwrap_or_default();
            configs.push(edit::parse(&text).map_err(|reason| Self::invalid_file(path, reason))?);
            texts.push(text);
        }

        // Edit every file before the first write, so that one that cannot be edited leaves all of them unchanged.
        let parts = distribute(&Vec::from_iter(&configs), primary, &changes);
        let mut writes = Vec::new();
        for ((path, text), part) in self.paths.iter().zip(&texts).zip(parts) {
            if !part.is_empty() {
                let edited = edit::apply(text, &part).map_err(|reason| Self::invalid_file(path, reason))?;
                writes.push((path, edited));
            }
        }

        for (path, text) in writes {
            files::write(&link_target(path), text.as_bytes(), files::PRIVATE)?;
        }
        drop(locks);
        Ok(changes)
    }

    /// Takes the lock that client-go uses: a `.lock` file next to the kubeconfig, created exclusively.
    async fn lock(&self, path: &Path) -> Result<LockGuard> {
        if let Some(dir) = path.parent().filter(|d| !d.as_os_str().is_empty()) {
            files::create_dir(dir)?;
        }

        let mut name = path.file_name().unwrap_or_default().to_os_string();
        name.push(".lock");
        let lock = path.with_file_name(name);

        let clock = &self.clock.0;
        let deadline = clock.mono() + LOCK_TIMEOUT;
        loop {
            match OpenOptions::new().create_new(true).write(true).open(&lock) {
                Ok(_) => return Ok(LockGuard(lock)),
                Err(error) if error.kind() == ErrorKind::AlreadyExists && clock.mono() < deadline => {
                    clock.sleep(LOCK_POLL).await;
                }
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                    let message = format!("kubeconfig {} is locked by {}", path.display(), lock.display());
                    return Err(Error::new(ErrorClass::Conflict, message).with_hint(
                        "another program is writing to it or has crashed; if none is running, remove the lock \
                             file",
                    ));
                }
                Err(error) => return Err(Error::io("create", &lock, &error)),
            }
        }
    }
}

/// Returns the file that `path` refers to, even if it does not exist yet, so that a write preserves a symlink.
fn link_target(path: &Path) -> PathBuf {
    std::fs::canonicalize(path)
        .or_else(|_| std::fs::read_link(path).map(|target| path.with_file_name("").join(target)))
        .unwrap_or_else(|_| path.to_owned())
}

/// Splits a value of `$KUBECONFIG` into paths. Each file is returned once, because it cannot be locked twice.
fn distinct_paths(list: &OsStr) -> Vec<PathBuf> {
    let mut seen = HashSet::new();
    std::env::split_paths(list)
        .filter(|path| !path.as_os_str().is_empty())
        .filter(|path| {
            let resolved = std::fs::canonicalize(path).or_else(|_| std::path::absolute(path));
            seen.insert(resolved.unwrap_or_else(|_| path.clone()))
        })
        .collect()
}

/// Splits `changes` by file. Each change goes to the file that has the entry, or else to the `primary` file.
fn distribute(configs: &[&Value], primary: usize, changes: &Changes) -> Vec<Changes> {
    let mut parts = vec![Changes::default(); configs.len()];
    for (section, name, content) in &changes.set {
        let owner = configs
            .iter()
            .position(|c| edit::entry(c, *section, name).is_some())
            .unwrap_or(primary);
        parts[owner].set.push((*section, name.clone(), content.clone()));
    }

    for (section, name) in &changes.remove {
        for (config, part) in configs.iter().zip(&mut parts) {
            if edit::names(config, *section).contains(name) {
                part.remove.push((*section, name.clone()));
            }
        }
    }

    if let Some(current) = &changes.current {
        // As with kubectl, the current context is set in the primary file, and unset in the file that sets it.
        let setter = configs.iter().position(|c| edit::current(c).is_some());
        let owner = setter.filter(|_| current.is_empty()).unwrap_or(primary);
        parts[owner].current = Some(current.clone());
    }
    parts
}

/// Guard that removes the lock file when dropped.
struct LockGuard(PathBuf);

impl Drop for LockGuard {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_file(&self.0) {
            eprintln!("warning: cannot remove the lock {}: {error}", self.0.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::{SystemClock, testing::ManualClock};
    use serde_json::json;
    use std::os::unix::fs::PermissionsExt as _;
    use std::sync::Arc;

    fn store(paths: Vec<PathBuf>) -> KubeconfigStore {
        KubeconfigStore {
            paths,
            clock: SharedClockDebug(SystemClock::shared()),
        }
    }

    fn token(name: &str) -> Changes {
        Changes {
            set: vec![(Section::Users, name.into(), json!({"token": "t"}))],
            ..Default::default()
        }
    }

    #[tokio::test]
    async fn new_file_is_private_and_lock_is_released() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("deep/config");
        store(vec![path.clone()]).change(|_| token("u")).await.unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(std::fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);
    }

    #[tokio::test]
    async fn entry_is_replaced_in_the_file_that_has_it() {
        let dir = tempfile::tempdir().unwrap();
        let a = dir.path().join("a");
        let b = dir.path().join("b");
        std::fs::write(&a, "apiVersion: v1\nkind: Config\n").unwrap();
        std::fs::write(
            &b,
            "kind: Config\napiVersion: v1\nusers:\n- name: u\n  user: {}\ncurrent-context: x\n",
        )
        .unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&b, &link).unwrap();
        let mut changes = token("u");
        changes.current = Some("y".into());
        store(vec![a.clone(), link.clone()])
            .change(|_| changes.clone())
            .await
            .unwrap();
        let primary = std::fs::read_to_string(&a).unwrap();
        assert!(!primary.contains("token") && primary.contains("current-context: \"y\""));
        let text = std::fs::read_to_string(&b).unwrap();
        assert!(
            text.contains("token: t") && text.contains("current-context: x"),
            "{text}"
        );
        assert!(std::fs::symlink_metadata(&link).unwrap().is_symlink());
    }

    #[tokio::test]
    async fn dangling_link_is_followed_and_a_device_is_never_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink("target", &link).unwrap();
        let null = PathBuf::from("/dev/null");
        store(vec![null.clone(), link]).change(|_| token("u")).await.unwrap();
        assert!(dir.path().join("target").is_file());
        let error = store(vec![null]).change(|_| Changes::default()).await.unwrap_err();
        assert!(error.to_string().contains("not a regular file"), "{error}");
    }

    #[tokio::test]
    async fn stale_lock_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config");
        std::fs::write(dir.path().join("config.lock"), "").unwrap();
        let clock = ManualClock::default();
        let store = KubeconfigStore {
            paths: vec![path],
            clock: SharedClockDebug(Arc::new(clock.clone())),
        };
        let change = store.change(|_| token("u"));
        let advance = async {
            loop {
                clock.advance(LOCK_TIMEOUT);
                tokio::task::yield_now().await;
            }
        };
        let error = tokio::select! { r = change => r.unwrap_err(), () = advance => unreachable!() };
        assert!(error.to_string().contains("config.lock") && error.hint().unwrap().contains("remove"));
        assert!(
            dir.path().join("config.lock").exists(),
            "another process's lock must not be removed"
        );
    }

    #[tokio::test]
    async fn concurrent_writers_lose_no_updates() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config");
        let writers = (0..8).map(|i| {
            let store = store(vec![path.clone()]);
            async move { store.change(|_| token(&format!("u{i}"))).await }
        });
        for outcome in futures::future::join_all(writers).await {
            outcome.unwrap();
        }
        let config = edit::parse(&std::fs::read_to_string(&path).unwrap()).unwrap();
        assert_eq!(edit::names(&config, Section::Users).len(), 8);
    }

    #[tokio::test]
    async fn file_that_is_listed_twice_is_locked_once() {
        let dir = tempfile::tempdir().unwrap();
        let a = dir.path().join("a");
        let b = dir.path().join("b");
        let list = std::env::join_paths([&a, &b, &a, &dir.path().join("./b")]).unwrap();
        let paths = distinct_paths(&list);
        assert_eq!(paths, [a, b]);
        store(paths).change(|_| token("u")).await.unwrap();
    }
}
