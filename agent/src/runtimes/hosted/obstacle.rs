//! The reason why the pods of a tenant are not ready.

/// What keeps a control plane from becoming ready.
pub(crate) struct Obstacle {
    /// The description for the user.
    pub(crate) message: String,
    /// True if waiting is unlikely to help.
    pub(crate) is_fatal: bool,
}

impl Obstacle {
    pub(crate) const fn fatal(message: String) -> Self {
        Self {
            message,
            is_fatal: true,
        }
    }

    pub(crate) const fn temporary(message: String) -> Self {
        Self {
            message,
            is_fatal: false,
        }
    }
}
