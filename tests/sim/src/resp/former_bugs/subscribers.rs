//! Scenes about the messages to subscribers (rule R36), and about CLIENT PAUSE.

use std::time::Duration;

use caskade_config::Settings;
use futures::future::try_join3;
use rand::rngs::StdRng;
use tokio::time::{Instant, timeout};

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::faults::Fault;
use crate::resp::messages::events_of_strings;
use crate::resp::reply::{Reply, lines};
use crate::resp::stage::demand;
use crate::resp::wire::Wire;

/// Time within which a subscriber gets a message or loses its connection.
const NOTICE_MAX: Duration = Duration::from_secs(15);
const ONE_WAY: Duration = Duration::from_millis(10);
const ROUNDS: usize = 60;

/// Returns a cluster and its nodes: the broker, one without a role, and the coordinator.
async fn form(
    rng: &mut StdRng,
    traces: &Traces,
    settings: Settings,
) -> Result<(SceneCluster, [usize; 3]), String> {
    let cluster = SceneCluster::form(rng, traces, 3, settings).await?;
    let id = cluster.plane(0)?.broker();
    let broker = (0..3).find(|node| Some(cluster.id(*node)) == id).ok_or("no node is the broker")?;
    loop {
        sleep_ms(3_000).await;
        let coordinator = cluster.coordinator();
        if coordinator != broker {
            return Ok((cluster, [broker, 3 - broker - coordinator, coordinator]));
        }
        cluster.apply(&[Fault::Election]);
    }
}

async fn subscribe(cluster: &SceneCluster, node: usize, command: &str) -> Result<Wire, String> {
    let mut wire = cluster.send(node, command)?;
    let confirmation = wire.read().await;
    demand(matches!(confirmation, Some(Reply::List(_))), || format!("{command} gets {confirmation:?}"))?;
    Ok(wire)
}

async fn demand_notice(subscriber: &mut Wire) -> Result<(), String> {
    let noticed = timeout(NOTICE_MAX, subscriber.read()).await;
    demand(noticed.is_ok(), || "a subscriber has missed a message, and stays connected".to_owned())
}

async fn demand_silence(what: &str, wire: &mut Wire) -> Result<(), String> {
    let read = timeout(NOTICE_MAX, wire.read()).await;
    demand(read.is_err(), || format!("{what} gets {read:?}"))
}

/// Blocks the links of a node to these nodes.
fn cut(cluster: &SceneCluster, node: usize, others: &[usize]) {
    others.iter().for_each(|other| cluster.apply(&[Fault::Block(node, *other), Fault::Block(*other, node)]));
}

async fn join_behind_the_broker(rng: &mut StdRng, traces: &Traces, dies: bool) -> Result<(), String> {
    let (cluster, [broker, ..]) = form(rng, traces, Settings::default()).await?;
    cluster.hold_states(broker, true);
    let node = cluster.join();
    let (plane, id) = (cluster.plane(node)?, cluster.id(node));
    cluster.until("the new node is a member", || plane.has_lease() && plane.state().is_up(id)).await?;
    let mut subscriber = subscribe(&cluster, node, "SUBSCRIBE news").await?;
    sleep_ms(100).await;
    cluster.ask(broker, "PUBLISH news missed").await?;
    if dies {
        cluster.apply(&[Fault::Kill(broker)]);
    }
    cluster.hold_states(broker, false);
    demand_notice(&mut subscriber).await
}

pub(super) async fn broker_relays_before_it_knows_a_new_member(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    join_behind_the_broker(rng, traces, false).await
}

pub(super) async fn broker_dies_before_it_knows_a_new_member(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    join_behind_the_broker(rng, traces, true).await
}

/// Both subscribers get all messages in one order. A PUBLISH takes two round trips between nodes.
pub(super) async fn two_nodes_publish_while_the_broker_stops(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let (cluster, [broker, one, other]) = form(rng, traces, Settings::default()).await?;
    cluster.world().network.fix_delay(ONE_WAY);
    let mut subscribers = Vec::new();
    for node in [one, other] {
        subscribers.push(subscribe(&cluster, node, "SUBSCRIBE news").await?);
    }
    let began = Instant::now();
    cluster.ask(one, "PUBLISH nobody listens").await?;
    let took = began.elapsed();
    demand(took < 5 * ONE_WAY, || format!("a PUBLISH takes {took:?}"))?;

    let id = cluster.id(broker);
    let publish = async |node: usize| {
        let (mut wire, mut count) = (cluster.site.connect_steadily(node)?, 0);
        let mut left = ROUNDS;
        while left > 0 {
            let reply = wire.ask(&format!("PUBLISH news {node}:{count}")).await;
            demand(reply == Some(Reply::Int(2)), || format!("a PUBLISH gets {reply:?}"))?;
            left -= usize::from(!cluster.plane(node)?.state().is_up(id));
            count += 1;
        }
        Ok::<_, String>(count)
    };
    let (first, second, ()) = try_join3(publish(one), publish(other), cluster.stop(broker)).await?;
    let heard = [subscribers[0].replies(first + second).await, subscribers[1].replies(first + second).await];
    demand(heard[0].len() == first + second, || "a planned stop has disconnected a subscriber".to_owned())?;
    demand(heard[0] == heard[1], || "two subscribers get different orders".to_owned())
}

