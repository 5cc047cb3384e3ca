//! The commands on strings that have no `Action` of their own.

use crate::row::*;

pub(crate) const COMMANDS: &[Command] = &[];
