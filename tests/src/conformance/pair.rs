//! Runs sequences on both servers in pipelines, and compares the replies as they arrive.

use anyhow::{Context, Result, bail, ensure};

use super::compare::{Verdict, compare};
use super::events::Events;
use super::forms::{Rule, form_of};
use super::reply::Reply;
use super::sequence::is_one_of;
use super::varying::{is_sample, leaves, same_groups};
use super::wire::{Wire, Words, encoded};

/// Connections to each server. Writes on one connection break the WATCH of the other.
pub const CONNECTIONS: usize = 2;
/// Bytes sent before replies are read; less than a socket buffers, so that neither side waits for the other.
const PIPELINE_BYTES_MAX: usize = 32 * 1024;
/// Keys or events that are shown of two lists, from their first difference on.
const SHOWN_MAX: usize = 8;

/// A command of a sequence.
#[derive(Clone, Debug)]
pub struct Step {
    /// Index of the connection.
    pub connection: usize,
    /// The command.
    pub words: Words,
    /// Whether the test reads its reply before it sends the next command.
    pub waits: bool,
}

/// The first step with different replies.
#[derive(Clone, Debug)]
pub struct Mismatch {
    /// Index of the step; their number if the final keys or the events differ.
    pub index: usize,
    /// Reply of Redis.
    pub theirs: Reply,
    /// Reply of Caskade.
    pub ours: Reply,
}

/// Both servers.
#[derive(Clone, Debug)]
pub struct Pair {
    /// Address of the redis-server.
    pub theirs: String,
    /// Address of the node.
    pub ours: String,
    /// Address of the node of the second connection.
    pub second: String,
    /// Whether the keyspace events of each sequence are compared. Needs a cluster of one node.
    pub compares_events: bool,
    /// Number of occurrences of each known difference.
    pub known: Vec<u64>,
}

/// Result of reading replies.
enum Read {
    /// They are equal, or differ in a known way.
    Same,
    Different(Mismatch),
}

/// One connection to each server, and the transaction open on them.
struct Link {
    theirs: Wire,
    ours: Wire,
    /// Commands of the transaction, judged by the replies.
    queued: Vec<Words>,
    /// Steps whose replies have not been read.
    unread: Vec<usize>,
}

impl Link {
    fn new(pair: &Pair, index: usize) -> Result<Self> {
        Ok(Self {
            theirs: Wire::connect(&pair.theirs)?,
            ours: Wire::connect(if index == 0 { &pair.ours } else { &pair.second })?,
            queued: Vec::new(),
            unread: Vec::new(),
        })
    }

    /// Returns whether the node's random elements are those of the key. After a pop, Redis takes back its
    /// members and gives up the node's.
    fn has_sample(&mut self, words: &Words, theirs: &Reply, ours: &Reply) -> Result<bool> {
        let ask = |wire: &mut Wire, words: Words| wire.send(&encoded(&words)).and_then(|()| wire.read());
        let key = words.get(1).context("a command without a key")?;
        if !is_one_of(words, &["SPOP"]) {
            let all = [&words[..2], &[b"1000000".to_vec()], words.get(3..).unwrap_or_default()].concat();
            return Ok(is_sample(words, ours, &ask(&mut self.theirs, all)?));
        }
        if same_groups(theirs, ours, 1) {
            return Ok(true);
        }
        let command = |name: &str, members: &Reply| {
            let text =
                |member: &Reply| if let Reply::Bulk(text) = member { text.clone() } else { Vec::new() };
            [name.into(), key.clone()].into_iter().chain(leaves(members).into_iter().map(text)).collect()
        };
        let mut counts = Vec::new();
        // The node does the same, so that both have the same events.
        for (wire, popped) in [(&mut self.theirs, theirs), (&mut self.ours, ours)] {
            counts.extend([ask(wire, command("SADD", popped))?, ask(wire, command("SREM", ours))?]);
        }
        Ok(counts.iter().all(|count| *count == Reply::Integer(leaves(ours).len() as i64)))
    }

    fn answered(&mut self, words: &Words, theirs: &Reply) {
        let name = words.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
        match theirs {
            Reply::Status(text) if text == b"QUEUED" => self.queued.push(words.clone()),
            Reply::Error(_) if name != b"exec" => {}
            _ if [b"multi".as_slice(), b"exec", b"discard", b"reset"].contains(&name.as_slice()) => {
                self.queued.clear();
            }
            _ => {}
        }
    }
}

impl Pair {
    /// Creates a pair of the servers at these addresses.
    pub fn new(theirs: &str, ours: &str) -> Self {
        let known = vec![0; super::differences::all().count()];
        Self {
            theirs: theirs.to_owned(),
            ours: ours.to_owned(),
            second: ours.to_owned(),
            compares_events: false,
            known,
        }
    }

