//! The panel of a playground: what it shows, and the request of each of its keys.

use caskade_api::NodeRow;
use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use tokio::sync::{mpsc, watch};

use crate::model::Model;
use crate::table;
use crate::table_state::TableName;
use crate::theme::Level;

/// A change of the playground that the user asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Start a further node.
    AddNode,
    /// Kill a node.
    KillNode {
        /// Its address for clients.
        client_addr: String,
    },
    /// Start a killed node again.
    ReviveNode,
    /// Delete all keys, and restore them from the history.
    FlushAndUndo,
    /// Run a line of the prompt.
    Run(String),
    /// End the command of the prompt that is running.
    Interrupt,
    /// Write more.
    MoreLoad,
    /// Write less.
    LessLoad,
}

/// The state of the playground.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Panel {
    /// Its nodes, also the killed ones.
    pub nodes: Vec<PanelNode>,
    /// Writes that a node acknowledged.
    pub acknowledged: u64,
    /// Acknowledged writes that were read back.
    pub checked: u64,
    /// Acknowledged writes that were missing when they were read back.
    pub lost: u64,
    /// Writes per second that the playground aims at.
    pub writes_per_s: u32,
    /// One line on what happened last, or what to try next.
    pub notice: String,
    /// Progress or result of the last kill or flush.
    pub verdict: Option<Verdict>,
    /// Commands of the prompt and their output, oldest line first, without control characters.
    pub transcript: Vec<String>,
    /// Commands that Tab inserts at the prompt.
    pub examples: &'static [&'static str],
}

/// One line about a measurement of the playground.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// [`Level::Busy`] while it runs, [`Level::Bad`] if data are missing.
    pub level: Level,
    /// The line.
    pub text: String,
}

/// One node of the playground.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PanelNode {
    /// Its name.
    pub name: String,
    /// Its address for clients.
    pub client_addr: String,
    /// Whether its process runs.
    pub is_running: bool,
}

/// The connection between the dashboard and the playground.
pub struct Controls {
    /// The state to show.
    pub panel: watch::Receiver<Panel>,
    /// Receiver of the user's requests. While it is full, a key is refused with a notice.
    pub requests: mpsc::Sender<Request>,
}

/// The keys of the panel, each with its words and with the one word for narrow terminals.
pub(crate) const KEYS: [(&str, [&str; 2]); 6] = [
    ("K", ["kill node", "kill"]),
    ("B", ["bring back", "back"]),
    ("A", ["add node", "add"]),
    ("F", ["flush and undo", "flush"]),
    (":", ["prompt", "prompt"]),
    ("M L", ["load", "load"]),
];

/// Returns the request of a key, if it is one of [`KEYS`].
pub(crate) fn request(panel: &Panel, model: &Model, key: &KeyEvent) -> Option<Request> {
    if !(key.modifiers - KeyModifiers::SHIFT).is_empty() {
        return None;
    }
    match key.code {
        KeyCode::Char('A') => Some(Request::AddNode),
        KeyCode::Char('K') => {
            victim(panel, model).map(|node| Request::KillNode { client_addr: node.client_addr.clone() })
        }
        KeyCode::Char('B') => Some(Request::ReviveNode),
        KeyCode::Char('F') => Some(Request::FlushAndUndo),
        KeyCode::Char('M') => Some(Request::MoreLoad),
        KeyCode::Char('L') => Some(Request::LessLoad),
        _ => None,
    }
}

/// Returns the node to kill: the selected one if it is on the screen and runs, else the last that runs.
fn victim<'a>(panel: &'a Panel, model: &Model) -> Option<&'a PanelNode> {
    let row = table::selected::<NodeRow>(model).filter(|_| model.screen.table() == TableName::Nodes);
    let mut members = model.snapshot.iter().flat_map(|snapshot| &snapshot.status.members);
    let selected = members.find(|member| row.is_some_and(|row| row.id == member.id));
    let running = || panel.nodes.iter().filter(|node| node.is_running);
    let is_selected = |node: &&PanelNode| selected.is_some_and(|of| of.client_addr == node.client_addr);
    running().find(is_selected).or_else(|| running().next_back())
}
