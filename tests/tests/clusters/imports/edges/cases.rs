//! The commands that follow from `forms.txt`, and the samples of their keys.

use caskade_tests::conformance::wire::Words;

const FORMS: &str = include_str!("forms.txt");
/// Limits of 32, 46, 53 and 64 bits, spellings that only some parsers read, and limits of doubles.
const NUMBERS: &str = "0|1|-1|2147483647|2147483648|-2147483649|4294967296|4294967297|-4294967297|\
    70368744177664|9007199254740993|2305843009213693953|9223372036854775|9223372036854775806|\
    9223372036854775807|9223372036854775808|-9223372036854775807|-9223372036854775808|18446744073709551615|\
    +1|-0|01| 1|1 ||1\0|1.|.5|1e1|0x10|0x1.8p1|0x1p-1074|inf|-inf|+Infinity|nan|1e308|1e400|-1e400|1e-400|\
    5e-324|1e4000|0.1000000000000000055511151231257827|179.9|-85";
const IDS: &str = "0|0-1|1|3-0|+1|01-00| 1|1- 0|\x0b1|1-+0|1--0|99--01| -01|1-0\0x|99-*|+99-*|99-*\0|*|*\0|\
    $|$\0|-|+|+\0|>|(1-0||9223372036854775808|18446744073709551615|18446744073709551615-*|\
    18446744073709551615-18446744073709551615|18446744073709551616";
/// The edges that also meet paged and absent keys. The others concern only the parsers, and cost less so.
const FOR_ALL_SIZES: &str = "0|-1|4294967297|9223372036854775807|-9223372036854775808|inf|3-0|$|+|(-1";
const NAME_BOUNDS: &str = "-|+|-\0x|+\0x|[|[2|[2\0";
const FIELD_TYPES: &str = "i1|u1|i64|u63|u64|I8|U8|i08|u8\0x";

/// The state of the keys before a case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Size {
    Small,
    Absent,
    /// A node holds each collection in pages, and a server in its encoding for large ones.
    Paged,
}

/// The commands of one case.
#[derive(Clone, Debug)]
pub(super) struct Case {
    pub(super) commands: Vec<Vec<String>>,
    /// The last size with which it runs.
    pub(super) up_to: Size,
}

impl Case {
    /// Returns the commands as one line.
    pub(super) fn line(&self) -> String {
        Vec::from_iter(self.commands.iter().map(|words| words.join(" "))).join(" ; ")
    }
}

pub(super) fn forms() -> impl Iterator<Item = &'static str> {
    FORMS.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

