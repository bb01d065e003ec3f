//! Login with OpenID Connect or a password. Hanse is a relying party of several identity providers, and is itself a
//! provider for other applications.
//!
//! - `endpoints`: the entry point; `route`: the list of endpoints; `handler`: the context of one request.
//! - `config`: the login configuration of an installation.
//! - `login`: the browser, CLI, device and password flows, test logins and logout.
//! - `relying_party`: requests to identity providers, claim mapping, user provisioning and sessions.
//! - `revalidation`: the task that asks providers whether their users' accounts are still valid.
//! - `issuer`: Hanse as an OpenID provider.
//! - `sealed`: state that the browser or client carries between steps; `pkce`: checks of PKCE parameters.
//! - `pages`: the HTML pages; `error`: errors and how they are shown.
//!
//! Servers keep no login state in memory, so any server can continue a login that another one started. A one-time value
//! is consumed in the same transaction as its effect.

pub mod config;
pub mod endpoints;
pub mod error;
pub mod handler;
pub mod issuer;
pub mod login;
mod pages;
mod pkce;
pub mod relying_party;
pub mod revalidation;
pub mod route;
mod sealed;
