//! The commands of one run, which share a directory, an environment and a time limit.

use super::backend::Backend;
use super::inputs::Inputs;
use super::redact::Redactor;
use super::transcript::{Findings, Transcript};
use super::{module, process};
use crate::deps::ProviderDeps;
use crate::provider::{Operation, ProviderError};
use crate::records;
use crate::tofu::file_error;
use hanse_api::nodes::provider::{GitSource, TerraformTemplate};
use hanse_api::tenants::config::parse_duration;
use hanse_os::sandbox::JobAccess;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::process::Command;

/// Time limit of a run whose module sets none.
const DEFAULT_TIMEOUT: &str = "60m";
/// Prefixes of the variables that a secret must not set, because they move the state or change the output.
const RESERVED_VARIABLES: [&str; 6] = [
    "TF_CLI_ARGS",
    "TF_DATA_DIR",
    "TF_ENCRYPTION",
    "TF_HTTP_",
    "TF_LOG",
    "TF_WORKSPACE",
];
const FIXED_VARIABLES: [(&str, &str); 7] = [
    // The path of a socket has at most 107 bytes, which one below `TMPDIR` could exceed.
    ("PLUGIN_UNIX_SOCKET_DIR", ".terraform"),
    ("TF_IN_AUTOMATION", "1"),
    ("TF_INPUT", "0"),
    // An inline module has no lock file, and would download its plugins for each run.
    ("TF_PLUGIN_CACHE_MAY_BREAK_DEPENDENCY_LOCK_FILE", "true"),
    ("GIT_TERMINAL_PROMPT", "0"),
    ("GIT_CONFIG_NOSYSTEM", "1"),
    // SSH finds the keys of the server's user without `HOME`.
    ("GIT_SSH_COMMAND", "ssh -F none -o BatchMode=yes -o IdentityFile=none"),
];
/// Gives Git the credentials from its environment, so that they appear in no arguments.
const CREDENTIAL_HELPER: &str =
    r#"!f() { printf 'username=%s\npassword=%s\n' "${GIT_USERNAME:-git}" "$GIT_PASSWORD"; }; f"#;

/// Checks that the keys and values from `source` can be environment variables.
pub(super) fn check_credentials(credentials: &BTreeMap<String, String>, source: &str) -> Result<(), ProviderError> {
    for (name, value) in credentials {
        let problem = if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            "is not the name of an environment variable; rename it"
        } else if RESERVED_VARIABLES.iter().any(|prefix| name.starts_with(prefix)) {
            "is reserved; remove it"
        } else if value.contains('\0') {
            "has a binary value; replace it with text"
        } else {
            continue;
        };
        let message = format!("the key {name:?} of {source} {problem}");
        return Err(ProviderError::Invalid(message));
    }
    Ok(())
}

/// One run of a module.
pub(super) struct Run<'a> {
    deps: &'a ProviderDeps,
    operation: &'a Operation,
    /// The private directory of the run.
    dir: &'a Path,
    /// The directory in which commands run.
    module_dir: PathBuf,
    environment: BTreeMap<String, OsString>,
    /// What its commands may use, or `None` if the provider is unconfined.
    access: Option<JobAccess>,
    plugin_cache: PathBuf,
    kubeconfig: Option<serde_json::Value>,
    /// The time limit as it was written, and the monotonic time at which it ends.
    timeout: String,
    deadline: Duration,
    transcript: Transcript,
    /// What the latest command has shown.
    findings: Findings,
}

impl<'a> Run<'a> {
    /// Starts the time limit of a run.
    pub(super) fn new(
        deps: &'a ProviderDeps,
        provider: &str,
        dir: &'a Path,
        inputs: &Inputs,
        backend: &Backend,
        operation: &'a Operation,
    ) -> Result<Self, ProviderError> {
        let timeout = match inputs.module.timeout.as_str() {
            "" => DEFAULT_TIMEOUT,
            timeout => timeout,
        };
        let limit = parse_duration(timeout).ok_or_else(|| {
            ProviderError::Invalid(format!(
                "the module's timeout {timeout:?} is not a duration such as 30m"
            ))
        })?;

        let plugin_cache = deps.tofu.plugin_cache(provider)?;
        let mut access = deps.tofu.isolation.access(provider);
        if let Some(access) = &mut access {
            access.read.push(plugin_cache.clone());
            access.write.push(dir.to_owned());
            access.ports.push(backend.port());
        }

        let mut environment: BTreeMap<String, OsString> = BTreeMap::from([
            ("PATH".to_owned(), deps.tofu.search_path().clone()),
            ("HOME".to_owned(), dir.into()),
            ("TMPDIR".to_owned(), dir.into()),
            ("TF_PLUGIN_CACHE_DIR".to_owned(), plugin_cache.clone().into()),
        ]);
        environment.extend(FIXED_VARIABLES.map(|(name, value)| (name.to_owned(), OsString::from(value))));
        for (name, value) in &deps.credentials {
            environment.insert(name.clone(), value.into());
        }
        environment.extend((backend.variables()).map(|(name, value)| (name.to_owned(), OsString::from(value))));

        let secrets = deps.credentials.values().chain(&inputs.secrets).map(String::as_str);
        let redactor = Redactor::new(secrets.chain([backend.password()]));
        Ok(Self {
            deps,
            operation,
            dir,
            module_dir: dir.join("module"),
            environment,
            access,
            plugin_cache,
            kubeconfig: backend.kubeconfig(),
            timeout: timeout.to_owned(),
            deadline: deps.clock.mono() + limit,
            transcript: Transcript::new(operation.log.clone(), redactor, &inputs.variables),
            findings: Findings::default(),
        })
    }

