//! The table of keys: key handling, the footer and the help screen derive from it.

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use ratatui::layout::Rect;

use crate::model::Screen;

/// Action of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Leave.
    Quit,
    /// Show or hide the help.
    Help,
    /// Remove the filter, else return to the screen before.
    Back,
    /// Next screen.
    NextScreen,
    /// Previous screen.
    PreviousScreen,
    /// Open this screen.
    Go(Screen),
    /// Select the row that is this many rows below, or above if negative.
    Move(isize),
    /// Select the row at this place.
    Select(usize),
    /// The first row.
    First,
    /// The last row.
    Last,
    /// Show the selected node.
    Open,
    /// Write the filter of the open table.
    Filter,
    /// Sort the open table by the next column, or by the previous one.
    Sort {
        /// Whether by the next one.
        forward: bool,
    },
    /// Sort the open table by this column; if it is sorted so, reverse the order.
    SortBy(usize),
    /// Reverse the order of the open table.
    Reverse,
    /// Show the load that the nodes keep; if it is open, over the other time.
    Load,
    /// Show the value of the key in the next form, or the next figure on the ring.
    Form,
    /// Mark the partition that is this many places on, or back if negative.
    Partition(isize),
    /// Mark this partition.
    SelectPartition(u16),
    /// Save the screen as files.
    Save,
    /// Show the cluster of the next profile.
    NextCluster,
    /// Open the menu of orders.
    Act,
    /// Choose this line of the menu.
    Choose(usize),
    /// Accept what the open dialog asks.
    Confirm,
    /// Close the open dialog.
    Close,
    /// Use the mouse, or leave it to the terminal.
    Mouse,
    /// Keep the values as they are, or continue.
    Freeze,
    /// Show a recording this many seconds later, or earlier if negative.
    Jump(i64),
    /// Ask the nodes now.
    Refresh,
    /// Ask another node from now on.
    OtherNode,
    /// Show the next columns of the open table.
    Columns,
}

/// Places on the screen, and the action of a click on each. The last place that has the pointer counts.
pub type Hits = Vec<(Rect, Action)>;

/// One row of the table.
pub struct Binding {
    /// The keys; each of them triggers the action.
    pub keys: &'static [(KeyCode, KeyModifiers)],
    /// Label of the keys.
    pub label: &'static str,
    /// The action.
    pub action: Action,
    /// Text on the help screen; empty if another row explains the action.
    pub help: &'static str,
    /// Text in the footer; empty: not shown there.
    pub short: &'static str,
}

/// Partitions in a row of most maps.
const MAP_STEP: isize = 64;
const NONE: KeyModifiers = KeyModifiers::NONE;
const SHIFT: KeyModifiers = KeyModifiers::SHIFT;

const fn row(
    keys: &'static [(KeyCode, KeyModifiers)],
    label: &'static str,
    action: Action,
    help: &'static str,
    short: &'static str,
) -> Binding {
    Binding { keys, label, action, help, short }
}

