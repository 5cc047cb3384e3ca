//! `CLIENT TRACKING` and related commands: clients cache values, and the node sends them invalidations.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::databases::name_of;
use caskade_base::pool::kept;
use caskade_base::tracking::{Inbox, Invalid, PREFIXES_MAX, Tracker, memory_of};
use caskade_commands::spec::flags;

use super::command::{Command, Kind};
use super::context::{Context, GoOn, Handled, Reply};
use super::errors::{integer, syntax_error};
use super::{databases, pubsub};
use crate::resp::caching::{Caching, Mode, Seen};
use crate::resp::client::Client;
use crate::resp::encoder::{Encoder, Protocol};
use crate::resp::parser::{Args, OwnedArgs};
use crate::resp::relays::NO_LISTENER;
use crate::resp::reply::Refusal;

/// Channel of the invalidations for subscribers of RESP2.
const CHANNEL: &[u8] = b"__redis__:invalidate";
const NOT_IN_MULTI: &str = "ERR within MULTI, REDIRECT takes only a client of the same node; tracking is as \
                            it was; send the command outside the transaction";

/// The options of CLIENT TRACKING.
#[derive(Default)]
struct Options {
    target: Option<(u64, Arc<Inbox>)>,
    /// The id of a target that this node does not have.
    sought: Option<u64>,
    broadcasts: bool,
    opt_in: bool,
    opt_out: bool,
    no_loop: bool,
    prefixes: Vec<Bytes>,
}

impl Options {
    /// `remote`: the inbox of the target, if that is a client of another node. Without it, the options end at
    /// such a target.
    fn read(context: &Context<'_>, args: Args<'_>, mut remote: Option<Arc<Inbox>>) -> Result<Self, Refusal> {
        let (mut options, mut index) = (Self::default(), 3);
        while index < args.len() {
            let is = |name: &str| args.get(index).eq_ignore_ascii_case(name.as_bytes());
            let has_value = index + 1 < args.len();
            if is("redirect") && has_value {
                index += 1;
                if options.target.is_some() {
                    return Err("ERR A client can only redirect to a single other client".into());
                }
                let id = u64::try_from(integer(args.get(index))?).unwrap_or(0);
                let Some(inbox) = remote.take().or_else(|| context.server.clients.inbox_of(id)) else {
                    return Ok(Self { sought: Some(id), ..options });
                };
                options.target = Some((id, inbox));
            } else if is("prefix") && has_value {
                index += 1;
                options.prefixes.push(Bytes::copy_from_slice(args.get(index)));
            } else if is("bcast") {
                options.broadcasts = true;
            } else if is("optin") {
                options.opt_in = true;
            } else if is("optout") {
                options.opt_out = true;
            } else if is("noloop") {
                options.no_loop = true;
            } else {
                return Err(syntax_error());
            }
            index += 1;
        }
        Ok(options)
    }

    /// Returns the mode that the options mean for a client in a `present` one.
    ///
    /// # Errors
    /// The options exclude each other, or the present mode.
    fn mode(&self, present: Option<Mode>) -> Result<Mode, Refusal> {
        let is_broadcast = present.map(|mode| mode == Mode::Broadcast);
        let switches = |what: &str| {
            let text = "before disabling tracking for this client, and then re-enabling it with a different \
                        mode.";
            Err(format!("ERR You can't switch {what} {text}").into())
        };
        if !self.broadcasts && !self.prefixes.is_empty() {
            return Err("ERR PREFIX option requires BCAST mode to be enabled".into());
        }
        if is_broadcast.is_some_and(|present| present != self.broadcasts) {
            return switches("BCAST mode on/off");
        }
        if self.broadcasts && (self.opt_in || self.opt_out) {
            return Err("ERR OPTIN and OPTOUT are not compatible with BCAST".into());
        }
        if self.opt_in && self.opt_out {
            return Err("ERR You can't specify both OPTIN mode and OPTOUT mode".into());
        }
        match (self.opt_in, self.opt_out, present) {
            (true, _, Some(Mode::OptOut)) | (_, true, Some(Mode::OptIn)) => switches("OPTIN/OPTOUT mode"),
            _ if self.broadcasts => Ok(Mode::Broadcast),
            (true, ..) => Ok(Mode::OptIn),
            (_, true, _) => Ok(Mode::OptOut),
            _ => Ok(Mode::All),
        }
    }
}

