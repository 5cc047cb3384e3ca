//! The facts about processes and files that only Linux reports, and their portable twin.
//!
//! The twin serves macOS, and Linux with `--cfg caskade_portable`. Both have the same items.

#[cfg(all(target_os = "linux", not(caskade_portable)))]
mod linux;
#[cfg(any(not(target_os = "linux"), caskade_portable))]
mod portable;

#[cfg(all(target_os = "linux", not(caskade_portable)))]
pub use self::linux::*;
#[cfg(any(not(target_os = "linux"), caskade_portable))]
pub use self::portable::*;
