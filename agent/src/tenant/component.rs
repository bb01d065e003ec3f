//! The programs of a control plane.

/// A control plane component of a tenant. Each runs as one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Component {
    /// kube-apiserver.
    ApiServer,
    /// kube-controller-manager.
    ControllerManager,
    /// kube-scheduler.
    Scheduler,
    /// kwok, for simulated nodes.
    Kwok,
}

impl Component {
    /// All components, in start order.
    pub const ALL: [Self; 4] = [Self::ApiServer, Self::ControllerManager, Self::Scheduler, Self::Kwok];

    /// Returns the name of the binary, which is also used for the component's files.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ApiServer => "kube-apiserver",
            Self::ControllerManager => "kube-controller-manager",
            Self::Scheduler => "kube-scheduler",
            Self::Kwok => "kwok",
        }
    }

    /// Returns the component with the given name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|component| component.name() == name)
    }

    /// Returns true for the clients of the API server that the tenant's version and configuration affect.
    pub const fn is_configurable_client(self) -> bool {
        matches!(self, Self::ControllerManager | Self::Scheduler)
    }

    /// Returns the stop priority; higher ranks stop first. Clients stop before the API server, because their open
    /// watches would delay its shutdown.
    pub const fn stop_rank(self) -> u8 {
        match self {
            Self::ApiServer => 0,
            Self::ControllerManager | Self::Scheduler | Self::Kwok => 1,
        }
    }
}