pub(super) async fn node_is_cut_off_publishes_and_dies(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    for is_broker in [true, false] {
        let (cluster, [broker, plain, coordinator]) = form(rng, traces, Settings::default()).await?;
        let (victim, survivor) = if is_broker { (broker, plain) } else { (plain, broker) };
        let mut subscriber = subscribe(&cluster, survivor, "SUBSCRIBE news").await?;
        let mut bystander = subscribe(&cluster, survivor, "SUBSCRIBE other").await?;
        cluster.ask(victim, "PUBLISH other first").await?;
        bystander.read().await;

        cut(&cluster, victim, &[survivor, coordinator]);
        let mut wire = cluster.site.connect_steadily(victim)?;
        let replies = wire.exchange(&lines(&["PUBLISH news missed"; 5].join("; "))).await;
        cluster.kill_blocked([victim, survivor]);
        if replies.iter().any(|reply| reply.code().is_none()) {
            demand_notice(&mut subscriber).await?;
        }
        demand_silence("a subscriber that has missed nothing", &mut bystander).await?;
    }
    broker_loses_one_link(rng, traces).await?;
    broker_hangs(rng, traces).await
}

/// Each node can still publish, and the subscribers behind that link notice their gap while it is broken.
async fn broker_loses_one_link(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let (cluster, nodes @ [broker, plain, _]) = form(rng, traces, Settings::default()).await?;
    cut(&cluster, broker, &[plain]);
    cluster.apply(&[Fault::Break(broker, plain)]);
    for node in nodes {
        let mut subscriber = subscribe(&cluster, plain, "SUBSCRIBE news").await?;
        cluster.ask(node, "PUBLISH news missed").await?;
        demand_notice(&mut subscriber).await?;
    }
    Ok(())
}

/// The next broker relays the message, and its subscriber stays.
async fn broker_hangs(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let (cluster, [broker, plain, coordinator]) = form(rng, traces, Settings::default()).await?;
    let mut subscriber = subscribe(&cluster, coordinator, "SUBSCRIBE news").await?;
    cluster.apply(&[Fault::Pause(broker)]);
    let count = cluster.ask(plain, "PUBLISH news late").await?;
    demand(count == Reply::Int(1) && subscriber.read().await.is_some(), || "a message is lost".to_owned())?;
    cluster.apply(&[Fault::Resume(broker)]);
    demand_silence("a subscriber that has its message", &mut subscriber).await
}

pub(super) async fn primary_dies_before_its_event_arrives(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let mut settings = Settings::default();
    settings.notify_keyspace_events = events_of_strings();
    let cluster = SceneCluster::form(rng, traces, 3, settings).await?;
    let (key, [primary, follower]) = cluster.key_beside_coordinator();
    let listening = cluster.coordinator();
    let mut subscriber = subscribe(&cluster, listening, "PSUBSCRIBE __key*:*").await?;
    let mut bystander = subscribe(&cluster, listening, "PSUBSCRIBE n*").await?;
    cluster.stop(follower).await?;
    cluster.wait_whole().await?;
    cluster.until_primary(primary, &key).await?;
    demand_silence("a subscriber of events after a planned stop", &mut subscriber).await?;

    cluster.apply(&[Fault::Block(primary, listening)]);
    cluster.ask(primary, &format!("SET {key} 1")).await?;
    cluster.kill_blocked([primary, listening]);
    demand_notice(&mut subscriber).await?;
    demand_silence("a subscriber of no events", &mut bystander).await
}

pub(super) async fn event_takes_a_slower_link_than_that_of_the_next_write(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let mut settings = Settings::default();
    settings.notify_keyspace_events = events_of_strings();
    let cluster = SceneCluster::form(rng, traces, 3, settings).await?;
    let (first, [slow, quick]) = cluster.key_beside_coordinator();
    let listening = cluster.coordinator();
    let mut keys = (0..).map(|number| format!("second{number}"));
    let second = keys.find(|key| cluster.site.copies_of(key).1 == [quick, slow]).unwrap_or_default();
    let mut subscriber = subscribe(&cluster, listening, "PSUBSCRIBE __keyspace*").await?;
    let network = cluster.world().network.clone();
    network.fix_delay(Duration::from_millis(1));
    cluster.world().nodes.iter().for_each(|node| node.speed.fix(Duration::from_millis(1)));
    network.delay_link(cluster.id(slow), cluster.id(listening), 20 * ONE_WAY);
    cluster.ask(slow, &format!("SET {first} 1")).await?;
    cluster.ask(quick, &format!("SET {second} 1")).await?;
    let event = format!("{:?}", subscriber.read().await);
    demand(event.contains(&format!(":{first}")), || format!("the first event is {event}"))
}

