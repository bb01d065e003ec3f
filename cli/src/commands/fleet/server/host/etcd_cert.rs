//! `hanse server etcd-cert`: issues a client certificate for etcdctl access to a tenant cluster's store.
//!
//! Like [`super::admin_key`], it must run on a server's host.

use crate::app::App;
use clap::Args;
use hanse_api::name::check_label;
use hanse_base::config::load;
use hanse_base::supervisor::error_chain;
use hanse_local::error::{Error, Result};
use hanse_local::files::{self, PRIVATE, PUBLIC};
use hanse_server::{ServerConfig, admin_etcd};
use std::path::PathBuf;

/// Options of `server etcd-cert`.
#[derive(Debug, Args)]
pub(crate) struct EtcdCertArgs {
    /// Name of the tenant cluster
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Project of the tenant cluster
    // Its own ID keeps the current project out of it, because the host of a server has no login.
    #[arg(id = "tenant_project", short = 'p', long = "project")]
    #[arg(value_name = "NAME", default_value = "default")]
    pub(crate) project: String,
    /// Configuration file of the server
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Directory to write the certificate and key to
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
}

/// Writes the certificate files, and prints the shell exports for etcdctl.
pub(crate) async fn issue_etcd_cert(app: &App, args: &EtcdCertArgs) -> Result<()> {
    for (noun, name) in [("tenant cluster", &args.name), ("project", &args.project)] {
        check_label(name).map_err(|reason| Error::usage(format!("{noun} {name:?}: {reason}")))?;
    }

    let config: ServerConfig = load(&args.config).map_err(|error| Error::usage(error.to_string()))?;
    let credentials = admin_etcd::issue_credentials(&config, &args.project, &args.name, &app.clock).await;
    let credentials = credentials.map_err(|error| Error::failed(error_chain(&error)))?;

    files::create_private_dir(&args.dir)?;
    let dir = args
        .dir
        .canonicalize()
        .map_err(|error| Error::io("resolve", &args.dir, &error))?;

    app.output.note(&format!(
        "for one day, these files grant read and write access to all data of {}/{}, bypassing its API server. To \
         use them in a shell: eval \"$(hanse server etcd-cert ...)\"",
        args.project, args.name
    ));
    app.output
        .line(&format!("export ETCDCTL_ENDPOINTS={}", credentials.url))?;
    for (variable, file, text, mode) in [
        ("ETCDCTL_CACERT", "ca.pem", &credentials.ca_pem, PUBLIC),
        ("ETCDCTL_CERT", "operator.pem", &credentials.pair.cert, PUBLIC),
        ("ETCDCTL_KEY", "operator-key.pem", &credentials.pair.key, PRIVATE),
    ] {
        let path = dir.join(file);
        files::write(&path, text.as_bytes(), mode)?;
        app.output.line(&format!("export {variable}='{}'", path.display()))?;
    }
    Ok(())
}
