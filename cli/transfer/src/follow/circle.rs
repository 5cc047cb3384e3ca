//! Keeps an import and an export from following each other, in which case old values would overwrite new
//! ones.
//!
//! The link of an import is a replica without a port. If it follows one database, its connection has a name
//! with that number. Rejects every other replica without a port.

use anyhow::ensure;
use caskade_engine::spaces::Database;
use redis::cmd;

use crate::client::wire::Wire;
use crate::client::{Addr, Client, ClientError};

/// The name of a link, before the number of its database.
const NAME: &str = "caskctl-import-of-database-";

/// Names the database that a link follows. Unlike CLIENT SETNAME, HELLO needs no right.
pub(crate) async fn announce(wire: &mut Wire, database: u64) -> Result<(), ClientError> {
    match wire.ask(cmd("HELLO").arg(2).arg("SETNAME").arg(format!("{NAME}{database}"))).await {
        Ok(_) | Err(ClientError::Refused { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Fails if an import may follow a database of a Redis server that is to be written; `None`: all are.
pub(crate) async fn refuse_import(server: &Addr, written: Option<Database>) -> anyhow::Result<()> {
    let mut client = Client::connect(server).await?;
    let info = client.info().await?;
    let replicas = (0..).map(|at: u32| info.text(&format!("slave{at}"))).take_while(|text| !text.is_empty());
    let imports = replicas.filter(|replica| replica.contains(",port=0,")).count();
    let mut others = 0;
    if let (1.., Some(written)) = (imports, written) {
        let links: String = client.ask(cmd("CLIENT").arg("LIST").arg("TYPE").arg("replica")).await?;
        let number = |field: &str| field.strip_prefix("name=")?.strip_prefix(NAME)?.parse::<u64>().ok();
        others = links.split(' ').filter_map(number).filter(|number| *number != u64::from(written)).count();
    }
    ensure!(
        imports <= others,
        "{server} has a replica without a port, as `caskctl import --follow` is, so the keys could run in a \
         circle; nothing was written; finish that import first"
    );
    Ok(())
}
