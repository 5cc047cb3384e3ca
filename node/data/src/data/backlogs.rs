//! The backlogs of the background jobs, for the parts of a node outside the data plane.

use super::plane::Plane;
use super::shared::Backlogs;

impl Plane {
    /// Returns the backlogs of this node's background jobs.
    pub fn backlogs(&self) -> &Backlogs {
        &self.shared.backlogs
    }
}
