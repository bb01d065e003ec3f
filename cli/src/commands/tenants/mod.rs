//! Commands for tenant clusters, spaces and templates.

pub(crate) mod connect;
pub(crate) mod create;
mod credentials;
pub(crate) mod definition;
pub(crate) mod delete;
mod deletion;
pub(crate) mod encryption;
pub(crate) mod hosts;
pub(crate) mod list;
pub(crate) mod logs;
pub(crate) mod maintenance;
pub(crate) mod migrate;
pub(crate) mod move_tenant;
pub(crate) mod owner;
mod revoke_credentials;
mod selection;
mod share;
pub(crate) mod sleep;
pub(crate) mod space;
mod survival;
pub(crate) mod template;
mod template_apps;
mod unblock;
pub(crate) mod undelete;
pub(crate) mod update;
pub(crate) mod upgrade;
pub(crate) mod verbs;
