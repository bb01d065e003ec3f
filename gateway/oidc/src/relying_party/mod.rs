//! Hanse as a relying party of identity providers.
//!
//! - `settings`, `providers`: configuration of the providers.
//! - `provider`, `http`: requests to a provider and verification of its tokens.
//! - `claims`, `provisioning`: claim mapping and user provisioning.
//! - `refresh`, `identity_check`: the request that revalidates an account, and what follows from its answer.
//! - `sessions`, `logout_token`: sessions, and the tokens that end them.

pub(crate) mod claims;
mod http;
pub mod identity_check;
pub(crate) mod logout_token;
pub(crate) mod provider;
pub mod providers;
pub(crate) mod provisioning;
mod refresh;
pub(crate) mod sessions;
pub mod settings;