/// Returns a cluster with events and its nodes as [`form`] does, and a key of each. The broker follows none.
async fn form_with_events(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(SceneCluster, [usize; 3], [String; 3]), String> {
    let mut settings = Settings::default();
    settings.notify_keyspace_events = events_of_strings();
    // A vote has at most a quarter of this.
    settings.max_value_bytes = 6 << 20;
    let (cluster, nodes) = form(rng, traces, settings).await?;
    let keys = [0, 1, 2].map(|place| {
        let copies = [nodes[place], nodes[if place == 1 { 2 } else { 1 }]];
        let mut keys = (0..).map(|number| format!("key{number}"));
        keys.find(|key| cluster.site.copies_of(key).1 == copies).unwrap_or_default()
    });
    Ok((cluster, nodes, keys))
}

/// Checks the channels of the next messages of a subscriber of patterns, without the prefix of events.
async fn demand_channels(subscriber: &mut Wire, expected: &[&str]) -> Result<(), String> {
    for channel in expected {
        let message = format!("{:?}", subscriber.read().await);
        demand(message.contains(&format!(":{channel}\"")), || {
            format!("{message} is not of {channel}, in {expected:?}")
        })?;
    }
    Ok(())
}

pub(super) async fn transactions_write_keys_of_all_nodes(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let (cluster, nodes, [a, b, c]) = form_with_events(rng, traces).await?;
    let mut subscriber = subscribe(&cluster, nodes[0], "PSUBSCRIBE __keyspace*").await?;
    // The largest value commits serially.
    for value in ["1".to_owned(), "v".repeat(1_100_000)] {
        for node in nodes {
            let writes = format!("SET {c} {value}; SET {a} 1; SET {b} 1; SET {a} 2; SET {c} 2");
            let writes = format!("{writes}; APPEND {c} {value}");
            for commands in [format!("MULTI; {writes}; EXEC"), writes] {
                cluster.ask(node, &commands).await?;
                demand_channels(&mut subscriber, &[&c, &a, &b, &a, &c, &c]).await?;
            }
        }
    }
    for node in nodes {
        let commands = format!("SET {b} 1; PUBLISH __keyspace:own 1; SET {a} 1; SET {b} 2");
        let replies = cluster.ask(node, &format!("MULTI; {commands}; EXEC")).await?;
        let has_count = matches!(&replies, Reply::List(all) if all.get(1) == Some(&Reply::Int(1)));
        demand(has_count, || format!("EXEC gets {replies:?}"))?;
        demand_channels(&mut subscriber, &[&b, "own", &a, &b]).await?;
    }
    Ok(())
}

pub(super) async fn transaction_follows_a_write_whose_event_is_slow(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let (cluster, [broker, slow, quick], [_, of_slow, of_quick]) = form_with_events(rng, traces).await?;
    let mut subscriber = subscribe(&cluster, broker, "PSUBSCRIBE __keyspace*").await?;
    cluster.world().nodes.iter().for_each(|node| node.speed.fix(Duration::from_millis(1)));
    let [from, to] = [slow, broker].map(|node| cluster.id(node));
    cluster.world().network.delay_link(from, to, 20 * ONE_WAY);
    let _first = cluster.send(slow, &format!("SET {of_slow} 1"))?;
    sleep_ms(20).await;
    cluster.ask(quick, &format!("MSET {of_quick} 1 {of_slow} 2")).await?;
    demand_channels(&mut subscriber, &[&of_slow, &of_quick, &of_slow]).await
}

/// Checks that a subscriber gets these channels in this order, or loses its connection.
async fn demand_order_or_end(subscriber: &mut Wire, expected: &[&str]) -> Result<(), String> {
    let Err(disorder) = demand_channels(subscriber, expected).await else { return Ok(()) };
    timeout(NOTICE_MAX, async { while subscriber.read().await.is_some() {} }).await.map_err(|_| disorder)
}

pub(super) async fn relay_of_an_event_stalls(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    for publishes in [false, true] {
        let (cluster, [broker, slow, quick], [_, of_slow, of_quick]) = form_with_events(rng, traces).await?;
        let mut subscriber = subscribe(&cluster, broker, "PSUBSCRIBE __keyspace*").await?;
        let mut bystander = subscribe(&cluster, broker, "SUBSCRIBE other").await?;
        cluster.world().nodes.iter().for_each(|node| node.speed.fix(Duration::from_millis(1)));
        let write = format!("SET {of_slow} 1");
        let first = if publishes { format!("MULTI; {write}; PUBLISH news 1; EXEC") } else { write };
        // This declares the channel while the link is quick.
        cluster.ask(slow, &first).await?;
        demand_channels(&mut subscriber, &[&of_slow]).await?;
        let mut nearby = subscribe(&cluster, quick, "PSUBSCRIBE __keyspace*").await?;
        let [from, to] = [slow, broker].map(|node| cluster.id(node));
        cluster.world().network.delay_link(from, to, 80 * ONE_WAY);
        let _writer = cluster.send(slow, &first)?;
        sleep_ms(50).await;
        cluster.ask(quick, &format!("SET {of_slow} 2")).await?;
        cluster.ask(quick, &format!("SET {of_quick} 1")).await?;
        demand_order_or_end(&mut subscriber, &[&of_slow, &of_slow, &of_quick]).await?;
        while let Some(event) = nearby.read_within(NOTICE_MAX).await {
            let is_early = format!("{event:?}").contains(&format!(":{of_quick}\""));
            demand(!is_early, || "a subscriber gets an event from behind its gap".to_owned())?;
        }
        demand_silence("a subscriber of no events", &mut bystander).await?;
    }
    Ok(())
}

/// Only one that is too large for a vote may cost the subscribers of its events their connections.
pub(super) async fn large_transactions_publish_between_their_writes(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let (cluster, nodes, [a, b, _]) = form_with_events(rng, traces).await?;
    let mut subscriber = subscribe(&cluster, nodes[0], "PSUBSCRIBE __keyspace*").await?;
    let mut listener = subscribe(&cluster, nodes[1], "SUBSCRIBE __keyspace:own").await?;
    let rest = format!("PUBLISH __keyspace:own 1; SET {a} 1; EXEC");
    cluster.ask(nodes[2], &format!("MULTI; SET {b} {}; {rest}", "v".repeat(1_100_000))).await?;
    demand_channels(&mut subscriber, &[&b, "own", &a]).await?;
    cluster.ask(nodes[2], &format!("MULTI; SET {b} {}; {rest}", "v".repeat(1_600_000))).await?;
    demand_order_or_end(&mut subscriber, &[&b, "own", &a]).await?;
    demand_channels(&mut listener, &["own", "own"]).await
}

/// Repeats a command until it is acknowledged, because the log loses some of its answers.
async fn insist(cluster: &SceneCluster, node: usize, command: &str) -> Result<(), String> {
    for _ in 0..8 {
        if cluster.site.connect_steadily(node)?.ask(command).await == Some(Reply::text("OK")) {
            return Ok(());
        }
    }
    Err(format!("{command} keeps failing"))
}

pub(super) async fn pause_meets_a_slow_write_and_a_later_node(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let (key, [primary, follower]) = cluster.key_beside_coordinator();
    let operator = cluster.coordinator();
    let mut worker = cluster.send(operator, &format!("BLPOP {key} 0"))?;
    sleep_ms(500).await;
    let network = cluster.world().network.clone();
    let [from, to] = [primary, follower].map(|it| cluster.id(it));
    network.delay_link(from, to, Duration::from_millis(800));
    let mut writer = cluster.send(primary, &format!("RPUSH {key} job"))?;
    sleep_ms(10).await;
    insist(&cluster, operator, "CLIENT PAUSE 600000 WRITE").await?;
    let reply = timeout(ONE_WAY, writer.read()).await;
    demand(reply == Ok(Some(Reply::Int(1))), || "a write is in flight after CLIENT PAUSE".to_owned())?;
    network.delay_link(from, to, Duration::ZERO);
    demand_silence("a blocked client during the pause", &mut worker).await?;

    cluster.apply(&[Fault::Kill(follower)]);
    let later = cluster.join();
    cluster.wait_whole().await?;
    let mut writers = [cluster.send(follower, "INCR count")?, cluster.send(later, "INCR count")?];
    for writer in &mut writers {
        demand_silence("a write at a node that has started during the pause", writer).await?;
    }
    let info = format!("{:?}", cluster.ask(later, "INFO clients").await?);
    demand(info.contains("paused_actions:write"), || format!("INFO gets {info}"))?;
    insist(&cluster, later, "CLIENT UNPAUSE").await?;
    for wire in writers.iter_mut().chain([&mut worker]) {
        let reply = wire.read_within(NOTICE_MAX).await;
        demand(reply.as_ref().is_some_and(|it| it.code().is_none()), || format!("a client gets {reply:?}"))?;
    }
    Ok(())
}
