//! A script that runs long leaves its pipeline's transaction, and keeps only its own keys.

use anyhow::{Result, anyhow, ensure};
use caskade_tests::conformance::wire::Wire;

use crate::calls::ask;
use crate::driver::pipeline;

/// Checks that the commands in front of an endless script take effect, and unlock their keys, while it runs.
pub(super) fn check(addrs: &[String]) -> Result<()> {
    let mut bystander = Wire::connect(&addrs[addrs.len() - 1])?;
    let mut operator = Wire::connect(&addrs[0])?;
    let mut wire = Wire::connect(&addrs[0])?;
    let lines = ["INCR first", "INCR second", "INCR third", "EVAL while(true)do\tend 1 own", "INCR fourth"];
    std::thread::scope(|scope| {
        let replies = scope.spawn(|| pipeline(&mut wire, lines));
        while ask(&mut bystander, "EXISTS third")? == "0" && !replies.is_finished() {
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        let counted = ask(&mut bystander, "INCR first")?;
        // Only a script that still runs can be killed. Its time limit ends this loop otherwise.
        let mut is_killed = false;
        while !replies.is_finished() {
            is_killed |= ask(&mut operator, "SCRIPT KILL")? == "OK";
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        let replies = replies.join().map_err(|_| anyhow!("the pipeline's thread has panicked"))??;
        ensure!(counted == "2" && is_killed, "{counted} and {replies:?}");
        ensure!(replies[..3] == ["1"; 3] && replies[4] == "1", "{replies:?}");
        Ok(())
    })
}
