//! Times in the past, as people type and read them.
//!
//! A time without a zone is UTC on every machine, so that a script means the same everywhere. Rejects times
//! in the future, and times that a change of daylight saving time makes ambiguous.

use anyhow::bail;
use caskade_client::units::date_and_time;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::{Offset, OffsetConflict, TimeZone};

use super::values::parse_ttl;

/// A time less than this ahead of the cluster's time counts as now: the clock of its author may be ahead.
const CLOCK_AHEAD_MS: u64 = 1000;
/// The forms of a time, for errors.
const FORMS: &str = "write 30s, 10m, 2h or 1d (ago), '2026-01-31 23:59:00' (UTC), \
                     '2026-01-31 23:59:00+09:00' or '2026-01-31 23:59:00[Asia/Tokyo]'";

/// A time in the past, or a version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// Milliseconds ago. `is_exact`: the unit was `ms`.
    Ago {
        ms: u64,
        is_exact: bool,
    },
    /// Milliseconds since 1970. `has_zone`: the text named a zone or an offset.
    Time {
        ms: u64,
        has_zone: bool,
    },
    Version(u64),
}

impl Moment {
    /// Returns the time in milliseconds since 1970, at most `now_ms`, the cluster's time. A time ago in a
    /// unit other than `ms` becomes the nearest whole second: whole seconds are moments of the whole cluster.
    ///
    /// # Errors
    /// The time lies in the future, or is a version.
    pub fn resolve(self, now_ms: u64) -> anyhow::Result<u64> {
        self.resolve_in(now_ms, &TimeZone::system())
    }

    /// Returns whether it is a time ago, which names a later time in each run of a command.
    pub fn is_relative(self) -> bool {
        matches!(self, Self::Ago { .. })
    }

    fn resolve_in(self, now_ms: u64, local: &TimeZone) -> anyhow::Result<u64> {
        match self {
            Self::Ago { ms, is_exact: true } => Ok(now_ms.saturating_sub(ms)),
            Self::Ago { ms, .. } => Ok((now_ms.saturating_sub(ms) + 500).min(now_ms) / 1000 * 1000),
            Self::Time { ms, .. } if ms < now_ms + CLOCK_AHEAD_MS => Ok(ms.min(now_ms)),
            Self::Time { ms, has_zone } => {
                let advice = match as_local_time(ms, local) {
                    Some((local_ms, offset)) if !has_zone && local_ms < now_ms + CLOCK_AHEAD_MS => format!(
                        "a time without a zone is UTC; for the local time write '{}{}'",
                        date_and_time(ms),
                        offset_text(offset)
                    ),
                    _ => format!("choose an earlier time: {FORMS}"),
                };
                bail!(
                    "{} lies in the future: it is {}; nothing was changed; {advice}",
                    time_in(ms, &TimeZone::UTC),
                    time_in(now_ms, local)
                )
            }
            Self::Version(version) => bail!("{version} is a version, not a time; {FORMS}"),
        }
    }
}

/// Formats a time in UTC and, if the zone of this machine differs, in that zone too.
pub fn time_with_zone(time_ms: u64) -> String {
    time_in(time_ms, &TimeZone::system())
}

fn time_in(time_ms: u64, local: &TimeZone) -> String {
    let utc = format!("{} (UTC)", date_and_time(time_ms));
    let offset = timestamp(time_ms).map_or(Offset::UTC, |time| local.to_offset(time));
    match time_ms.checked_add_signed(i64::from(offset.seconds()) * 1000) {
        Some(shown_ms) if !offset.is_zero() => {
            format!("{utc} = {}{} (local)", date_and_time(shown_ms), offset_text(offset))
        }
        _ => utc,
    }
}

fn timestamp(time_ms: u64) -> Option<Timestamp> {
    Timestamp::from_millisecond(time_ms.try_into().ok()?).ok()
}

/// Formats an offset as `+09:00`.
fn offset_text(offset: Offset) -> String {
    let minutes = offset.seconds().abs() / 60;
    format!("{}{:02}:{:02}", if offset.is_negative() { '-' } else { '+' }, minutes / 60, minutes % 60)
}

/// Returns the time at which the clocks of `zone` show the UTC date and time of `time_ms`, and their offset.
fn as_local_time(time_ms: u64, zone: &TimeZone) -> Option<(u64, Offset)> {
    let time = zone.to_timestamp(Offset::UTC.to_datetime(timestamp(time_ms)?)).ok()?;
    Some((time.as_millisecond().try_into().ok()?, zone.to_offset(time)))
}

