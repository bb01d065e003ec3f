//! Locates the Kubernetes binaries. The search order for the default version is the configuration, `HANSE_KUBE_TOOLS`,
//! the user's cache, and `PATH`. An agent that finds none runs only the versions that it downloads.
//! A location without kwok gets the one from Hanse's package, because distributions of Kubernetes do not include it.

use crate::error::AgentError;
use hanse_api::tenants::kubernetes_version::MAX_VERSIONS;
use hanse_api::tenants::version_catalog::CONTROL_PLANE_FILES;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

/// Binary that simulates nodes.
const KWOK: &str = "kwok";
/// Stage files that kwok requires.
const STAGES: [&str; 5] = [
    "node-initialize.yaml",
    "node-heartbeat-with-lease.yaml",
    "pod-ready.yaml",
    "pod-complete.yaml",
    "pod-delete.yaml",
];
/// Special value that selects `PATH` instead of a directory.
pub const PATH_KEYWORD: &str = "PATH";

/// Paths of the Kubernetes binaries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KubeTools {
    /// kube-apiserver.
    pub apiserver: PathBuf,
    /// kube-controller-manager.
    pub controller_manager: PathBuf,
    /// kube-scheduler.
    pub scheduler: PathBuf,
    /// kwok and its stages, if they are installed.
    pub kwok: Option<Kwok>,
}

impl KubeTools {
    /// Returns the paths of the programs that are downloaded to `dir`.
    pub(crate) fn downloaded(dir: &Path) -> Self {
        let [apiserver, controller_manager, scheduler] = CONTROL_PLANE_FILES.map(|name| dir.join(name));
        Self {
            apiserver,
            controller_manager,
            scheduler,
            kwok: None,
        }
    }

    /// Returns the programs that every tenant needs.
    pub(crate) fn programs(&self) -> [&Path; 3] {
        [&self.apiserver, &self.controller_manager, &self.scheduler]
    }
}

/// Paths of the kwok node simulator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kwok {
    /// The kwok binary.
    pub program: PathBuf,
    /// Stage files, each passed by its own `--config`.
    pub stages: Vec<PathBuf>,
}

/// Locations to search for the binaries.
#[derive(Clone, Debug, Default)]
pub struct ToolSearch {
    /// Directory from the configuration.
    pub configured: Option<PathBuf>,
    /// `HANSE_KUBE_TOOLS`.
    pub env: Option<PathBuf>,
    /// `XDG_CACHE_HOME`, or `~/.cache`.
    pub cache: Option<PathBuf>,
    /// `PATH`.
    pub path: Vec<PathBuf>,
    /// The running program. If it is `PREFIX/bin/hanse`, the packaged kwok is in `PREFIX/lib/hanse`.
    pub program: Option<PathBuf>,
}

impl ToolSearch {
    /// Reads the search locations from the process environment.
    pub fn from_env(configured: Option<PathBuf>) -> Self {
        let var = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
        let cache = var("XDG_CACHE_HOME")
            .map(PathBuf::from)
            .or_else(|| var("HOME").map(|h| Path::new(&h).join(".cache")));
        Self {
            configured,
            env: var("HANSE_KUBE_TOOLS").map(PathBuf::from),
            cache,
            path: var("PATH")
                .map(|path| std::env::split_paths(&path).collect())
                .unwrap_or_default(),
            program: std::env::current_exe().ok(),
        }
    }

    /// Returns the binaries from the first location that is set explicitly or exists. There is no fallback if that
    /// location is incomplete.
    ///
    /// # Errors
    ///
    /// Returns [`AgentError::ToolsNotFound`] if a required binary is missing.
    pub fn find(&self) -> Result<KubeTools, AgentError> {
        let mut tools = self.find_in_first_location()?;
        tools.kwok = tools.kwok.or_else(|| {
            let dir = self.program.as_ref()?.parent()?.parent()?.join("lib/hanse");
            find_kwok(dir.join("bin").join(KWOK), &dir.join("kwok-stages"))
        });
        Ok(tools)
    }

    fn find_in_first_location(&self) -> Result<KubeTools, AgentError> {
        match self.configured.as_ref().or(self.env.as_ref()) {
            Some(explicit) if explicit.as_os_str() == OsStr::new(PATH_KEYWORD) => return self.find_on_path(),
            Some(explicit) => return find_in_dir(explicit),
            None => {}
        }
        if let Some(cached) = self.cache.as_ref().map(|cache| cache.join("hanse/kube-tools/current"))
            && cached.is_dir()
        {
            return find_in_dir(&cached);
        }
        self.find_on_path()
    }

