//! The sandbox of a job: one run of a program that handles customers' input, such as helm or OpenTofu.

use super::{check_read_only, enforce, run_restricted, system_calls};
use landlock::{
    ABI, Access as _, AccessFs, AccessNet, CompatLevel, Compatible as _, Ruleset, RulesetAttr as _,
    RulesetCreatedAttr as _, Scope, path_beneath_rules,
};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};
use std::io;
use std::path::{Path, PathBuf};
use tokio::process::{Child, Command};

/// Newest Landlock version whose rights are denied. An older kernel denies those that it knows.
const LANDLOCK_ABI: ABI = ABI::V9;
/// What every job may read: programs, libraries, public CAs, and the settings for names and time. The rest of `/etc`,
/// `/usr/local` and `/proc` can hold keys.
const SYSTEM_PATHS: &str = "
    /bin /sbin /lib /lib64 /usr/bin /usr/sbin /usr/lib /usr/lib64 /usr/libexec /usr/share
    /usr/local/bin /usr/local/sbin /usr/local/lib /usr/local/libexec /usr/local/share /etc/ld.so.cache
    /etc/ssl/certs /etc/ssl/cert.pem /etc/ssl/openssl.cnf /etc/ca-certificates /var/lib/ca-certificates
    /etc/pki/ca-trust /etc/pki/tls/certs /etc/pki/tls/openssl.cnf /etc/crypto-policies /etc/ssh/ssh_known_hosts
    /etc/resolv.conf /etc/hosts /etc/host.conf /etc/gai.conf /etc/nsswitch.conf /etc/services /etc/protocols
    /etc/passwd /etc/group /etc/localtime /etc/os-release /proc/cpuinfo /proc/meminfo
    /dev/zero /dev/random /dev/urandom";

/// What a job may use, in addition to its program and the system's public files. A missing path grants nothing.
#[derive(Clone, Debug, Default)]
pub struct JobAccess {
    /// Files and directories that it may read and execute.
    pub read: Vec<PathBuf>,
    /// Files and directories that it may also change.
    pub write: Vec<PathBuf>,
    /// TCP ports that it may connect to, at any address.
    pub ports: Vec<u16>,
    /// Allows what plugins and scripts need: Unix and UDP sockets, signals, and changing the attributes of files.
    pub runs_plugins: bool,
    /// Writable memory that each of its processes may allocate, in bytes. One allocation may have an eighth of it.
    pub memory_bytes: Option<u64>,
}

impl JobAccess {
    /// Returns a path that the job may read and that contains `private` or is a part of it.
    pub fn overlap(&self, private: &Path) -> Option<&Path> {
        let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_missing| path.to_owned());
        let private = resolve(private);
        self.readable().find(|path| {
            let path = resolve(path);
            private.starts_with(&path) || path.starts_with(&private)
        })
    }

    fn readable(&self) -> impl Iterator<Item = &Path> {
        let own = self.read.iter().chain(&self.write).map(PathBuf::as_path);
        own.chain(SYSTEM_PATHS.split_whitespace().map(Path::new))
    }

    /// Restricts the calling thread. Landlock also keeps it from tracing or inspecting any process outside the job.
    fn confine(&self, program: &Path) -> io::Result<()> {
        let read = AccessFs::from_read(LANDLOCK_ABI);
        let all = AccessFs::from_all(LANDLOCK_ABI);
        let writable = self.write.iter().map(PathBuf::as_path).chain([Path::new("/dev/null")]);
        let rules = Ruleset::default()
            .handle_access(all)
            .and_then(|rules| rules.handle_access(AccessNet::ConnectTcp))
            .and_then(|rules| rules.scope(Scope::from_all(LANDLOCK_ABI)))
            .and_then(Ruleset::create)
            .and_then(|rules| rules.add_rules(path_beneath_rules(self.readable().chain([program]), read)))
            .and_then(|rules| rules.add_rules(path_beneath_rules(writable, all)));
        enforce(rules.map_err(io::Error::other)?, &self.ports)
    }
}

/// The sandbox that this host can give to jobs. It is detected once, and any later failure keeps the job from starting,
/// so a job never runs with less isolation than was reported.
#[derive(Clone, Debug)]
pub struct JobSandbox {
    landlock: Result<(), String>,
    seccomp: Result<(), String>,
}

