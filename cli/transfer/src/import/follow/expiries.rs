//! Turns the times to live that a source before Redis 7.0 sends into expiries.
//!
//! A time to live counts from the latest time at which the [`Timeline`] places its command, so no key expires
//! early. If the command may be much older, the expiry is in doubt until the primary has answered PTTL.
//! Invariant: an answer is adopted only when all commands before it are applied, and none has changed the
//! expiry or moved another key to its name.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use anyhow::ensure;
use redis::{Value, cmd};

use super::source::{History, Source};
use super::timeline::{Reading, Timeline};
use crate::import::replay::number;
use crate::import::stage::Stage;

/// Milliseconds by which an expiry that is not in doubt may be late.
// docs/limits.md#following-and-standby: Followed Redis 6.2: time by which a key may expire late | the source
// is asked for the key's PTTL
const LATE_MS_MAX: u64 = 1000;
/// Maximum number of expiries of one shard that are in doubt.
// docs/limits.md#following-and-standby: Followed Redis 6.2: keys of one shard whose PTTL must be asked for |
// following ends
const DOUBTS_MAX: usize = 10_000_000;
/// Keys that are asked for together.
const ASKED: usize = 10_000;

/// The number of a database of the source, and a key.
type Place = (u64, Vec<u8>);

/// The answer for an expiry in doubt.
struct Answer {
    assumed_ms: u64,
    expiry_ms: u64,
}

/// The expiries of one shard that have come from times to live.
pub(super) struct Expiries {
    pub(super) timeline: Timeline,
    /// Milliseconds by which an expiry may be late without a doubt; 0 until the first time to live.
    pub(super) late_ms: u64,
    /// The assumed expiries that are in doubt. A doubt is void once its key has another expiry.
    doubts: BTreeMap<Place, u64>,
    /// The answers that wait for the commands up to `answered_at`.
    answers: BTreeMap<Place, Answer>,
    /// A replication id and an offset.
    answered_at: (String, u64),
}

impl Expiries {
    pub(super) fn new(timeline: Timeline) -> Self {
        let answered_at = (String::new(), 0);
        Self { timeline, late_ms: 0, doubts: BTreeMap::new(), answers: BTreeMap::new(), answered_at }
    }

    /// Drops all doubts, because a dump has exact expiries.
    pub(super) fn clear(&mut self) {
        self.doubts.clear();
        self.answers.clear();
    }

    /// Rewrites the next command of a database, so that it has no time to live. `name` is in upper case.
    /// `executed_ms` returns the times between which the primary executed it.
    pub(super) fn pin(
        &mut self,
        database: u64,
        (name, words): (&[u8], &mut Vec<Vec<u8>>),
        executed_ms: impl FnOnce(&Timeline) -> RangeInclusive<u64>,
    ) -> anyhow::Result<()> {
        if let Some((at, left_ms)) = time_to_live(name, words) {
            let (earliest_ms, latest_ms) = executed_ms(&self.timeline).into_inner();
            let expiry_ms = left_ms.saturating_add_unsigned(latest_ms).max(1).unsigned_abs();
            let place = (database, words.get(1).cloned().unwrap_or_default());
            self.set_doubt(place, (latest_ms.abs_diff(earliest_ms) > LATE_MS_MAX).then_some(expiry_ms));
            self.late_ms = LATE_MS_MAX;
            put_expiry(name, words, at, expiry_ms);
        } else if !self.doubts.is_empty() || !self.answers.is_empty() {
            self.track(database, name, words.get(1..).unwrap_or_default());
        }
        ensure!(
            self.doubts.len() <= DOUBTS_MAX,
            "the expiries of more than {DOUBTS_MAX} keys are unknown; they may expire late in the cluster; \
             repeat the command, which takes a new dump"
        );
        Ok(())
    }

    fn set_doubt(&mut self, place: Place, assumed_ms: Option<u64>) {
        self.answers.remove(&place);
        match assumed_ms {
            Some(assumed_ms) => self.doubts.insert(place, assumed_ms),
            None => self.doubts.remove(&place),
        };
    }

