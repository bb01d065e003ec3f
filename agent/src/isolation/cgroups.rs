//! Memory, CPU and process limits, with cgroup v2 or v1 (cgroups(7)). Cgroups are created only below the agent's own.

use super::kill_if;
use crate::config::IsolationConfig;
use crate::error::AgentError;
use crate::files::{self, file_error};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

/// Prefix of the names of all cgroups that an agent creates.
const PREFIX: &str = "hanse-";
/// Cgroup of the agent itself under cgroup v2, where a cgroup with limited children cannot contain processes.
const AGENT_CGROUP: &str = "hanse-agent";
/// Controllers that the limits need.
const CONTROLLERS: [&str; 3] = ["memory", "cpu", "pids"];
/// Period over which the CPU limit is enforced, in microseconds. This is the kernel's default.
const CPU_PERIOD_MICROS: u64 = 100_000;
/// File that lists the processes of a cgroup.
const PROCS: &str = "cgroup.procs";

/// A cgroup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Cgroup {
    /// A directory in the hierarchy of each of [`CONTROLLERS`].
    V1([PathBuf; 3]),
    /// A directory in the unified hierarchy.
    V2(PathBuf),
}

impl Cgroup {
    /// Returns the cgroup below which tenants get theirs. Checks that it works by creating the child `probe`.
    pub(super) fn open_parent(probe: &str, limits: &IsolationConfig) -> Result<Self, AgentError> {
        let parent = match Self::of_process("self")? {
            Self::V2(own) => Self::V2(enable_controllers(&own, std::process::id())?),
            own @ Self::V1(_) => own,
        };

        let probe = parent.child(probe);
        let created = probe.create(limits);
        created.and(probe.remove())?;
        Ok(parent)
    }

    /// Returns the cgroup of the process with the entry `name` in `/proc`.
    pub(super) fn of_process(name: &str) -> Result<Self, AgentError> {
        let cgroups = read(&Path::new("/proc").join(name).join("cgroup"))?;
        let mounts = read(Path::new("/proc/self/mountinfo"))?;
        Self::find_own(&cgroups, &mounts).ok_or(AgentError::NoCgroups("no cgroup file system is mounted"))
    }

    /// Checks that systemd has the controllers that it is to delegate to an agent.
    pub(super) fn check_delegation() -> Result<(), AgentError> {
        match Self::of_process("1")? {
            Self::V1(_) => Ok(()),
            Self::V2(own) => check_controllers(own.parent().filter(|_| own.ends_with("init.scope")).unwrap_or(&own)),
        }
    }

    /// Returns the cgroup of a process, from the contents of its `cgroup` and `mountinfo` files (proc(5)).
    fn find_own(cgroups: &str, mounts: &str) -> Option<Self> {
        // The unified hierarchy has an empty list of controllers.
        let dir = |file_system: &str, controller: &str| {
            let has = |list: &str| list.split(',').any(|name| name == controller);
            let path = cgroups.lines().find_map(|line| {
                let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
                has(controllers).then_some(Path::new(path))
            })?;

            mounts.lines().find_map(|line| {
                let (mount, source) = line.split_once(" - ")?;
                let mut mount = mount.split(' ');
                let mut source = source.split(' ');
                let root = mount.nth(3)?;
                let mount_point = mount.next()?;

                let matches = source.next()? == file_system && (controller.is_empty() || has(source.nth(1)?));
                let relative = path.strip_prefix(root).ok()?;
                let is_inside = relative.components().all(|part| matches!(part, Component::Normal(_)));
                (matches && is_inside).then(|| Path::new(mount_point).join(relative))
            })
        };

        match CONTROLLERS.map(|controller| dir("cgroup", controller)) {
            [Some(memory), Some(cpu), Some(pids)] => Some(Self::V1([memory, cpu, pids])),
            _ => dir("cgroup2", "").map(Self::V2),
        }
    }

