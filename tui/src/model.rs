//! The state of the dashboard: the last answer, its node and time, and the operator's screen and tables.
//!
//! Pure state. Times are milliseconds since the dashboard started, passed in by the caller. Histories are
//! bounded.

use std::collections::{BTreeMap, VecDeque};

use caskade_api::{Event, Nodes, RingView, Status, Task, escape};
use serde::{Deserialize, Serialize};

use crate::details::{Details, Form, Wanted};
use crate::keymap::Hits;
use crate::order::Order;
use crate::table_state::{TableName, TableState};
use crate::theme::Level;

/// Maximum number of samples in a history: ten minutes at one per second.
pub const HISTORY_MAX: usize = 600;
/// Maximum number of nodes with a history.
pub const NODE_HISTORIES_MAX: usize = 256;
/// Maximum number of screens to which Esc returns.
pub const VISITED_MAX: usize = 32;
/// Time for which a notice is shown, in milliseconds.
pub const NOTICE_MS: u64 = 15_000;
/// Age in milliseconds above which a node's report is marked: ten times the report interval of a small
/// cluster.
pub const REPORT_STALE_MS: u64 = 10_000;

/// A screen of the dashboard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Screen {
    /// Health, nodes, load, tasks, newest events.
    #[default]
    Overview,
    /// The nodes, with a summary by zone.
    Nodes,
    /// Balance and map of the partitions.
    Ring,
    /// Background work.
    Tasks,
    /// Events of the cluster.
    Events,
    /// Causes of trouble, with remedies.
    Alerts,
    /// Connected clients.
    Clients,
    /// Slow commands.
    Slow,
    /// Place and value of one key.
    Keys,
    /// All values of one node.
    Node,
    /// Load over the time that the nodes keep.
    Load,
    /// Data files of one node.
    Store,
}

impl Screen {
    /// The screens with a tab, in their order.
    pub const TABS: [Self; 9] = [
        Self::Overview,
        Self::Nodes,
        Self::Ring,
        Self::Tasks,
        Self::Events,
        Self::Alerts,
        Self::Clients,
        Self::Slow,
        Self::Keys,
    ];

    /// Returns all screens: those with a tab, and those that open from the others.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::TABS.into_iter().chain([Self::Node, Self::Load, Self::Store])
    }

    /// Returns the title of the tab.
    pub const fn title(self) -> &'static str {
        match self {
            Self::Overview => "Overview",
            Self::Nodes => "Nodes",
            Self::Ring => "Ring",
            Self::Tasks => "Tasks",
            Self::Events => "Events",
            Self::Alerts => "Alerts",
            Self::Clients => "Clients",
            Self::Slow => "Slow",
            Self::Keys => "Keys",
            Self::Node => "Node",
            Self::Load => "Load",
            Self::Store => "Store",
        }
    }

    /// Returns the names of all screens for the command line.
    pub fn names() -> String {
        Self::all().map(|screen| screen.title().to_lowercase()).collect::<Vec<_>>().join(", ")
    }

    /// Returns the table whose rows the keys select.
    pub const fn table(self) -> TableName {
        match self {
            Self::Overview | Self::Nodes | Self::Ring | Self::Node | Self::Load => TableName::Nodes,
            Self::Tasks => TableName::Tasks,
            Self::Events => TableName::Events,
            Self::Alerts => TableName::Alerts,
            Self::Clients => TableName::Clients,
            Self::Slow => TableName::Slow,
            Self::Keys => TableName::Value,
            Self::Store => TableName::Files,
        }
    }
}

impl std::str::FromStr for Screen {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = Self::all().find(|screen| screen.title().eq_ignore_ascii_case(text));
        found.ok_or_else(|| format!("'{text}' is not a screen; use one of: {}", Self::names()))
    }
}

/// Figure by which the map of the ring has its colours.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RingFigure {
    /// The nodes with the copies, and the state of these.
    #[default]
    Copies,
    /// Operations per second.
    Load,
    /// Bytes of the live records.
    Size,
    /// Age of the oldest write that not all copies have.
    Lag,
}

impl RingFigure {
    /// Returns the figure that the next press of the key shows.
    pub const fn next(self) -> Self {
        match self {
            Self::Copies => Self::Load,
            Self::Load => Self::Size,
            Self::Size => Self::Lag,
            Self::Lag => Self::Copies,
        }
    }
}