    /// Lets the doubts follow the keys that a command moves or deletes.
    fn track(&mut self, database: u64, name: &[u8], args: &[Vec<u8>]) {
        let (from, to_database, to) = match (name, args) {
            (b"RENAME" | b"RENAMENX", [from, to]) => (from, Some(database), to),
            (b"MOVE", [key, other]) => (key, number(other).ok(), key),
            (b"COPY", [from, to, options @ ..]) => {
                let named = options.rsplit(|word| word.eq_ignore_ascii_case(b"DB")).next();
                let named = named.filter(|rest| rest.len() < options.len()).and_then(<[_]>::first);
                (from, named.map_or(Some(database), |other| number(other).ok()), to)
            }
            (b"SWAPDB", [one, other]) => {
                if let (Ok(one), Ok(other)) = (number(one), number(other)) {
                    self.swap(one, other);
                }
                return;
            }
            (b"DEL" | b"UNLINK", keys) => {
                keys.iter().for_each(|key| self.set_doubt((database, key.clone()), None));
                return;
            }
            _ => return,
        };
        let from = (database, from.clone());
        let assumed_ms = self.doubts.get(&from).or(self.answers.get(&from).map(|it| &it.assumed_ms)).copied();
        if let Some(to_database) = to_database {
            self.set_doubt((to_database, to.clone()), assumed_ms);
        }
    }

    fn swap(&mut self, one: u64, other: u64) {
        self.discard_answers();
        let swapped = |database| match database {
            _ if database == one => other,
            _ if database == other => one,
            _ => database,
        };
        let doubts = std::mem::take(&mut self.doubts).into_iter();
        self.doubts = doubts.map(|((database, key), time_ms)| ((swapped(database), key), time_ms)).collect();
    }

    fn discard_answers(&mut self) {
        let answers = std::mem::take(&mut self.answers).into_iter();
        self.doubts.extend(answers.map(|(place, answer)| (place, answer.assumed_ms)));
    }

    /// Asks the primary of a shard for a batch of the expiries in doubt in these databases. Returns whether
    /// any was left. A cancelled or failed call loses no doubt.
    pub(super) async fn ask(
        &mut self,
        (source, shard): (&Source, usize),
        stage: &Stage,
        databases: RangeInclusive<u64>,
    ) -> anyhow::Result<bool> {
        if !self.answers.is_empty() {
            return Ok(true);
        }
        let batch = self.next_batch(stage, databases)?;
        if batch.is_empty() {
            return Ok(false);
        }
        let mut questions = Vec::new();
        let mut selected = 0;
        for (database, key) in &batch {
            if std::mem::replace(&mut selected, *database) != *database {
                questions.push(cmd("SELECT").arg(database).to_owned());
            }
            questions.push(cmd("PTTL").arg(key).to_owned());
        }
        let reading = Reading::take(&mut source.primary(shard).await?.0, questions).await?;
        if reading.after_ms.abs_diff(reading.before_ms) > LATE_MS_MAX {
            return Ok(true);
        }
        self.answered_at = (reading.info.text("master_replid").to_owned(), reading.offset);
        let left = |answer: &Value| if let Value::Int(left_ms) = answer { Some(*left_ms) } else { None };
        for (place, left_ms) in batch.into_iter().zip(reading.answers.iter().filter_map(left)) {
            let Some(assumed_ms) = self.doubts.remove(&place) else { continue };
            // A key that is absent without a later command has expired. Only such a command explains -1.
            let left_ms = if left_ms == -1 { i64::MAX } else { left_ms.max(0) };
            let expiry_ms = assumed_ms.min(reading.after_ms.saturating_add_signed(left_ms));
            self.answers.insert(place, Answer { assumed_ms, expiry_ms });
        }
        Ok(true)
    }

    /// Returns the first keys of these databases whose expiry is in doubt, and drops the void doubts there.
    fn next_batch(&mut self, stage: &Stage, databases: RangeInclusive<u64>) -> anyhow::Result<Vec<Place>> {
        let mut batch = Vec::new();
        let mut void = Vec::new();
        for (place, assumed_ms) in self.doubts.range((*databases.start(), Vec::new())..) {
            if batch.len() == ASKED || !databases.contains(&place.0) {
                break;
            }
            let holds = stage.get(place.0, &place.1)?.is_some_and(|entry| entry.expiry_ms == *assumed_ms);
            if holds { &mut batch } else { &mut void }.push(place.clone());
        }
        for place in &void {
            self.doubts.remove(place);
        }
        Ok(batch)
    }

