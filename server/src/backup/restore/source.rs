//! Finds the scheduled backup from which an installation is restored.

use super::copies::Copies;
use crate::backup::storage::{BUILT_IN_DIR, directory, offline_deps};
use crate::error::ServerError;
use crate::kit::Kit;
use futures::TryStreamExt as _;
use hanse_api::fleet::storage::ExternalStorage;
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_storage::backups::{self, Backup, Catalog};
use hanse_storage::{Storage, StorageError};
use std::fs::File;
use std::io::Write as _;
use std::path::Path;

/// The explanation and the remedy if a kit lacks a key.
pub(super) const WRONG_KIT: &str = "it belongs to another installation, or was exported before that key was added or \
                                    after it was deleted. Use a kit from the time of the backup";
/// How to name the built-in storage.
const NAME_THE_STORAGE: &str = "pass --storage with the directory data/storage of a lost server, or a copy of it";

/// The places in which a restore looks for backups and snapshots.
#[derive(Debug)]
pub struct Sources {
    /// The buckets and shared directories.
    external: Vec<Storage>,
    /// The directories of lost servers.
    built_in: Vec<Storage>,
}

/// A backup that has been read to its end.
#[derive(Debug)]
pub struct ScheduledBackup {
    /// Its name.
    pub name: String,
    storage: Storage,
}

/// The backups in one storage, oldest first.
struct Listing {
    url: String,
    backups: Result<Vec<Backup>, StorageError>,
}

impl Sources {
    /// Opens the storages that the user has `named`, what `data_dir` already has, and the installation's storage in
    /// `kit`, unless a named bucket replaces it.
    ///
    /// # Errors
    ///
    /// Returns an error if a URL or its credentials are malformed.
    pub fn open(
        kit: &Kit,
        named: &[ExternalStorage],
        data_dir: &Path,
        clock: &SharedClock,
    ) -> Result<Self, ServerError> {
        let (mut built_in, mut external): (Vec<_>, Vec<_>) =
            named.iter().cloned().partition(ExternalStorage::is_directory);
        if external.is_empty() {
            external.extend(kit.storage.external.get("").cloned());
        }

        // The servers read a shared directory where it is.
        let is_shared = |url: &str| {
            kit.storage
                .external
                .values()
                .any(|set| Path::new(&set.url) == Path::new(url))
        };
        built_in.retain(|storage| !is_shared(&storage.url));

        let own = data_dir.join(BUILT_IN_DIR);
        if own.is_dir() {
            built_in.insert(0, directory(&own)?);
        }

        let deps = offline_deps(&kit.keyring, clock)?;
        let open = |all: &[ExternalStorage]| {
            let opened = all.iter().map(|storage| Storage::open(storage, deps.clone()));
            let opened: Result<Vec<Storage>, StorageError> = opened.collect();
            opened.map_err(|error| ServerError::component("opening the storage", error))
        };
        Ok(Self {
            external: open(&external)?,
            built_in: open(&built_in)?,
        })
    }

    /// Returns the backup with this `name`, or else the newest complete one.
    ///
    /// # Errors
    ///
    /// Returns an error if that backup is missing or cannot be read. It names the best one that can.
    pub async fn find(&self, name: Option<&str>) -> Result<ScheduledBackup, ServerError> {
        let storages = Vec::from_iter(self.external.iter().chain(&self.built_in));
        let mut listings = Vec::new();
        for storage in &storages {
            listings.push(Listing {
                url: storage.url().to_owned(),
                backups: Box::pin(list_verified(storage, name)).await,
            });
        }

        let (index, backup) = choose(&listings, name).map_err(ServerError::Restore)?;
        Ok(ScheduledBackup {
            name: backup.name.clone(),
            storage: storages[index].clone(),
        })
    }

    /// Returns the files in the directories of the lost servers.
    pub(super) async fn built_in_files(&self) -> Result<Copies, StorageError> {
        Copies::list(&self.built_in).await
    }
}

impl ScheduledBackup {
    /// Returns the directory or the bucket that has it.
    pub fn url(&self) -> &str {
        self.storage.url()
    }

    /// Writes its plain content to `path`.
    pub(super) async fn download(&self, path: &Path) -> Result<(), BoxError> {
        let mut content = Box::pin(backups::get(&self.storage, &self.name)).await?;
        let mut file = File::create(path)?;
        while let Some(chunk) = content.try_next().await? {
            file.write_all(&chunk)?;
        }
        Ok(())
    }
}

/// Lists the backups in `storage`, after reading the one with `name` to its end, or else the newest complete one.
async fn list_verified(storage: &Storage, name: Option<&str>) -> Result<Vec<Backup>, StorageError> {
    let mut catalog = Catalog::read(storage).await?;
    match name {
        Some(name) => catalog.verify(name).await?,
        None => drop(catalog.verify_latest().await?),
    }
    Ok(catalog.backups())
}

