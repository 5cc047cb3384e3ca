//! The runner of the benchmarks, `tests/speed.py`.

use std::time::Duration;

use caskade_tests::{run_for, tools, with_own_nodes};

const LIMIT: Duration = Duration::from_secs(120);

#[test]
fn runner_writes_the_tables_of_one_build_and_keeps_results_through_a_failure() {
    with_own_nodes(LIMIT, async || {
        let mut python = tools::command("python3")?;
        python.current_dir(env!("CARGO_MANIFEST_DIR"));
        python.args(["-B", "-m", "unittest", "benchmarks.test_runner", "benchmarks.test_ratios"]);
        run_for(python, LIMIT).await?.success()?;
        Ok(())
    });
}