    /// Gives the keys their answered expiries, if the commands are applied far enough.
    pub(super) fn adopt(&mut self, stage: &mut Stage, history: &History, applied: u64) -> anyhow::Result<()> {
        let (id, offset) = &self.answered_at;
        if *id != history.id {
            // The answers may show writes that a failover has lost.
            self.discard_answers();
        } else if applied >= *offset {
            while let Some(((database, key), answer)) = self.answers.pop_first() {
                let Some(mut entry) = stage.take(database, &key)? else { continue };
                if entry.expiry_ms == answer.assumed_ms {
                    entry.expiry_ms = answer.expiry_ms;
                }
                stage.put_back(database, entry)?;
            }
        }
        Ok(())
    }
}

/// Returns the index of a command's time to live, and its milliseconds.
fn time_to_live(name: &[u8], words: &[Vec<u8>]) -> Option<(usize, i64)> {
    let is = |at: usize, option: &[u8]| words.get(at).is_some_and(|word| word.eq_ignore_ascii_case(option));
    let (at, unit_ms) = match name {
        b"EXPIRE" | b"SETEX" => (2, 1000),
        b"PEXPIRE" | b"PSETEX" => (2, 1),
        b"SET" => {
            let option = (3..words.len()).rfind(|at| is(*at, b"EX") || is(*at, b"PX"))?;
            (option + 1, if is(option, b"EX") { 1000 } else { 1 })
        }
        b"RESTORE" if !is(2, b"0") && !(4..words.len()).any(|at| is(at, b"ABSTTL")) => (2, 1),
        _ => return None,
    };
    // Redis 6.2 lets the product overflow. Later servers refuse such a time.
    Some((at, number::<i64>(words.get(at)?).ok()?.wrapping_mul(unit_ms)))
}

/// Replaces the time to live at an index of a command by an expiry.
fn put_expiry(name: &[u8], words: &mut Vec<Vec<u8>>, at: usize, expiry_ms: u64) {
    let expiry = expiry_ms.to_string().into_bytes();
    match (name, &mut words[..]) {
        (b"EXPIRE" | b"PEXPIRE", [command, _, time, ..]) => (*command, *time) = ("PEXPIREAT".into(), expiry),
        (b"SETEX" | b"PSETEX", [_, key, _, value]) => {
            *words = vec!["SET".into(), std::mem::take(key), std::mem::take(value), "PXAT".into(), expiry];
        }
        (b"RESTORE", [_, _, time, ..]) => {
            *time = expiry;
            words.push("ABSTTL".into());
        }
        (b"SET", _) => drop(words.splice(at - 1..=at, ["PXAT".into(), expiry])),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a command as it is applied in database 0, if it was executed between these times.
    fn pinned(expiries: &mut Expiries, line: &str, executed_ms: RangeInclusive<u64>) -> String {
        let mut words: Vec<Vec<u8>> = line.split(' ').map(Into::into).collect();
        let name = words[0].to_ascii_uppercase();
        expiries.pin(0, (&name, &mut words), |_| executed_ms).unwrap();
        String::from_utf8(words.join(&b' ')).unwrap()
    }

    #[test]
    fn time_to_live_counts_from_the_latest_possible_time() {
        let mut expiries = Expiries::new(Timeline::default());
        for (sent, applied) in [
            ("expire k 2", "PEXPIREAT k 7000"),
            ("EXPIRE k 18446744073709552", "PEXPIREAT k 5384"),
            ("PEXPIRE k 2", "PEXPIREAT k 5002"),
            ("SETEX k 2 v", "SET k v PXAT 7000"),
            ("PSETEX k 2 v", "SET k v PXAT 5002"),
            ("SET ex px ex 2 NX", "SET ex px PXAT 7000 NX"),
            ("SET px 2", "SET px 2"),
            ("RESTORE k 2 absttl REPLACE", "RESTORE k 5002 absttl REPLACE ABSTTL"),
            ("RESTORE k 2 payload absttl", "RESTORE k 2 payload absttl"),
            ("RESTORE k 0 payload", "RESTORE k 0 payload"),
        ] {
            assert_eq!(pinned(&mut expiries, sent, 4000..=5000), applied);
        }
        assert!(expiries.doubts.is_empty());
    }

    #[test]
    fn doubt_follows_its_key() {
        let mut expiries = Expiries::new(Timeline::default());
        for line in
            "PEXPIRE a 1; RENAME a b; COPY b c; COPY c d DB 2; MOVE b 3; DEL a b; SWAPDB 0 3".split("; ")
        {
            pinned(&mut expiries, line, 0..=5000);
        }
        let expected = [(0, "b"), (2, "d"), (3, "c")].map(|(database, key)| ((database, key.into()), 5001));
        assert_eq!(expiries.doubts, BTreeMap::from(expected));
    }
}
