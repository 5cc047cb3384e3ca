//! The model of a group of keys: plain vectors, which know nothing of trees and pages.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::rc::Rc;

use caskade_kv::collection::Kind;

use super::command::{Command, Element, KEYS, Seen, WORD_LEN};

/// The deadline of what does not expire.
const NEVER: u64 = u64::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Item {
    name: u64,
    value: u64,
    deadline_ms: u64,
}

/// The state of a key. It is absent if it is no string and has no item.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Key {
    items: Vec<Item>,
    is_string: bool,
    deadline_ms: u64,
}

impl Default for Key {
    fn default() -> Self {
        Self { items: Vec::new(), is_string: false, deadline_ms: NEVER }
    }
}

impl Key {
    fn is_present(&self) -> bool {
        self.is_string || !self.items.is_empty()
    }

    /// Adds elements, and returns the number of the new ones.
    fn add(&mut self, kind: Kind, elements: &[Element]) -> usize {
        let before = self.items.len();
        for &(name, value) in elements {
            if !matches!(kind, Kind::List | Kind::Stream) {
                self.items.retain(|item| item.name != name);
            }
            self.items.push(Item { name, value, deadline_ms: NEVER });
        }
        match kind {
            Kind::Hash | Kind::Set => self.items.sort_by_key(|item| item.name),
            Kind::SortedSet => self.items.sort_by_key(|item| (item.value, item.name)),
            Kind::List | Kind::Stream => {}
        }
        self.items.len() - before
    }

    /// Writes words of a string, and returns its length.
    fn overwrite(&mut self, place: usize, words: &[Element]) -> usize {
        self.items.resize(
            self.items.len().max(place + words.len()),
            Item { name: 0, value: 0, deadline_ms: NEVER },
        );
        self.items[place..].iter_mut().zip(words).for_each(|(item, (name, _))| item.name = *name);
        self.items.len() * WORD_LEN
    }

    fn find(&self, name: u64) -> Option<usize> {
        self.items.iter().position(|item| item.name == name)
    }

    /// Returns the states that it may have within these times, the one with the fewest expiries first.
    /// `sees_fields`: the command must notice fields that are due.
    fn aged(self: &Rc<Self>, times_ms: &RangeInclusive<u64>, sees_fields: bool) -> Vec<Rc<Self>> {
        let (&earliest_ms, &latest_ms) = (times_ms.start(), times_ms.end());
        if self.deadline_ms <= earliest_ms {
            return vec![Rc::default()];
        }
        let is_due = |deadline_ms: &u64| *deadline_ms != NEVER && *deadline_ms <= latest_ms;
        let certain_ms = if sees_fields { earliest_ms } else { 0 };
        let due = self.items.iter().map(|item| item.deadline_ms).filter(is_due);
        let cuts: BTreeSet<u64> = due.chain([0]).map(|deadline_ms| deadline_ms.max(certain_ms)).collect();
        let after = |cut_ms: u64| {
            let mut key = Rc::clone(self);
            if key.items.iter().any(|item| item.deadline_ms <= cut_ms) {
                Rc::make_mut(&mut key).items.retain(|item| item.deadline_ms > cut_ms);
            }
            if key.is_present() { key } else { Rc::default() }
        };
        cuts.into_iter().map(after).chain(is_due(&self.deadline_ms).then(Rc::default)).collect()
    }
}

/// The states of the keys of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Model([Rc<Key>; KEYS]);

impl Model {
    /// Returns each state that a command may leave within these times, with its reply.
    pub(super) fn after(
        &self,
        kind: Kind,
        command: &Command,
        times_ms: &RangeInclusive<u64>,
    ) -> Vec<(Self, Seen)> {
        let mut models = vec![self.clone()];
        for key in command.keys() {
            let with = |model: &Self, state| {
                let mut model = model.clone();
                model.0[key] = state;
                model
            };
            let states = self.0[key].aged(times_ms, is_typed(command));
            models =
                models.iter().flat_map(|it| states.iter().map(|state| with(it, state.clone()))).collect();
        }
        let apply = |mut model: Self| {
            let seen = model.apply(kind, command);
            model.0.iter_mut().filter(|key| !key.is_present()).for_each(|key| *key = Rc::default());
            (model, seen)
        };
        models.into_iter().map(apply).collect()
    }

    fn key(&mut self, index: usize) -> &mut Key {
        Rc::make_mut(&mut self.0[index])
    }

