//! `CASK.RECORD key`: value, version, expiry and flags of a key of any type, or null. The value of a
//! collection is its head, whose checksums cover all elements. So tools compare a collection of any size by
//! one read.

use caskade_kv::Action;

use super::changes::unix_times;
use super::context::{Context, Handled, Reply};
use crate::resp::parser::Args;
use crate::resp::reply::Shape;

/// `CASK.RECORD key`
pub(super) fn record(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    Ok(Reply::One(context.submit(args.bytes(1), Action::ReadWhole), Shape::Record(unix_times(context))))
}