/// All keys.
#[rustfmt::skip]
pub const KEYMAP: &[Binding] = &[
    row(&[(KeyCode::Char('1'), NONE)], "1 to 9", Action::Go(Screen::Overview), "open a screen; Tab → next, Shift-Tab ← previous", ""),
    row(&[(KeyCode::Char('2'), NONE)], "", Action::Go(Screen::Nodes), "", ""),
    row(&[(KeyCode::Char('3'), NONE)], "", Action::Go(Screen::Ring), "", ""),
    row(&[(KeyCode::Char('4'), NONE)], "", Action::Go(Screen::Tasks), "", ""),
    row(&[(KeyCode::Char('5'), NONE)], "", Action::Go(Screen::Events), "", ""),
    row(&[(KeyCode::Char('6'), NONE)], "", Action::Go(Screen::Alerts), "", ""),
    row(&[(KeyCode::Char('7'), NONE)], "", Action::Go(Screen::Clients), "", ""),
    row(&[(KeyCode::Char('8'), NONE)], "", Action::Go(Screen::Slow), "", ""),
    row(&[(KeyCode::Char('9'), NONE)], "", Action::Go(Screen::Keys), "", ""),
    row(&[(KeyCode::Tab, NONE), (KeyCode::Right, NONE), (KeyCode::Char('l'), NONE)], "", Action::NextScreen, "", ""),
    row(&[(KeyCode::BackTab, NONE), (KeyCode::BackTab, SHIFT), (KeyCode::Left, NONE), (KeyCode::Char('h'), NONE)],
        "", Action::PreviousScreen, "", ""),
    row(&[(KeyCode::Up, NONE), (KeyCode::Char('k'), NONE)], "", Action::Move(-1), "", ""),
    row(&[(KeyCode::Down, NONE), (KeyCode::Char('j'), NONE)], "↑ ↓", Action::Move(1),
        "select a row; also k j PgUp PgDn Home g End G", ""),
    row(&[(KeyCode::PageUp, NONE)], "", Action::Move(-10), "", ""),
    row(&[(KeyCode::PageDown, NONE)], "", Action::Move(10), "", ""),
    row(&[(KeyCode::Home, NONE), (KeyCode::Char('g'), NONE)], "", Action::First, "", ""),
    row(&[(KeyCode::End, NONE), (KeyCode::Char('G'), NONE)], "", Action::Last, "", ""),
    row(&[(KeyCode::Enter, NONE)], "Enter", Action::Open,
        "open node, its store, a key; approve the plan", "open"),
    row(&[(KeyCode::Char('w'), NONE)], "w p", Action::Load, "load of 10 minutes or 24 hours; the plan", ""),
    row(&[(KeyCode::Char('v'), NONE)], "v", Action::Form,
        "next form of the value, next metric of the ring", ""),
    row(&[(KeyCode::Right, SHIFT), (KeyCode::Char('+'), NONE)], "+ -", Action::Partition(1),
        "on Ring: mark a partition; also Shift-arrows", ""),
    row(&[(KeyCode::Left, SHIFT), (KeyCode::Char('-'), NONE)], "", Action::Partition(-1), "", ""),
    row(&[(KeyCode::Down, SHIFT)], "", Action::Partition(MAP_STEP), "", ""),
    row(&[(KeyCode::Up, SHIFT)], "", Action::Partition(-MAP_STEP), "", ""),
    row(&[(KeyCode::Char('/'), NONE)], "/", Action::Filter, "filter: words, !word, kind:failover", "filter"),
    row(&[(KeyCode::Char('>'), NONE), (KeyCode::Char('.'), NONE)], "> <", Action::Sort { forward: true },
        "sort by another column; s reverses the order", "sort"),
    row(&[(KeyCode::Char('<'), NONE), (KeyCode::Char(','), NONE)], "", Action::Sort { forward: false }, "", ""),
    row(&[(KeyCode::Char('s'), NONE)], "", Action::Reverse, "", ""),
    row(&[(KeyCode::Char('c'), NONE)], "c", Action::Columns, "next columns of the table, if not all fit", ""),
    row(&[(KeyCode::Char('a'), NONE)], "a", Action::Act, "act on the selected node or the running plan", "act"),
    row(&[(KeyCode::Char('m'), NONE)], "m", Action::Mouse, "mouse on or off; off: the terminal selects text", ""),
    row(&[(KeyCode::Char(' '), NONE)], "space", Action::Freeze, "keep the values as they are, or continue", ""),
    row(&[(KeyCode::Char('['), NONE)], "[ ]", Action::Jump(-60), "turn a page of keys, or a minute of a recording", ""),
    row(&[(KeyCode::Char(']'), NONE)], "", Action::Jump(60), "", ""),
    row(&[(KeyCode::Char('r'), NONE)], "r n P", Action::Refresh,
        "ask now, ask another node, or the next profile", ""),
    row(&[(KeyCode::Char('n'), NONE)], "", Action::OtherNode, "", ""),
    row(&[(KeyCode::Char('P'), NONE)], "", Action::NextCluster, "", ""),
    row(&[(KeyCode::Char('S'), NONE)], "S", Action::Save, "save the screen as text and picture (SVG)", ""),
    row(&[(KeyCode::Esc, NONE), (KeyCode::Backspace, NONE)], "Esc ? q", Action::Back,
        "remove the filter or go back; this help; quit", ""),
    row(&[(KeyCode::Char('?'), NONE), (KeyCode::F(1), NONE)], "?", Action::Help, "", "help"),
    row(&[(KeyCode::Char('q'), NONE), (KeyCode::Char('c'), KeyModifiers::CONTROL)], "q", Action::Quit,
        "", "quit"),
];

/// Returns whether the key is Ctrl-C, which quits while a text is written, too.
pub fn is_interrupt(key: &KeyEvent) -> bool {
    key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL)
}

/// Returns the action of `key`, if it has one.
pub fn action(key: &KeyEvent) -> Option<Action> {
    // Terminals differ in whether they report the shift key with characters such as '?' and 'G'.
    let modifiers = match key.code {
        KeyCode::Char(_) => key.modifiers - KeyModifiers::SHIFT,
        _ => key.modifiers,
    };
    let pressed = (key.code, modifiers);
    KEYMAP.iter().find(|row| row.keys.contains(&pressed)).map(|row| row.action)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_has_two_actions() {
        let all: Vec<_> = KEYMAP.iter().flat_map(|row| row.keys).collect();
        for (at, key) in all.iter().enumerate() {
            assert!(!all[..at].contains(key), "{key:?} is bound twice");
        }
    }

    #[test]
    fn every_screen_has_a_key() {
        for screen in Screen::TABS {
            assert!(KEYMAP.iter().any(|row| row.action == Action::Go(screen)), "{screen:?}");
        }
    }

    #[test]
    fn shift_is_part_of_a_character() {
        assert_eq!(action(&KeyEvent::new(KeyCode::Char('?'), KeyModifiers::SHIFT)), Some(Action::Help));
        assert_eq!(action(&KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL)), Some(Action::Quit));
        assert_eq!(action(&KeyEvent::new(KeyCode::Char('x'), KeyModifiers::NONE)), None);
    }
}
