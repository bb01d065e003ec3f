//! User commands, with one module per command or group of related commands.

pub(crate) mod admin_key;
pub(crate) mod agent;
pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod backup;
pub(crate) mod connect;
pub(crate) mod create;
mod etcd_cert;
pub(crate) mod key;
pub(crate) mod list;
pub(crate) mod login;
pub(crate) mod logs;
pub(crate) mod passwords;
pub(crate) mod people;
pub(crate) mod project;
mod resources;
pub(crate) mod restore;
pub(crate) mod server;
pub(crate) mod sso;
pub(crate) mod status;
pub(crate) mod tenant;
pub(crate) mod token;
pub(crate) mod version;

use crate::error::Result;
use crate::output::{Format, Output, document};
use serde::Serialize;

/// Prints `value` as JSON or YAML if that format was requested. Returns `false` if the caller should print a table.
pub(crate) fn print_document(output: &Output, format: Format, value: &impl Serialize) -> Result<bool> {
    match format {
        Format::Json => output.print(&document::json(value)?)?,
        Format::Yaml => output.print(&document::yaml(value)?)?,
        Format::Table | Format::Wide => return Ok(false),
    }
    Ok(true)
}
