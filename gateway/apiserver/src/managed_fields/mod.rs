//! The logic of server-side apply, free of I/O: `set` holds field paths, `typed` compares and merges values by their
//! schema, and `managers` tracks who owns which field.

pub(crate) mod managers;
pub(crate) mod set;
pub(crate) mod typed;
