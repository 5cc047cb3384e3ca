//! Reads a running memcached server: `lru_crawler metadump` lists the keys with their expiry on one
//! connection, `get` returns values and flags on another one.
//!
//! A key that is written meanwhile is imported with its old or its new value. An expiry is converted from the
//! server's clock to the cluster's. Rejects servers without that command (before 1.4.31), and those that need
//! a log-in.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use caskade_client::target::Address;
use caskade_engine::Record;

use super::account::{Account, BINARY_KEY, LONG_VALUE, Why, record, shown};
use super::cluster::{Clock, VALUE_BYTES_MAX};

const PORT: u16 = 11_211;
/// Keys of one `get`.
const KEYS: usize = 100;
/// Silence of the server after which the command fails.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit of a connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for the end of a crawl that the server or another client has begun.
// docs/limits.md#import: Wait for memcached's crawler | error; nothing is written
const BUSY_MAX: Duration = Duration::from_secs(300);
/// Pause before the list is requested again.
const BUSY_PAUSE: Duration = Duration::from_millis(200);

/// Parses `HOST[:PORT]`.
pub(super) fn address(text: &str) -> anyhow::Result<Address> {
    let text = text.trim_end_matches('/');
    // The text may contain a password: the error does not repeat it.
    let address = text.parse().or_else(|_| format!("{text}:{PORT}").parse()).ok();
    address.context("the source is no URL such as memcached://HOST:PORT; nothing was written")
}

/// Returns a function that returns the next record of a server.
pub(super) fn reader(
    address: Address,
    clock: &Clock,
    account: &mut Account,
) -> anyhow::Result<impl FnMut(&mut Account) -> anyhow::Result<Option<Record>> + use<>> {
    let name = format!("the source {address}");
    let mut server = Server::open(&address, clock.clone(), account).context(name.clone())?;
    Ok(move |account: &mut Account| server.next(account).with_context(|| name.clone()))
}

struct Server {
    /// The lines of the list that are not read yet.
    list: io::Split<BufReader<File>>,
    values: BufReader<TcpStream>,
    found: VecDeque<Record>,
    clock: Clock,
    /// Time of the cluster minus that of the server, once a key with an expiry has needed it.
    offset_ms: Option<i64>,
}

impl Server {
    fn open(address: &Address, clock: Clock, account: &mut Account) -> anyhow::Result<Self> {
        let list = list(address)?;
        let mut values = connect(address)?;
        if !list.is_reliable && list.keys < statistic(&mut values, "curr_items")? {
            account.gap(format!(
                "keys that the list of {address} may lack: that memcached is too old to list all its keys \
                 reliably; repeat the import until it finds no new key"
            ));
        }
        Ok(Self { list: list.lines.split(b'\n'), values, found: VecDeque::new(), clock, offset_ms: None })
    }

    fn next(&mut self, account: &mut Account) -> anyhow::Result<Option<Record>> {
        while self.found.is_empty() {
            let mut expiries = BTreeMap::new();
            while expiries.len() < KEYS
                && let Some(item) = self.list.next().transpose()?
            {
                let (key, expiry_ms) =
                    read_item(&item).with_context(|| format!("cannot read key={}", shown(&item)))?;
                if key.iter().any(|byte| byte.is_ascii_control() || *byte == b' ') {
                    account.skip(Why::Type, BINARY_KEY, &key);
                } else if account.wants(&key) {
                    expiries.insert(key, self.in_cluster_time(expiry_ms)?);
                }
            }
            if expiries.is_empty() {
                break;
            }
            self.found.extend(read_values(&mut self.values, expiries, account)?);
        }
        Ok(self.found.pop_front())
    }

    fn in_cluster_time(&mut self, expiry_ms: u64) -> anyhow::Result<u64> {
        if expiry_ms == 0 {
            return Ok(0);
        }
        let offset_ms = match self.offset_ms {
            Some(offset_ms) => offset_ms,
            None => {
                let there_ms = statistic(&mut self.values, "time")?.saturating_mul(1000);
                *self.offset_ms.insert(self.clock.now_ms()?.wrapping_sub(there_ms).cast_signed())
            }
        };
        Ok(expiry_ms.saturating_add_signed(offset_ms).max(1))
    }
}

