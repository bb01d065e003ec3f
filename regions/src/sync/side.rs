//! The two registries between which the sync copies.

use std::ops::{Index, IndexMut};

/// One of the two registries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Region,
    Management,
}

impl Side {
    /// Both registries, in the order in which they are written.
    pub(super) const BOTH: [Self; 2] = [Self::Region, Self::Management];
}

/// One value for each registry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sides<T> {
    pub(super) region: T,
    pub(super) management: T,
}

impl<T> Sides<T> {
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        [&self.region, &self.management].into_iter()
    }

    pub(super) fn map<'a, U>(&'a self, convert: impl Fn(&'a T) -> U) -> Sides<U> {
        Sides {
            region: convert(&self.region),
            management: convert(&self.management),
        }
    }
}

impl<T> Index<Side> for Sides<T> {
    type Output = T;

    fn index(&self, side: Side) -> &T {
        match side {
            Side::Region => &self.region,
            Side::Management => &self.management,
        }
    }
}

impl<T> IndexMut<Side> for Sides<T> {
    fn index_mut(&mut self, side: Side) -> &mut T {
        match side {
            Side::Region => &mut self.region,
            Side::Management => &mut self.management,
        }
    }
}
