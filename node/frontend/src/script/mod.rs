//! Lua scripts of Redis clients: an interpreter for Lua 5.1 with Redis's environment (`redis.call`, `cjson`,
//! `cmsgpack`, `struct`, `bit`), and the replies that pass between a script and the commands it calls.
//!
//! Scripts change nothing by themselves: [`Commands`] decides what a command does. Each run has an end of its
//! time, a maximum of memory, and an environment that no other run sees.

mod arguments;
#[cfg(any(test, feature = "internals"))]
#[allow(clippy::expect_used, reason = "a promise that does not hold is to panic")]
pub mod fuzz;
mod habits;
mod interpreter;
mod json;
mod json_reader;
mod json_settings;
mod lists;
mod message_pack;
mod native;
mod number;
mod patterns;
mod random;
mod result;
mod run;
mod stack;
mod string_table;
mod strings;
mod structs;
mod values;
mod views;

use caskade_kv::Reply;

pub(crate) use self::habits::{Habit, Habits};
pub(crate) use self::interpreter::{Interpreter, Program, Registered, Script};
pub(crate) use self::run::Watch;
pub(crate) use self::values::Argument;

/// Reason why a script had no effect: the text of an error reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Void(pub(crate) String);

impl Void {
    /// Returns whether the script is no valid Lua. Redis has none of the other reasons.
    pub(crate) fn is_syntax_error(&self) -> bool {
        self.0.starts_with("ERR Error compiling")
    }

    /// Returns whether the script has needed more than [`Commands::memory_bytes`].
    pub(crate) fn lacks_memory(&self) -> bool {
        self.0 == run::LACKS_MEMORY
    }

    /// Returns whether an operator has ended the script.
    pub(crate) fn is_killed(&self) -> bool {
        self.0 == run::KILLED
    }
}

/// The commands that a script can call.
pub(crate) trait Commands: Send + 'static {
    /// Runs a command with its arguments, the name first. `resp3`: the script wants replies of RESP3.
    fn run(&mut self, args: &[Argument<'_>], resp3: bool) -> Reply;

    /// Returns as a boolean whether the user may run a command; an error if there is no such command.
    fn permits(&mut self, _args: &[Argument<'_>]) -> Reply {
        Reply::Boolean(true)
    }

    /// Returns a measure of the data that the commands so far have met. Time and memory grow with it.
    fn size(&self) -> u64 {
        0
    }

    /// Returns the memory by which the interpreter may grow. A run that needs more is void.
    fn memory_bytes(&self) -> u64 {
        u64::MAX
    }

    /// Notes the reply with which the script has ended.
    fn end(&mut self, _reply: &Reply) {}

    /// Returns the first state of `math.random`, the same for all runs of one call.
    fn seed(&self) -> u64 {
        0
    }
}
