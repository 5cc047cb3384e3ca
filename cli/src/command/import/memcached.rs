//! Reads a running memcached server: `lru_crawler metadump` lists the keys with their expiry on one
//! connection, `get` returns values and flags on another one.
//!
//! A key that is written meanwhile is imported with its old or its new value. Rejects servers without that
//! command (before 1.4.31), and those that need a log-in.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, bail};
use caskade_engine::Record;

use super::entry::{Skipped, record};

const PORT: u16 = 11_211;
/// Keys of one `get`.
const KEYS: usize = 100;
/// Silence of the server after which the command fails.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Longest value in bytes: that of a node.
const VALUE_BYTES_MAX: usize = 64 << 20;

/// Returns a function that returns the next record of the server at `HOST[:PORT]`.
pub(super) fn reader(
    address: &str,
) -> anyhow::Result<impl FnMut(&mut Skipped) -> anyhow::Result<Option<Record>>> {
    let address = if address.contains(':') { address.to_owned() } else { format!("{address}:{PORT}") };
    let mut list = save_list(begin_list(&address)?)?;
    let (mut values, mut found) = (connect(&address)?, VecDeque::new());
    let mut is_listed = false;
    Ok(move |skipped: &mut Skipped| {
        while found.is_empty() && !is_listed {
            let mut expiries = BTreeMap::new();
            while expiries.len() < KEYS {
                let line = read_line(&mut list)?;
                let Some(item) = line.strip_prefix(b"key=") else {
                    is_listed = line == b"END";
                    if is_listed {
                        break;
                    }
                    bail!("{address} lists no keys: {}", line.escape_ascii());
                };
                let (key, expiry_ms) =
                    read_item(item).with_context(|| format!("cannot read {}", line.escape_ascii()))?;
                if key.iter().any(|byte| byte.is_ascii_control() || *byte == b' ') {
                    *skipped.entry("binary key".to_owned()).or_default() += 1;
                } else {
                    expiries.insert(key, expiry_ms);
                }
            }
            if !expiries.is_empty() {
                found.extend(read_values(&mut values, expiries)?);
            }
        }
        Ok(found.pop_front())
    })
}

/// Returns a connection on which the server lists its keys. Only the walk of its hash table (`hash`) finds
/// every key: that of its LRU lists (`all`) skips items whose lock a `get` holds.
fn begin_list(address: &str) -> anyhow::Result<BufReader<TcpStream>> {
    let mut list = connect(address)?;
    list.get_mut().write_all(b"lru_crawler metadump hash\r\n")?;
    if list.fill_buf().context("the memcached server does not answer")?.starts_with(b"BADCLASS") {
        read_line(&mut list)?;
        let _ = writeln!(
            std::io::stderr(),
            "caskctl: the memcached at {address} is too old to list all its keys reliably; a few may be \
             missed; repeat the import until it finds no new key"
        );
        list.get_mut().write_all(b"lru_crawler metadump all\r\n")?;
    }
    Ok(list)
}

/// Reads the whole list into a temporary file: while a part of it is unread, memcached can block a `get`.
fn save_list(mut list: impl BufRead) -> anyhow::Result<BufReader<File>> {
    let failed = "cannot keep the list of keys in a temporary file; TMPDIR selects another directory";
    let mut file = BufWriter::new(tempfile::tempfile().context(failed)?);
    loop {
        let line = read_line(&mut list)?;
        file.write_all(&line).and_then(|()| file.write_all(b"\n")).context(failed)?;
        if !line.starts_with(b"key=") {
            file.rewind().context(failed)?;
            return Ok(BufReader::new(file.into_inner()?));
        }
    }
}

fn connect(address: &str) -> anyhow::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(address).with_context(|| format!("cannot connect to {address}"))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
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
    let mut parts = words.next()?.split('%');
    let mut key = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        key.push(u8::from_str_radix(digits, 16).ok()?);
        key.extend_from_slice(rest.as_bytes());
    }
    let seconds: i64 = words.find_map(|word| word.strip_prefix("exp="))?.parse().ok()?;
    Some((key, u64::try_from(seconds).map_or(0, |seconds| seconds * 1000)))
}

/// Reads the values of these keys. Leaves out those that are gone.
fn read_values(
    from: &mut BufReader<TcpStream>,
    mut expiries: BTreeMap<Vec<u8>, u64>,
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
            read_header(&line).with_context(|| format!("memcached answered {}", line.escape_ascii()))?;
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
    Some((key, u32::try_from(flags).ok()?, len)).filter(|_| len <= VALUE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lru_lists_are_walked_only_if_the_server_cannot_walk_its_hash_table() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let listing = std::thread::spawn(move || read_line(&mut begin_list(&address)?));
        let mut client = BufReader::new(listener.accept().unwrap().0);
        for (walk, answer) in [("hash", "BADCLASS invalid class id\r\n"), ("all", "END\r\n")] {
            assert_eq!(read_line(&mut client).unwrap(), format!("lru_crawler metadump {walk}").as_bytes());
            client.get_mut().write_all(answer.as_bytes()).unwrap();
        }
        assert_eq!(listing.join().unwrap().unwrap(), b"END");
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
