//! An error of a script is only a reply, also if it begins like a failure that stops a pipeline.

use anyhow::{Result, ensure};
use caskade_tests::conformance::wire::Wire;

use crate::calls::talk;
use crate::driver::pipeline;

/// The ways in which a script ends with the error TEXT.
const ENDINGS: [&str; 3] =
    ["return(redis.error_reply(TEXT))", "error(redis.error_reply(TEXT))", "error({err=TEXT})"];

/// Checks each way to raise such an error, and to call its script, through this node.
pub(super) fn check(addr: &str) -> Result<()> {
    let wire = &mut Wire::connect(addr)?;
    let mut wrong = Vec::new();
    for ending in ENDINGS {
        let body = format!("redis.call('INCR',KEYS[1])\t{}", ending.replace("TEXT", "ARGV[1]..'\\32job'"));
        let library = format!("#!lua\tname=l\nredis.register_function('f',function(KEYS,ARGV){body}end)");
        talk(wire, &[(&format!("FUNCTION LOAD REPLACE {library}"), "l")])?;
        for code in ["UNKNOWN", "TRYAGAIN"] {
            for call in [format!("EVAL {body} 1 runs {code}"), format!("FCALL f 1 runs {code}")] {
                for lines in [vec![call.as_str()], vec!["MULTI", call.as_str(), "EXEC"]] {
                    wrong.extend(check_call(wire, &lines, code).err().map(|error| format!("{error:#}")));
                }
            }
        }
    }
    ensure!(wrong.is_empty(), "{wrong:#?}");
    Ok(())
}

/// Checks that the last of these lines gets the script's error, and that the commands behind it run.
fn check_call(wire: &mut Wire, lines: &[&str], code: &str) -> Result<()> {
    talk(wire, &[("MSET runs 0 a 0 b 0", "OK")])?;
    // PUBLISH and the commands behind it start only after the script's reply.
    let behind = ["INCR a", "PUBLISH channel m", "INCR b", "GET runs", "MGET a b"];
    let replies = pipeline(wire, lines.iter().chain(&behind))?;
    let has_error = replies[lines.len() - 1].starts_with(&format!("{code} job"));
    ensure!(has_error && replies[lines.len()..] == ["1", "0", "1", "1", "1 1"], "{lines:?}: {replies:?}");
    Ok(())
}
