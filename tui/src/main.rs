//! `casktop`: shows a Caskade cluster in the terminal, or prints one frame of it.

use std::io::{IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use caskade_api::manual::{self, Shell};
use caskade_tui::collected::Collected;
use caskade_tui::look::{Look, Theme};
use caskade_tui::model::Screen;
use caskade_tui::redis_flags::with_redis_flags;
use caskade_tui::target::{Target, TargetArgs, error_text, exit_with};
use caskade_tui::{Options, private, shell, svg, view};
use clap::{CommandFactory as _, Parser, Subcommand};

/// Terminal dashboard of a Caskade cluster.
#[derive(Parser)]
#[command(name = "casktop", version, after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
#[command(long_version = caskade_version::with_commit!())]
struct Args {
    #[command(subcommand)]
    command: Option<ManualCommand>,
    /// Milliseconds between two rounds of requests.
    #[arg(
        long, value_name = "MS", default_value_t = 1000,
        value_parser = clap::value_parser!(u64).range(100..=60_000)
    )]
    #[arg(hide_short_help = true)]
    interval: u64,
    /// The first screen: overview, nodes, ring, tasks, events, alerts, clients, slow, keys, node, load,
    /// store or plan.
    #[arg(long, value_name = "NAME", default_value = "overview")]
    screen: FirstScreen,
    /// The key that the screen `keys` shows.
    #[arg(long, value_name = "KEY", default_value = "")]
    #[arg(hide_short_help = true)]
    show_key: String,
    /// Print one frame of plain text and exit; exit code 1 if no node answers.
    #[arg(long)]
    once: bool,
    /// Write one frame with its colours as an SVG file and exit; exit code 1 if no node answers.
    #[arg(long, value_name = "FILE", conflicts_with = "once")]
    #[arg(hide_short_help = true)]
    svg: Option<PathBuf>,
    /// Columns and rows of that frame [default: the size of the terminal, else 120x40].
    #[arg(long, value_name = "WxH")]
    #[arg(hide_short_help = true)]
    size: Option<Size>,
    /// Number of rounds of requests before that frame, so that its curves have a history.
    #[arg(
        long, value_name = "COUNT", default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=600)
    )]
    #[arg(hide_short_help = true)]
    rounds: u32,
    /// Colours of the terminal [default: by NO_COLOR, TERM and COLORFGBG, else dark].
    #[arg(long, value_name = "NAME")]
    theme: Option<Theme>,
    /// Draw with ASCII characters only.
    #[arg(long)]
    ascii: bool,
    /// Record the answers in a new file, some 10 KB a second for a small cluster; it has no keys and no
    /// values.
    #[arg(long, value_name = "FILE", conflicts_with = "from")]
    #[arg(hide_short_help = true)]
    record: Option<PathBuf>,
    /// Show a recording, or a file of `caskctl debug collect`, instead of a live cluster.
    #[arg(long, value_name = "FILE")]
    #[arg(hide_short_help = true)]
    from: Option<PathBuf>,
    /// Turn off the actions that change the cluster: only read.
    #[arg(long)]
    read_only: bool,
    /// Leave the mouse to the terminal, which then selects text; the key m changes it.
    #[arg(long)]
    #[arg(hide_short_help = true)]
    no_mouse: bool,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Subcommand)]
enum ManualCommand {
    /// Print the completions for a shell.
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Write the manual page into a directory.
    Man {
        /// The directory; it must exist.
        directory: PathBuf,
    },
}

const EXAMPLES: &str = "Examples:
  casktop --addr db1:7900,db2:7900
  casktop --once --screen ring --size 120x40";

/// The screen that is open at the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstScreen {
    OfModel(Screen),
    Plan,
}

impl FirstScreen {
    const fn of_model(self) -> Screen {
        match self {
            Self::OfModel(screen) => screen,
            Self::Plan => Screen::Tasks,
        }
    }
}

impl std::str::FromStr for FirstScreen {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.eq_ignore_ascii_case("plan") {
            return Ok(Self::Plan);
        }
        text.parse().map(Self::OfModel).map_err(|names| format!("{names}, plan"))
    }
}

/// Size of a frame in columns and rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Size {
    width: u16,
    height: u16,
}

impl Size {
    const DEFAULT: Self = Self { width: 120, height: 40 };
    const MIN: Self = Self { width: 20, height: 10 };
    const MAX: Self = Self { width: 500, height: 200 };
}

impl std::str::FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once(['x', 'X']);
        let size = parts.and_then(|(width, height)| {
            Some(Self { width: width.parse().ok()?, height: height.parse().ok()? })
        });
        let within = |size: &Self| {
            (Self::MIN.width..=Self::MAX.width).contains(&size.width)
                && (Self::MIN.height..=Self::MAX.height).contains(&size.height)
        };
        size.filter(within).ok_or_else(|| {
            let (min, max) = (Self::MIN, Self::MAX);
            format!(
                "'{text}' is not a size; write columns x rows, such as 120x40, from {}x{} to {}x{}",
                min.width, min.height, max.width, max.height
            )
        })
    }
}