/// Present meaning of the keys.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Mode {
    /// They select and open.
    #[default]
    Watch,
    /// Any key closes the help.
    Help,
    /// They write the filter of the open table.
    Filter {
        /// The filter before, which Esc restores.
        before: String,
    },
    /// They write the name of a key.
    Key {
        /// The name so far.
        text: String,
    },
    /// They choose an order.
    Menu {
        /// The orders.
        orders: Vec<Order>,
        /// The marked one.
        at: usize,
    },
    /// They write the rate of an order.
    Rate {
        /// The text so far.
        text: String,
    },
    /// They confirm this order or leave it.
    Confirm(Order),
    /// Any key closes this answer.
    Answer(Answer),
}

/// The answer of a node to an order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// Whether the node accepted the order.
    pub level: Level,
    /// The order in a few words.
    pub title: String,
    /// The whole text of the node.
    pub text: String,
}

/// The answers of one node in one round.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Snapshot {
    /// Address of the node.
    pub addr: String,
    /// Answer to `CASK.STATUS`.
    pub status: Status,
    /// Answer to `CASK.NODES`.
    pub nodes: Nodes,
    /// Answer to `CASK.RING`; `None` if it was not requested because the ring is unchanged, or was rejected.
    pub ring: Option<RingView>,
    /// Answer to `CASK.TASKS`.
    pub tasks: Vec<Task>,
    /// Answer to `CASK.EVENTS`, oldest first.
    pub events: Vec<Event>,
    /// Requests that the node rejected, with the error: `CASK.RING: unknown command`.
    pub missing: Vec<String>,
    /// Details for some screens.
    pub details: Details,
}

/// A node that did not answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// Address of the node.
    pub addr: String,
    /// Text of the error.
    pub error: String,
}

/// The load at one moment. A moment without an answer has no sample.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Sample {
    /// Commands per second, all nodes together.
    pub ops_per_s: f64,
    /// Bytes per second read from clients.
    pub bytes_in_per_s: f64,
    /// Bytes per second written to clients.
    pub bytes_out_per_s: f64,
    /// Median latency in microseconds; of several nodes, their mean weighted by commands.
    pub p50_us: u64,
    /// 99th percentile of the latency in microseconds; of several nodes, the highest.
    pub p99_us: u64,
}

/// A series of at most [`HISTORY_MAX`] samples, oldest first.
pub type History = VecDeque<Option<Sample>>;

/// A message about the dashboard itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// Severity.
    pub level: Level,
    /// The text.
    pub text: String,
    /// Time at which it was created.
    pub at_ms: u64,
}

/// Everything that the views draw.
#[derive(Clone, Debug, Default)]
pub struct Model {
    /// Present time.
    pub now_ms: u64,
    /// Interval of the rounds of requests, in milliseconds.
    pub interval_ms: u64,
    /// The open screen.
    pub screen: Screen,
    /// The screens that were open before, newest last.
    pub visited: Vec<Screen>,
    /// Present meaning of the keys.
    pub mode: Mode,
    /// Whether the answers are those of a recording.
    pub recorded: bool,
    /// Whether the values stay as they are.
    pub frozen: bool,
    /// Time for which the values stayed as they were, in milliseconds.
    pub skipped_ms: u64,
    /// Whether no orders are sent.
    pub read_only: bool,
    /// Whether the dashboard uses the mouse.
    pub mouse: bool,
    /// Places of the last frame to click on.
    pub hits: Hits,
    /// Width of the last frame within its borders, in columns.
    pub width: u16,
    /// The node whose kept load is shown; `None`: all nodes.
    pub load_of: Option<String>,
    /// Whether the kept load is that of a day; else that of ten minutes.
    pub load_by_minute: bool,
    /// Figure that the map of the ring shows.
    pub ring_figure: RingFigure,
    /// The marked partition of the ring.
    pub partition: Option<u16>,
    /// The key to show; empty: none yet.
    pub key: String,
    /// Form in which its value is shown.
    pub form: Form,
    /// The last answer.
    pub snapshot: Option<Snapshot>,
    /// Time of the last answer.
    pub answered_ms: u64,
    /// The last ring received. It stays while newer answers omit the ring.
    pub ring: RingView,
    /// Failures of the last round if no node answered; empty if one did.
    pub failures: Vec<Failure>,
    /// Load of the cluster.
    pub history: History,
    /// Load of each node, by id.
    pub node_history: BTreeMap<String, History>,
    /// The last message about the dashboard itself.
    pub notice: Option<Notice>,
    /// How the operator left the tables.
    pub tables: BTreeMap<TableName, TableState>,
    /// Nodes that an operator has drained, or removes, by id: `drained` or `leaving`.
    pub withdrawn: BTreeMap<String, &'static str>,
    /// Number of each member's letter and colour on the ring, by id. It stays while the node is a member.
    pub letters: BTreeMap<String, usize>,
}

