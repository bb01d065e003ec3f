//! A change of the resources of a control plane, from its request until no pod with other resources is left.

use hanse_api::fleet::intent::ControlPlaneSize as Size;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Resize {
    /// The resources that last worked, with the fewest replicas that were requested since.
    from: Size,
    /// The largest size since then. It is reported, so that the servers do not give its capacity to other tenants.
    pub(super) held: Size,
    /// The reason why the resources were rolled back, if they were.
    pub(super) error: Option<String>,
}

fn amounts(size: Size) -> [u64; 4] {
    [size.cpu_request, size.cpu_limit, size.memory_request, size.memory_limit]
}

impl Resize {
    /// Returns what follows `open` when the desired size changes from `old` to `new`.
    pub(super) fn next(open: Option<Self>, old: Size, new: Size) -> Option<Self> {
        let first = (amounts(old) != amounts(new)).then_some((old, old));
        let (mut from, held) = open.map(|open| (open.from, open.held)).or(first)?;
        from.replicas = from.replicas.min(new.replicas);
        let held = std::cmp::max_by_key(held, new, Size::slots);
        Some(Self {
            from,
            held,
            error: None,
        })
    }

    /// Returns the size to deploy. Replicas are added only afterwards, because a Deployment would add old pods too.
    pub(super) fn size(&self, desired: Size) -> Size {
        let resources = if self.error.is_some() { self.from } else { desired };
        Size {
            replicas: self.from.replicas,
            ..resources
        }
    }

    /// Rolls back if `desired` lowers an amount. Larger pods keep trying, because their host may get capacity.
    pub(super) fn fail(&mut self, desired: Size, cause: &str) {
        let is_lower = std::iter::zip(amounts(desired), amounts(self.from)).any(|(new, old)| new < old);
        self.error = is_lower.then(|| format!("the new resources were rolled back: {cause}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_shrink_is_rolled_back_and_never_uses_more_than_it_holds() {
        let size = |replicas, cpu_request| Size {
            replicas,
            cpu_request,
            ..Size::default()
        };
        assert_eq!(Resize::next(None, size(1, 200), size(3, 200)), None);
        let mut open = None;
        let mut old = size(1, 800);
        for (new, held, cpu_after_failure) in [(size(3, 200), 4, 800), (size(1, 1000), 5, 1000), (size(1, 50), 5, 800)]
        {
            let mut resize = Resize::next(open, old, new).unwrap();
            assert_eq!(resize.size(new), size(1, new.cpu_request));
            resize.fail(new, "out of memory");
            assert_eq!(
                (resize.held.slots(), resize.size(new)),
                (held, size(1, cpu_after_failure))
            );
            (open, old) = (Some(resize), new);
        }
    }
}
