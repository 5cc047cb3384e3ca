//! `MIGRATE`: moves keys to another server that has RESTORE, such as a redis-server.
//!
//! Redis blocks all clients meanwhile; a node does not. Invariant: the node deletes a key only after the
//! target has confirmed it, and only if it still has the version that was sent. So no write is lost.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use caskade_api::dump;
use caskade_commands::dump::DUMP;
use caskade_commands::spec::keys::Keys;
use caskade_data::Plane;
use caskade_kv::collection::name_of;
use caskade_kv::{Action, ActionError, Entry, Failure, Meta, Operation, Outcome, Reply, Step, Transaction};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::context::{Context, Handled, later};
use super::errors::{integer, syntax_error};
use crate::resp::encoder::{Encoder, Protocol};
use crate::resp::parser::{Args, LINE_BYTES_MAX};
use crate::resp::reply::Refusal;

/// Time limit of each exchange with the target if the client names none, as in Redis.
const TIMEOUT_MS: u64 = 1_000;
/// Upper bound of that time limit.
// docs/limits.md#keys-and-values: Time of one exchange between MIGRATE and its target | error; the key stays
const TIMEOUT_MS_MAX: u64 = 600_000;
const NO_DUMP: &str = "ERR internal error: the primary has returned no dump; the key stays here";

/// The arguments of one command.
#[derive(Default)]
struct Migration {
    address: (String, u16),
    database: i64,
    timeout: Duration,
    copy: bool,
    replace: bool,
    /// Arguments of AUTH; none: no log-in.
    login: Vec<Bytes>,
    keys: Vec<Bytes>,
}

/// `MIGRATE host port key|"" db timeout [COPY] [REPLACE] [AUTH password | AUTH2 user password] [KEYS key ..]`
pub(super) fn migrate(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if context.within.is_some() {
        return Err(
            context.abort("ERR MIGRATE cannot be a part of a transaction or script; no key was moved")
        );
    }
    let keys = context.table.find(args).map_or(Keys::NONE, |command| command.keys);
    let (migration, plane) = (Migration::parse(args, keys)?, context.server.plane.clone());
    later(context, async move { migration.run(&plane).await }, |status, to| to.status(status))
}

/// Returns the record of a key, with its payload of DUMP as the value.
async fn dumped(plane: &Plane, key: &Bytes) -> Result<Option<Entry>, Refusal> {
    let operation = |action| Operation { key: key.clone(), action };
    // Every node can read a string, also one that runs no pure command.
    match plane.submit(operation(Action::Read)).wait().await {
        Err(Failure::Action(ActionError::WrongType)) => {}
        read => {
            let Outcome::Entry(Some(entry)) = read? else { return Ok(None) };
            return Ok(Some(Entry { value: dump::encode(&entry.value, entry.user_flags).into(), ..entry }));
        }
    }
    let steps =
        vec![DUMP.call(vec![Bytes::new(), key.clone()]).into(), Step::One(operation(Action::Inspect))];
    let both = Action::Transaction(Transaction { watched: Vec::new(), steps });
    let Outcome::Transaction(Some(outcomes)) = plane.submit(operation(both)).wait().await? else {
        return Err(NO_DUMP.into());
    };
    match &outcomes[..] {
        [Ok(Outcome::Reply(Reply::Bulk(value))), Ok(Outcome::Meta(Some(meta)))] => {
            let Meta { user_flags, expiry_ms, version, .. } = *meta;
            Ok(Some(Entry { value: value.clone(), user_flags, expiry_ms, version }))
        }
        [Ok(Outcome::Reply(Reply::Null)), _] => Ok(None),
        [Ok(Outcome::Reply(Reply::Error(text))), _] => Err(String::from_utf8_lossy(text).into_owned().into()),
        _ => Err(NO_DUMP.into()),
    }
}

