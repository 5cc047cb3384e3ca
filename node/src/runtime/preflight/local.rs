//! The checks before a start that need no other node: ports, data directory, and the files of the settings.

use caskade_base::identity::ClusterSecret;
use caskade_config::Settings;
use caskade_frontend::security::Security;

use super::obstacle::{Fix, Obstacle};
use super::{directory, ports};

/// Result of the first checks. After them a node can answer health checks, while its disk may be slow.
pub(crate) struct Preflight {
    ports: Vec<Obstacle>,
    security: Result<Security, String>,
}

/// Result of all checks that need no other node.
pub(super) struct Local {
    pub(super) obstacles: Vec<Obstacle>,
    /// `Err`: the file is unusable, which is one of the obstacles.
    pub(super) secret: Result<Option<ClusterSecret>, ()>,
}

impl Preflight {
    /// Checks the ports, and reads the users and the certificates.
    pub(crate) fn begin(settings: &Settings) -> Self {
        let security = Security::from_settings(settings).map_err(|error| error.to_string());
        Self { ports: ports::examine(settings), security }
    }

    /// Returns the rules for clients; `None` if the node cannot open its ports with them.
    pub(crate) fn security(&self) -> Option<Security> {
        self.security.clone().ok().filter(|_| !self.ports.iter().any(Obstacle::prevents_start))
    }

    /// Checks the data directory, and reads the cluster secret. Blocks.
    pub(super) fn examine_files(self, settings: &Settings) -> Local {
        let mut obstacles = self.ports;
        obstacles.extend(directory::examine(&settings.data_dir));
        let secret = crate::runtime::secret::load(settings).map_err(|error| {
            let remedy = "correct the file, or the setting that names it";
            obstacles.push(Obstacle::error("cluster-secret", error.to_string(), remedy, Fix::ByHand));
        });
        if let Err(cause) = self.security {
            let remedy = "correct the file, or the setting that names it";
            obstacles.push(Obstacle::error("security", cause, remedy, Fix::ByHand));
        }
        Local { obstacles, secret }
    }
}
