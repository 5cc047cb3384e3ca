//! The pieces of pipelines, as a table.

use bytes::Bytes;

use super::*;

/// The first letter of a key is its partition. This node is the primary of `a` to `c`, `x` has none, and
/// nodes contend for `h`. The key `a!` has writes in flight.
#[derive(Clone, Copy)]
struct Cluster {
    is_sole: bool,
    has_lease: bool,
}

const THREE_NODES: Cluster = Cluster { is_sole: false, has_lease: true };

impl Primaries for Cluster {
    fn other_primary(&self, partition: Partition) -> Option<NodeId> {
        (!b"abcx".contains(&(partition as u8))).then_some(NodeId::from_bytes([7; 32]))
    }

    fn has_writes(&self, key: &Bytes, _is_call: bool) -> bool {
        key == "a!"
    }
}

impl Placement for Cluster {
    fn is_prompt(&self, partition: Partition) -> bool {
        partition != Partition::from(b'x')
    }

    fn is_contended(&self, partition: Partition) -> bool {
        partition == Partition::from(b'h')
    }

    fn is_busy(&self, key: &Bytes) -> bool {
        key == "a!"
    }

    fn is_sole(&self) -> bool {
        self.is_sole
    }

    fn has_lease(&self) -> bool {
        self.has_lease
    }
}

fn with_commands<T>(pipeline: &str, run: impl FnOnce(&[Command<'_>]) -> T) -> T {
    let parse = |line: &str| {
        let mut words = line.split_whitespace();
        let name = words.next().unwrap().to_owned();
        let keys = Vec::from_iter(words.map(|key| Bytes::copy_from_slice(key.as_bytes())));
        let mut partitions = Vec::from_iter(keys.iter().map(|key| Partition::from(key[0])));
        partitions.dedup();
        (name, keys, partitions)
    };
    let parsed = Vec::from_iter(pipeline.split(';').map(parse));
    let commands = parsed.iter().map(|(name, keys, partitions)| {
        let kind = match name.as_str() {
            "GET" | "MGET" | "HGET" => Kind::Read,
            "EVAL" | "SLOW" => Kind::Script,
            _ => Kind::Write,
        };
        let key = keys.first().filter(|_| keys.len() == 1 && kind != Kind::Script);
        Command { kind, partitions, key, is_call: name.starts_with('H'), is_long: name == "SLOW" }
    });
    run(&Vec::from_iter(commands))
}

fn pieces(pipeline: &str, cluster: Cluster) -> String {
    with_commands(pipeline, |mut commands| {
        let mut pieces = Vec::new();
        while !commands.is_empty() {
            let (count, way) = next_piece(commands.iter().copied(), &cluster);
            let name = format!("{way:?}");
            pieces.push(format!("{count} {}", name.split('(').next().unwrap()));
            commands = &commands[count..];
        }
        pieces.join(", ")
    })
}

#[test]
fn pipeline_runs_in_these_pieces() {
    let table = [
        // Single commands.
        ("GET a", "1 Here"),
        ("GET d", "1 Forward"),
        ("SET a", "1 Here"),
        ("SET a!", "1 KeyQueue"),
        ("SET d", "1 KeyQueue"),
        ("MSET d1 d2", "1 Forward"),
        ("MSET a d", "1 Locked"),
        ("EVAL a", "1 Locked"),
        ("EVAL", "1 Locked"),
        // Reads.
        ("GET a; GET d; MGET b e; HGET f", "4 ValidatedRead"),
        ("GET d1; GET d2", "2 ValidatedRead"),
        ("HGET d1; GET d2", "2 Forward"),
        ("GET a; GET d; SET e; GET b; GET f", "2 ValidatedRead, 1 KeyQueue, 2 ValidatedRead"),
        // One key, or one partition.
        ("GET a; SET a; SET a; SET a; GET a", "5 KeyQueue"),
        ("GET a1; SET a2; SET a3; SET a4; GET a5; GET d", "5 Here, 1 Forward"),
        ("SET d1; MSET d2 d3; HSET d4", "3 Forward"),
        // Few writes.
        ("SET a; SET d", "1 Here, 1 KeyQueue"),
        ("SET a; GET b; GET d; SET e", "1 Here, 2 ValidatedRead, 1 KeyQueue"),
        ("MSET a d; MSET b e", "1 Locked, 1 Locked"),
        ("SET a; SET h; SET d", "1 Here, 1 KeyQueue, 1 KeyQueue"),
        // More writes.
        ("SET a; SET b; SET d", "3 Locked"),
        ("SET a; SET h; SET d; SET e", "4 Locked"),
        ("GET a; SET b; GET c; SET d; GET e; SET f; GET g", "1 Here, 5 Locked, 1 Forward"),
        // Scripts.
        ("EVAL a; EVAL a", "2 Locked"),
        ("SET a; EVAL d; GET b; EVAL e", "2 Locked, 1 Here, 1 Locked"),
        ("SET a; GET b; SET c; SET d; EVAL e", "4 Locked, 1 Locked"),
        ("SET a1; GET a2; SET a3; SET a4; EVAL e", "4 Here, 1 Locked"),
        ("EVAL a; EVAL b; SLOW c; EVAL d; EVAL e", "2 Locked, 1 Locked, 2 Locked"),
        // A partition without a primary.
        ("SET a; SET b; SET d; SET x; SET e; SET f; SET g", "3 Locked, 1 Here, 3 Locked"),
        ("GET a; GET d; GET x; GET b; GET e", "2 ValidatedRead, 1 Here, 2 ValidatedRead"),
        ("EVAL a; EVAL b x; EVAL d", "1 Locked, 1 Locked, 1 Locked"),
    ];
    for (pipeline, expected) in table {
        assert_eq!(pieces(pipeline, THREE_NODES), expected, "{pipeline}");
    }
}

#[test]
fn node_without_a_lease_runs_each_command_alone() {
    let cluster = Cluster { has_lease: false, ..THREE_NODES };
    assert_eq!(pieces("GET a; GET b; SET c; SET a; SET b", cluster), ["1 Here"; 5].join(", "));
}

#[test]
fn only_reads_and_the_writes_of_the_only_copies_start_at_once() {
    let table = [
        ("GET a", true, true),
        ("MGET a b", false, false),
        ("SET a", false, true),
        ("SET a!", false, true),
        ("HSET a", false, true),
        ("HSET a!", false, false),
        ("MSET a b", false, false),
        ("EVAL a", false, true),
    ];
    for (command, of_three, of_one) in table {
        let starts = |cluster| with_commands(command, |commands| starts_here(&commands[0], &cluster));
        assert_eq!(starts(THREE_NODES), of_three, "{command}");
        assert_eq!(starts(Cluster { is_sole: true, ..THREE_NODES }), of_one, "{command}");
    }
}
