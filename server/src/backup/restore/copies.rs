//! Chooses among the copies that the directories of lost servers have of each file.

use hanse_api::Timestamp;
use hanse_api::services::storage::StoredFile;
use hanse_storage::backups::file_of_manifest;
use hanse_storage::paths::Subject;
use hanse_storage::{Storage, StorageError};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The outcome of reading the backups of a regional store group, from the newest to the first that is intact.
#[derive(Clone, Debug, Default)]
pub struct GroupBackups {
    /// Time of the newest backup that is intact.
    pub newest_intact: Option<Timestamp>,
    /// The newest backup and its problem, if no copy of it is intact.
    pub problem: Option<String>,
}

/// The directories that have each file, by its path within the storage. The first one has the best copy.
#[derive(Debug, Default)]
pub(super) struct Copies(BTreeMap<String, Vec<Storage>>);

impl Copies {
    /// Lists the files in `directories`. Until a file is read, its largest copy is the best, because another one may
    /// have been cut short.
    pub(super) async fn list(directories: &[Storage]) -> Result<Self, StorageError> {
        let mut found = Vec::new();
        for directory in directories {
            for (path, size) in directory.files().await? {
                found.push((size, path, directory));
            }
        }
        found.sort_by_key(|(size, ..)| Reverse(*size));

        let mut copies = Self::default();
        for (_, path, directory) in found {
            copies.0.entry(path).or_default().push(directory.clone());
        }
        Ok(copies)
    }

    /// Returns the sorted paths of the files.
    pub(super) fn paths(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// Forgets the file at `path`.
    pub(super) fn remove(&mut self, path: &str) {
        self.0.remove(path);
    }

    /// Returns the location of the best copy of each file, by its path.
    pub(super) fn into_best(self) -> BTreeMap<String, PathBuf> {
        let located = self.0.into_iter().filter_map(|(path, directories)| {
            let location = Path::new(directories.first()?.url()).join(&path);
            Some((path, location))
        });
        located.collect()
    }

    /// Prefers an intact copy of the `file` of a snapshot, if there is a choice.
    pub(super) async fn check_snapshot(&mut self, file: &StoredFile) {
        if self.has_several(&file.path)
            && let Err(error) = Box::pin(self.find_intact(file)).await
        {
            tracing::warn!(path = file.path, %error, "no copy of a snapshot can be read");
        }
    }

    /// Prefers an intact copy of each backup. Returns what each regional store group can be restored from, by its name.
    pub(super) async fn check_backups(&mut self) -> BTreeMap<String, GroupBackups> {
        let mut groups: BTreeMap<String, GroupBackups> = BTreeMap::new();

        // The name of a backup begins with its time.
        for manifest in self.paths().into_iter().rev() {
            let Some(stem) = manifest.strip_suffix(".json") else {
                continue;
            };

            if let Some(Subject::GroupBackup { group, time, .. }) = Subject::of(&manifest) {
                let found = groups.entry(group.to_owned()).or_default();
                if found.newest_intact.is_none_or(|newest| newest == time) {
                    match Box::pin(self.find_intact_backup(&manifest)).await {
                        Ok(()) => found.newest_intact = Some(time),
                        Err(error) if found.problem.is_none() => {
                            let name = stem.rsplit('/').next().unwrap_or(stem);
                            found.problem = Some(format!("its backup {name} cannot be read: {error}"));
                        }
                        Err(error) => tracing::warn!(manifest, %error, "no copy of a backup can be read"),
                    }
                    continue;
                }
            }

            let has_choice = self.has_several(&manifest) || self.has_several(&format!("{stem}.age"));
            if has_choice && let Err(error) = Box::pin(self.find_intact_backup(&manifest)).await {
                tracing::warn!(manifest, %error, "no copy of a backup can be read");
            }
        }
        groups
    }

    fn has_several(&self, path: &str) -> bool {
        self.0.get(path).is_some_and(|directories| directories.len() > 1)
    }

    /// Makes an intact copy of `manifest` the best one, and then one of its file, which another directory may have.
    async fn find_intact_backup(&mut self, manifest: &str) -> Result<(), StorageError> {
        let directories = self.0.get_mut(manifest).ok_or(StorageError::NotFound)?;
        let mut problem = StorageError::NotFound;
        for (index, directory) in directories.clone().into_iter().enumerate() {
            match file_of_manifest(&directory, manifest).await {
                Ok(file) => {
                    directories.swap(0, index);
                    return self.find_intact(&file).await;
                }
                Err(error) => problem = error,
            }
        }
        Err(problem)
    }

    /// Reads the copies of `file` until one has its checksum, and makes that the best one.
    async fn find_intact(&mut self, file: &StoredFile) -> Result<(), StorageError> {
        let directories = self.0.get_mut(&file.path).ok_or(StorageError::NotFound)?;
        let mut problem = StorageError::NotFound;
        for (index, directory) in directories.clone().into_iter().enumerate() {
            match directory.verify(file).await {
                Ok(()) => {
                    directories.swap(0, index);
                    return Ok(());
                }
                Err(error) => problem = error,
            }
        }
        Err(problem)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::storage::testing::{add_backup, damage, open};
    use std::fs;

    #[tokio::test]
    async fn intact_copy_is_chosen_and_a_backup_without_one_is_named() {
        let cases: [(&[&str], Option<&str>); 3] = [(&["a"], Some("b")), (&["b"], Some("a")), (&["a", "b"], None)];
        for (damaged, intact) in cases {
            let dir = tempfile::tempdir().unwrap();
            let directories = ["a", "b"].map(|name| open(&dir.path().join(name)));
            let series = directories[0].clone().for_store_group("eu");
            let older = add_backup(&series, 1).await;
            let newer = add_backup(&series, 2).await;

            fs::create_dir_all(dir.path().join("b/store-groups/eu")).unwrap();
            for path in directories[0].files().await.unwrap().into_keys() {
                fs::copy(dir.path().join("a").join(&path), dir.path().join("b").join(&path)).unwrap();
            }

            let stem = format!("store-groups/eu/{}", newer.name);
            let files = [format!("{stem}.age"), format!("{stem}.json")];
            for name in damaged {
                damage(&dir.path().join(name).join(&files[0]));
            }
            damage(&dir.path().join("a").join(&files[1]));

            let mut copies = Copies::list(&directories).await.unwrap();
            let found = copies.check_backups().await.remove("eu").unwrap();
            let best = copies.into_best();
            assert_eq!(best[&files[1]], dir.path().join("b").join(&files[1]));

            if let Some(name) = intact {
                assert_eq!(best[&files[0]], dir.path().join(name).join(&files[0]));
                assert_eq!(found.newest_intact, Some(newer.time));
                assert_eq!(found.problem, None);
            } else {
                assert_eq!(found.newest_intact, Some(older.time));
                assert!(found.problem.unwrap().contains(&newer.name));
            }
        }
    }
}
