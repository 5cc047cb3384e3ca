//! `export --follow --finish`: checks the target, and promotes it.
//!
//! Invariant: success is reported only after a check has found no difference between the target and a whole
//! moment. A target whose promotion has begun gets no further key.

use anyhow::{Context as _, ensure};
use caskade_client::units;
use caskade_engine::Flaw;
use serde_json::json;
use tokio::time::Instant;

use super::copy::LocalCopy;
use super::pull::Unfit;
use super::state::{Identity, Moment, Phase};
use super::writer::Writer;
use super::{NO_SNAPSHOT, Standby, fence, kept};
use crate::backup::setup::Part;
use crate::bugs::TransferBug;
use crate::client::{Addr, Client};
use crate::clock::{ServerClock, block_in_place};
use crate::faults::{cause, may_pass, patiently};
use crate::follow::changes::Changes;
use crate::follow::directory::{Request, Verdict};
use crate::follow::repairs::CLIENTS_WRITE;
use crate::follow::time::QUIET;
use crate::output::count;

/// Waits while a move or a swap of databases holds the clients of the source, whose writers seem idle then.
async fn await_release(source: &Addr) -> anyhow::Result<()> {
    if TransferBug::FinishPastHeldWriters.is_planted() {
        return Ok(());
    }
    let asked = async {
        let moving = Client::connect(source).await?.databases().await?.moving();
        let database = source.in_database(moving.map_or(0, |moving| moving.database));
        Client::connect(&database).await?.ask::<()>(&redis::cmd("DBSIZE")).await
    };
    // A node holds a command before it checks the right to it.
    asked.await.or_else(|error| if error.is_not_offered() { Ok(()) } else { Err(error.into()) })
}

impl Standby {
    pub(super) async fn finish(&mut self, request: &Request) -> anyhow::Result<Verdict> {
        if self.state.phase == Phase::Push {
            self.push().await?;
        }
        let asks_source = self.state.phase != Phase::Promote && !request.accepts_loss;
        let checked = self.check(asks_source && !Flaw::FinishWithoutPull.is_planted()).await;
        // The next attempt removes the files if this one cannot.
        drop(kept::discard(&self.directory.path));
        let keys = match checked? {
            Ok(keys) => keys,
            Err(reason) => return Ok(Verdict::Unequal(reason)),
        };
        let moment = self.state.moment.clone().context(NO_SNAPSHOT)?;
        let mut notes = self.promote(&moment).await?;
        notes.extend(self.state.scope.notes().chain(self.repairs.note()));
        let limited =
            moment.limited.iter().filter(|it| self.state.scope.only.is_none_or(|pair| pair.source == **it));
        notes
            .extend(limited.map(|number| {
                format!("the limit of database {number} was not copied; set it in the target")
            }));
        if let Writer::Server(server) = &self.writer {
            notes.extend(server.known.note());
        }
        let subject = match self.state.scope.only {
            Some(pair) => format!("database {} of the target", pair.target),
            None => "the target".to_owned(),
        };
        let result = match asks_source {
            true => format!("finished: {subject} equals the source, with {} keys", count(keys)),
            false => format!(
                "finished: {subject} has {} keys, and lacks all writes after its snapshot",
                count(keys)
            ),
        };
        let time = units::date_and_time(moment.time_ms);
        let text =
            [vec![result, format!("it has the state of {time} UTC")], notes.clone()].concat().join("\n");
        let json = json!({
            "finished": true,
            "keys": keys,
            "moment_ms": moment.time_ms,
            "has_all_writes": asks_source,
            "notes": notes,
        });
        Ok(Verdict::Finished(text, json))
    }

    /// Makes the target equal to the source or to the last moment. Returns the number of keys if it stays so,
    /// or else the reason.
    async fn check(&mut self, asks_source: bool) -> anyhow::Result<Result<u64, String>> {
        let once = async |standby: &mut Self| match asks_source {
            true => standby.take_last_writes().await,
            false => standby.check_last_moment().await,
        };
        let checked = once(self).await?;
        let repairs = self.repairs;
        if checked.is_err() || !repairs.await_quiet().await {
            return Ok(checked);
        }
        let checked = once(self).await?;
        Ok(if self.repairs == repairs { checked } else { Err(CLIENTS_WRITE.to_owned()) })
    }

    /// Pushes two moments. Returns the number of keys if both are the same and the target equals them, or
    /// else the reason.
    async fn take_last_writes(&mut self) -> anyhow::Result<Result<u64, String>> {
        let lost = |error: anyhow::Error| match error.is::<Unfit>() {
            true => error,
            false => anyhow::anyhow!(
                "cannot take a last snapshot of the source: {}; the target may lack writes; if the source is \
                 lost, add --accept-loss",
                cause(&error)
            ),
        };
        let source_ms = async { anyhow::Ok(Client::connect(&self.source).await?.time_ms().await?) };
        let clock = source_ms.await.map(|time_ms| ServerClock(Instant::now(), time_ms)).map_err(lost)?;
        let moment = self.pull().await.map_err(lost)?;
        let began = Instant::now();
        self.adopt(moment).await?;
        self.push().await?;
        tokio::time::sleep(QUIET.saturating_sub(began.elapsed())).await;
        patiently("waiting for the databases of the source", async || await_release(&self.source).await)
            .await
            .map_err(lost)?;
        // The writes that were held run now.
        tokio::time::sleep(QUIET / 2).await;
        self.copy.watch(Some(clock));
        let moment = self.pull().await;
        let write = self.copy.watch(None);
        self.adopt(moment.map_err(lost)?).await?;
        let is_equal = self.push().await?.is_equal;
        Ok(match write {
            Some(write) => Err(format!(
                "the source still takes writes, such as to {write}; stop its writers, and repeat --finish"
            )),
            None => self.keys_if(is_equal, &self.copy),
        })
    }

