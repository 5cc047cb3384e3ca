//! The settings of `caskd`: a TOML file, then `CASKADE_*` variables, then flags, then the values that
//! the node has [`Saved`]; the last one wins.
//!
//! One table ([`SETTINGS`]) names every setting once. The keys of the file, the variables, the flags, the
//! help and the output of `caskd config` are derived from it. [`load`] reports all problems at once, each
//! with the allowed values and the source of the value. An unknown key of the file is a problem. An unknown
//! `CASKADE_*` variable is only a warning, because container platforms invent such names.

mod args;
mod check;
mod chosen;
mod command_line;
mod given;
mod kind;
mod listen;
pub mod logging;
mod peers;
mod reached;
mod render;
mod saved;
mod source;
mod table;
#[cfg(test)]
mod tests;

pub use args::ServerArgs;
pub use chosen::CHOSEN_PORTS;
pub use command_line::CommandLine;
pub use kind::{ClientCertificates, Hidden, LogFormat, PairTakeover, Redirect};
pub use reached::{HostName, ReachedAt};
pub use render::{changed, pairs, render, render_json};
pub use saved::{SAVED_FILE, Saved};
pub use source::{PORTS_FILE, Problem, Source};
pub use table::{Changes, HISTORY_BYTES_MAX, HISTORY_KEEP_S_MAX, SETTINGS, Setting, Settings};

/// Result of [`load`].
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The settings, each with its source.
    pub settings: Settings,
    /// Lines for the log: allowed settings that are probably a mistake.
    pub warnings: Vec<String>,
}

/// Merges defaults, the file named by `--config` or `CASKADE_CONFIG`, the variables in `env`, `args`, and
/// the chosen ports and saved values of the data directory.
///
/// Reads only these three files; the files that settings name stay unread.
///
/// # Errors
/// Returns every problem, ordered by source and then as in the table. Nothing was started or written.
pub fn load(args: &ServerArgs, env: impl Iterator<Item = (String, String)>) -> Result<Loaded, Vec<Problem>> {
    let (loaded, conflicts) = load_with_conflicts(args, env)?;
    if conflicts.is_empty() { Ok(loaded) } else { Err(conflicts) }
}

/// Loads as [`load`] does, but returns settings that conflict with each other too, with these conflicts. A
/// start can then report its other obstacles together with them.
///
/// # Errors
/// A source or a value cannot be read; returns every problem.
pub fn load_with_conflicts(
    args: &ServerArgs,
    env: impl Iterator<Item = (String, String)>,
) -> Result<(Loaded, Vec<Problem>), Vec<Problem>> {
    let mut given = given::gather(args, env);
    let mut settings = Settings::merge(&mut given);
    if settings.tls_ca.is_some() && !settings.is_explicit("tls_auth_clients") {
        settings.tls_auth_clients = ClientCertificates::Yes;
    }
    let mut problems = given.problems;
    let mut warnings = given.warnings;
    chosen::load_beneath(&mut settings, &mut problems);
    let settings = saved::load_over(settings, &mut problems, &mut warnings);
    let has_all_values = problems.is_empty();
    check::relations(&settings, &mut problems, &mut warnings);
    if has_all_values { Ok((Loaded { settings, warnings }, problems)) } else { Err(problems) }
}

/// Checks a change of running settings as [`load`] checks a start. Returns the warnings that it adds.
///
/// # Errors
/// The first problem that it adds.
pub fn check_change(before: &Settings, after: &Settings) -> Result<Vec<String>, String> {
    let [(old_problems, old_warnings), (problems, mut warnings)] = [before, after].map(|settings| {
        let (mut problems, mut warnings) = (Vec::new(), Vec::new());
        check::relations(settings, &mut problems, &mut warnings);
        (problems, warnings)
    });
    if let Some(problem) = problems.into_iter().find(|problem| !old_problems.contains(problem)) {
        return Err(problem.what);
    }
    warnings.retain(|warning| !old_warnings.contains(warning));
    Ok(warnings)
}
