//! The login flows.
//!
//! - `browser`, `cookies`: login through an identity provider in a browser.
//! - `device_flow`: logins of CLIs and devices.
//! - `password`: logins without a provider.
//! - `test_login`: tests of a provider's configuration.
//! - `logout`: provider-initiated logout.

mod browser;
mod cookies;
mod device_flow;
mod logout;
pub(crate) mod password;
pub mod test_login;
