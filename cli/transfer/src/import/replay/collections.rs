//! Passes the commands on collections and HyperLogLogs to the nodes' functions.
//!
//! A form that a node rejects or computes differently runs as one with the effect that it had in the source.
//! Rejects a command whose effect depends on more than the source's keys.

use bytes::Bytes;
use caskade_commands::arguments::integer;
use caskade_kv::{Call, Reply};

use super::{Applied, Fault, Replay};
use crate::import::execute::Machine;

impl Replay {
    pub(super) fn on_collections(&mut self, name: &str, args: &[Vec<u8>]) -> Applied {
        let words = [name.as_bytes()].into_iter().chain(args.iter().map(Vec::as_slice));
        let mut words: Vec<Bytes> = words.map(Bytes::copy_from_slice).collect();
        match (name, &mut words[..]) {
            ("sort", [_, rest @ ..]) => return self.sort(rest),
            ("hexpire" | "hpexpire" | "hexpireat" | "hpexpireat", _) => {
                return self.expire_fields(name, words);
            }
            ("hsetex" | "hgetex", _) => return self.change_fields(&words),
            ("xadd" | "xtrim", _) => words = self.without_new_options(words),
            ("xclaim", _) if self.dialect.claims_deleted_entries() => return self.claim_even_deleted(words),
            ("xgroup", _) if !self.dialect.caps_entries_read() => return self.change_group_uncapped(words),
            ("xsetid", _) => return self.set_last_id(words),
            ("xidmprecord" | "xcfgset", [_, key, ..]) => {
                self.stage.note_producers(self.database, key);
                return Ok(());
            }
            // Redis 7.0 cannot negate this count, and so never reaches it.
            ("lrem", [_, _, count, _]) if integer(count)? == i64::MIN => *count = "0".into(),
            // A server that accepts an index beyond 32 bits has cut it to these.
            ("lset", [_, _, index, _]) => *index = (integer(index)? as i32).to_string().into(),
            ("zrangestore", [_, _, key, one, other, options @ ..]) => {
                self.check_range(key, [one, other], options)?;
            }
            ("zremrangebylex", [_, key, min, max]) => self.check_range(key, [min, max], &["bylex".into()])?,
            _ => {}
        }
        self.run(words).map(drop)
    }

    /// Runs a command of a node. It replies [`Reply::Null`] if a key has an unknown content or another type.
    pub(super) fn run(&mut self, words: Vec<Bytes>) -> Applied<Reply> {
        self.machine().run(words)?.ok_or(Fault::Unknown)
    }

    /// Runs a call as [`Replay::run`] runs a command.
    pub(super) fn call(&mut self, call: Call) -> Applied<Reply> {
        self.machine().call(call, 0)?.ok_or(Fault::Unknown)
    }

    fn machine(&mut self) -> Machine<'_> {
        Machine { stage: &mut self.stage, database: self.database, now_ms: self.clock.now_or_own_ms() }
    }
}