/// Returns the backup to restore, with the index of its listing.
///
/// It never takes the place of a newer one by itself, because that one may only need another copy or another kit.
fn choose<'a>(listings: &'a [Listing], name: Option<&str>) -> Result<(usize, &'a Backup), String> {
    let mut all = Vec::new();
    for (index, listing) in listings.iter().enumerate() {
        all.extend(listing.backups.iter().flatten().map(|backup| (index, backup)));
    }
    all.sort_by_key(|(_, backup)| backup.time);

    let readable = || all.iter().copied().filter(|(_, backup)| backup.problem.is_none());
    let complete = readable().rfind(|(_, backup)| backup.is_complete());
    let chosen = match name {
        Some(name) => readable().find(|(_, backup)| backup.name == name),
        None => complete,
    };

    let is_in_the_way = |backup: &Backup| match name {
        Some(name) => backup.name == name,
        None => chosen.is_none_or(|(_, chosen)| backup.time > chosen.time),
    };
    let mut candidates = all.iter().rev().filter(|(_, backup)| is_in_the_way(backup));
    let unreadable = candidates.find_map(|(_, backup)| unreadable_backup(backup));
    let obstacle = unreadable.or_else(|| listings.iter().find_map(unreadable_storage));

    let problem = match (chosen, name, obstacle) {
        (Some(chosen), Some(_), _) | (Some(chosen), None, None) => return Ok(chosen),
        (_, _, Some(obstacle)) => obstacle,
        (None, Some(name), None) => format!("there is no backup {name}"),
        (None, None, None) if all.is_empty() => format!("no backup was found: {NAME_THE_STORAGE}"),
        (None, None, None) => "no backup is complete".to_owned(),
    };

    Err(match complete.or_else(|| readable().next_back()) {
        Some((_, other)) => format!(
            "{problem}. To restore the backup of {} instead, add --backup {}",
            other.time, other.name
        ),
        None => problem,
    })
}

fn unreadable_backup(backup: &Backup) -> Option<String> {
    let Backup { name, problem, .. } = backup;
    let problem = problem.as_ref()?;
    if *problem == StorageError::WrongKey.to_string() {
        return Some(format!(
            "the recovery kit lacks the key of the backup {name}: {WRONG_KIT}"
        ));
    }
    Some(format!("the backup {name} cannot be read: {problem}"))
}

fn unreadable_storage(listing: &Listing) -> Option<String> {
    let error = listing.backups.as_ref().err()?;
    Some(format!("{} cannot be read: {error}", listing.url))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Timestamp;

    /// Describes a storage. Each backup is named after its time, and has a suffix if it is damaged (`d`), needs another
    /// key (`k`) or is incomplete (`i`). The storage `down` does not respond.
    fn listing(text: &str) -> Listing {
        let backup = |word: &str| {
            let (name, state) = word.split_at(1);
            Backup {
                name: name.to_owned(),
                time: Timestamp::from_millis(name.parse().unwrap()),
                size_bytes: 1,
                problem: match state {
                    "d" => Some("damaged".to_owned()),
                    "k" => Some(StorageError::WrongKey.to_string()),
                    _ => None,
                },
                missing: Vec::from_iter((state == "i").then(|| "shop/web".to_owned())),
                unbound_only: false,
            }
        };

        let backups = match text {
            "down" => Err(StorageError::Unreachable("refused".to_owned())),
            _ => Ok(text.split_whitespace().map(backup).collect()),
        };
        Listing {
            url: text.to_owned(),
            backups,
        }
    }

    #[test]
    fn newest_complete_backup_is_chosen_and_an_older_one_only_on_request() {
        let cases: [(&[&str], Option<&str>, &[&str]); 13] = [
            (&["1 2", "1 3"], None, &["3 from 1"]),
            (&["1d 2 3i"], None, &["2 from 0"]),
            (&["1 2d", "2"], None, &["2 from 1"]),
            (&["1 2d"], None, &["backup 2 cannot be read", "--backup 1"]),
            (&["1 2k"], None, &["kit lacks the key", "--backup 1"]),
            (&["1k 2k"], None, &["another installation"]),
            (&["down", "1"], None, &["down cannot be read", "--backup 1"]),
            (&["1i"], None, &["no backup is complete", "--backup 1"]),
            (&[""], None, &["pass --storage"]),
            (&["down", "1 2d"], Some("1"), &["1 from 1"]),
            (&["1i"], Some("1"), &["1 from 0"]),
            (&["1 2d"], Some("2"), &["backup 2 cannot be read"]),
            (&["1"], Some("7"), &["there is no backup 7", "--backup 1"]),
        ];

        for (storages, name, expected) in cases {
            let listings = Vec::from_iter(storages.iter().copied().map(listing));
            let outcome = match choose(&listings, name) {
                Ok((index, backup)) => format!("{} from {index}", backup.name),
                Err(message) => message,
            };
            let is_as_expected = expected.iter().all(|part| outcome.contains(part));
            assert!(is_as_expected, "{storages:?}, {name:?}: {outcome}");
        }
    }
}