/// The keys of a server in a temporary file: while a part of its list is unread, memcached can block a `get`.
struct List {
    /// The lines, without `key=`.
    lines: BufReader<File>,
    keys: u64,
    is_reliable: bool,
}

/// Lists the keys. Only the walk of the hash table (`hash`) finds every key: that of the LRU lists (`all`)
/// skips items whose lock a `get` holds.
fn list(address: &Address) -> anyhow::Result<List> {
    let (began, mut walk) = (Instant::now(), "hash");
    let mut server = connect(address)?;
    loop {
        server.get_mut().write_all(format!("lru_crawler metadump {walk}\r\n").as_bytes())?;
        let (lines, keys, last) = save_list(&mut server)?;
        if last == b"END" || last.starts_with(b"NOTSTARTED") {
            return Ok(List { lines, keys, is_reliable: walk == "hash" });
        } else if last.starts_with(b"BADCLASS") && walk == "hash" {
            walk = "all";
        } else if last.starts_with(b"BUSY") || last.starts_with(b"ERROR locked") {
            // The crawler serves one request at a time, and none while the hash table grows.
            ensure!(began.elapsed() < BUSY_MAX, "its crawler stays busy; repeat the command later");
            std::thread::sleep(BUSY_PAUSE);
            server = connect(address)?;
        } else {
            bail!(
                "it lists no keys: {}; it must be a memcached of version 1.4.31 or later, without a login, \
                 with `lru_crawler enable`, and not started with -X",
                shown(&last)
            );
        }
    }
}

/// Reads the keys of a list into a temporary file. Returns the file, their number, and the line after them.
fn save_list(list: &mut impl BufRead) -> anyhow::Result<(BufReader<File>, u64, Vec<u8>)> {
    let failed = "cannot keep the list of keys in a temporary file; TMPDIR selects another directory";
    let (mut file, mut keys) = (BufWriter::new(tempfile::tempfile().context(failed)?), 0);
    let mut line = read_line(list)?;
    // memcached begins a list so from version 1.6.43 on.
    if line == b"OK" {
        line = read_line(list)?;
    }
    while let Some(item) = line.strip_prefix(b"key=") {
        file.write_all(item).and_then(|()| file.write_all(b"\n")).context(failed)?;
        keys += 1;
        line = read_line(list)?;
    }
    file.rewind().context(failed)?;
    Ok((BufReader::new(file.into_inner()?), keys, line))
}

