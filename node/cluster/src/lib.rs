//! How nodes find each other and agree: [`state`] applies changes to the committed state, without I/O or
//! clock; [`topology`] runs the consensus log; [`net`] connects to peers.

#[cfg(any(test, feature = "internals"))]
pub mod fuzz;
pub mod net;
pub mod state;
pub mod topology;