    pub(super) fn redactor(&self) -> &Redactor {
        &self.transcript.redactor
    }

    /// Writes the module and its variables, and installs its plugins. Returns the module with its exact commit.
    pub(super) async fn initialize(&mut self, inputs: &Inputs) -> Result<TerraformTemplate, ProviderError> {
        fs::create_dir(&self.module_dir).map_err(file_error)?;
        let mut pinned = inputs.module.clone();
        match &inputs.module.git {
            Some(git) => pinned.git = Some(self.check_out(git).await?),
            None => fs::write(self.module_dir.join("main.tf"), &inputs.module.inline).map_err(file_error)?,
        }
        module::complete(&self.module_dir).map_err(file_error)?;

        let mut variables = inputs.variables.clone();
        if let Some(kubeconfig) = &self.kubeconfig {
            let path = self.dir.join("kubeconfig");
            fs::write(&path, records::encode(kubeconfig)?).map_err(file_error)?;
            variables["vcluster"]["kubeConfig"] = path.to_string_lossy().into();
        }
        // OpenTofu does not evaluate the strings of a JSON variable file.
        fs::write(self.variable_file(), records::encode(&variables)?).map_err(file_error)?;

        self.tofu("init", vec!["-no-color".into(), self.variable_argument()])
            .await?;
        Ok(pinned)
    }

    async fn check_out(&mut self, git: &GitSource) -> Result<GitSource, ProviderError> {
        let repository = git.repository.as_str();
        let revision = module::revision(git);
        self.transcript.log(&format!("Fetching {revision} of the module"));

        self.git("init", &["--quiet"]).await?;
        if self.deps.credentials.contains_key("GIT_PASSWORD") {
            self.git("config", &["credential.helper", CREDENTIAL_HELPER]).await?;
        }

        let fetch = ["--quiet", "--depth=1", "--no-tags", "--", repository, revision.as_str()];
        self.git("fetch", &fetch).await?;
        self.git("checkout", &["--quiet", "--detach", "FETCH_HEAD"]).await?;
        self.git("rev-parse", &["HEAD"]).await?;

        self.module_dir = module::directory(&self.module_dir, &git.sub_path)?;
        Ok(GitSource {
            commit: self.findings.last_line.clone(),
            branch: String::new(),
            tag: String::new(),
            ..git.clone()
        })
    }

    /// Plans the module, which changes nothing.
    pub(super) async fn plan(&mut self) -> Result<(), ProviderError> {
        self.plan_with(Vec::new()).await
    }

    /// Plans the power resource at `address`. Fails if that would create a lost machine again, or replace one.
    pub(super) async fn plan_power(&mut self, address: &str) -> Result<(), ProviderError> {
        self.plan_with(vec![format!("-target={address}").into()]).await?;
        self.findings.other_change.take().map_or(Ok(()), |other| {
            Err(ProviderError::Invalid(format!(
                "switching the power would also change {other}; check that the machine still exists"
            )))
        })
    }

    async fn plan_with(&mut self, mut arguments: Vec<OsString>) -> Result<(), ProviderError> {
        let mut out = OsString::from("-out=");
        out.push(self.dir.join("plan"));
        arguments.extend(["-json".into(), self.variable_argument(), out]);
        let result = self.tofu("plan", arguments).await;
        self.explain(result)
    }

    /// Applies the plan.
    pub(super) async fn apply(&mut self) -> Result<(), ProviderError> {
        let result = self
            .tofu("apply", vec!["-json".into(), self.dir.join("plan").into()])
            .await;
        self.explain(result)
    }