fn split(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

/// Returns the words of a command that are separated by blanks.
pub(super) fn words(line: &str) -> Words {
    line.split_whitespace().map(Into::into).collect()
}

fn is_keyword(word: &str) -> bool {
    word.starts_with(|first: char| first.is_ascii_uppercase() || "~=".contains(first))
        && word == word.to_ascii_uppercase()
}

/// Returns the values that replace an argument.
fn edges(word: &str) -> Vec<String> {
    let all =
        |list: &str, prefix: &str| Vec::from_iter(list.split('|').map(|edge| format!("{prefix}{edge}")));
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    match word.split_at(1) {
        _ if word.starts_with(['@', '&']) || word == "DUMPED" => Vec::new(),
        _ if is_keyword(word) => vec![word.to_ascii_lowercase(), format!("{word}\0x")],
        _ if word.split_once('-').is_some_and(|(ms, _)| is_digits(ms)) => all(IDS, ""),
        // A key that lives for a second would end between the readings.
        _ if is_digits(word) && word.len() >= 7 => all(&NUMBERS.replacen("|1|", "|", 1), ""),
        _ if word.trim_start_matches('-').split('.').all(is_digits) => all(NUMBERS, ""),
        ("(" | "[", _) => [all(NUMBERS, "("), all(NAME_BOUNDS, "")].concat(),
        ("i" | "u", bits) if is_digits(bits) => all(FIELD_TYPES, ""),
        ("#", index) if is_digits(index) => all(NUMBERS, "#"),
        _ => all(&format!("|{word}\0x|\0{word}|\u{ff}\r\n|007|nx"), ""),
    }
}

/// Returns the cases of a form.
pub(super) fn cases(form: &str) -> Vec<Case> {
    let texts = Vec::from_iter(form.split(" ; "));
    let fixed = Vec::from_iter(texts.iter().map(|text| split(text.trim_start_matches("= "))));
    let Some(varied) =
        texts.iter().rposition(|text| !text.starts_with("= ")).filter(|_| !form.starts_with('='))
    else {
        return vec![Case { commands: fixed, up_to: Size::Paged }];
    };
    let (before, rest) = texts[varied].split_once('{').unwrap_or((texts[varied], "}"));
    let (options, after) = rest.split_once('}').unwrap_or_default();
    let with = |options: &str| split(&format!("{before} {options} {after}"));
    let mut cases = Vec::new();
    let mut add = |words: Vec<String>, up_to| {
        let mut commands = fixed.clone();
        commands[varied] = words;
        cases.push(Case { commands, up_to });
    };
    for option in [""].into_iter().chain(options.split_terminator('|')) {
        let words = with(option);
        let first = split(before).len();
        let places = if option.is_empty() { 0..words.len() } else { first..first + split(option).len() };
        // A server finds the names of commands by a hash with a random seed, so a zero byte works by chance.
        let names = if words[0] == "XGROUP" { 2 } else { 1 };
        for at in places {
            for value in edges(&words[at]).into_iter().filter(|value| at >= names || !value.contains('\0')) {
                let up_to =
                    if FOR_ALL_SIZES.split('|').any(|it| it == value) { Size::Paged } else { Size::Small };
                add([&words[..at], &[value], &words[at + 1..]].concat(), up_to);
            }
        }
        add(words, Size::Paged);
        for second in options.split_terminator('|').filter(|_| !option.is_empty()) {
            add(with(&format!("{option} {second}")), Size::Absent);
        }
    }
    cases
}

/// Returns the commands that write the samples of a size, and the keys that the patterns of SORT name.
pub(super) fn samples(size: Size) -> Vec<Words> {
    let count = if size == Size::Paged { 8 } else { 0 };
    let long = Vec::from_iter((10..10 + count).map(|number| format!("{number}.{}", "0".repeat(600))));
    let more = |each: &str| Vec::from_iter(long.iter().map(|text| each.replace('*', text))).join(" ");
    let places = Vec::from_iter(long.iter().map(|name| format!("14.{} 37 {name}", &name[..2]))).join(" ");
    let counted = Vec::from_iter((0..3 + 300 * count).map(|number| number.to_string())).join(" ");
    let mut lines = vec![
        format!("SET &s hello{} PXAT 4000000000000", long.concat()),
        "SET &n -5".to_owned(),
        format!("RPUSH &l 3 1 2 1 5 4 1 7 6 {}", more("*")),
        format!("SADD &t 1 2 3 4 9 {}", more("*")),
        format!("ZADD &z -inf 1 0 2 0.1 3 2 4 3 5 inf 6 {}", more("2.5 *")),
        format!("ZADD &y 0 1 0 2 0 3 0 4 0 5 {}", more("0 *")),
        format!("HSET &h a 1 b 2 c 3 {}", more("* 1")),
        "HPEXPIREAT &h 4000000000000 FIELDS 1 b".to_owned(),
        format!("GEOADD &g 13.361389 38.115556 Palermo 15.087269 37.502669 Catania 0 0 Zero {places}"),
        format!("PFADD &p {counted}"),
        "MSET weight:1 3 weight:2 3 weight:3 1 weight:5 3 weight:7 3".to_owned(),
        "HSET weights:1 f 5".to_owned(),
        "HSET weights:2 f 4".to_owned(),
    ];
    lines.extend((1..=8).map(|id| format!("XADD &x {id} f v{}", long.first().map_or("", String::as_str))));
    // The entry 3-0 is pending and deleted.
    let group = "XGROUP CREATE &x group 0; XREADGROUP GROUP group first COUNT 3 STREAMS &x >; XDEL &x 3";
    lines.extend(group.split("; ").map(str::to_owned));
    lines.iter().map(|line| words(&line.replace('&', &format!("{size:?}:")))).collect()
}
