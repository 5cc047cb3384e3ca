//! `CASK.BACKUP`: the time of the last backup, which all nodes share. `caskctl backup create` records it, so
//! that alerts and `caskctl doctor` notice when backups end.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::documents::{Document, DocumentName};

use super::context::{Context, Handled, Reply, later};
use super::errors::{integer, wrong_arity};
use crate::resp::now_ms;
use crate::resp::parser::Args;

/// `CASK.BACKUP [ended_ms]`: returns the time, 0 if there was no backup. An older time than the present one
/// changes nothing, nor does one in the future.
pub(super) fn backup(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let number = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    let given = match args.len() {
        1 => {
            context.to.integer(number(context.server.node.document(DocumentName::LastBackup).number()));
            return Ok(Reply::Written);
        }
        2 => u64::try_from(integer(args.get(1))?).map_err(|_| "ERR a time must not be negative")?,
        _ => return Err(wrong_arity("cask.backup")),
    };
    let ended_ms = given.min(now_ms());
    let edit = move |present: Document| {
        let newest = present.number().max(ended_ms);
        ready(Ok((Bytes::from(newest.to_string()), newest)))
    };
    let server = Arc::clone(context.server);
    let change = async move { server.change_document(DocumentName::LastBackup, edit).await };
    later(context, change, move |newest, to| to.integer(number(newest)))
}