    /// Returns the binaries of at most [`MAX_VERSIONS`] versions: the default, those in the `additional` directories,
    /// and, unless a directory is configured, the complete ones in the cache.
    ///
    /// # Errors
    ///
    /// Returns [`AgentError::ToolsNotFound`] if a location that is set explicitly lacks a required binary.
    pub fn find_all(&self, additional: &[PathBuf]) -> Result<Vec<KubeTools>, AgentError> {
        let mut all = match self.find() {
            Err(_not_found) if self.configured.is_none() && self.env.is_none() => Vec::new(),
            found => vec![found?],
        };
        for dir in additional {
            all.push(find_in_dir(dir)?);
        }
        if let Some(cache) = self.cache.as_ref().filter(|_| self.configured.is_none()) {
            let parent = cache.join("hanse/kube-tools");
            let names = crate::files::list_names(&parent).unwrap_or_default();
            let dirs = names.iter().rev().filter(|name| name.starts_with("kubernetes-"));
            for tools in dirs.filter_map(|name| find_in_dir(&parent.join(name)).ok()) {
                if !all.contains(&tools) {
                    all.push(tools);
                }
            }
        }
        all.truncate(MAX_VERSIONS);
        Ok(all)
    }

    fn find_on_path(&self) -> Result<KubeTools, AgentError> {
        let find = |name: &str| self.path.iter().map(|dir| dir.join(name)).find(|file| file.is_file());
        let share = |program: &Path| program.parent().map(|bin| bin.join("../share/hanse/kwok-stages"));
        collect(find, share, "PATH")
    }
}

/// Returns true if `controller_manager` has the feature gate `InTreePluginPortworxUnregister`, or cannot be read.
/// Kubernetes 1.36 removed the gate together with the plugin, and rejects it. The program is searched and not run,
/// because the agent may be root.
pub(crate) fn has_portworx_plugin(controller_manager: &Path) -> bool {
    let Ok(file) = File::open(controller_manager) else {
        return true;
    };
    // Splitting at the only `U` of the name is fast, and needs little memory.
    let mut parts = BufReader::new(file).split(b'U');
    parts.any(|part| part.ok().is_none_or(|part| part.ends_with(b"InTreePluginPortworx")))
}

fn find_in_dir(dir: &Path) -> Result<KubeTools, AgentError> {
    // Resolve symlinks, so that a new build behind the same link changes the path and restarts the processes.
    let real = std::fs::canonicalize(dir).unwrap_or_else(|_missing| dir.to_owned());
    let find = |name: &str| {
        [real.join("bin").join(name), real.join(name)]
            .into_iter()
            .find(|file| file.is_file())
    };
    collect(
        find,
        |_program| Some(real.join("kwok-stages")),
        &dir.display().to_string(),
    )
}

fn find_kwok(program: PathBuf, stages_dir: &Path) -> Option<Kwok> {
    let stages = Vec::from(STAGES.map(|name| stages_dir.join(name)));
    let is_complete = program.is_file() && stages.iter().all(|file| file.is_file());
    is_complete.then_some(Kwok { program, stages })
}

