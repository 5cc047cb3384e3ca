//! Draws sequences of the commands of [`families`](super::families): alone, in transactions and in scripts.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt, SeedableRng};

use super::differences::UNWATCHED;
use super::families::{ANY_TYPE, THEMES};
use super::forms::{Form, Rule};
use super::grammar::Drawer;
use super::pair::{CONNECTIONS, Step};
use super::sequence::is_one_of;
use super::wire::Words;

/// Runs the commands among its arguments, each of which follows the number of its words.
const SCRIPT: &str = "local replies, at = {}, 1 \
    while at <= #ARGV do \
        local last = at + tonumber(ARGV[at]) \
        replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, last)) or false \
        at = last + 1 \
    end \
    return replies";
/// Commands that are drawn only alone: they concern keys that they do not name.
const ALONE: &[&str] = &["DBSIZE", "FLUSHDB", "KEYS", "RANDOMKEY", "SCAN", "SWAPDB"];
/// Commands that read a whole key, with `K` in its place. Each sequence ends with them.
const AUDITS: [&str; 6] = [
    "LRANGE K 0 -1",
    "SMEMBERS K",
    "HGETALL K",
    "ZRANGE K 0 -1 WITHSCORES",
    "XINFO STREAM K FULL COUNT 0",
    "TTL K",
];

fn words_of(line: &str) -> Words {
    line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// Returns the commands that a script of these sequences runs; `None` for every other command.
pub(super) fn scripted(words: &Words) -> Option<Vec<Words>> {
    let number = |word: &[u8]| std::str::from_utf8(word).ok()?.parse::<usize>().ok();
    let [_, script, key_count, rest @ ..] = &words[..] else { return None };
    let (mut rest, mut commands) = (rest.get(number(key_count)?..)?, Vec::new());
    while let [len, after @ ..] = rest {
        let (command, after) = after.split_at_checked(number(len)?)?;
        commands.push(command.to_vec());
        rest = after;
    }
    script.ends_with(SCRIPT.as_bytes()).then_some(commands)
}

/// The commands that can be drawn, by theme.
#[derive(Clone, Debug)]
pub struct Themes {
    themes: Vec<Vec<&'static Form>>,
    any_type: Vec<&'static Form>,
}

impl Themes {
    /// Selects themes and forms by their names.
    pub fn new(has_theme: impl Fn(&str) -> bool, has_form: impl Fn(&str) -> bool) -> Self {
        let select = |forms: &'static [Form]| forms.iter().filter(|form| has_form(form.name)).collect();
        let themes = THEMES.iter().filter(|theme| has_theme(theme.name)).map(|theme| select(theme.forms));
        Self { themes: themes.collect(), any_type: select(ANY_TYPE) }
    }

    /// Returns the sequence of this seed. Consecutive seeds take the themes in turn.
    pub fn sequence(&self, seed: u64, length: usize) -> Vec<Step> {
        let theme = self.themes.get(seed as usize % self.themes.len().max(1)).map_or(&[][..], Vec::as_slice);
        let random = StdRng::seed_from_u64(seed);
        let mut sequence = Sequence { all: self, theme, random, connection: 0, steps: Vec::new() };
        for connection in 0..CONNECTIONS {
            sequence.connection = connection;
            let hello = if sequence.random.random() { "HELLO 3" } else { "HELLO 2" };
            sequence.add(words_of(hello));
        }
        while sequence.steps.len() < length {
            match sequence.random.random_range(0..40) {
                0 | 1 => sequence.connection = (sequence.connection + 1) % CONNECTIONS,
                2 | 3 => sequence.transaction(),
                4..8 => sequence.script(),
                _ => sequence.single(),
            }
        }
        for key in Drawer::few_keys() {
            AUDITS.iter().for_each(|line| sequence.add(words_of(&line.replace(" K", &format!(" {key}")))));
        }
        if sequence.random.random() {
            // The events of a sequence are compared only if it has no FLUSHDB.
            sequence.steps.retain(|step| !is_one_of(&step.words, &["FLUSHDB"]));
        }
        sequence.steps
    }
}

/// A sequence while it is drawn.
struct Sequence<'a> {
    all: &'a Themes,
    theme: &'a [&'static Form],
    random: StdRng,
    connection: usize,
    steps: Vec<Step>,
}

