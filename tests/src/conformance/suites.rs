//! The section of `docs/commands.md` about the test suites of other projects. They run outside the gate.

/// The text of the section.
pub(super) const SUITES: &str = "
### Test suites of other projects

These suites ran against one node of three, with `redirect = standalone`; their tests of SAVE, BGSAVE and
`requirepass` ran against a single node. They skip the tests that need a newer Redis than 7.4, the version
that a node reports.

| suite | part | passed | failed |
|---|---|---|---|
| tair-opensource/resp-compatibility | all cases up to Redis 7.2 | 352 | 0 |
| redis-py 8.2.1 | commands, pipelines, Pub/Sub, scripts, locks and MONITOR, without modules | 875 | 11 |
| fakeredis 2.42.0 | commands and notifications on a real server, in RESP2 and RESP3 | 2,110 | 28 |

Each failure has one of these reasons:

| difference | why | redis-py | fakeredis |
|---|---|---|---|
| REPLICAOF is rejected. | A node follows no Redis. | 1 | 0 |
| CONFIG SET rejects `maxmemory`, and OBJECT IDLETIME fails. | [Limits](data.md#caches) work differently. | \
  2 | 0 |
| MEMORY STATS lacks the percentages and the peak. | They describe a data set in memory. | 2 | 0 |
| INFO lacks the count of hashes with expiring fields. | The index counts only keys and their expiries. | 0 \
  | 2 |
| INFO counts an error code that is not text as `OTHER`. | Such bytes could break the lines of INFO. | 1 | \
  0 |
| SLOWLOG shows no argument but the first key. | Values may be secret, and every command would have to be \
  copied. | 1 | 0 |
| MONITOR needs read access to all keys. | It shows their values. | 1 | 0 |
| AUTH is refused for a while after several wrong passwords. | This slows down guessing. | 0 | 2 |
| READONLY succeeds. | It allows stale reads. | 1 | 0 |
| Scripts cannot call FLUSHDB or FLUSHALL. | Only MULTI can announce a flush before its commit. | 0 | 4 |
| ENTRIESREAD of XGROUP is capped at the number of entries added. | Redis 8.8 does the same; the tests \
  expect Redis 7.4. | 2 | 2 |
| An approximate trim may keep more entries, and `radix-tree-keys` differs. | A node trims in blocks of \
  `stream-node-max-entries` live entries, or of 4 KiB by their average size. | 0 | 12 |
| SSCAN returns a set of 600 short members at once. | COUNT is a hint, and a small collection is one page. \
  | 0 | 2 |
| The texts of HELP differ. | They describe what a node does. | 0 | 4 |
";