/// Parses `10m` (ago), a date and time with or without a zone, or the number of a version.
pub fn parse_moment(text: &str) -> Result<Moment, String> {
    let text = text.trim();
    if let Ok(version) = text.parse() {
        return Ok(Moment::Version(version));
    }
    if let Ok(ms) = parse_ttl(text) {
        return Ok(Moment::Ago { ms, is_exact: text.ends_with("ms") });
    }
    parse_date_and_time(text).map_err(|why| format!("'{text}' {why}; {FORMS}"))
}

/// Parses a time as [`parse_moment`] does.
pub fn parse_past_time(text: &str) -> Result<Moment, String> {
    match parse_moment(text)? {
        Moment::Version(_) => Err(format!("'{text}' has no unit; {FORMS}")),
        time => Ok(time),
    }
}

/// Parses the beginning of a period that ends now. A number without a unit is seconds; nothing is rounded.
pub fn parse_since(text: &str) -> Result<Moment, String> {
    parse_ttl(text).map(|ms| Moment::Ago { ms, is_exact: true }).or_else(|_| parse_past_time(text))
}

fn parse_date_and_time(text: &str) -> Result<Moment, String> {
    let text = with_attached_zone(text);
    let pieces = Pieces::parse(&text).ok().or_else(|| without_leading_zeros(&text));
    let pieces = pieces.ok_or("is in none of the forms of a time")?;
    let shown = pieces.date().to_datetime(pieces.time().ok_or("has no time of day")?);
    let zone = pieces.to_time_zone().map_err(|_| "names a zone that this machine does not know")?;
    let has_zone = zone.is_some() || pieces.offset().is_some();
    let time = match (pieces.to_numeric_offset(), zone) {
        (Some(offset), Some(zone)) if !text.contains("Z[") => OffsetConflict::Reject
            .resolve(shown, offset, zone)
            .and_then(|time| time.unambiguous())
            .map(|time| time.timestamp())
            .map_err(|_| "has an offset that its zone does not have at that time")?,
        (None, Some(zone)) => zone
            .to_ambiguous_timestamp(shown)
            .unambiguous()
            .map_err(|_| "occurs twice or never in that zone, because its clocks change; name the offset")?,
        (offset, _) => offset.unwrap_or(Offset::UTC).to_timestamp(shown).map_err(|_| "is out of range")?,
    };
    let ms = time.as_millisecond().try_into().map_err(|_| "lies before 1970")?;
    Ok(Moment::Time { ms, has_zone })
}

/// Parses a time in UTC whose numbers lack their leading zeros, which ISO 8601 forbids.
fn without_leading_zeros(text: &str) -> Option<Pieces<'static>> {
    let shown = text.strip_suffix('Z').unwrap_or(text).replace('T', " ");
    let time = ["%F %T%.f", "%F %R"].into_iter().find_map(|form| DateTime::strptime(form, &shown).ok())?;
    let pieces = Pieces::from(time);
    Some(if text.ends_with('Z') { pieces.with_offset(Offset::UTC) } else { pieces })
}

