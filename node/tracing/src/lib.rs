//! The macros of `tracing` for the inner crates of the node, which depend on this one under that name.
//!
//! The target of an event is the path of its module as `caskade_node` shows it, not that of the inner crate.
//! So `caskade_node::net=debug` selects the same events in every subscriber, wherever a module lives. Targets
//! are computed by the compiler. Internal: `caskade_node` is the interface.

#[doc(hidden)]
pub use tracing as upstream;

const ROOT: &[u8] = b"caskade_node";

/// Returns a module's path without the name of its crate.
const fn below_crate(module: &str) -> &[u8] {
    let mut rest = module.as_bytes();
    while let [first, others @ ..] = rest
        && *first != b':'
    {
        rest = others;
    }
    rest
}

/// Returns the length of a module's target.
pub const fn target_len(module: &str) -> usize {
    ROOT.len() + below_crate(module).len()
}

/// Returns a module's target. `LEN` is its [`target_len`].
pub const fn target<const LEN: usize>(module: &str) -> [u8; LEN] {
    let mut bytes = [0; LEN];
    let (root, rest) = bytes.split_at_mut(ROOT.len());
    root.copy_from_slice(ROOT);
    rest.copy_from_slice(below_crate(module));
    bytes
}

/// Records an event of the named level.
#[macro_export]
macro_rules! event {
    ($level:ident, $($event:tt)+) => {{
        const EVENT_TARGET: &str = match ::core::str::from_utf8(
            &const { $crate::target::<{ $crate::target_len(module_path!()) }>(module_path!()) },
        ) {
            Ok(target) => target,
            Err(_) => unreachable!(),
        };
        $crate::upstream::event!(target: EVENT_TARGET, $crate::upstream::Level::$level, $($event)+)
    }};
}

/// As `tracing::error!`.
#[macro_export]
macro_rules! error {
    ($($event:tt)+) => { $crate::event!(ERROR, $($event)+) };
}

/// As `tracing::warn!`.
#[macro_export]
macro_rules! warn {
    ($($event:tt)+) => { $crate::event!(WARN, $($event)+) };
}

/// As `tracing::info!`.
#[macro_export]
macro_rules! info {
    ($($event:tt)+) => { $crate::event!(INFO, $($event)+) };
}

/// As `tracing::debug!`.
#[macro_export]
macro_rules! debug {
    ($($event:tt)+) => { $crate::event!(DEBUG, $($event)+) };
}

/// As `tracing::trace!`.
#[macro_export]
macro_rules! trace {
    ($($event:tt)+) => { $crate::event!(TRACE, $($event)+) };
}
