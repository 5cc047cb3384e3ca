//! Publish and subscribe.
//!
//! Subscribers on all nodes get a message. While a client of RESP2 has subscriptions it may send only the
//! commands about them, PING, QUIT and RESET; one of RESP3 may send any.

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::channels::{Delivery, Message, Subscriber, TOPICS_MAX, Topic};
use caskade_base::pool::kept;
use caskade_commands::spec::flags;
use caskade_data::Part;

use super::bodies::encoded;
use super::command::Command;
use super::context::{Context, Handled, Reply, Within, later};
use super::other_nodes;
use crate::resp::client::Client;
use crate::resp::encoder::{Encoder, Protocol};
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;

/// Returns whether the client gets messages, and so understands only the replies of some commands.
pub(super) fn is_subscribed(client: &Client) -> bool {
    client.protocol == Protocol::Resp2 && client.subscriber.is_some()
}

/// Checks that the client may send a command while it has subscriptions.
///
/// # Errors
/// It may not.
pub(super) fn check(context: &Context<'_>, command: &Command, args: Args<'_>) -> Result<(), Refusal> {
    if command.has(flags::WHILE_SUBSCRIBED) || !is_subscribed(context.client) {
        return Ok(());
    }
    Err(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
         this context",
        context.table.name_of(command, args)
    )
    .into())
}

/// Returns the channels and patterns for which a command needs permission.
pub(super) fn topics_of(command: &str, args: Args<'_>) -> Vec<Topic> {
    let names = |count: usize| (1..args.len().min(count)).map(|index| args.bytes(index));
    match command {
        "publish" => names(2).map(Topic::Channel).collect(),
        "spublish" => names(2).map(Topic::Shard).collect(),
        "ssubscribe" => names(usize::MAX).map(Topic::Shard).collect(),
        "subscribe" => names(usize::MAX).map(Topic::Channel).collect(),
        "psubscribe" => names(usize::MAX).map(Topic::Pattern).collect(),
        _ => Vec::new(),
    }
}

/// `SUBSCRIBE channel ...`
pub(super) fn subscribe(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    subscribe_to(context, args, Topic::Channel).inspect(|_| super::switch::announce_missed(context))
}

/// `PSUBSCRIBE pattern ...`
pub(super) fn psubscribe(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    subscribe_to(context, args, Topic::Pattern)
}

/// `SSUBSCRIBE channel ...`
pub(super) fn ssubscribe(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    subscribe_to(context, args, Topic::Shard)
}

fn subscribe_to(context: &mut Context<'_>, args: Args<'_>, topic: fn(Bytes) -> Topic) -> Handled {
    // A slice of the read buffer would keep all of that in memory.
    let topics = Vec::from_iter(args.from(1).map(|name| topic(Bytes::copy_from_slice(name))));
    let channels = context.server.plane.channels();
    let subscriber =
        context.client.subscriber.get_or_insert_with(|| Subscriber::of_client(channels, context.client.id));
    let is_too_many = subscriber.topics().len() + topics.len() > TOPICS_MAX;
    if is_too_many || !subscriber.admit(&topics) {
        context.client.subscriber.take_if(|subscriber| subscriber.topics().is_empty());
        return Err(Refusal::from(match is_too_many {
            true => format!("ERR a client has at most {TOPICS_MAX} subscriptions"),
            false => kept::refusal("the subscriptions of this connection", "none was added; use fewer"),
        }));
    }
    for topic in topics {
        subscriber.subscribe(topic.clone());
        confirm(&mut context.to, "subscribe", Some(&topic), &topic, count(subscriber, &topic));
    }
    Ok(Reply::Written)
}

/// `UNSUBSCRIBE [channel ...]`
pub(super) fn unsubscribe(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    unsubscribe_from(context, args, Topic::Channel)
}

/// `PUNSUBSCRIBE [pattern ...]`
pub(super) fn punsubscribe(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    unsubscribe_from(context, args, Topic::Pattern)
}

/// `SUNSUBSCRIBE [channel ...]`
pub(super) fn sunsubscribe(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    unsubscribe_from(context, args, Topic::Shard)
}

fn unsubscribe_from(context: &mut Context<'_>, args: Args<'_>, topic: fn(Bytes) -> Topic) -> Handled {
    let kind = topic(Bytes::new());
    let mut topics: Vec<Topic> = (1..args.len()).map(|index| topic(args.bytes(index))).collect();
    let client = &mut context.client;
    if args.len() == 1 {
        let all = client.subscriber.iter().flat_map(|subscriber| subscriber.topics());
        topics = all.filter(|topic| letter(topic) == letter(&kind)).cloned().collect();
    }
    let left = |client: &Client| client.subscriber.as_ref().map_or(0, |subscriber| count(subscriber, &kind));
    if topics.is_empty() {
        confirm(&mut context.to, "unsubscribe", None, &kind, left(client));
    }
    for topic in topics {
        if let Some(subscriber) = &mut client.subscriber {
            subscriber.unsubscribe(&topic);
            // After the confirmation, a client may take a message for the reply of its next command.
            if context.within.is_some() {
                subscriber.drop_unwanted();
            } else {
                // Counted, because the messages of its other topics keep arriving.
                for delivery in (0..subscriber.waiting()).map_while(|_| subscriber.take()) {
                    write_head(&delivery, &mut context.to);
                    context.to.bulk(&delivery.message.text);
                }
            }
        }
        confirm(&mut context.to, "unsubscribe", Some(&topic), &kind, left(client));
    }
    client.subscriber.take_if(|subscriber| subscriber.topics().is_empty());
    Ok(Reply::Written)
}

