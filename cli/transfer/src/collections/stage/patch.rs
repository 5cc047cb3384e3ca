//! Replaces a collection by sending only the pages that its key lacks (`CASK.STAGE PATCH`).
//!
//! The node compares the head with its own tree, and names the pages that it needs, one level in each reply.
//! So nothing has to be known about the key's present value. The request that has all those pages is one
//! write, and may be repeated.

use std::collections::BTreeMap;

use caskade_kv::collection::{PATCH_BYTES_MAX, Pointer};
use redis::{Value, cmd, from_redis_value};

use super::{BATCH_BYTES, INNER_PAGE_BYTES, Load, Loaded, PageReader, Walk};
use crate::client::ClientError;

/// Maximum number of requests for one patch. Each descends a level, unless another client writes the key.
/// Then the collection is staged.
const REQUESTS_MAX: u32 = 64;

impl Load<'_> {
    /// Replaces the key as [`Load::run`] does. Returns `None` if the collection has to be staged instead.
    pub(crate) async fn patch(&mut self, pages: &mut impl PageReader) -> anyhow::Result<Option<Loaded>> {
        let Some(Walk { tree, waiting }) = Walk::new(self.head) else { return Ok(None) };
        // A stage writes most of a large collection as cheaply, and holds no other write up.
        let half = waiting.iter().map(|pointer| pointer.bytes).sum::<u64>() / 2;
        let mut room = half.clamp(BATCH_BYTES, PATCH_BYTES_MAX);
        let mut unsent = BTreeMap::from_iter(waiting.into_iter().map(|pointer| (pointer.number, pointer)));
        let mut command = cmd("CASK.STAGE");
        command.arg("PATCH").arg(self.name).arg(self.head.expiry_ms).arg(self.head.user_flags);
        command.arg(self.head.value.as_deref());
        for _ in 0..REQUESTS_MAX {
            let numbers: Vec<u64> = match self.ask(&command).await {
                Ok(Value::Int(0)) => return Ok(Some(Loaded::Left)),
                Ok(Value::Int(_)) => return Ok(Some(Loaded::Written)),
                Ok(numbers) => from_redis_value(numbers)?,
                // A refusal that also applies to a stage is reported there.
                Err(error) if error.downcast_ref().is_some_and(is_final_refusal) => return Ok(None),
                Err(error) => return Err(error),
            };
            let lacking: Option<Vec<Pointer>> = numbers.iter().map(|number| unsent.remove(number)).collect();
            let Some(lacking) = lacking else { return Ok(None) };
            let bytes = lacking.iter().map(|it| if it.height == 0 { it.bytes } else { INNER_PAGE_BYTES });
            let Some(left) = room.checked_sub(bytes.sum()) else { return Ok(None) };
            room = left;
            for (pointer, page) in lacking.iter().zip(pages.read(tree, &lacking).await?) {
                let Some(children) = page.as_ref().and_then(|page| pointer.children_in(page)) else {
                    return Ok(Some(Loaded::Damaged));
                };
                unsent.extend(children.into_iter().map(|child| (child.number, child)));
                command.arg(pointer.number).arg(page.as_deref());
            }
        }
        Ok(None)
    }
}

fn is_final_refusal(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { .. }) && !error.may_pass()
}