fn main() -> ExitCode {
    let line = caskade_api::arguments::take();
    let args = Args::try_parse_from(&line);
    let args = args.unwrap_or_else(|error| exit_with(with_redis_flags(error, &Args::command(), &line)));
    match start(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "casktop: {}", error_text(&error));
            ExitCode::FAILURE
        }
    }
}

fn start(args: Args) -> anyhow::Result<()> {
    match &args.command {
        Some(ManualCommand::Completions { shell }) => {
            return print(&manual::completions(Args::command(), *shell));
        }
        Some(ManualCommand::Man { directory }) => {
            return manual::write_pages(Args::command(), directory)
                .with_context(|| format!("cannot write into {}", directory.display()));
        }
        None => {}
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let collected = args.from.as_deref().map(Collected::open).transpose()?.flatten();
    let is_collected = collected.is_some();
    let target = collected.map_or_else(|| runtime.block_on(args.target.find()), Target::try_from)?;
    // A picture has a background of its own.
    let usual = if args.svg.is_some() { Theme::Dark } else { Look::of_terminal().theme };
    let theme = args.theme.unwrap_or(usual);
    let options = Options {
        addrs: std::iter::once(&target.first).chain(&target.others).map(ToString::to_string).collect(),
        interval_ms: args.interval,
        screen: args.screen.of_model(),
        key: args.show_key,
        rounds: args.rounds,
        login: target.login,
        look: Look { theme, ascii: args.ascii },
        record: args.record,
        from: args.from.filter(|_| !is_collected),
        read_only: args.read_only || is_collected,
        mouse: !args.no_mouse,
        profiles: args.target.profiles(),
        ..Options::default()
    };
    let is_plan = args.screen == FirstScreen::Plan;
    if !args.once && args.svg.is_none() {
        return runtime.block_on(if is_plan {
            shell::run_at_plan(options)
        } else {
            caskade_tui::run(options)
        });
    }
    let Size { width, height } = args.size.unwrap_or_else(size_of_terminal);
    let frame = if is_plan { shell::frame_of_plan } else { caskade_tui::frame };
    let frame = runtime.block_on(frame(options, width, height))?;
    match &args.svg {
        Some(file) => write_picture(file, &svg::render(&frame, theme))
            .with_context(|| format!("cannot write the picture {}", file.display())),
        None => print(view::text(&frame).as_bytes()),
    }
}

/// Writes a picture. It may replace an older picture, but no other file with content.
fn write_picture(path: &Path, picture: &str) -> anyhow::Result<()> {
    const HEAD_BYTES: u64 = 512;
    if path.metadata().is_ok_and(|file| file.is_file() && file.len() > 0) {
        let mut head = Vec::new();
        std::fs::File::open(path)?.take(HEAD_BYTES).read_to_end(&mut head)?;
        let is_picture = String::from_utf8_lossy(&head).contains("<svg");
        ensure!(is_picture, "the file exists and is no SVG picture; it stays as it is: choose another name");
    }
    Ok(private::write(path, picture)?)
}

fn size_of_terminal() -> Size {
    if !std::io::stdout().is_terminal() {
        return Size::DEFAULT;
    }
    // Leave one row for the shell prompt after the frame.
    crossterm::terminal::size().map_or(Size::DEFAULT, |(width, height)| Size {
        width: width.clamp(Size::MIN.width, Size::MAX.width),
        height: height.saturating_sub(1).clamp(Size::MIN.height, Size::MAX.height),
    })
}

/// Prints a text. A closed output pipe (`casktop --once | head`) is not an error.
fn print(text: &[u8]) -> anyhow::Result<()> {
    match std::io::stdout().write_all(text) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(error).context("cannot write to standard output")
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_columns_by_rows_within_bounds() {
        assert_eq!("80x24".parse(), Ok(Size { width: 80, height: 24 }));
        for text in ["", "80", "80x", "x24", "19x24", "80x9", "501x24", "80x201", "-1x5", "80x24x2"] {
            assert!(text.parse::<Size>().is_err(), "{text}");
        }
    }

    #[test]
    fn only_the_long_help_has_the_flags_that_few_users_need() {
        let (short, long) = (Args::command().render_help(), Args::command().render_long_help());
        let (short, long) = (short.to_string(), long.to_string());
        assert!(["--addr <", "--screen <", "--read-only"].iter().all(|flag| short.contains(flag)), "{short}");
        for flag in ["--svg <", "--rounds <", "--record <", "--cacert <"] {
            assert!(long.contains(flag) && !short.contains(flag), "{flag}: {short}");
        }
    }

    #[test]
    fn command_line_is_consistent() {
        Args::command().debug_assert();
        assert!(Args::try_parse_from(["casktop", "--svg", "f.svg", "--size", "120x40"]).is_ok());
        assert!(Args::try_parse_from(["casktop", "--once", "--svg", "f.svg"]).is_err());
    }
}
