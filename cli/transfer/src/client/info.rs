//! The answer to INFO, of a node or a Redis server.

use std::collections::BTreeMap;

use caskade_client::target::Address;

use super::{Client, ClientError};

/// The fields of the answer.
pub struct Info(BTreeMap<String, String>);

/// The number of the keys of a database, and of those that have an expiry.
#[derive(Clone, Copy, Debug, Default)]
pub struct Size {
    pub keys: u64,
    pub expiring: u64,
}

impl Info {
    pub fn parse(text: &str) -> Self {
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Self(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// Returns a field; an empty text if it is absent.
    pub fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Returns a field; `None` if it is absent, negative or no number.
    pub fn number(&self, name: &str) -> Option<u64> {
        self.text(name).parse().ok()
    }

    /// Returns the replicas of a primary. Programs such as this one have port 0, and are left out.
    pub fn replicas(&self) -> impl Iterator<Item = Address> {
        (0..self.number("connected_slaves").unwrap_or(0)).filter_map(|at| {
            let fields = self.text(&format!("slave{at}")).split(',');
            let field = |name| fields.clone().find_map(|field| field.strip_prefix(name));
            let port = field("port=")?.parse().ok().filter(|port| *port != 0)?;
            Some(Address { host: field("ip=")?.to_owned(), port })
        })
    }

    /// Returns the size of each database that has keys.
    pub fn sizes(&self) -> BTreeMap<u64, Size> {
        let size = |(name, text): (&String, &String)| {
            let part = |name| text.split(',').find_map(|part| part.strip_prefix(name)?.parse().ok());
            let size = Size { keys: part("keys=")?, expiring: part("expires=").unwrap_or(0) };
            Some((name.strip_prefix("db")?.parse().ok()?, size))
        };
        self.0.iter().filter_map(size).filter(|(_, size)| size.keys > 0).collect()
    }
}

impl Client {
    /// Returns the default sections of INFO. Fails for a node that cannot count its cluster's keys now.
    pub async fn info(&mut self) -> Result<Info, ClientError> {
        let info = Info::parse(&self.ask::<String>(&redis::cmd("INFO")).await?);
        match info.text("caskade_keys_unknown") {
            "" => Ok(info),
            why => {
                let answer = format!("TRYAGAIN the keys cannot be counted: {why}");
                Err(ClientError::Refused { addr: self.addr.clone(), answer, hint: "" })
            }
        }
    }
}