impl Sequence<'_> {
    fn add(&mut self, words: Words) {
        self.steps.push(Step { connection: self.connection, words, waits: false });
    }

    /// Draws a command and returns it with its rule. `may_spoil`: it may have too few or too many arguments.
    fn draw(&mut self, may_spoil: bool) -> (Words, Rule) {
        let forms = match self.random.random_range(0..20) {
            0 => self.all.themes.choose(&mut self.random).map_or(self.theme, Vec::as_slice),
            1 | 2 => &self.all.any_type,
            _ => self.theme,
        };
        let Ok(form) = forms.choose_weighted(&mut self.random, |form| form.weight) else {
            return (words_of("PING"), Rule::Exact);
        };
        let mut drawer = Drawer::on_few_keys(&mut self.random, self.steps.len(), may_spoil);
        (drawer.command(form.name, form.form), form.rule)
    }

    fn single(&mut self) {
        let (words, rule) = self.draw(true);
        // A random reply is checked against the key before the next command changes it.
        let waits = rule == Rule::Sample || self.random.random_ratio(1, 12);
        self.steps.push(Step { connection: self.connection, words, waits });
    }

    /// Draws a few commands that can run as one.
    fn several(&mut self, may_spoil: bool) -> Vec<Words> {
        let mut commands: Vec<Words> =
            (0..self.random.random_range(1..6)).map(|_| self.draw(may_spoil).0).collect();
        commands.retain(|words| !is_one_of(words, ALONE));
        for words in commands.iter_mut().filter(|words| is_one_of(words, &["SPOP"])) {
            // Only a pop of all members leaves both servers equal.
            words.truncate(2);
            words.extend((words.len() == 2).then(|| b"100000".to_vec()));
        }
        commands
    }

    fn transaction(&mut self) {
        if self.random.random_ratio(1, 3) {
            let watcher = self.connection;
            self.add(
                [b"WATCH".to_vec()].into_iter().chain(Drawer::few_keys().map(String::into_bytes)).collect(),
            );
            self.connection = (watcher + 1) % CONNECTIONS;
            self.single();
            self.steps.pop_if(|step| is_one_of(&step.words, UNWATCHED));
            self.connection = watcher;
        }
        self.add(words_of("MULTI"));
        self.several(true).into_iter().for_each(|words| self.add(words));
        self.add(words_of("EXEC"));
    }

    fn script(&mut self) {
        let mut commands = self.several(false);
        commands.retain(is_for_scripts);
        let protocol = if self.random.random() { "redis.setresp(3) " } else { "" };
        let mut keys: Words =
            commands.iter().flatten().filter(|word| word.starts_with(b"{")).cloned().collect();
        keys.sort();
        keys.dedup();
        let counted = |words: Words| [words.len().to_string().into_bytes()].into_iter().chain(words);
        let words =
            [b"EVAL".to_vec(), [protocol, SCRIPT].concat().into_bytes()].into_iter().chain(counted(keys));
        self.add(words.chain(commands.into_iter().flat_map(counted)).collect());
    }
}

/// Returns whether a script may run a command. It must declare its keys, which are those of one database.
fn is_for_scripts(words: &Words) -> bool {
    let has = |options: &[&str]| {
        words
            .iter()
            .skip(2)
            .any(|word| options.iter().any(|option| word.eq_ignore_ascii_case(option.as_bytes())))
    };
    !(is_one_of(words, &["SELECT", "MOVE"])
        || is_one_of(words, &["COPY"]) && has(&["DB"])
        || is_one_of(words, &["SORT", "SORT_RO"]) && has(&["BY", "GET"]))
}