    /// Returns the child `name`, without creating it.
    pub(super) fn child(&self, name: &str) -> Self {
        let child = |dir: &PathBuf| dir.join(format!("{PREFIX}{name}"));
        match self {
            Self::V1(dirs) => Self::V1(dirs.each_ref().map(child)),
            Self::V2(dir) => Self::V2(child(dir)),
        }
    }

    fn dirs(&self) -> &[PathBuf] {
        match self {
            Self::V1(dirs) => dirs,
            Self::V2(dir) => std::slice::from_ref(dir),
        }
    }

    /// Creates the cgroup with `limits` and notes it in the file `record`. Returns the cgroup to use.
    ///
    /// A restarted agent may be in another cgroup than its predecessor. A tenant then stays in the recorded cgroup
    /// while it has processes there, because their memory would not move with them.
    pub(super) fn ensure(self, record: &Path, limits: &IsolationConfig) -> Result<Self, AgentError> {
        let cgroup = match load(record)? {
            Some(recorded) if recorded == self || !recorded.members()?.is_empty() => recorded,
            recorded => {
                recorded.as_ref().map_or(Ok(()), Self::remove)?;
                let text = serde_json::to_vec(&self).map_err(|error| file_error("encode", record)(error.into()))?;
                files::write_atomic(record, &text)?;
                self
            }
        };
        cgroup.create(limits)?;
        Ok(cgroup)
    }

    fn create(&self, limits: &IsolationConfig) -> Result<(), AgentError> {
        for dir in self.dirs() {
            create_dir(dir)?;
        }

        let bytes = u64::from(limits.memory_mib) << 20;
        let quota = u64::from(limits.cpu_millis) * CPU_PERIOD_MICROS / 1000;
        let (swap, pids) = match self {
            Self::V2(dir) => {
                write(&dir.join("memory.max"), bytes)?;
                write(&dir.join("cpu.max"), format!("{quota} {CPU_PERIOD_MICROS}"))?;
                (dir.join("memory.swap.max"), dir)
            }
            Self::V1([memory, cpu, pids]) => {
                match write(&memory.join("memory.limit_in_bytes"), bytes) {
                    // The tenant uses more than its new limit. Under cgroup v2, the kernel kills processes itself.
                    Err(error) if is_errno(&error, Errno::BUSY) => return self.kill_members().and(Err(error)),
                    written => written?,
                }
                match write(&cpu.join("cpu.cfs_quota_us"), quota) {
                    // The agent's own cgroup has a lower limit, which also applies here.
                    Err(error) if is_errno(&error, Errno::INVAL) => {}
                    written => written?,
                }
                (memory.join("memory.swappiness"), pids)
            }
        };

        // Without this, a tenant at its memory limit would go on to fill the host's swap space.
        if swap.exists() {
            write(&swap, 0)?;
        }
        write(&pids.join("pids.max"), limits.max_tasks)
    }

    /// Moves process `pid`, with all of its threads, into the cgroup.
    pub(super) fn add(&self, pid: i32) -> Result<(), AgentError> {
        self.dirs()
            .iter()
            .try_for_each(|dir| match write(&dir.join(PROCS), pid) {
                Err(error) if is_errno(&error, Errno::SRCH) => Ok(()),
                written => written,
            })
    }

