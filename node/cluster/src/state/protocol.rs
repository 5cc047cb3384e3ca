//! Versions of the peer protocol that the members support, and the version in use.
//!
//! A build announces its range of versions. The committed state contains the version in use: the highest
//! version that all members support. The coordinator raises it once all members support more; it never falls.
//! Rejects a node whose range does not contain the version in use, so that no member receives messages that
//! it cannot decode.
//!
//! A build supports only its own version and that of the last release. The rules of older versions remain in
//! this folder, because a start applies the stored log again.

use std::ops::RangeInclusive;

pub use caskade_api::{PROTOCOL_MAX, PROTOCOL_MIN};

use caskade_base::documents::DocumentName;
use caskade_base::id::Epoch;

use super::{Announcement, Cause, Change, ClusterState, ProtocolVersion, Rejected};

/// Highest version that tests of upgrades may announce. Its messages are those of [`PROTOCOL_MAX`].
const PROTOCOL_OF_TESTS: ProtocolVersion = PROTOCOL_MAX + 1;

/// The remedies for a cluster whose version this build no longer supports.
pub const UPGRADE_WAYS: &str = "Either stop all nodes, and start the new programs on the same directories. \
    Or first upgrade node by node to release 0.5.0, remove the setting protocol_max, and upgrade or remove \
    each member that is down; then upgrade node by node to this release";

/// Adds [`UPGRADE_WAYS`] to a coordinator's refusal if the cause is such a version.
pub fn with_upgrade_ways(refusal: String) -> String {
    let is_old = (1..PROTOCOL_MIN).any(|used| refusal.contains(&format!("the cluster uses version {used},")));
    if is_old { format!("{refusal}. To upgrade that cluster: {UPGRADE_WAYS}") } else { refusal }
}

/// Returns the versions that this build announces. `test_max` raises the highest one by 1 at most, to imitate
/// a newer build.
pub fn supported_versions(test_max: Option<ProtocolVersion>) -> RangeInclusive<ProtocolVersion> {
    PROTOCOL_MIN..=test_max.unwrap_or(PROTOCOL_MAX).clamp(PROTOCOL_MAX, PROTOCOL_OF_TESTS)
}

impl Change {
    /// Returns the version that introduced the change: nodes of a lower one cannot decode it.
    pub fn version(&self) -> ProtocolVersion {
        // No wildcard: each new change needs its version.
        match self {
            Self::WriteDocument { name: DocumentName::Part { .. }, .. }
            | Self::Lead(_)
            | Self::Started(_)
            | Self::WentBack { .. }
            | Self::Empty { .. } => 2,
            Self::WeighHomes { .. } | Self::Outdate { .. } => 4,
            Self::BeginTerm { .. } | Self::WriteAlone { .. } | Self::Reassembled { .. } => 5,
            Self::PublishAlone { .. } | Self::ReassembledWithGap { .. } => 6,
            Self::GiveUp(losses) if losses.iter().any(|loss| loss.cause == Cause::Older) => 7,
            Self::Found { .. }
            | Self::Register(_)
            | Self::DeclareDown { .. }
            | Self::CaughtUp { .. }
            | Self::HandOver(_)
            | Self::SuspendReplica { .. }
            | Self::ResumeReplica { .. }
            | Self::Rebuild { .. }
            | Self::Drain { .. }
            | Self::Undrain { .. }
            | Self::Operate { .. }
            | Self::Retire { .. }
            | Self::PausePlan { .. }
            | Self::ResumePlan { .. }
            | Self::AbortPlan { .. }
            | Self::SetThrottle { .. }
            | Self::SetAutoRebalance { .. }
            | Self::RaiseProtocol(_)
            // No member of an older release runs.
            | Self::RaiseAfterStop(_)
            | Self::TakeOver(_)
            | Self::StepDown(_)
            | Self::GiveUp(_)
            | Self::WriteDocument { .. } => 1,
        }
    }
}