/// Checks that no key has two of the prefixes.
///
/// # Errors
/// Redis's error for the first two prefixes that overlap.
fn check_prefixes(present: &BTreeSet<Bytes>, new: &[Bytes]) -> Result<(), Refusal> {
    if present.len() + new.len() > PREFIXES_MAX {
        return Err(format!("ERR a client has at most {PREFIXES_MAX} prefixes").into());
    }
    let overlap = |one: &Bytes, other: &Bytes| one.starts_with(other) || other.starts_with(one);
    let refuse = |prefix: &Bytes, what: &str, other: &Bytes| {
        let (prefix, other) = (String::from_utf8_lossy(prefix), String::from_utf8_lossy(other));
        Err(format!(
            "ERR Prefix '{prefix}' overlaps with {what} prefix '{other}'. Prefixes for a single client must \
             not overlap."
        )
        .into())
    };
    for (index, prefix) in new.iter().enumerate() {
        if let Some(other) = present.iter().find(|other| overlap(prefix, other)) {
            return refuse(prefix, "an existing", other);
        }
        if let Some(other) = new.iter().skip(index + 1).find(|other| overlap(prefix, other)) {
            return refuse(prefix, "another provided", other);
        }
    }
    Ok(())
}

/// `CLIENT TRACKING ON|OFF [REDIRECT client] [PREFIX prefix ...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]`
pub(super) fn tracking(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let options = Options::read(context, args, None)?;
    let Some(id) = options.sought else { return track(context, args, options) };
    if id == 0 || context.server.redirects() || context.server.plane.front_ends().others_up().is_empty() {
        return Err(NO_LISTENER.into());
    }
    if context.within.is_some() {
        return Err(NOT_IN_MULTI.into());
    }
    let (found, args) = (Arc::clone(&context.server.relays).inbox_of(id), OwnedArgs::of(args.from(0)));
    Ok(Reply::Then(Box::pin(async move {
        let found = found.await;
        let go_on: Box<GoOn> = Box::new(move |context| {
            let (inbox, args) = (found?, args.as_args());
            let tracked = track(context, args, Options::read(context, args, Some(Arc::clone(&inbox)))?);
            // A relay that gives up closes the inbox, and then the readers that it finds by their entries.
            context.client.show();
            if inbox.is_closed() {
                context.client.registered.end();
            }
            tracked
        });
        go_on
    })))
}

fn track(context: &mut Context<'_>, args: Args<'_>, options: Options) -> Handled {
    if args.get(2).eq_ignore_ascii_case(b"off") {
        context.client.end_caching();
        return context.ok();
    }
    if !args.get(2).eq_ignore_ascii_case(b"on") {
        return Err(syntax_error());
    }
    let former = context.client.caching.as_ref();
    let mode = options.mode(former.map(|caching| caching.mode))?;
    let mut prefixes = former.map(|caching| caching.prefixes.clone()).unwrap_or_default();
    check_prefixes(&prefixes, &options.prefixes)?;
    if mode == Mode::Broadcast && options.prefixes.is_empty() {
        prefixes.insert(Bytes::new());
    }
    prefixes.extend(options.prefixes);
    let redirect = options.target.as_ref().map_or(0, |(id, _)| *id);
    let (plane, client) = (&context.server.plane, &mut *context.client);
    let mut new_memory = plane.kept().of_client();
    let memory = client.caching.as_mut().map_or(&mut new_memory, |caching| &mut caching.prefix_memory);
    if !memory.try_set(memory_of(&prefixes)) {
        let remedy = "tracking is as it was; use fewer or shorter prefixes";
        return Err(kept::refusal("the prefixes of this connection", remedy).into());
    }
    let (tracker, prefix_memory, chosen) = match client.caching.take() {
        Some(caching) => (caching.tracker, caching.prefix_memory, caching.chosen),
        None => {
            let inbox = Arc::clone(&client.registered.inbox);
            let former = client.former_tracker.take().inspect(|tracker| tracker.switch(true));
            (former.unwrap_or_else(|| Tracker::new(plane.tracking(), client.id, inbox)), new_memory, false)
        }
    };
    tracker.configure(options.target, (mode == Mode::Broadcast).then(|| prefixes.clone()));
    let no_loop = options.no_loop;
    client.caching =
        Some(Box::new(Caching { tracker, mode, no_loop, redirect, prefixes, prefix_memory, chosen }));
    plane.listen();
    context.ok()
}

/// `CLIENT CACHING YES|NO`: whether the reads of the next command are tracked.
pub(super) fn caching(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let caching = context.client.caching.as_mut().ok_or(
        "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode \
         enabled",
    )?;
    let (word, mode) = match args.get(2).to_ascii_lowercase().as_slice() {
        b"yes" => ("YES", Mode::OptIn),
        b"no" => ("NO", Mode::OptOut),
        _ => return Err(syntax_error()),
    };
    if caching.mode != mode {
        let mode = if mode == Mode::OptIn { "OPTIN" } else { "OPTOUT" };
        return Err(format!(
            "ERR CLIENT CACHING {word} is only valid when tracking is enabled in {mode} mode."
        )
        .into());
    }
    caching.chosen = true;
    context.ok()
}

/// Returns the client that gets the invalidations: -1 if the client is not tracked.
fn redirect(client: &Client) -> i64 {
    client.caching.as_ref().map_or(-1, |caching| i64::try_from(caching.redirect).unwrap_or(i64::MAX))
}