fn collect(
    find: impl Fn(&str) -> Option<PathBuf>,
    stages: impl Fn(&Path) -> Option<PathBuf>,
    searched: &str,
) -> Result<KubeTools, AgentError> {
    let missing: Vec<&str> = CONTROL_PLANE_FILES
        .into_iter()
        .filter(|name| find(name).is_none())
        .collect();
    let [Some(apiserver), Some(controller_manager), Some(scheduler)] = CONTROL_PLANE_FILES.map(&find) else {
        return Err(AgentError::ToolsNotFound {
            missing: missing.join(", "),
            searched: searched.to_owned(),
        });
    };

    let kwok = find(KWOK).and_then(|program| {
        let dir = stages(&program)?;
        find_kwok(program, &dir)
    });
    Ok(KubeTools {
        apiserver,
        controller_manager,
        scheduler,
        kwok,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn create_tools_dir(dir: &Path, bin: &str, with_kwok: bool) {
        let bin = dir.join(bin);
        fs::create_dir_all(&bin).unwrap();
        for name in CONTROL_PLANE_FILES.into_iter().chain(with_kwok.then_some(KWOK)) {
            fs::write(bin.join(name), "").unwrap();
        }
        if with_kwok {
            fs::create_dir_all(dir.join("kwok-stages")).unwrap();
            for name in STAGES {
                fs::write(dir.join("kwok-stages").join(name), "").unwrap();
            }
        }
    }

    #[test]
    fn locations_are_searched_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let path_of = |name: &str| root.join(name);
        create_tools_dir(&path_of("configured"), "", false);
        create_tools_dir(&path_of("env"), "bin", true);
        create_tools_dir(&path_of("cache/hanse/kube-tools/v1"), "bin", true);
        std::os::unix::fs::symlink("v1", path_of("cache/hanse/kube-tools/current")).unwrap();
        create_tools_dir(&path_of("path"), "", false);
        let mut search = ToolSearch {
            configured: Some(path_of("configured")),
            env: Some(path_of("env")),
            cache: Some(path_of("cache")),
            path: vec![path_of("nowhere"), path_of("path")],
            program: None,
        };
        let found = search.find().unwrap();
        assert_eq!(
            (found.apiserver, found.kwok),
            (path_of("configured/kube-apiserver"), None)
        );
        search.configured = None;
        let found = search.find().unwrap();
        assert_eq!(found.apiserver, path_of("env/bin/kube-apiserver"));
        assert_eq!(found.kwok.unwrap().stages.len(), 5);
        search.env = None;
        assert_eq!(
            search.find().unwrap().scheduler,
            path_of("cache/hanse/kube-tools/v1/bin/kube-scheduler")
        );
        search.env = Some("PATH".into());
        assert_eq!(search.find().unwrap().scheduler, path_of("path/kube-scheduler"));
        search.cache = None;
        search.env = None;
        assert_eq!(search.find().unwrap().scheduler, path_of("path/kube-scheduler"));
    }

    #[test]
    fn packaged_kwok_is_used_if_the_location_has_none() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        create_tools_dir(&root.join("usr/lib/hanse"), "bin", true);
        for (with_kwok, expected) in [(false, "usr/lib/hanse/bin/kwok"), (true, "own/bin/kwok")] {
            create_tools_dir(&root.join("own"), "bin", with_kwok);
            let search = ToolSearch {
                env: Some(root.join("own")),
                program: Some(root.join("usr/bin/hanse")),
                ..ToolSearch::default()
            };
            assert_eq!(search.find().unwrap().kwok.unwrap().program, root.join(expected));
        }
    }

    #[test]
    fn further_versions_follow_the_default() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let cache = root.join("hanse/kube-tools");
        for name in ["kubernetes-1.33", "kubernetes-1.34", "kubernetes-1.35", "own"] {
            create_tools_dir(&cache.join(name), "", false);
        }
        fs::remove_file(cache.join("kubernetes-1.35/kube-scheduler")).unwrap();
        std::os::unix::fs::symlink("kubernetes-1.33", cache.join("current")).unwrap();
        let mut search = ToolSearch {
            cache: Some(root),
            ..ToolSearch::default()
        };
        let programs =
            |names: &[&str]| Vec::from_iter(names.iter().map(|name| cache.join(name).join("kube-apiserver")));
        let found = |all: Vec<KubeTools>| Vec::from_iter(all.into_iter().map(|tools| tools.apiserver));
        let all = search.find_all(&[cache.join("own")]).unwrap();
        assert_eq!(found(all), programs(&["kubernetes-1.33", "own", "kubernetes-1.34"]));
        assert!(search.find_all(&[cache.join("kubernetes-1.35")]).is_err());
        search.configured = Some(cache.join("own"));
        assert_eq!(found(search.find_all(&[]).unwrap()), programs(&["own"]));
    }

    #[test]
    fn explicit_location_must_be_complete() {
        assert!(ToolSearch::default().find_all(&[]).unwrap().is_empty());
        let dir = tempfile::tempdir().unwrap();
        create_tools_dir(dir.path(), "bin", false);
        fs::remove_file(dir.path().join("bin/kube-scheduler")).unwrap();
        let search = ToolSearch {
            env: Some(dir.path().to_owned()),
            ..ToolSearch::default()
        };
        let text = search.find_all(&[]).unwrap_err().to_string();
        assert!(text.starts_with("kube-scheduler not found in"), "{text}");
    }

    #[test]
    fn portworx_plugin_is_recognized_by_its_feature_gate() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("kube-controller-manager");
        for (content, expected) in [
            ("Ux InTreePluginPortworxUnregister x", true),
            ("PortworxVolume U", false),
        ] {
            std::fs::write(&program, content).unwrap();
            assert_eq!(has_portworx_plugin(&program), expected, "{content}");
        }
    }
}
