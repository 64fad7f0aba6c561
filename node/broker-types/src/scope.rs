//! The scope of publications: how far they are forwarded.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use verge_model::Reach;
use verge_model::scope::RADIUS_M_MAX;

/// How far a publication goes, as it is configured.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize,
)]
#[serde(try_from = "String", into = "String")]
pub enum Scope {
    /// To subscribers of this node.
    Node,
    /// To subscribers of this region.
    Region,
    /// To subscribers of the whole mesh.
    #[default]
    Mesh,
    /// To subscribers of nodes within so many metres of where it was published, and of this node.
    Radius(u32),
}

const RADIUS: &str = "radius:";

impl From<Scope> for Reach {
    fn from(scope: Scope) -> Self {
        match scope {
            Scope::Node => Self::Node,
            Scope::Region => Self::Region,
            Scope::Mesh => Self::Mesh,
            Scope::Radius(metres) => Self::Radius(metres),
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node => f.write_str("node"),
            Self::Region => f.write_str("region"),
            Self::Mesh => f.write_str("mesh"),
            Self::Radius(metres) => write!(f, "{RADIUS}{metres}"),
        }
    }
}

impl FromStr for Scope {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(metres) = text.strip_prefix(RADIUS) {
            let metres = metres.parse().ok().filter(|metres| (1..=RADIUS_M_MAX).contains(metres));
            return metres
                .map(Self::Radius)
                .ok_or_else(|| format!("a radius is a number of metres from 1 to {RADIUS_M_MAX}"));
        }
        match text {
            "node" => Ok(Self::Node),
            "region" => Ok(Self::Region),
            "mesh" => Ok(Self::Mesh),
            _ => Err(format!(
                "unknown scope `{text}`, expected `node`, `region`, `mesh` or `{RADIUS}<metres>`"
            )),
        }
    }
}

impl TryFrom<String> for Scope {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Scope> for String {
    fn from(scope: Scope) -> Self {
        scope.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scopes_read_as_they_are_written() {
        for scope in [Scope::Node, Scope::Region, Scope::Mesh, Scope::Radius(300)] {
            assert_eq!(scope.to_string().parse(), Ok(scope));
        }
        for text in ["", "Node", "radius", "radius:", "radius:0", "radius:-1", "radius:20040001"] {
            assert!(text.parse::<Scope>().is_err(), "{text}");
        }
    }
}
