//! Tests of the default tier that need root.

mod full_disk;