    /// Adds to the state what an interrupted apply may have created without saving it: the resources that the module
    /// imports, and its cleanup resource. Applying the whole module would start a machine only to destroy it.
    pub(super) async fn recover(&mut self) -> Result<(), ProviderError> {
        self.transcript
            .log("Looking for resources that are missing from the state");
        self.tofu("plan", vec!["-json".into(), self.variable_argument()])
            .await?;
        let addresses = std::mem::take(&mut self.findings.recoverable);
        if addresses.is_empty() {
            return Ok(());
        }

        let mut arguments = vec!["-json".into(), "-auto-approve".into(), self.variable_argument()];
        for address in addresses {
            arguments.push(format!("-target={address}").into());
        }
        self.tofu("apply", arguments).await
    }

    /// Destroys everything in the state.
    pub(super) async fn destroy(&mut self) -> Result<(), ProviderError> {
        let arguments = vec!["-json".into(), "-auto-approve".into(), self.variable_argument()];
        self.tofu("destroy", arguments).await
    }

    /// Replaces a failure with `NoCapacity` if the latest command has reported that.
    fn explain(&mut self, result: Result<(), ProviderError>) -> Result<(), ProviderError> {
        match (result, self.findings.no_capacity.take()) {
            (Err(ProviderError::Failed(_)), Some(reason)) => Err(ProviderError::NoCapacity(reason)),
            (result, _) => result,
        }
    }

    fn variable_file(&self) -> PathBuf {
        self.dir.join("variables.tfvars.json")
    }

    fn variable_argument(&self) -> OsString {
        let mut argument = OsString::from("-var-file=");
        argument.push(self.variable_file());
        argument
    }

    async fn tofu(&mut self, subcommand: &str, arguments: Vec<OsString>) -> Result<(), ProviderError> {
        let mut command = Command::new(self.deps.tofu.program()?);
        command.arg(subcommand).args(arguments);
        let result = self.execute(&format!("tofu {subcommand}"), command).await;

        let label = match &result {
            Ok(()) => "success",
            Err(ProviderError::Cancelled) => "cancelled",
            Err(_) => "failure",
        };
        self.deps.tofu.count(subcommand, label);
        result
    }

    async fn git(&mut self, subcommand: &str, arguments: &[&str]) -> Result<(), ProviderError> {
        let mut command = Command::new(self.deps.tofu.find(Path::new("git"))?);
        command.arg(subcommand).args(arguments);
        self.execute(&format!("git {subcommand}"), command).await
    }

    async fn execute(&mut self, name: &str, mut command: Command) -> Result<(), ProviderError> {
        let deps = self.deps;
        let operation = self.operation;
        let timed_out = ProviderError::Failed(format!(
            "{name} did not end within the module's timeout of {}; read the provisioning log, or raise the timeout",
            self.timeout
        ));
        let remaining = self.deadline.saturating_sub(deps.clock.mono());
        operation.check()?;
        if remaining.is_zero() {
            return Err(timed_out);
        }

        let expiry = deps.clock.sleep(remaining);
        let stop = Box::pin(async move { operation.run(expiry).await.err().unwrap_or(timed_out) });
        command
            .current_dir(&self.module_dir)
            .env_clear()
            .envs(&self.environment);

        let mut access = self.access.clone();
        // All runs of a provider execute the cached plugins. `init` runs neither plugins nor provisioners.
        if name == "tofu init"
            && let Some(access) = &mut access
        {
            access.write.push(self.plugin_cache.clone());
        }

        let confinement = access.as_ref().map(|access| (&deps.tofu.sandbox, access));
        let status = process::run(command, confinement, stop, &*deps.clock, &mut self.transcript).await;
        self.findings = self.transcript.take_findings();
        let status = status?;
        if status.success() {
            return Ok(());
        }

        let cause = self.findings.error.take().unwrap_or_else(|| status.to_string());
        let remedy = if access.is_some() && cause.to_lowercase().contains("permission denied") {
            "if the module needs this file or port, allow it under [isolation.providers] in server.toml"
        } else {
            "read the provisioning log, and correct the module or its credentials"
        };
        Err(ProviderError::Failed(format!("{name} failed: {cause}; {remedy}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_cannot_move_the_state_or_enable_debug_logs() {
        for (name, is_valid) in [
            ("AWS_SECRET_ACCESS_KEY", true),
            ("TF_VAR_token", true),
            ("TF_HTTP_ADDRESS", false),
            ("TF_LOG_PROVIDER", false),
            ("key.json", false),
        ] {
            let credentials = BTreeMap::from([(name.to_owned(), "value".to_owned())]);
            assert_eq!(check_credentials(&credentials, "").is_ok(), is_valid, "{name}");
        }
    }
}