    /// Returns how many processes in the cgroup the kernel has killed for lack of memory, or 0 if that is unknown.
    pub(super) fn oom_kills(&self) -> u64 {
        let path = match self {
            Self::V1([memory, ..]) => memory.join("memory.oom_control"),
            Self::V2(dir) => dir.join("memory.events"),
        };
        let text = read(&path).unwrap_or_default();
        let count = text
            .lines()
            .find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok());
        count.unwrap_or(0)
    }

    fn members(&self) -> Result<BTreeSet<i32>, AgentError> {
        let mut members = BTreeSet::new();
        for dir in self.dirs() {
            let text = files::read_optional(&dir.join(PROCS))?.unwrap_or_default();
            let text = String::from_utf8_lossy(&text);
            members.extend(text.lines().filter_map(|pid| pid.parse::<i32>().ok()));
        }
        Ok(members)
    }

    fn kill_members(&self) -> Result<(), AgentError> {
        let is_member = |pid| self.members().is_ok_and(|members| members.contains(&pid));
        let mut members = self.members()?.into_iter();
        members.try_for_each(|pid| kill_if(pid, || is_member(pid)))
    }

    /// Kills the cgroup's processes and removes it. Returns [`AgentError::ProcessesRemain`] until they have exited.
    fn remove(&self) -> Result<(), AgentError> {
        self.kill_members()?;
        self.dirs().iter().try_for_each(|dir| match fs::remove_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Err(AgentError::ProcessesRemain {
                owner: format!("cgroup {}", dir.display()),
            }),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(file_error("remove", dir)(error)),
            _removed => Ok(()),
        })
    }
}

/// Removes the cgroup that the file `record` names, if there is one.
pub(super) fn remove_recorded(record: &Path) -> Result<(), AgentError> {
    load(record)?.as_ref().map_or(Ok(()), Cgroup::remove)?;
    files::remove_file(record)
}

fn load(record: &Path) -> Result<Option<Cgroup>, AgentError> {
    let Some(bytes) = files::read_optional(record)? else {
        return Ok(None);
    };

    let corrupt = |reason: String| AgentError::Corrupt {
        path: record.to_owned(),
        reason,
        consequence: "the tenant gets a new cgroup",
    };
    let cgroup: Cgroup = serde_json::from_slice(&bytes).map_err(|error| corrupt(error.to_string()))?;

    let name = |dir: &PathBuf| dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
    if !cgroup.dirs().iter().all(|dir| name(dir).starts_with(PREFIX)) {
        return Err(corrupt("it names a cgroup that no agent created".into()));
    }
    Ok(Some(cgroup))
}

/// Enables the controllers for the children of the cgroup v2 subtree that is delegated to process `pid`, whose cgroup
/// is `own`. Returns the root of that subtree.
fn enable_controllers(own: &Path, pid: u32) -> Result<PathBuf, AgentError> {
    let parent = own.parent().filter(|_| own.ends_with(AGENT_CGROUP)).unwrap_or(own);
    check_controllers(parent)?;

    // Only the root of the hierarchy, which has no `cgroup.type`, may have both processes and limited children.
    if parent.join("cgroup.type").exists() {
        if read(&parent.join(PROCS))?.lines().any(|other| other != pid.to_string()) {
            return Err(AgentError::NoCgroups(
                "the agent shares its cgroup with other processes",
            ));
        }
        create_dir(&parent.join(AGENT_CGROUP))?;
        write(&parent.join(AGENT_CGROUP).join(PROCS), pid)?;
    }

    let enable = CONTROLLERS.map(|name| format!("+{name}")).join(" ");
    write(&parent.join("cgroup.subtree_control"), enable)?;
    Ok(parent.to_owned())
}

/// Checks that the cgroup v2 in `dir` has all of [`CONTROLLERS`].
fn check_controllers(dir: &Path) -> Result<(), AgentError> {
    let available = read(&dir.join("cgroup.controllers"))?;
    let is_available = |name: &str| available.split_whitespace().any(|found| found == name);
    if CONTROLLERS.into_iter().all(is_available) {
        return Ok(());
    }
    Err(AgentError::NoCgroups(
        "the memory, cpu and pids controllers are not all enabled",
    ))
}

