//! Fuzz targets for the decoders of client and peer input. `tests/fuzz/node` and the property tests below run
//! them: each function decodes arbitrary bytes and panics if a promise does not hold.
//!
//! The promises: no input makes a decoder panic, exhaust the stack, or hold more memory than a small multiple
//! of its length. The result does not depend on how the input is cut into pieces. A decoded message can be
//! encoded, and the encoding decodes to the same message.
//!
//! The first byte of an input selects how the rest is cut, or the kind of message.

pub(crate) use caskade_cluster::fuzz::same_again;

use caskade_cluster::{net, topology};
use caskade_frontend::script;

use crate::runtime;

/// Parses the input as commands of Redis's protocol.
pub fn resp(input: &[u8]) {
    caskade_frontend::resp::fuzz::run(input);
}

/// Parses the input as commands of memcached's protocol.
pub fn memcached(input: &[u8]) {
    caskade_frontend::memcached::fuzz::run(input);
}

/// Decodes the input as frames of a link between peers.
pub fn frames(input: &[u8]) {
    net::fuzz::run(input);
}

/// Decodes the input as a message that frames or gossip carry.
pub fn messages(input: &[u8]) {
    let Some((kind, bytes)) = input.split_first() else { return };
    let kinds = caskade_data::fuzz::KINDS + runtime::fuzz::KINDS + 1;
    match kind % kinds {
        kind if kind < caskade_data::fuzz::KINDS => caskade_data::fuzz::run(kind, bytes),
        kind if kind < kinds - 1 => runtime::fuzz::run(kind - caskade_data::fuzz::KINDS, bytes),
        _ => topology::fuzz(bytes),
    }
}

/// Runs scripts on parts of the input.
pub fn scripts(input: &[u8]) {
    script::fuzz::run(input);
}

/// Returns the initial corpus: the target's name and the input.
pub fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let message = |kind: u8, bytes: Vec<u8>| ("messages", [&[kind], &bytes[..]].concat());
    let of_data = caskade_data::fuzz::seeds().into_iter().map(|(kind, bytes)| message(kind, bytes));
    let of_node = runtime::fuzz::seeds()
        .into_iter()
        .map(|(kind, bytes)| message(kind + caskade_data::fuzz::KINDS, bytes));
    let mut seeds: Vec<_> = of_data.chain(of_node).collect();
    seeds.extend(caskade_frontend::resp::fuzz::seeds().into_iter().map(|bytes| ("resp", bytes)));
    seeds.extend(caskade_frontend::memcached::fuzz::seeds().into_iter().map(|bytes| ("memcached", bytes)));
    seeds.extend(script::fuzz::seeds().into_iter().map(|bytes| ("scripts", bytes)));
    seeds.extend(net::fuzz::seeds().into_iter().map(|bytes| ("frames", bytes)));
    seeds
}

#[cfg(test)]
mod tests {
    use caskade_cluster::fuzz::MESSAGE_BYTES_MAX;
    use caskade_cluster::net::wire;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    type Target = fn(&[u8]);
    const TARGETS: [(&str, Target); 5] = [
        ("resp", resp),
        ("memcached", memcached),
        ("frames", frames),
        ("messages", messages),
        ("scripts", scripts),
    ];

    fn target(name: &str) -> Target {
        TARGETS.iter().find(|(target, _)| *target == name).expect("it has a target").1
    }

    #[test]
    fn every_target_has_seeds_and_accepts_them() {
        for (name, bytes) in seeds() {
            target(name)(&bytes);
        }
        assert!(TARGETS.iter().all(|(name, _)| seeds().iter().any(|(target, _)| target == name)));
    }

    /// The gate does not compile the programs, which takes long.
    #[test]
    fn the_programs_of_the_fuzzer_call_these_functions() {
        let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fuzz/node/fuzz_targets");
        for (name, _) in TARGETS {
            let code = std::fs::read_to_string(folder.join(format!("{name}.rs"))).unwrap();
            assert!(code.contains(&format!("|bytes: &[u8]| caskade_node::fuzz::{name}(bytes)")), "{code}");
        }
    }

    #[test]
    fn endlessly_nested_message_is_rejected_and_does_no_harm() {
        // Request::Execute of the key "", Action::IfVersion(0, Action::IfVersion(0, ...; and an outcome of
        // outcomes.
        let action = [&[0, 0, 0][..], &[8, 0].repeat(200_000)].concat();
        messages(&action);
        assert!(wire::decode::<caskade_kv::Action, MESSAGE_BYTES_MAX>(&[8, 0].repeat(200_000)).is_err());
        messages(&[&[1, 0][..], &[10, 1, 1, 0].repeat(100_000)].concat());
        messages(&[&[0, 0, 0][..], &[22, 0, 1, 0, 0].repeat(100_000)].concat());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_no_harm(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
            for (_, run) in TARGETS {
                run(&bytes);
            }
        }

        #[test]
        fn nearly_good_input_does_no_harm(
            seed in any::<Index>(),
            changes in prop::collection::vec((any::<Index>(), any::<u8>()), 0..4),
            cut in prop::option::of(any::<Index>()),
            doubled in any::<bool>(),
        ) {
            let seeds = seeds();
            let (name, mut bytes) = seeds[seed.index(seeds.len())].clone();
            for (at, byte) in changes {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
            if let Some(cut) = cut {
                bytes.truncate(cut.index(bytes.len()));
            }
            if doubled {
                bytes.extend(bytes.clone());
            }
            target(name)(&bytes);
        }
    }
}
