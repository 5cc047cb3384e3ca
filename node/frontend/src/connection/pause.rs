//! The pause of the clients, as one connection sees it.

use caskade_base::databases::{Directory, Pause};
use caskade_data::Plane;
use tokio::sync::watch;

/// The pause as last checked before commands were started.
pub(crate) struct PauseCheck {
    pauses: watch::Receiver<Option<Pause>>,
    pub(crate) seen: Option<Pause>,
}

impl PauseCheck {
    pub(crate) fn new(directory: &Directory) -> Self {
        Self { pauses: directory.pauses(), seen: None }
    }

    /// Reads the present pause.
    #[inline]
    pub(crate) fn update(&mut self) {
        self.seen = *self.pauses.borrow_and_update();
    }

    /// Waits until the pause has ended or changed. Cancel safe.
    pub(crate) async fn changed(&mut self, plane: &Plane) {
        tokio::select! {
            biased;
            _ = self.pauses.changed() => {}
            // Boxed, so that the task of each connection stays small.
            () = Box::pin(plane.outwait_pause(true)) => {}
        }
    }
}