fn read(path: &Path) -> Result<String, AgentError> {
    let bytes = fs::read(path).map_err(file_error("read", path))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn write(path: &Path, value: impl ToString) -> Result<(), AgentError> {
    fs::write(path, value.to_string()).map_err(file_error("write", path))
}

fn create_dir(dir: &Path) -> Result<(), AgentError> {
    match fs::create_dir(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(file_error("create", dir)(error)),
        _created => Ok(()),
    }
}

fn is_errno(error: &AgentError, errno: Errno) -> bool {
    matches!(error, AgentError::File { source, .. } if source.raw_os_error() == Some(errno.raw_os_error()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const V1_MOUNTS: &str = "32 2 254:0 / / rw - ext4 /dev/vda rw\n\
        36 35 0:32 / /c/cpuset rw shared:1 - cgroup cgroup rw,cpuset\n\
        37 35 0:33 / /c/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
        40 35 0:36 /docker/a /c/memory rw - cgroup cgroup rw,memory\n\
        44 35 0:40 / /c/pids rw - cgroup cgroup rw,pids\n\
        46 35 0:42 / /c/unified rw - cgroup2 cgroup2 rw\n";
    const V2_MOUNTS: &str = "30 23 0:26 / /c rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";

    #[test]
    fn own_cgroup_is_found_in_either_version() {
        let v1 = "8:pids:/\n4:memory:/docker/a/b\n3:cpuset:/x\n1:cpu,cpuacct:/y\n0::/z\n";
        let expected = Cgroup::V1(["/c/memory/b".into(), "/c/cpu/y".into(), "/c/pids".into()]);
        assert_eq!(Cgroup::find_own(v1, V1_MOUNTS), Some(expected));
        let expected = Cgroup::V2("/c/system.slice/a.service".into());
        assert_eq!(
            Cgroup::find_own("0::/system.slice/a.service\n", V2_MOUNTS),
            Some(expected)
        );
        assert_eq!(Cgroup::find_own("0::/../outside\n", V2_MOUNTS), None);
        assert_eq!(Cgroup::find_own("0::/\n", ""), None);
    }

    #[test]
    fn v2_needs_a_subtree_of_its_own_and_sets_all_limits() {
        let root = tempfile::tempdir().unwrap();
        let own = root.path();
        let text = |name: &str| read(&own.join(name)).unwrap();
        write(&own.join("cgroup.type"), "domain\n").unwrap();
        for (controllers, procs) in [("cpuset memory pids\n", "7\n"), ("cpu memory pids\n", "7\n8\n")] {
            write(&own.join("cgroup.controllers"), controllers).unwrap();
            write(&own.join(PROCS), procs).unwrap();
            assert!(matches!(enable_controllers(own, 7), Err(AgentError::NoCgroups(_))));
            assert!(!own.join(AGENT_CGROUP).exists());
        }
        write(&own.join(PROCS), "7\n").unwrap();
        assert_eq!(enable_controllers(own, 7).unwrap(), own);
        assert_eq!(text("hanse-agent/cgroup.procs"), "7");
        assert_eq!(text("cgroup.subtree_control"), "+memory +cpu +pids");
        assert_eq!(enable_controllers(&own.join(AGENT_CGROUP), 7).unwrap(), own);
        let cgroup = Cgroup::V2(own.to_owned()).child("t");
        let cgroup = cgroup.ensure(&own.join("record"), &IsolationConfig::default()).unwrap();
        assert_eq!(
            ["memory.max", "cpu.max", "pids.max"].map(|name| text(&format!("hanse-t/{name}"))),
            ["4294967296", "400000 100000", "4096"]
        );
        write(
            &own.join("hanse-t/memory.events"),
            "oom 5\noom_kill 2\noom_group_kill 0\n",
        )
        .unwrap();
        assert_eq!(cgroup.oom_kills(), 2);
        // A tenant with processes stays where it is when the agent moves.
        cgroup.add(9).unwrap();
        let moved = Cgroup::V2(own.join("elsewhere")).child("t");
        assert_eq!(
            moved.ensure(&own.join("record"), &IsolationConfig::default()).unwrap(),
            cgroup
        );
    }
}