impl JobSandbox {
    /// Finds out what the kernel supports.
    pub fn detect() -> Self {
        let seccomp = run_restricted(false, &[], || system_calls::restrict(false));
        Self {
            landlock: check_read_only().map_err(|error| error.to_string()),
            seccomp: seccomp.map_err(|error| format!("seccomp filters are unavailable: {error}")),
        }
    }

    /// Checks that a job with this value of [`JobAccess::runs_plugins`] cannot get at the keys of this process.
    ///
    /// # Errors
    ///
    /// Returns what the host lacks.
    pub fn check(&self, runs_plugins: bool) -> io::Result<()> {
        (self.landlock.clone().and(self.seccomp.clone())).map_err(io::Error::other)?;
        let strict = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
        // systemd and container runtimes obey user ID 0 on their sockets, even without capabilities.
        if runs_plugins && rustix::process::geteuid().is_root() && strict.handle_access(AccessFs::ResolveUnix).is_err()
        {
            return Err(io::Error::other(
                "this kernel cannot keep root from the host's Unix sockets; run as another user",
            ));
        }
        Ok(())
    }

    /// Starts `command`, whose program is an absolute path, with only `access`, without capabilities, and with no
    /// descriptors but its standard streams. The caller clears the environment.
    ///
    /// # Errors
    ///
    /// Returns an error if a restriction cannot be applied, or the program cannot be started.
    pub fn spawn(&self, command: &mut Command, access: &JobAccess) -> io::Result<Child> {
        // Rust sets this flag on its own descriptors, but not on those of C libraries or of the parent process.
        close_fds::set_fds_cloexec_threadsafe(3, &[]);

        let async_runtime = tokio::runtime::Handle::current();
        // `RLIMIT_DATA` lets one mapping of any size pass if it replaces a reservation, as all of Go's heap does.
        let max_mapping = access.memory_bytes.map(|bytes| bytes / 8);
        let child = run_restricted(false, &[], || {
            if self.landlock.is_ok() {
                access.confine(Path::new(command.as_std().get_program()))?;
            }
            // With `no_new_privs`, not even root gets them back from `exec`.
            let none = CapabilitySets {
                effective: CapabilitySet::empty(),
                permitted: CapabilitySet::empty(),
                inheritable: CapabilitySet::empty(),
            };
            set_capabilities(None, none)?;
            if self.seccomp.is_ok() {
                system_calls::restrict(access.runs_plugins)?;
                if let Some(max_mapping) = max_mapping {
                    system_calls::limit_mappings(max_mapping)?;
                }
            }

            let _entered = async_runtime.enter();
            command.spawn()
        })?;

        let pid = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        let maximum = access.memory_bytes.zip(max_mapping).map(|(all, last)| all - last);
        if pid.is_some() && maximum.is_some() {
            prlimit(
                pid,
                Resource::Data,
                Rlimit {
                    current: maximum,
                    maximum,
                },
            )?;
        }
        Ok(child)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd as _;

    #[tokio::test]
    async fn job_reaches_only_its_own_files() {
        let sandbox = JobSandbox::detect();
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("job");
        let key = root.path().join("key");
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(&key, "secret").unwrap();
        let inherited = rustix::io::dup(std::fs::File::open(&key).unwrap()).unwrap();
        let access = JobAccess {
            write: vec![dir.clone()],
            ..JobAccess::default()
        };
        let shell = |script: &str| {
            let mut command = Command::new("/bin/bash");
            command.args(["-c", script]).current_dir(&dir).env_clear();
            command.stdout(std::process::Stdio::null());
            command
        };
        for (script, is_allowed) in [
            (format!("cat <&{}", inherited.as_raw_fd()).as_str(), false),
            ("echo a > own && cat own", true),
            ("cat ../key", false),
            ("ls ..", false),
            ("echo a > ../other", false),
            ("ln ../key link && rm link", false),
            ("chmod 600 own", true),
            ("chmod +x ../key && test -x ../key && chmod -x ../key", false),
            ("cat /proc/$PPID/environ", false),
            ("cat /proc/$PPID/cmdline", false),
            ("kill -0 $PPID", false),
            ("echo a > /dev/udp/127.0.0.1/9", false),
        ] {
            assert!(shell(script).status().await.unwrap().success(), "{script}");
            let status = sandbox.spawn(&mut shell(script), &access).unwrap().wait().await;
            if is_allowed || sandbox.check(false).is_ok() {
                assert_eq!(status.unwrap().success(), is_allowed, "{script}");
            }
        }
    }
}