impl ClusterState {
    /// Checks that every member can decode these changes. The version in use never falls, so the result also
    /// holds when they are committed.
    ///
    /// # Errors
    /// A text with both versions and the remedy.
    pub fn check_versions(&self, changes: &[Change]) -> Result<(), Rejected> {
        let used = match changes.first() {
            // The founder is the only member, and its version is in use from this entry on.
            Some(Change::Found { founder, .. }) if self.epoch == 0 => founder.protocol,
            _ => self.protocol_version,
        };
        let used = used.max(PROTOCOL_MIN);
        match changes.iter().map(Change::version).find(|needed| *needed > used) {
            None => Ok(()),
            Some(needed) => Err(format!(
                "it needs version {needed} of the peer protocol, and the cluster uses version {used}: \
                 upgrade all nodes, and remove their setting protocol_max"
            )),
        }
    }

    /// Returns whether the version in use is older than that of the last release.
    pub fn is_of_old_release(&self) -> bool {
        (1..PROTOCOL_MIN).contains(&self.protocol_version)
    }

    /// Returns whether version 2 is in use: every member decodes the messages and changes that it adds.
    pub(super) fn uses_protocol_2(&self) -> bool {
        self.protocol_version >= 2
    }

    /// Returns whether all members know locks that hide their keys.
    pub(super) fn uses_protocol_4(&self) -> bool {
        self.protocol_version >= 4
    }

    /// Returns whether all members keep copies until they are replaced, and record absences.
    pub(super) fn uses_protocol_5(&self) -> bool {
        self.protocol_version >= 5
    }

    /// Returns whether all members suspect a weak store only after a restart of its machine, and know
    /// [`Change::PublishAlone`].
    pub(super) fn uses_protocol_6(&self) -> bool {
        self.protocol_version >= 6
    }

    /// Returns whether all members run release 0.6.0 or a later one.
    pub fn uses_protocol_7(&self) -> bool {
        self.protocol_version >= 7
    }

    /// Returns the highest version that all members support: the highest that can be in use. 0 without
    /// members.
    pub fn common_version(&self) -> ProtocolVersion {
        self.members.values().map(|member| member.announcement.protocol).min().unwrap_or_default()
    }

    /// Returns the version to raise to, if all members support a higher one than that in use.
    pub fn version_to_raise(&self) -> Option<ProtocolVersion> {
        let common = self.common_version();
        (common > self.protocol_version).then_some(common)
    }

    /// Checks that a node with this announcement can be a member: it must support the version `used`.
    ///
    /// # Errors
    /// A text with both ranges and the remedy.
    pub fn check_protocol(&self, announcement: &Announcement, used: ProtocolVersion) -> Result<(), Rejected> {
        let Announcement { protocol_min, protocol, .. } = announcement;
        if (*protocol_min..=*protocol).contains(&used) {
            return Ok(());
        }
        let lowest = self.members.values().map(|member| member.announcement.protocol_min).max();
        let highest = self.common_version();
        Err(format!(
            "this node supports versions {protocol_min} to {protocol} of the peer protocol (caskd {}); the \
             cluster uses version {used}, and its members have {} to {highest} in common. This node did not \
             join, and no data was changed. Start this node with the caskd that the cluster runs, or one \
             release before or after it, and with no protocol_max below {used}",
            announcement.version(),
            lowest.unwrap_or_default(),
        ))
    }

    pub(super) fn raise_protocol(&mut self, wanted: ProtocolVersion, epoch: Epoch) -> Result<(), Rejected> {
        match self.version_to_raise() {
            None => Err("the members have no higher version in common than the one in use".to_owned()),
            Some(raised) if raised != wanted => {
                Err(format!("the members now have version {raised} in common, not {wanted}"))
            }
            Some(raised) => self.raise_to(raised, epoch),
        }
    }

    /// Raises the version in use, whatever the members have announced.
    pub(super) fn raise_to(&mut self, raised: ProtocolVersion, epoch: Epoch) -> Result<(), Rejected> {
        if raised <= self.protocol_version {
            return Err(format!("version {} is in use already", self.protocol_version));
        }
        if raised >= 5 && !self.uses_protocol_5() {
            self.begin_failovers(epoch);
        }
        self.protocol_version = raised;
        Ok(())
    }
}