/// `CLIENT GETREDIR`
pub(super) fn getredir(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.to.integer(redirect(context.client));
    Ok(Reply::Written)
}

/// `CLIENT TRACKINGINFO`
pub(super) fn trackinginfo(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let flags = match &context.client.caching {
        None => vec!["off"],
        Some(caching) => {
            let of_mode: &[&str] = match (caching.mode, caching.chosen) {
                (Mode::All, _) => &[],
                (Mode::Broadcast, _) => &["bcast"],
                (Mode::OptIn, false) => &["optin"],
                (Mode::OptIn, true) => &["optin", "caching-yes"],
                (Mode::OptOut, false) => &["optout"],
                (Mode::OptOut, true) => &["optout", "caching-no"],
            };
            let no_loop = caching.no_loop.then_some("noloop");
            let is_broken = caching.tracker.has_lost_target().then_some("broken_redirect");
            let of_mode = of_mode.iter().copied();
            std::iter::once("on").chain(of_mode).chain(no_loop).chain(is_broken).collect()
        }
    };
    let to = &mut context.to;
    to.map(3);
    to.name("flags");
    to.set(flags.len());
    flags.iter().for_each(|flag| to.name(flag));
    to.name("redirect");
    to.integer(redirect(context.client));
    to.name("prefixes");
    let prefixes = context.client.caching.iter().flat_map(|caching| &caching.prefixes);
    to.array(prefixes.clone().count());
    prefixes.for_each(|prefix| to.bulk(prefix));
    Ok(Reply::Written)
}

/// Notes the keys of a command that begins, if its client caches values: their next change is reported.
pub(super) fn note_keys(context: &mut Context<'_>, command: &Command, args: Args<'_>) {
    let client = &mut *context.client;
    let Some(caching) = &mut client.caching else { return };
    let (mut reads, mut writes, mut selected) = (Vec::new(), Vec::new(), client.database.clone());
    let mut add = |command: &Command, args: Args<'_>| {
        let keys = databases::keys_of(context.server, &mut selected, command, args);
        // A script may read and write its keys.
        if command.kind == Kind::Read || command.runs_script() {
            reads.extend(keys.iter().cloned());
        }
        if command.orders_as_write() {
            writes.extend(keys);
        }
    };
    match &client.queue {
        Some(queue) if command.has(flags::EXECUTES) => {
            queue.commands.iter().for_each(|(command, args)| add(command, args.as_args()));
        }
        _ => add(command, args),
    }
    let mut seen = Seen::default();
    let is_transaction = command.has(flags::EXECUTES);
    let has_scripts = caching.wants_reads() && (command.runs_script() || is_transaction);
    if caching.wants_reads() && !reads.is_empty() || has_scripts {
        seen.read_at = caching.tracker.remember(&reads);
        if caching.mode != Mode::Broadcast {
            context.server.plane.note_reads(&reads);
        }
        seen.reads = reads;
    }
    // CLIENT CACHING before MULTI concerns the whole transaction.
    caching.chosen &= command.has(flags::KEEPS_CACHING);
    // Another connection has no reply for which the invalidations could wait.
    if !writes.is_empty() && (caching.no_loop || caching.redirect == 0) {
        seen.writer.insert(caching.tracker.writer(writes)).begin();
    }
    if command.runs_script() || is_transaction {
        // The script before it may run again with the kept state, and has its own reads there.
        client.calls = None;
    }
    seen.has_read = has_scripts.then(|| Arc::new(is_transaction.then(BTreeSet::new).into()));
    client.seen = (!seen.reads.is_empty() || seen.writer.is_some() || has_scripts).then(|| Box::new(seen));
}

/// Writes invalidations to a client. As in Redis, one of RESP2 gets only those of other clients, and only as
/// a subscriber.
pub(in crate::resp) fn write_invalid(invalid: &Invalid, client: &Client, to: &mut Encoder<'_>) {
    let is_new = client.protocol == Protocol::Resp3;
    if let Some(lost) = invalid.lost_target.filter(|_| is_new) {
        to.push(2);
        to.bulk(b"tracking-redir-broken");
        to.integer(i64::try_from(lost).unwrap_or(i64::MAX));
    }
    let is_understood = is_new || invalid.is_redirected && pubsub::is_subscribed(client);
    if !is_understood {
        return;
    }
    if invalid.all {
        begin_message(is_new, to);
        to.null();
    }
    for keys in &invalid.messages {
        begin_message(is_new, to);
        // As in Redis, the message does not tell the databases.
        let names: BTreeSet<&[u8]> = keys.iter().map(|key| name_of(key)).collect();
        to.array(names.len());
        names.into_iter().for_each(|name| to.bulk(name));
    }
}

fn begin_message(is_resp3: bool, to: &mut Encoder<'_>) {
    if is_resp3 {
        to.push(2);
        to.bulk(b"invalidate");
    } else {
        to.push(3);
        to.bulk(b"message");
        to.bulk(CHANNEL);
    }
}
