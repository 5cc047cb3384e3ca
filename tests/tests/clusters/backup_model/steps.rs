//! The kinds of steps, and their order. The order depends on the seed alone.
//!
//! A step that lacks something, such as a backup to damage, makes it first. So each drawn step is executed.

use anyhow::Result;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use self::{End::*, Medium::*, Step::*};
use super::World;
use super::audit::BUCKET;
use super::harm::Victim;

/// The kind of a place with backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Medium {
    Directory,
    Bucket,
}

/// The way in which the command of a step ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Finished,
    Interrupted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Write,
    Transact,
    Flush,
    Create(Medium, End),
    CreateAmidTransactions,
    CreateFromOtherCluster,
    Upload(End),
    /// Uploads a backup after a newer one, so that their numbers and times disagree.
    UploadLate,
    Download(End),
    Purge(Medium, End),
    Damage(Medium, Victim),
    AddForeign(Medium),
    LosePlace,
    Restore(Medium, End),
    Export(End),
    Import(End),
    ImportDamaged,
    Undo(End),
    /// Sets all keys back to the first moment: before every join, leave and restart.
    UndoAll,
    Join,
    Leave,
    Restart,
    Crash,
    CrashAll,
}

/// Each kind of step, and its number in one round.
pub(super) const DECK: [(Step, usize); 42] = [
    (Write, 3),
    (Transact, 2),
    (Flush, 1),
    (Create(Directory, Finished), 2),
    (Create(Directory, Interrupted), 1),
    (Create(Bucket, Finished), 2),
    (Create(Bucket, Interrupted), 1),
    (CreateAmidTransactions, 1),
    (CreateFromOtherCluster, 1),
    (Upload(Finished), 2),
    (Upload(Interrupted), 1),
    (UploadLate, 1),
    (Download(Finished), 1),
    (Download(Interrupted), 1),
    (Purge(Directory, Finished), 1),
    (Purge(Directory, Interrupted), 1),
    (Purge(Bucket, Finished), 1),
    (Purge(Bucket, Interrupted), 1),
    (Damage(Directory, Victim::Description), 1),
    (Damage(Directory, Victim::Records), 1),
    (Damage(Directory, Victim::Any), 1),
    (Damage(Bucket, Victim::Description), 1),
    (Damage(Bucket, Victim::Records), 1),
    (Damage(Bucket, Victim::Any), 1),
    (AddForeign(Directory), 2),
    (AddForeign(Bucket), 1),
    (LosePlace, 1),
    (Restore(Directory, Finished), 1),
    (Restore(Directory, Interrupted), 1),
    (Restore(Bucket, Finished), 1),
    (Export(Finished), 1),
    (Export(Interrupted), 1),
    (Import(Finished), 1),
    (Import(Interrupted), 1),
    (ImportDamaged, 1),
    (Undo(Finished), 2),
    (Undo(Interrupted), 1),
    (Join, 1),
    (Leave, 1),
    (Restart, 1),
    (Crash, 1),
    (CrashAll, 1),
];

/// Returns the steps of one round.
pub(super) fn deck() -> Vec<Step> {
    DECK.iter().flat_map(|(step, count)| vec![*step; *count]).collect()
}

/// Returns `count` steps of shuffled rounds and a last undo, each with the seed of its draws.
pub(super) fn draw(rng: &mut StdRng, count: usize) -> Vec<(Step, u64)> {
    let mut steps = Vec::new();
    while steps.len() < count {
        let mut round = deck();
        round.shuffle(rng);
        steps.extend(round.into_iter().map(|step| (step, rng.random())));
    }
    steps.truncate(count);
    steps.push((UndoAll, 0));
    steps
}

impl World<'_> {
    pub(super) async fn execute(&mut self, step: Step) -> Result<()> {
        let directory = self.rng.random_range(0..BUCKET);
        let place = |medium| if medium == Bucket { BUCKET } else { directory };
        let any = place(if self.rng.random() { Bucket } else { Directory });
        let stop = self.draw_stop();
        let stop = |end| (end == Interrupted).then_some(stop);
        match step {
            Write => self.write().await,
            Transact => self.transact().await,
            Flush => self.flush().await,
            Create(medium, end) => self.create(place(medium), stop(end)).await,
            CreateAmidTransactions => self.create_amid_transactions(any).await,
            CreateFromOtherCluster => self.create_from_other_cluster(any).await,
            Upload(end) => self.copy_any(directory, BUCKET, stop(end)).await,
            UploadLate => self.upload_late(directory).await,
            Download(end) => self.copy_any(BUCKET, directory, stop(end)).await,
            Purge(medium, end) => self.purge_some(place(medium), stop(end)).await,
            Damage(medium, victim) => self.damage(place(medium), victim).await,
            AddForeign(medium) => self.add_foreign(place(medium)).await,
            LosePlace => self.lose(any),
            Restore(medium, end) => self.restore(place(medium), stop(end)).await,
            Export(end) => self.export_and_check(stop(end)).await,
            Import(end) => self.import(stop(end)).await,
            ImportDamaged => self.import_damaged().await,
            Undo(end) => self.undo_some(stop(end)).await,
            UndoAll => self.undo_all().await,
            Join => self.join().await,
            Leave => self.leave().await,
            Restart => self.restart().await,
            Crash => self.crash().await,
            CrashAll => self.crash_all().await,
        }
    }
}
