//! The login endpoints and their properties. The gateway maps paths to them.

use crate::issuer::IssuerEndpoint;

/// Endpoint of a login request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoginRoute {
    /// `/login`: page with a button for each provider.
    LoginPage,
    /// `/login/device`: page for entering a device's user code.
    DevicePage,
    /// `/spaces`: page that the `vcluster` CLI redirects the browser to after a login.
    DonePage,
    /// `/auth/info`: the available login methods, as JSON.
    Info,
    /// `/auth/<provider>/login`: redirects to the provider.
    Start(String),
    /// `/auth/<provider>/callback`: receives the provider's authorization response.
    Callback(String),
    /// `/auth/<provider>/backchannel-logout`: logout sent directly by the provider.
    BackChannelLogout(String),
    /// `/auth/<provider>/frontchannel-logout`: logout sent through the user's browser.
    FrontChannelLogout(String),
    /// `/auth/exchange`: exchanges a code for an access key.
    Exchange,
    /// `/auth/password/login`: logs in with a name and password.
    PasswordLogin,
    /// `/auth/session` with a name and password: starts a browser session.
    PasswordSession,
    /// `/login/reset`: page for entering a new password.
    ResetPage,
    /// `/auth/password/reset`: sets a password with a reset code.
    SetPassword,
    /// `/auth/device/start`: starts a device login.
    DeviceStart,
    /// `/auth/device/poll`: polls for a device's access key.
    DevicePoll,
    /// `/auth/device/confirm`: the user approves a device.
    DeviceConfirm,
    /// `/oidc/...`: endpoints of Hanse's own OpenID provider.
    Issuer(IssuerEndpoint),
}

impl LoginRoute {
    /// Returns true if the endpoint takes `POST` instead of `GET`.
    pub(crate) const fn is_post(&self) -> bool {
        matches!(
            self,
            Self::Exchange
                | Self::DeviceStart
                | Self::DevicePoll
                | Self::DeviceConfirm
                | Self::BackChannelLogout(_)
                | Self::PasswordLogin
                | Self::PasswordSession
                | Self::SetPassword
        )
    }

    /// Returns the verb for the audit log.
    pub const fn verb(&self) -> &'static str {
        match self {
            Self::BackChannelLogout(_) | Self::FrontChannelLogout(_) => "logout",
            _ => "login",
        }
    }

    /// Returns true if a response with this status code means that credentials were rejected.
    pub const fn is_rejection(&self, code: u16) -> bool {
        // An invalid logout token gets a 400.
        matches!(code, 401 | 403) || code == 400 && matches!(self, Self::BackChannelLogout(_))
    }

    /// Returns true if the endpoint calls a provider or writes to the store.
    pub const fn is_expensive(&self) -> bool {
        match self {
            Self::Start(_) | Self::Callback(_) | Self::Exchange | Self::DeviceStart | Self::DeviceConfirm => true,
            Self::BackChannelLogout(_) | Self::FrontChannelLogout(_) | Self::PasswordLogin | Self::SetPassword => true,
            Self::PasswordSession => true,
            Self::Issuer(step) => step.is_expensive(),
            Self::LoginPage | Self::DevicePage | Self::DonePage | Self::Info | Self::DevicePoll | Self::ResetPage => {
                false
            }
        }
    }

    /// Returns true if the response is shown to a user in a browser.
    pub(crate) const fn is_browser_facing(&self) -> bool {
        match self {
            Self::Info | Self::Exchange | Self::DeviceStart | Self::DevicePoll | Self::BackChannelLogout(_) => false,
            Self::PasswordSession => false,
            Self::Issuer(step) => matches!(step, IssuerEndpoint::Authorize),
            Self::LoginPage | Self::DevicePage | Self::DonePage | Self::Start(_) | Self::Callback(_) => true,
            Self::DeviceConfirm | Self::FrontChannelLogout(_) => true,
            Self::ResetPage | Self::PasswordLogin | Self::SetPassword => true,
        }
    }
}
