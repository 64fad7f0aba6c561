//! Where the cloud tier notes its replays of dead letters, for itself and for upkeep.

/// A directory of the lake.
pub const REPLAYS: &str = "_replays";

/// Below it, `.written/SINK/HASH` has the ids of the letters of a write that has succeeded, a line each.
pub const WRITTEN: &str = ".written";