impl Migration {
    fn parse(args: Args<'_>, keys: Keys) -> Result<Self, Refusal> {
        let (mut migration, mut index) = (Self::default(), 6);
        while index < args.len() {
            match &args.get(index).to_ascii_lowercase()[..] {
                b"copy" => migration.copy = true,
                b"replace" => migration.replace = true,
                b"auth" if index + 1 < args.len() => {
                    (migration.login, index) = (vec![args.bytes(index + 1)], index + 1);
                }
                b"auth2" if index + 2 < args.len() => {
                    (migration.login, index) =
                        (vec![args.bytes(index + 1), args.bytes(index + 2)], index + 2);
                }
                b"keys" if args.get(3).is_empty() => break,
                b"keys" => {
                    let text = "ERR When using MIGRATE KEYS option, the key argument must be set to the \
                                empty string";
                    return Err(text.into());
                }
                _ => return Err(syntax_error()),
            }
            index += 1;
        }
        let timeout_ms = u64::try_from(integer(args.get(5))?).ok().filter(|timeout_ms| *timeout_ms > 0);
        let port = u16::try_from(integer(args.get(2))?).map_err(|_| "ERR a port is a number below 65536")?;
        Ok(Self {
            address: (String::from_utf8_lossy(args.get(1)).into_owned(), port),
            database: integer(args.get(4))?,
            timeout: Duration::from_millis(timeout_ms.unwrap_or(TIMEOUT_MS).min(TIMEOUT_MS_MAX)),
            keys: keys.of(args).map(|index| args.bytes(index)).collect(),
            ..migration
        })
    }

    /// Moves the keys one by one, so that only one value is in memory. Stops at the first error.
    async fn run(&self, plane: &Plane) -> Result<&'static str, Refusal> {
        let mut connected = None;
        for key in &self.keys {
            let submit = |action| plane.submit(Operation { key: key.clone(), action }).wait();
            let Some(entry) = dumped(plane, key).await? else { continue };
            let target = match &mut connected {
                Some(target) => target,
                none => none.insert(self.connect().await?),
            };
            let left_ms =
                plane.correction().due_ms(entry.expiry_ms).saturating_sub(plane.cluster_ms()).max(1);
            let ttl = if entry.expiry_ms == 0 { 0 } else { left_ms }.to_string();
            let name = name_of(key);
            let mut restore = vec![&b"RESTORE"[..], &name, ttl.as_bytes(), &entry.value];
            restore.extend(self.replace.then_some(&b"REPLACE"[..]));
            self.ask(target, &restore).await?;
            if self.copy {
                continue;
            }
            let deleted = submit(Action::IfVersion(entry.version, Box::new(Action::Delete))).await;
            if deleted.map_err(|failure| Refusal::of_write(&failure))? == Outcome::Unmet {
                let text = "ERR a client wrote a key while it was moved; the key stays here, and the target \
                            has its former value; repeat the command with REPLACE";
                return Err(text.into());
            }
        }
        Ok(if connected.is_some() { "OK" } else { "NOKEY" })
    }

    async fn connect(&self) -> Result<BufReader<TcpStream>, Refusal> {
        let Ok(Ok(stream)) = timeout(self.timeout, TcpStream::connect(&self.address)).await else {
            return Err("IOERR error or timeout connecting to the client".into());
        };
        let mut target = BufReader::new(stream);
        if !self.login.is_empty() {
            let auth: Vec<&[u8]> =
                [&b"AUTH"[..]].into_iter().chain(self.login.iter().map(Bytes::as_ref)).collect();
            self.ask(&mut target, &auth).await?;
        }
        // Also for database 0: a server of another protocol fails here, before it receives a value.
        self.ask(&mut target, &[b"SELECT", self.database.to_string().as_bytes()]).await?;
        Ok(target)
    }

    /// Sends a command whose reply is OK or an error.
    async fn ask(&self, target: &mut BufReader<TcpStream>, command: &[&[u8]]) -> Result<(), Refusal> {
        let (mut request, mut line) = (Vec::new(), Vec::new());
        let mut to = Encoder::new(&mut request, Protocol::Resp2);
        to.array(command.len());
        command.iter().for_each(|word| to.bulk(word));
        let exchange = async {
            target.write_all(&request).await?;
            target.take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line).await?;
            io::Result::Ok(())
        };
        let is_answered = matches!(timeout(self.timeout, exchange).await, Ok(Ok(())));
        match line.strip_suffix(b"\r\n").filter(|_| is_answered) {
            Some(b"+OK") => Ok(()),
            Some([b'-', error @ ..]) => {
                Err(format!("ERR Target instance replied with error: {}", String::from_utf8_lossy(error))
                    .into())
            }
            _ => Err("IOERR error or timeout reading to target instance".into()),
        }
    }
}
