//! Writes the keys of a backup into a cluster, and compares them.
//!
//! A key is written by an ordinary write, which the cluster orders and replicates. So the cluster may have
//! any nodes, and clients may use it meanwhile. An interrupted restore can be repeated.

mod comparing;
mod parts;
mod spool;
mod wanted;
mod writing;

use std::ffi::OsString;
use std::sync::Arc;

use caskade_api::databases::Databases;
use caskade_client::units;
use serde_json::json;

use self::comparing::compare_all;
use self::parts::Parts;
use self::wanted::Wanted;
use self::writing::{Written, write_all};
use super::description::Description;
use super::records::Records;
use super::trees::Broken;
use crate::args::RestoreArgs;
use crate::client::{Addr, Client};
use crate::clock::block_in_place;
use crate::collections::names::{NAMED_MAX, are_alike};
use crate::compare::Compared;
use crate::exit::Exit;
use crate::output::{Output, count};

/// A backup that was checked, and is ready to be restored.
pub(super) struct Opened<'a> {
    pub(super) number: u32,
    pub(super) description: &'a Description,
    pub(super) records: Arc<dyn Records>,
    /// Number of the backup's keys that `records` lacks.
    pub(super) missing: u64,
    /// Lines about damage that the restore cannot make up for. With any of them its answer is no.
    pub(super) notes: Vec<String>,
}

/// Writes a backup into the cluster, compares the two, and prints the result.
pub(super) async fn run(
    addr: &Addr,
    backup: Opened<'_>,
    args: &RestoreArgs,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let Opened { number, description, records, mut missing, mut notes } = backup;
    let mut setup = Parts::plan(addr, description, args).await?;
    // Any other backup has passed this check.
    let broken = args.damaged.then(|| block_in_place(|| Broken::find(&*records, description)));
    let broken = broken.transpose()?.unwrap_or_default();
    missing += broken.keys.count;
    notes.splice(..0, broken.problem());
    let bytes = |text: &OsString| text.as_encoded_bytes().to_vec();
    let (addr, budget) = &crate::pace::begin(addr, args.rate.pace);
    let wanted = Arc::new(Wanted {
        records,
        databases: description.databases.clone(),
        broken: broken.stored,
        database: addr.database(),
        prefix: bytes(&args.prefix),
        pattern: bytes(&args.pattern),
        under: bytes(&args.under),
        budget: budget.clone(),
    });
    let mut written = Written::default();
    if !args.dry_run {
        written = write_all(addr, &wanted, args.replace, description.time_ms()).await?;
    }
    let databases = Client::connect(addr).await?.databases().await?;
    let by_sums = wanted.is_whole_backup() && are_alike(&databases, &description.databases);
    let compared = compare_all(addr, wanted, by_sums).await?;
    setup.run(addr, &compared).await?;
    let mut json = json!({
        "number": number,
        "written": written.keys,
        "left_out": written.left_out,
        "missing": missing,
        "moment_ms": description.moment_ms,
        "notes": notes,
        "damaged_collections": broken.keys.json(NAMED_MAX),
    });
    compared.add_to(&mut json);
    if args.dry_run {
        json["would_write"] = (compared.absent + replaced(args, &compared)).into();
    }
    let mut text = text(number, args, written, &compared);
    text.push_str(&about_databases(addr.database(), &description.databases, &databases));
    setup.add_to(&mut text, &mut json);
    if let Some(moment_ms) = description.moment_ms {
        text.push_str(&format!("\nthe backup has the state of {} UTC", units::date_and_time(moment_ms)));
    }
    if missing > 0 {
        text.push_str(&format!(
            "\n{} keys of the backup are damaged or in doubt, and were left out",
            count(missing)
        ));
    }
    notes.iter().for_each(|note| text.push_str(&format!("\n{note}")));
    out.either(&text, &json)?;
    out.flush()?;
    Ok(Exit::yes(
        (args.dry_run || compared.is_equal() && setup.is_equal()) && missing == 0 && notes.is_empty(),
    ))
}

/// Returns lines about the databases, as far as the cluster does not get them as the backup has them.
fn about_databases(only: Option<u16>, then: &Databases, now: &Databases) -> String {
    let spare = then.moving().map(|moving| moving.spare);
    let is_restored = |number: &u16| only.is_none_or(|only| only == *number) && spare != Some(*number);
    let spread = then.together().filter(is_restored).filter(|number| !now.is_together(*number));
    let spread = spread.map(|number| format!("\ndatabase {number} was kept together, and is spread here"));
    let only = only.map(|number| format!("\nthis concerns only the keys of database {number}"));
    let spare = spare.map(|number| format!("\ndatabase {number} had the copy of a move, and is left out"));
    only.into_iter().chain(spread).chain(spare).collect()
}

/// Returns the number of existing keys that a restore overwrites.
fn replaced(args: &RestoreArgs, compared: &Compared) -> u64 {
    if args.replace { compared.different + compared.equal } else { 0 }
}

fn text(number: u32, args: &RestoreArgs, written: Written, compared: &Compared) -> String {
    let mut text = if args.dry_run {
        let (absent, replaced) = (count(compared.absent), count(replaced(args, compared)));
        format!("backup {number}: a restore would write {absent} absent keys, and overwrite {replaced}")
    } else {
        format!(
            "backup {number}: wrote {} keys; {} exist or have expired, and were left out",
            count(written.keys),
            count(written.left_out)
        )
    };
    text.push('\n');
    text.push_str(&compared.text());
    let is_selection = !args.prefix.is_empty() || args.pattern != "*";
    if is_selection && compared.equal + compared.different + compared.absent + compared.expired == 0 {
        text.push_str("\nno key of the backup fits --prefix and --match, so none is restored");
    }
    if compared.different > 0 && !args.replace {
        text.push_str("\n--replace overwrites keys that exist");
    }
    text
}