    /// Empties the keyspaces and runs a sequence on new connections, to its end or the first difference.
    ///
    /// # Errors
    /// A connection breaks, or a keyspace cannot be emptied.
    pub fn run(&mut self, steps: &[Step]) -> Result<Option<Mismatch>> {
        self.empty().context("emptying the keyspaces")?;
        let mut links = Vec::new();
        for index in 0..CONNECTIONS {
            links.push(Link::new(self, index)?);
        }
        let subscribe = || anyhow::Ok([Events::subscribe(&self.theirs)?, Events::subscribe(&self.ours)?]);
        // Only a node reports the keys that FLUSHDB removes.
        let flushes = steps.iter().any(|step| is_one_of(&step.words, &["FLUSHDB"]));
        let subscribers = (self.compares_events && !flushes).then(subscribe).transpose()?;
        let mut from = 0;
        while let Some(rest) = steps.get(from..).filter(|rest| !rest.is_empty()) {
            let count = pipeline(rest);
            let connection = rest.first().map_or(0, |step| step.connection);
            let link = links.get_mut(connection).context("a step of no connection")?;
            let bytes: Vec<u8> = rest.iter().take(count).flat_map(|step| encoded(&step.words)).collect();
            link.unread.extend(from..from + count);
            link.ours.send(&bytes)?;
            link.theirs.send(&bytes)?;
            match self.read(link, steps)? {
                Read::Same => {}
                Read::Different(mismatch) => return Ok(Some(mismatch)),
            }
            from += count;
        }
        let mut ends = vec![self.keys()?];
        if let Some([theirs, ours]) = subscribers {
            ends.push([theirs.received()?, ours.received()?]);
        }
        Ok(ends.into_iter().find(|[theirs, ours]| theirs != ours).map(|[theirs, ours]| {
            let common = theirs.iter().zip(&ours).take_while(|(theirs, ours)| theirs == ours).count();
            let rest =
                |all: Vec<Reply>| Reply::Many(b'*', all.into_iter().skip(common).take(SHOWN_MAX).collect());
            Mismatch { index: steps.len(), theirs: rest(theirs), ours: rest(ours) }
        }))
    }

    fn read(&mut self, link: &mut Link, steps: &[Step]) -> Result<Read> {
        for index in std::mem::take(&mut link.unread) {
            let Some(step) = steps.get(index) else { continue };
            let shown = || format!("step {index}: {}", shown(&step.words));
            let theirs = link.theirs.read().with_context(|| format!("redis-server, {}", shown()))?;
            let ours = link.ours.read().with_context(|| format!("the node, {}", shown()))?;
            match compare(&step.words, &link.queued, &theirs, &ours) {
                Verdict::Same => {}
                Verdict::Known(known) => {
                    self.known.iter_mut().skip(known).take(1).for_each(|count| *count += 1)
                }
                Verdict::Different => return Ok(Read::Different(Mismatch { index, theirs, ours })),
            }
            let is_sample = step.waits
                && theirs != ours
                && form_of(&step.words).is_some_and(|form| form.rule == Rule::Sample);
            if is_sample && theirs.error().is_none() && !link.has_sample(&step.words, &theirs, &ours)? {
                return Ok(Read::Different(Mismatch { index, theirs, ours }));
            }
            link.answered(&step.words, &theirs);
        }
        Ok(Read::Same)
    }

    /// Returns all keys of each server, sorted.
    fn keys(&self) -> Result<[Vec<Reply>; 2]> {
        Ok([all_keys(&self.theirs).context("redis-server")?, all_keys(&self.ours).context("the node")?])
    }

    /// Removes the keys of all databases from both servers.
    fn empty(&self) -> Result<()> {
        for addr in [&self.theirs, &self.ours] {
            let flushed = Wire::connect(addr)?.ask(&["FLUSHALL"])?;
            ensure!(flushed == Reply::Status(b"OK".to_vec()), "FLUSHALL: {flushed:?}");
        }
        Ok(())
    }
}

/// Reads all keys by SCAN.
fn all_keys(addr: &str) -> Result<Vec<Reply>> {
    let mut wire = Wire::connect(addr)?;
    let (mut keys, mut cursor) = (Vec::new(), b"0".to_vec());
    loop {
        let text = String::from_utf8_lossy(&cursor).into_owned();
        let page = wire.ask(&["SCAN", &text, "COUNT", "10000"])?;
        let Some([Reply::Bulk(next), found]) = page.elements() else {
            bail!("SCAN: {page:?}");
        };
        keys.extend(found.elements().unwrap_or_default().iter().cloned());
        cursor.clone_from(next);
        if cursor == b"0" {
            break;
        }
    }
    keys.sort();
    // SCAN may return a key twice.
    keys.dedup();
    Ok(keys)
}

/// Returns the number of steps that are sent together.
fn pipeline(steps: &[Step]) -> usize {
    let connection = steps.first().map(|step| step.connection);
    let (mut count, mut bytes) = (0, 0);
    for step in steps {
        if Some(step.connection) != connection || bytes > PIPELINE_BYTES_MAX {
            break;
        }
        count += 1;
        bytes += encoded(&step.words).len();
        if step.waits {
            break;
        }
    }
    count.max(1)
}

/// Formats a command as a user would type it.
pub fn shown(words: &Words) -> String {
    let word = |word: &Vec<u8>| match !word.is_empty()
        && word.iter().all(|byte| byte.is_ascii_graphic() && *byte != b'"')
    {
        true => String::from_utf8_lossy(word).into_owned(),
        false => format!("\"{}\"", word.escape_ascii()),
    };
    words.iter().map(word).collect::<Vec<_>>().join(" ")
}
