//! Entry points for any bytes at all: each takes an input and panics if a promise does not hold.
//!
//! They are driven two ways: by coverage-guided fuzzing (`make fuzz`, `tests/fuzz`), and in every test
//! run by the committed corpus, `tests/fuzz/corpus/<target>`, whole and changed.

mod acl;
mod certificates;
mod codec;
mod connection;
mod decoders;
mod frames;
mod rules;
mod shard;
mod site;
mod streams;
mod terminals;
mod topics;
mod v2x;

/// An entry point.
pub struct Target {
    /// Its name: the directory of its corpus, and the program that fuzzes it.
    pub name: &'static str,
    /// Takes one input.
    pub run: fn(&[u8]),
}

/// All entry points.
pub const TARGETS: &[Target] = &[
    Target { name: "acl", run: acl::run },
    Target { name: "certificates", run: certificates::run },
    Target { name: "codec", run: codec::run },
    Target { name: "connection", run: connection::run },
    Target { name: "decoders", run: decoders::run },
    Target { name: "frames", run: frames::run },
    Target { name: "gbt32960", run: terminals::gbt32960 },
    Target { name: "jt808", run: terminals::jt808 },
    Target { name: "rules", run: rules::run },
    Target { name: "shard", run: shard::run },
    Target { name: "streams", run: streams::run },
    Target { name: "teltonika", run: terminals::teltonika },
    Target { name: "topics", run: topics::run },
    Target { name: "v2x", run: v2x::run },
];

/// Runs the entry point of this name.
///
/// # Panics
/// There is none of this name, or a promise does not hold.
pub fn run(name: &str, input: &[u8]) {
    let target = TARGETS.iter().find(|target| target.name == name);
    (target.expect("a fuzzed entry point has this name").run)(input);
}