impl Model {
    /// Creates the state before the first answer.
    pub fn new(interval_ms: u64, screen: Screen) -> Self {
        Self { interval_ms, screen, ..Self::default() }
    }

    /// Returns the age of the last answer in milliseconds, if it is old enough to be shown.
    pub fn stale_ms(&self) -> Option<u64> {
        let age_ms = self.now_ms.saturating_sub(self.answered_ms);
        let late = !self.failures.is_empty() || age_ms > 2 * self.interval_ms + 2_000;
        (self.snapshot.is_some() && late).then_some(age_ms)
    }

    /// Returns the present age of a node's report. `report_age_ms` is its age when the answer was sent.
    pub fn report_stale(&self, report_age_ms: Option<u64>) -> ReportAge {
        match report_age_ms {
            None => ReportAge::NeverHeard,
            Some(age_ms) => {
                let age_ms = age_ms + self.now_ms.saturating_sub(self.answered_ms);
                if age_ms > REPORT_STALE_MS { ReportAge::Stale(age_ms) } else { ReportAge::Fresh(age_ms) }
            }
        }
    }

    /// Returns the newest sample of the load, if the last round had an answer.
    pub fn load(&self) -> Option<Sample> {
        self.history.back().copied().flatten()
    }

    /// Returns the notice, until [`NOTICE_MS`] after its creation.
    pub fn shown_notice(&self) -> Option<&Notice> {
        self.notice.as_ref().filter(|notice| self.now_ms.saturating_sub(notice.at_ms) < NOTICE_MS)
    }

    /// Returns how the operator left a table.
    pub fn table(&self, name: TableName) -> &TableState {
        static UNTOUCHED: TableState = TableState::new();
        self.tables.get(&name).unwrap_or(&UNTOUCHED)
    }

    /// Returns the state of the open table.
    pub fn open_table(&mut self) -> &mut TableState {
        self.tables.entry(self.screen.table()).or_default()
    }

    /// Returns whether the open screen shows one node, that of the screen of nodes.
    pub fn shows_one_node(&self) -> bool {
        matches!(self.screen, Screen::Node | Screen::Store)
    }

    /// Returns the id of the node whose store is shown: the selected node, else the first one.
    pub fn store_of(&self) -> &str {
        let first = || self.snapshot.as_ref().and_then(|snapshot| snapshot.nodes.nodes.first());
        let selected = self.table(TableName::Nodes).selected.as_deref();
        selected.or_else(|| first().map(|row| row.id.as_str())).unwrap_or_default()
    }

    /// Returns the tab to which the open screen belongs: those of one node to that of the nodes.
    pub fn tab(&self) -> Screen {
        if self.shows_one_node() { Screen::Nodes } else { self.screen }
    }

    /// Returns the details that the open screen needs.
    pub fn wanted(&self) -> Wanted {
        match self.screen {
            Screen::Alerts => Wanted::Alerts,
            Screen::Clients => Wanted::Clients,
            Screen::Ring => Wanted::Partitions,
            Screen::Slow => Wanted::SlowLog,
            Screen::Load => Wanted::Load { by_minute: self.load_by_minute },
            Screen::Store => Wanted::Files(self.store_of().to_owned()),
            Screen::Keys if !self.key.is_empty() => Wanted::Key(self.key.clone()),
            _ => Wanted::Nothing,
        }
    }

    /// Returns the lines of the shown value, at most `width` columns wide.
    pub fn value_lines(&self, width: u16) -> Vec<String> {
        let key = self.snapshot.as_ref().and_then(|snapshot| snapshot.details.key.as_ref());
        let Some(Ok(key)) = key else { return Vec::new() };
        match self.form {
            Form::Text => self.form.lines(escape::lines(&key.value).as_bytes(), usize::from(width)),
            Form::Json if key.length > key.value.len() as u64 => {
                vec!["too long to be read as JSON: see it as text".to_owned()]
            }
            Form::Hex | Form::Json => self.form.lines(&key.value, usize::from(width)),
        }
    }

    /// Returns the time of the node that answered, in milliseconds since 1970.
    pub fn server_ms(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, |snapshot| snapshot.nodes.now_ms)
    }
}

/// Age of the values of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportAge {
    /// No report was received.
    NeverHeard,
    /// Age in milliseconds, at most [`REPORT_STALE_MS`].
    Fresh(u64),
    /// Age in milliseconds, above [`REPORT_STALE_MS`].
    Stale(u64),
}