/// Returns the text with a zone that follows a blank (` UTC`, ` +0900`, ` Asia/Tokyo`) in the form of
/// RFC 9557. Abbreviations such as `IST` stay, and are rejected: they name several zones.
fn with_attached_zone(text: &str) -> String {
    let Some((time, zone)) = text.rsplit_once(' ') else { return text.to_owned() };
    let time = time.trim_end();
    if ["Z", "UTC", "(UTC)", "GMT"].iter().any(|name| zone.eq_ignore_ascii_case(name)) {
        format!("{time}Z")
    } else if zone.starts_with(['+', '-', '[']) {
        format!("{time}{zone}")
    } else if zone.starts_with(|first: char| first.is_ascii_alphabetic()) && zone.contains('/') {
        format!("{time}[{zone}]")
    } else {
        format!("{time} {zone}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-01-31 14:59:00 UTC.
    const THEN_MS: u64 = 1_769_871_540_000;

    fn resolved(text: &str, now_ms: u64, local_hours: i8) -> Result<u64, String> {
        let local = TimeZone::fixed(Offset::constant(local_hours));
        parse_moment(text)?.resolve_in(now_ms, &local).map_err(|error| error.to_string())
    }

    #[test]
    fn every_spelling_of_a_time_is_the_same_time_in_every_local_zone() {
        let spellings = "2026-01-31 14:59|2026-1-31 14:59:0|2026-01-31T14:59:00Z|2026-01-31t14:59:00z|\
            2026-01-31 14:59:00 UTC|2026-01-31 14:59:00.000 (UTC)|2026-01-31 23:59+09:00|\
            2026-01-31T23:59:00+0900|2026-01-31 23:59:00 +0900|2026-01-31 23:59:00+09|\
            2026-01-31 09:29:00-05:30|2026-01-31T23:59:00,000000000+09:00| 2026-01-31  14:59\r|\
            20260131T145900Z|2026-01-31T14:59:00.000999Z";
        for text in spellings.split('|') {
            for local_hours in [-8, 0, 9] {
                assert_eq!(resolved(text, THEN_MS + 5000, local_hours), Ok(THEN_MS), "{text}");
            }
        }
        assert_eq!(resolved("2026-01-31 23:59:00.25+09:00", THEN_MS + 5000, 0), Ok(THEN_MS + 250));
    }

    #[test]
    fn a_time_is_read_as_it_is_shown_and_without_leading_zeros() {
        for ms in [0, 951_782_399_001, 951_782_400_000, 1_798_000_000_123, 4_102_444_799_999] {
            assert_eq!(parse_moment(&date_and_time(ms)), Ok(Moment::Time { ms, has_zone: false }));
        }
        assert_eq!(
            parse_moment("2000-2-29T23:59Z"),
            Ok(Moment::Time { ms: 951_868_740_000, has_zone: true })
        );
        assert_eq!(parse_moment("1970-1-1 0:0:1.5"), Ok(Moment::Time { ms: 1500, has_zone: false }));
        let wrong = "|2001-02-29 00:00|2000-13-01 00:00|2000-1-1 24:00|10000-01-01 00:00|2000-1-1 +1:00|\
            26-1-31 14:59|2026-1-31 23:59+09:00";
        for text in wrong.split('|') {
            assert!(parse_moment(text).is_err(), "{text}");
        }
    }

    #[test]
    fn named_zones_are_read_unless_the_time_is_ambiguous() {
        if TimeZone::get("Asia/Tokyo").is_err() {
            return assert!(
                parse_moment("2026-01-31 23:59[Asia/Tokyo]").unwrap_err().contains("does not know")
            );
        }
        for zone in ["23:59[Asia/Tokyo]", "23:59 Asia/Tokyo", "23:59+09:00[Asia/Tokyo]", "14:59Z[Asia/Tokyo]"]
        {
            assert_eq!(resolved(&format!("2026-01-31 {zone}"), THEN_MS, 0), Ok(THEN_MS), "{zone}");
        }
        assert!(parse_moment("2025-10-26 02:30[Europe/Berlin]").unwrap_err().contains("twice or never"));
        assert!(parse_moment("2026-01-31 23:59+01:00[Asia/Tokyo]").unwrap_err().contains("offset"));
    }

    #[test]
    fn other_texts_are_rejected() {
        for text in
            ["yesterday", "2026-01-31", "2026-01-31 23:59 IST", "1969-12-31 23:59Z", "01/02/2026 1:00"]
        {
            assert!(parse_moment(text).is_err(), "{text}");
        }
        assert_eq!(parse_moment("1099511627777"), Ok(Moment::Version(1_099_511_627_777)));
        assert!(parse_past_time("10").is_err());
        assert_eq!(parse_since("10"), Ok(Moment::Ago { ms: 10_000, is_exact: true }));
    }

    #[test]
    fn the_future_is_refused_with_a_hint_if_the_local_zone_explains_it() {
        let hint = "write '2026-01-31 23:59:00.000+09:00'";
        assert!(resolved("2026-01-31 23:59", THEN_MS + 5000, 9).unwrap_err().contains(hint));
        for (text, local_hours) in
            [("2026-01-31 23:59", 0), ("2026-01-31 23:59", 2), ("2026-01-31 23:59Z", 9)]
        {
            let error = resolved(text, THEN_MS + 5000, local_hours).unwrap_err();
            assert!(error.contains("in the future") && !error.contains("for the local time"), "{error}");
        }
        assert_eq!(resolved("2026-01-31 14:59", THEN_MS - 999, 0), Ok(THEN_MS - 999));
        assert!(resolved("2026-01-31 14:59", THEN_MS - 1000, 0).is_err());
    }

    #[test]
    fn a_time_ago_is_the_nearest_whole_second_unless_it_counts_milliseconds() {
        assert_eq!(resolved("1s", THEN_MS + 499, 0), Ok(THEN_MS - 1000));
        assert_eq!(resolved("1s", THEN_MS + 500, 0), Ok(THEN_MS));
        assert_eq!(resolved("10m", THEN_MS + 600_900, 0), Ok(THEN_MS + 1000));
        assert_eq!(resolved("1000ms", THEN_MS + 499, 0), Ok(THEN_MS - 501));
        assert_eq!(resolved("99999d", THEN_MS, 0), Ok(0));
    }

    #[test]
    fn a_time_is_shown_in_the_local_zone_too() {
        assert_eq!(time_in(THEN_MS, &TimeZone::UTC), "2026-01-31 14:59:00.000 (UTC)");
        assert_eq!(
            time_in(THEN_MS, &TimeZone::fixed(Offset::constant(-8))),
            "2026-01-31 14:59:00.000 (UTC) = 2026-01-31 06:59:00.000-08:00 (local)"
        );
    }
}