/// Returns a number of the answer to `stats`.
fn statistic(server: &mut BufReader<TcpStream>, name: &str) -> anyhow::Result<u64> {
    server.get_mut().write_all(b"stats\r\n")?;
    let mut found = None;
    while let Some(field) = String::from_utf8_lossy(&read_line(server)?).strip_prefix("STAT ") {
        found = found.or_else(|| field.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    }
    found.with_context(|| format!("its answer to `stats` has no `{name}`"))
}

fn connect(address: &Address) -> anyhow::Result<BufReader<TcpStream>> {
    let failed = |error| anyhow!("cannot connect: {error}; check that memcached runs there");
    let mut stream = Err(io::ErrorKind::NotFound.into());
    for place in (address.host.as_str(), address.port).to_socket_addrs().map_err(failed)? {
        stream = stream.or_else(|_: io::Error| TcpStream::connect_timeout(&place, CONNECT_TIMEOUT));
    }
    let stream = stream.map_err(failed)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(BufReader::new(stream))
}

/// Returns a line without its end.
fn read_line(from: &mut impl BufRead) -> anyhow::Result<Vec<u8>> {
    let mut line = Vec::new();
    from.by_ref()
        .take(8 << 10)
        .read_until(b'\n', &mut line)
        .context("the memcached server does not answer")?;
    let line = line.strip_suffix(b"\n").context("the memcached server closed the connection")?;
    Ok(line.strip_suffix(b"\r").unwrap_or(line).to_vec())
}

/// Parses `KEY exp=SECONDS ...`: the key with `%` and hexadecimal digits for some bytes, and its expiry in
/// milliseconds since 1970; 0: none.
fn read_item(item: &[u8]) -> Option<(Vec<u8>, u64)> {
    let mut words = std::str::from_utf8(item).ok()?.split(' ');
    let encoded = words.next()?;
    let key: Vec<u8> = percent_encoding::percent_decode_str(encoded).collect();
    // The decoder passes a `%` without two digits through, and memcached writes none.
    if key.len() + 2 * encoded.matches('%').count() != encoded.len() {
        return None;
    }
    let seconds: i64 = words.find_map(|word| word.strip_prefix("exp="))?.parse().ok()?;
    Some((key, u64::try_from(seconds).map_or(0, |seconds| seconds.saturating_mul(1000))))
}

/// Reads the values of these keys. Leaves out those that are gone.
fn read_values(
    from: &mut BufReader<TcpStream>,
    mut expiries: BTreeMap<Vec<u8>, u64>,
    account: &mut Account,
) -> anyhow::Result<Vec<Record>> {
    let mut command = b"get".to_vec();
    for key in expiries.keys() {
        command.push(b' ');
        command.extend_from_slice(key);
    }
    command.extend_from_slice(b"\r\n");
    from.get_mut().write_all(&command)?;
    let mut records = Vec::with_capacity(expiries.len());
    loop {
        let line = read_line(from)?;
        if line == b"END" {
            return Ok(records);
        }
        let (key, flags, len) =
            read_header(&line).with_context(|| format!("memcached answered {}", shown(&line)))?;
        if len > VALUE_BYTES_MAX {
            io::copy(&mut from.by_ref().take((len as u64).saturating_add(2)), &mut io::sink())?;
            account.skip(Why::Type, LONG_VALUE, key);
            continue;
        }
        let mut value = vec![0; len + 2];
        from.read_exact(&mut value)?;
        value.truncate(len);
        let expiry_ms = expiries.remove(key).context("memcached returned another key")?;
        records.push(record(key.to_vec(), value, expiry_ms, flags.into()));
    }
}

/// Parses `VALUE KEY FLAGS BYTES`.
fn read_header(line: &[u8]) -> Option<(&[u8], u32, usize)> {
    let mut words = line.strip_prefix(b"VALUE ")?.split(|byte| *byte == b' ');
    let key = words.next()?;
    let mut number = || std::str::from_utf8(words.next()?).ok()?.parse().ok();
    let (flags, len): (usize, usize) = (number()?, number()?);
    Some((key, u32::try_from(flags).ok()?, len))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lru_lists_are_walked_only_if_the_server_cannot_walk_its_hash_table() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = address(&listener.local_addr().unwrap().to_string()).unwrap();
        let listing = std::thread::spawn(move || list(&address));
        let mut client = BufReader::new(listener.accept().unwrap().0);
        for (walk, answer) in [("hash", "BADCLASS invalid class id\r\n"), ("all", "END\r\n")] {
            assert_eq!(read_line(&mut client).unwrap(), format!("lru_crawler metadump {walk}").as_bytes());
            client.get_mut().write_all(answer.as_bytes()).unwrap();
        }
        assert!(!listing.join().unwrap().unwrap().is_reliable);
    }

    #[test]
    fn listed_keys_and_headers_of_values_are_parsed() {
        let item = b"a%20b exp=1700000000 la=5 cas=1 fetch=no cls=1 size=63";
        assert_eq!(read_item(item), Some((b"a b".to_vec(), 1_700_000_000_000)));
        assert_eq!(read_item(b"%00%ff exp=-1 la=5"), Some((vec![0, 255], 0)));
        assert_eq!((read_item(b"a%2 exp=1"), read_item(b"a la=1")), (None, None));
        assert_eq!(read_header(b"VALUE k 7 12"), Some((&b"k"[..], 7, 12)));
        assert_eq!((read_header(b"VALUE k 7"), read_header(b"ERROR")), (None, None));
    }
}