    /// Compares the target with the last whole moment, and mends it. Returns the number of keys if it then
    /// equals that moment, or else the reason.
    async fn check_last_moment(&mut self) -> anyhow::Result<Result<u64, String>> {
        let copy = self.last_moment()?;
        if self.state.phase == Phase::Promote {
            let view = self.view(&copy);
            let mut differences = Changes::default();
            self.writer = Writer::new(&self.state, &self.target);
            self.writer.inspect(&view, Some(&mut differences)).await?;
            ensure!(
                differences.is_empty(),
                "keys of the target have changed since its promotion began; they were not set back, because \
                 applications may use them; if none does, follow with a new directory and --replace --delete"
            );
            return Ok(Ok(view.keys()));
        }
        // The second check finds the writes during the first one, which may read all keys.
        self.write(&copy).await?;
        let is_equal = self.write(&copy).await?.is_equal;
        Ok(self.keys_if(is_equal, &copy))
    }

    fn keys_if(&self, is_equal: bool, copy: &LocalCopy) -> Result<u64, String> {
        match is_equal {
            true => Ok(self.view(copy).keys()),
            false => Err(CLIENTS_WRITE.to_owned()),
        }
    }

    /// Returns a copy of the moment that the target has got last.
    fn last_moment(&self) -> anyhow::Result<LocalCopy> {
        let moment = self.state.moment.as_ref().context(NO_SNAPSHOT)?;
        let mut own = self.copy.clone();
        // A pull may have renumbered the databases.
        own.renumber(moment.databases.clone());
        let own = (own.checksum() == moment.checksum).then_some(own);
        let copy = match own {
            // After a pull that was given up, records may still arrive.
            Some(own) if self.state.phase != Phase::Pull => Some(own),
            own => block_in_place(|| kept::restore(&self.directory.path, moment))?.or(own),
        };
        copy.with_context(|| {
            format!(
                "{} has lost the target's snapshot, so the target cannot be checked; it was not changed; to \
                 promote it unchecked, end `caskctl export --follow`, and send it ACL DELUSER {}",
                self.directory.path.display(),
                self.state.user()
            )
        })
    }

    /// Gives the target the source's functions and users, and ends all pushes. Returns lines for the report.
    async fn promote(&mut self, moment: &Moment) -> anyhow::Result<Vec<String>> {
        let target = &self.target;
        let is_same = Identity::of(target).await? == self.state.target;
        ensure!(is_same, "{target} has restarted or was replaced, and may have lost keys; repeat --finish");
        let mut notes = self.copy_functions(moment).await?;
        let is_cluster = self.state.target.is_cluster();
        if is_cluster {
            crate::durable::sync_cluster(target).await?;
        }
        self.state.phase = Phase::Promote;
        self.directory.save(&self.state)?;
        if self.state.password.is_some() {
            fence::delete(target, is_cluster, &self.state.user()).await?;
        }
        // The source may be a standby itself.
        let mut users = moment.users.clone();
        users
            .iter_mut()
            .for_each(|users| users.retain(|(name, _)| !name.starts_with(fence::USER.as_bytes())));
        // Last, because the users may lock this program out. Redis rejects rules that name Caskade's
        // commands.
        match &users {
            None => notes.push("users were not copied: the source's user lacks +acl|list".to_owned()),
            Some(users) if users.is_empty() => {}
            Some(_) if !is_cluster || self.state.scope.only.is_some() => {
                notes.push("users were not copied: the target has its own".to_owned());
            }
            Some(_) if self.state.password.is_none() => notes.push(format!(
                "users were not copied: the target did not allow the user {}; create them there yourself",
                self.state.user()
            )),
            Some(users) => {
                let different = Part::Users.load(target, users, false).await?;
                notes.extend(different.iter().map(|name| format!("the target keeps its own user {name}")));
            }
        }
        Ok(notes)
    }

    /// Loads the source's libraries. All databases share them, so a target with databases of its own keeps
    /// its own libraries. Returns lines for the report.
    async fn copy_functions(&self, moment: &Moment) -> anyhow::Result<Vec<String>> {
        let Some(functions) = &moment.functions else {
            return Ok(vec!["functions were not copied: the source's user lacks +function|list".to_owned()]);
        };
        if self.state.scope.is_whole() {
            let different = Part::Functions.load(&self.target, functions, true).await?;
            ensure!(different.is_empty(), "the target has other functions in {}", different.join(", "));
            return Ok(Vec::new());
        }
        let mut notes = Vec::new();
        for library in functions {
            let name = library.0.escape_ascii();
            match Part::Functions.load(&self.target, &vec![library.clone()], false).await {
                Ok(different) if different.is_empty() => {}
                Ok(_) => notes.push(format!("the target keeps its own library {name}, which differs")),
                Err(error) if may_pass(&error) => return Err(error),
                Err(error) => notes.push(format!("the library {name} was not copied: {}", cause(&error))),
            }
        }
        Ok(notes)
    }
}
