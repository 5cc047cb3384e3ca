//! Writing a line of text. The cursor is always at its end.

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

/// Maximum length of a line in characters.
const LINE_MAX: usize = 1024;

/// State of a line after a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Edit {
    /// The operator is still writing.
    Writing,
    /// Enter: the line is complete.
    Done,
    /// Esc: the line is not wanted.
    Left,
}

/// Applies a key to the line. Ctrl-U removes all of it, Ctrl-W its last word.
pub(crate) fn edit(line: &mut String, key: &KeyEvent) -> Edit {
    let control = key.modifiers.contains(KeyModifiers::CONTROL);
    match key.code {
        KeyCode::Enter => return Edit::Done,
        KeyCode::Esc => return Edit::Left,
        KeyCode::Backspace => drop(line.pop()),
        KeyCode::Char('u') if control => line.clear(),
        KeyCode::Char('w') if control => {
            let kept = line.trim_end().rfind(' ').map_or(0, |space| space + 1);
            line.truncate(kept);
        }
        KeyCode::Char(letter) if !control && line.chars().count() < LINE_MAX => line.push(letter),
        _ => {}
    }
    Edit::Writing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_write_and_remove_characters_and_words() {
        let mut line = String::new();
        let mut press = |code, modifiers| edit(&mut line, &KeyEvent::new(code, modifiers));
        for letter in "kind:failover ä".chars() {
            assert_eq!(press(KeyCode::Char(letter), KeyModifiers::NONE), Edit::Writing);
        }
        press(KeyCode::Backspace, KeyModifiers::NONE);
        press(KeyCode::Char('x'), KeyModifiers::CONTROL);
        assert_eq!(press(KeyCode::Enter, KeyModifiers::NONE), Edit::Done);
        assert_eq!(press(KeyCode::Esc, KeyModifiers::NONE), Edit::Left);
        assert_eq!(line, "kind:failover ");
        edit(&mut line, &KeyEvent::new(KeyCode::Char('w'), KeyModifiers::CONTROL));
        assert_eq!(line, "");
    }
}
