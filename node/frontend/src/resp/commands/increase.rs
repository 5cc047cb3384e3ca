//! `INCREX`, as Redis 8.8 defines it: an addition within bounds, together with an expiry.

use std::cmp::Ordering;

use bytes::Bytes;
use caskade_commands::arguments::Unit;
use caskade_kv::{Action, Amount, ExpiryPolicy, Increase, compare_decimals, parse_integer};

use super::context::{Context, Handled, Reply};
use super::errors::syntax_error;
use super::expiry::positive;
use crate::resp::parser::Args;
use crate::resp::reply::{Refusal, Shape};

/// `INCREX key [BYFLOAT increment | BYINT increment] [LBOUND lowerbound] [UBOUND upperbound] [SATURATE]
/// [EX seconds | PX milliseconds | EXAT seconds | PXAT milliseconds | PERSIST] [ENX]`
pub(super) fn increx(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let increase = Options::read(args)?.increase()?;
    let shape = match increase.amount {
        Amount::Integer { .. } => Shape::Sum,
        Amount::Float { .. } => Shape::DecimalSum,
    };
    Ok(Reply::One(context.submit(args.bytes(1), Action::Increase(increase)), shape))
}

/// Options of INCREX. Each may be given once.
#[derive(Default)]
struct Options {
    integer: Option<i64>,
    float: Option<Bytes>,
    low: Option<Bytes>,
    high: Option<Bytes>,
    saturate: bool,
    time: Option<(Unit, Bytes)>,
    persist: bool,
    keeps_expiry: bool,
}

impl Options {
    fn read(args: Args<'_>) -> Result<Self, Refusal> {
        let (mut options, mut index) = (Self::default(), 2);
        while index < args.len() {
            let option = args.get(index);
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            let value = (index + 1 < args.len()).then(|| args.bytes(index + 1));
            let unit = Unit::of_option(option).filter(|_| options.time.is_none() && !options.persist);
            let has_amount = options.integer.is_some() || options.float.is_some();
            index += 1;
            if is("saturate") && !options.saturate {
                options.saturate = true;
                continue;
            } else if is("persist") && options.time.is_none() && !options.persist && !options.keeps_expiry {
                options.persist = true;
                continue;
            } else if is("enx") && !options.persist && !options.keeps_expiry {
                options.keeps_expiry = true;
                continue;
            }
            index += 1;
            let value = value.ok_or_else(syntax_error)?;
            if is("byint") && !has_amount {
                options.integer = Some(integer(&value, "Increment")?);
            } else if is("byfloat") && !has_amount {
                options.float = Some(finite(value)?);
            } else if is("lbound") && options.low.is_none() {
                options.low = Some(value);
            } else if is("ubound") && options.high.is_none() {
                options.high = Some(value);
            } else if let Some(unit) = unit {
                options.time = Some((unit, value));
            } else {
                return Err(syntax_error());
            }
        }
        Ok(options)
    }

    /// Checks the bounds and the expiry, in Redis's order.
    fn increase(self) -> Result<Increase, Refusal> {
        let Self { low, high, .. } = self;
        let amount = match self.float {
            Some(by) => {
                check_decimal(low.as_ref(), "LBOUND")?;
                check_decimal(high.as_ref(), "UBOUND")?;
                if let (Some(low), Some(high)) = (&low, &high)
                    && compare_decimals(low, high) == Some(Ordering::Greater)
                {
                    return Err(reversed());
                }
                Amount::Float { by, bounds: (low, high) }
            }
            None => {
                let bound =
                    |text: Option<Bytes>, name, limit| text.map_or(Ok(limit), |text| integer(&text, name));
                let bounds = (bound(low, "LBOUND", i64::MIN)?, bound(high, "UBOUND", i64::MAX)?);
                if bounds.0 > bounds.1 {
                    return Err(reversed());
                }
                Amount::Integer { by: self.integer.unwrap_or(1), bounds }
            }
        };
        let expiry = match self.time {
            Some((unit, text)) => ExpiryPolicy::Until(positive(unit, &text, "increx")?),
            None if self.keeps_expiry => return Err("ERR ENX flag requires an expiration".into()),
            None if self.persist => ExpiryPolicy::Clear,
            None => ExpiryPolicy::Keep,
        };
        Ok(Increase { amount, saturate: self.saturate, expiry, keeps_expiry: self.keeps_expiry })
    }
}

fn reversed() -> Refusal {
    "ERR LBOUND can't be greater than UBOUND".into()
}

fn integer(text: &[u8], name: &str) -> Result<i64, Refusal> {
    parse_integer(text).ok_or_else(|| format!("ERR {name} is not an integer or out of range").into())
}

fn check_decimal(text: Option<&Bytes>, name: &str) -> Result<(), Refusal> {
    let is_number = text.is_none_or(|text| compare_decimals(text, b"0").is_some());
    if is_number { Ok(()) } else { Err(format!("ERR {name} is not a valid float").into()) }
}

/// Checks an increment.
fn finite(text: Bytes) -> Result<Bytes, Refusal> {
    check_decimal(Some(&text), "Increment")?;
    let is = |infinity: &[u8]| compare_decimals(&text, infinity) == Some(Ordering::Equal);
    if is(b"inf") || is(b"-inf") { Err("ERR BYFLOAT increment cannot be Infinity".into()) } else { Ok(text) }
}
