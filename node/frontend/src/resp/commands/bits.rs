//! Commands on the bits of values.

use caskade_commands::string::bit_sets::SetOperation;
use caskade_commands::string::bits::{self, INVALID_OFFSET};
use caskade_kv::{Action, BitRange, BitRangeUnit, Bitwise, Field, REDIS_STRING_BYTES, Step};

use super::context::{Context, Handled, Reply};
use super::errors::{integer, syntax_error};
use crate::resp::parser::Args;
use crate::resp::reply::{Refusal, Shape};

/// Checks that a value can have the byte with this index.
fn check_byte(context: &Context<'_>, byte: u64) -> Result<(), Refusal> {
    let bytes_max = context.server.front_end.limits.value_bytes_max as u64;
    match byte {
        _ if byte < bytes_max => Ok(()),
        ..REDIS_STRING_BYTES => Err(context.abort(format!(
            "ERR bit offset exceeds max_value_bytes: a string has at most {bytes_max} bytes, so its last bit \
             is {}; nothing was changed; divide the bitmap among several keys",
            (8 * bytes_max).saturating_sub(1)
        ))),
        _ => Err(INVALID_OFFSET.into()),
    }
}

pub(super) fn setbit(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let offset = bits::offset(args.get(2), None, |byte| check_byte(context, byte))?;
    let set = bits::bit(args.get(3))?;
    Ok(Reply::One(context.submit(args.bytes(1), Action::SetBit(offset, set)), Shape::Number))
}

pub(super) fn getbit(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let offset = bits::offset(args.get(2), None, |byte| check_byte(context, byte))?;
    Ok(Reply::One(context.submit(args.bytes(1), Action::ReadBit(offset)), Shape::Number))
}

/// Parses the range in the arguments from `first` on; `None` if there are none. Without an end it extends to
/// the end of the value. `unit_first`: of two wrong arguments, Redis reports the unit before the end.
fn range(args: Args<'_>, first: usize, unit_first: bool) -> Result<Option<BitRange>, Refusal> {
    if args.len() <= first {
        return Ok(None);
    }
    let start = integer(args.get(first))?;
    let end = if args.len() > first + 1 { integer(args.get(first + 1)) } else { Ok(-1) };
    let unit = match args.get(first + 2) {
        _ if args.len() <= first + 2 => Ok(BitRangeUnit::Byte),
        unit if unit.eq_ignore_ascii_case(b"byte") => Ok(BitRangeUnit::Byte),
        unit if unit.eq_ignore_ascii_case(b"bit") => Ok(BitRangeUnit::Bit),
        _ => Err(syntax_error()),
    };
    match (end, unit) {
        (Ok(end), Ok(unit)) => Ok(Some(BitRange { start, end, unit })),
        (_, Err(refusal)) if unit_first => Err(refusal),
        (Err(refusal), _) | (_, Err(refusal)) => Err(refusal),
    }
}

pub(super) fn bitcount(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if args.len() == 3 || args.len() > 5 {
        return Err(syntax_error());
    }
    let range = range(args, 2, false)?;
    Ok(Reply::One(context.submit(args.bytes(1), Action::CountBits(range)), Shape::Number))
}

pub(super) fn bitpos(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let bit = match integer(args.get(2))? {
        0 => false,
        1 => true,
        _ => return Err("ERR The bit argument must be 1 or 0.".into()),
    };
    if args.len() > 6 {
        return Err(syntax_error());
    }
    let (range, bounded) = (range(args, 3, true)?, args.len() > 4);
    Ok(Reply::One(context.submit(args.bytes(1), Action::FindBit { bit, range, bounded }), Shape::Number))
}

pub(super) fn bitop(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if let Some(how) = SetOperation::named(args.get(1)) {
        return super::bit_sets::bitop(context, args, how);
    }
    let how = bits::bitwise(args.get(1)).ok_or_else(syntax_error)?;
    if how == Bitwise::Not && args.len() != 4 {
        return Err("ERR BITOP NOT must be called with a single source key.".into());
    }
    let from = (3..args.len()).map(|index| args.bytes(index)).collect();
    let step = Step::Combine { how, from, to: args.bytes(2) };
    Ok(Reply::One(context.submit_step(step), Shape::Number))
}

pub(super) fn bitfield(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    fields(context, args, false)
}

pub(super) fn bitfield_ro(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    fields(context, args, true)
}

fn fields(context: &mut Context<'_>, args: Args<'_>, read_only: bool) -> Handled {
    let fields = bits::fields(args.skip(2), |byte| check_byte(context, byte))?;
    if read_only && fields.iter().any(Field::writes) {
        return Err("ERR BITFIELD_RO only supports the GET subcommand".into());
    }
    Ok(Reply::One(context.submit(args.bytes(1), Action::Fields(fields)), Shape::Numbers))
}
