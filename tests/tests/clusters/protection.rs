//! A password protects the data: no setting is ignored, and other users of the machine find no way around it.

mod leaks;
mod settings;
mod user_secret;

use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(240);
const SOON: Duration = Duration::from_secs(60);