/// Returns the letter before the commands and replies about subscriptions of this kind.
fn letter(topic: &Topic) -> &'static str {
    match topic {
        Topic::Shard(_) => "s",
        Topic::Channel(_) => "",
        Topic::Pattern(_) => "p",
    }
}

/// Returns the number of subscriptions that the reply to a command about this kind has: of sharded channels,
/// or of all others.
fn count(subscriber: &Subscriber, kind: &Topic) -> usize {
    let shards = subscriber.shards();
    if matches!(kind, Topic::Shard(_)) { shards } else { subscriber.topics().len() - shards }
}

/// Writes the answer for one topic: the new number of subscriptions.
fn confirm(to: &mut Encoder<'_>, what: &str, topic: Option<&Topic>, kind: &Topic, count: usize) {
    to.push(3);
    to.bulk(format!("{}{what}", letter(kind)).as_bytes());
    to.value_or_null(topic.map(|topic| &topic.name()[..]));
    to.integer(count as i64);
}

/// Writes a message to a subscriber. Returns a long text instead of a copy, for the caller to append.
pub(in crate::resp) fn write(delivery: &Delivery, to: &mut Encoder<'_>) -> Option<Bytes> {
    write_head(delivery, to);
    let text = &delivery.message.text;
    if text.len() >= crate::connection::pipeline::LARGE_BYTES {
        to.begin_bulk(text.len());
        return Some(text.clone());
    }
    to.bulk(text);
    None
}

/// Writes all of a message but its text.
fn write_head(delivery: &Delivery, to: &mut Encoder<'_>) {
    match &delivery.pattern {
        None => {
            to.push(3);
            to.bulk(if delivery.message.sharded { b"smessage" } else { b"message" });
        }
        Some(pattern) => {
            to.push(4);
            to.bulk(b"pmessage");
            to.bulk(pattern);
        }
    }
    to.bulk(&delivery.message.channel);
}

/// `PUBLISH channel message`
pub(super) fn publish(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    send(context, args, false)
}

/// `SPUBLISH channel message`
pub(super) fn spublish(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    send(context, args, true)
}

fn send(context: &mut Context<'_>, args: Args<'_>, sharded: bool) -> Handled {
    let message = Message { sharded, channel: args.bytes(1), text: args.bytes(2) };
    if let Some(Within::Script(workspace)) = context.within {
        // The message leaves when the script has committed.
        let words = vec![if sharded { "spublish" } else { "publish" }.into(), message.channel.clone()];
        workspace.lock().publish(message);
        let server = Arc::clone(context.server);
        let receivers = async move { Ok(other_nodes::sums(&server, words, true).await) };
        return later(context, receivers, |sums, to| to.integer(sums.iter().sum()));
    }
    if let Some(Within::Transaction(collected)) = context.within
        && collected.lock().takes_messages
    {
        let count = collected.lock().add_message(message);
        return later(context, async move { Ok(count.await.unwrap_or(0)) }, |count, to| {
            to.integer(count.cast_signed())
        });
    }
    let order = &mut context.client.order;
    if order.is_pipelined && context.within.is_none() {
        let done = order.slice.add_parts(
            &context.server.sequencer,
            vec![Part::Message(message)],
            &mut order.in_flight,
        );
        let protocol = context.to.protocol;
        return Ok(Reply::Soon(Box::pin(async move {
            let count = done.await.map(|done| done.receivers.iter().sum::<u64>().cast_signed());
            encoded(protocol, |to, _| count.map(|count| to.integer(count)).map_err(Refusal::from))
        })));
    }
    let plane = context.server.plane.clone();
    let published = async move { plane.publish(message).await.map_err(|it| Refusal::of_write(&it)) };
    later(context, published, |count, to| to.integer(i64::try_from(count).unwrap_or(i64::MAX)))
}

/// `PUBSUB CHANNELS [pattern]`
pub(super) fn channels(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    list(context, args, "channels")
}

/// `PUBSUB SHARDCHANNELS [pattern]`
pub(super) fn shardchannels(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    list(context, args, "shardchannels")
}

fn list(context: &Context<'_>, args: Args<'_>, kind: &'static str) -> Handled {
    let words = vec![kind.into(), if args.len() > 2 { args.bytes(2) } else { "*".into() }];
    let (server, mut room) = (Arc::clone(context.server), context.room());
    let names = async move {
        let names = Vec::from_iter(other_nodes::names(&server, words).await);
        room.take_all(&names).map(|()| names)
    };
    later(context, names, |names, to| {
        to.array(names.len());
        names.iter().for_each(|name| to.bulk(name));
    })
}

/// `PUBSUB NUMSUB [channel ...]`
pub(super) fn numsub(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    numbers(context, args, "numsub")
}

/// `PUBSUB SHARDNUMSUB [channel ...]`
pub(super) fn shardnumsub(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    numbers(context, args, "shardnumsub")
}

fn numbers(context: &Context<'_>, args: Args<'_>, kind: &'static str) -> Handled {
    let (server, names) =
        (Arc::clone(context.server), Vec::from_iter((2..args.len()).map(|it| args.bytes(it))));
    let words = [kind.into()].into_iter().chain(names.iter().cloned()).collect();
    let sums = async move { Ok(other_nodes::sums(&server, words, !server.redirects()).await) };
    later(context, sums, move |sums, to| {
        to.array(2 * names.len());
        for (name, sum) in names.iter().zip(sums) {
            to.bulk(name);
            to.integer(sum);
        }
    })
}

/// `PUBSUB NUMPAT`
pub(super) fn numpat(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let server = Arc::clone(context.server);
    let patterns = async move { Ok(other_nodes::names(&server, vec!["patterns".into()]).await) };
    later(context, patterns, |patterns, to| to.integer(patterns.len() as i64))
}
