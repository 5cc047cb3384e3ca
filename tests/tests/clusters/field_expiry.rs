//! The fields of hashes expire on time, also if no client reads them.

use std::time::Duration;

use anyhow::ensure;
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, eventually, with_cluster};

const LIMIT: Duration = Duration::from_secs(120);

#[test]
fn a_hash_whose_fields_have_all_expired_vanishes_without_a_client() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let mut wire = Wire::connect(&cluster.node(0)?.addr())?;
        let mut expect = |line: &str, expected: i64| {
            let reply = wire.ask(&line.split(' ').collect::<Vec<_>>())?;
            ensure!(reply == Reply::Integer(expected), "{line:.40}: {reply:?}");
            Ok(())
        };
        eventually("the node has collections", LIMIT, async || expect("HLEN kept", 0)).await?;
        let fields: String = (0..1000).map(|number| format!(" field:{number} value")).collect();
        expect("HSET kept field value", 1)?;
        expect(&format!("HSETEX kept PX 50 FIELDS 1000{fields}"), 1)?;
        expect(&format!("HSETEX paged PX 100 FIELDS 1000{fields}"), 1)?;
        for number in 0..10 {
            expect(&format!("HSETEX small:{number} PX 100 FIELDS 1 field value"), 1)?;
        }
        // DBSIZE opens no hash.
        eventually("only one hash is left", LIMIT, async || expect("DBSIZE", 1)).await?;
        expect("HLEN kept", 1)
    });
}