    fn apply(&mut self, kind: Kind, command: &Command) -> Seen {
        let keys = command.keys();
        let first = Rc::clone(&self.0[keys[0]]);
        if matches!(command, Command::Move { .. }) && !first.is_present() {
            return Some(if kind == Kind::List { Vec::new() } else { vec![0] });
        }
        if is_typed(command) {
            let has_string = keys.iter().any(|key| self.0[*key].is_string);
            return (!has_string).then(|| self.apply_typed(kind, command, &first));
        }
        let (key, mut is_done) = (keys[0], first.is_present());
        match *command {
            Command::Give { to, remove, .. } if is_done => {
                self.0[key] = if remove { Rc::default() } else { Rc::clone(&first) };
                self.0[to] = first;
            }
            Command::Load(_, ref elements) => {
                (self.0[key], is_done) = (Rc::default(), true);
                self.key(key).add(kind, elements);
            }
            Command::Delete(_) => self.0[key] = Rc::default(),
            Command::Set(_) => {
                self.0[key] = Rc::new(Key { is_string: true, ..Key::default() });
                return Some(Vec::new());
            }
            Command::Expire(_, at_ms) => self.key(key).deadline_ms = at_ms,
            Command::Persist(_) => {
                is_done = std::mem::replace(&mut self.key(key).deadline_ms, NEVER) != NEVER
            }
            _ => {}
        }
        Some(vec![is_done.into()])
    }

    /// Applies a command of the type. `old`: its first key before it.
    fn apply_typed(&mut self, kind: Kind, command: &Command, old: &Key) -> Vec<u64> {
        let (len, number) = (old.items.len(), |number: usize| vec![number as u64]);
        match (command, kind) {
            (Command::Add(key, elements), _) => match (self.key(*key).add(kind, elements), kind) {
                (_, Kind::Stream) => Vec::new(),
                (added, Kind::List) => number(len + added),
                (added, _) => number(added),
            },
            (Command::Prepend(key, elements), _) => {
                let items = elements.iter().map(|&(name, value)| Item { name, value, deadline_ms: NEVER });
                self.key(*key).items.splice(..0, items.rev());
                number(len + elements.len())
            }
            (Command::Remove(key, names), Kind::List) => {
                self.key(*key).items.drain(..names.len().min(len)).map(|item| item.name).collect()
            }
            (Command::Remove(key, names), _) => {
                number(self.key(*key).items.extract_if(.., |item| names.contains(&item.name)).count())
            }
            (&Command::Trim(key, rank), _) => {
                let kept = (rank + 1).min(len);
                let removed = if kind == Kind::SortedSet { kept } else { len - kept };
                self.key(key).items.drain(..removed);
                if kind == Kind::List { Vec::new() } else { number(removed) }
            }
            (&Command::Move { from, to, name }, _) => {
                let found = if kind == Kind::List { Some(0) } else { old.find(name) };
                let Some(index) = found else { return number(0) };
                let Item { name, .. } = self.key(from).items.remove(index);
                self.key(to).add(kind, &[(name, 0)]);
                if kind == Kind::List { vec![name] } else { number(1) }
            }
            (&Command::Unite { to, .. }, _) => {
                let both = old.items.iter().chain(&self.0[to].items);
                let mut elements: Vec<Element> = both.map(|item| (item.name, item.value)).collect();
                // The higher score of a member comes later, and stays.
                elements.sort_unstable();
                self.0[to] = Rc::default();
                number(self.key(to).add(kind, &elements))
            }
            (&Command::ExpireField(key, name, at_ms), _) => {
                let Some(index) = old.find(name) else { return number(0) };
                self.key(key).items[index].deadline_ms = at_ms;
                number(1)
            }
            (Command::Append(key, words), _) => number(self.key(*key).overwrite(len, words)),
            (Command::Overwrite(key, place, words), _) => number(self.key(*key).overwrite(*place, words)),
            (&Command::Get(_, Some((first, last))), _) => {
                old.items.iter().take(last + 1).skip(first).map(|item| item.name).collect()
            }
            (_, Kind::Hash | Kind::SortedSet) => {
                old.items.iter().flat_map(|it| [it.name, it.value]).collect()
            }
            _ => old.items.iter().map(|item| item.name).collect(),
        }
    }
}

/// Returns whether a command is one of the collection's type, and not one for every key.
fn is_typed(command: &Command) -> bool {
    use Command::{Delete, Expire, Give, Load, Persist, Set};
    !matches!(command, Give { .. } | Load(..) | Delete(_) | Set(_) | Expire(..) | Persist(_))
}
