//! Commands and replies as a client has them. Nothing here is shared with the node's parser and encoder.

/// The name of a command and its arguments.
pub(super) type Words = Vec<String>;

pub(super) fn words(line: &str) -> Words {
    line.split_whitespace().map(str::to_owned).collect()
}

/// Returns commands that have semicolons between them.
pub(super) fn lines(text: &str) -> Vec<Words> {
    text.split(';').map(words).collect()
}

/// Returns the EVAL of a script. `rest` begins with the number of its keys.
pub(super) fn eval(script: &str, rest: &str) -> Words {
    [vec!["EVAL".to_owned(), script.to_owned()], words(rest)].concat()
}

pub(super) fn encoded(commands: &[Words]) -> Vec<u8> {
    let mut text = String::new();
    for words in commands {
        text += &format!("*{}\r\n", words.len());
        text.extend(words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())));
    }
    text.into_bytes()
}

/// A reply. Maps and pushes are lists, statuses and doubles are texts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// The null of RESP2, and of the model.
    Nil,
    /// The null of RESP3.
    Null,
    Int(i64),
    Text(String),
    Error(String),
    List(Vec<Self>),
    /// An integer of which only these bounds are known.
    Between(i64, i64),
}

impl Reply {
    pub(super) fn text(text: impl ToString) -> Self {
        Self::Text(text.to_string())
    }

    /// Takes the first reply from the input; `None` if it is not complete.
    ///
    /// # Panics
    /// The bytes are not RESP, which fails the seed.
    pub(super) fn take(input: &mut &[u8]) -> Option<Self> {
        let text = |input: &mut &[u8], length: usize| {
            let taken = input.split_off(..length + 2)?;
            assert!(taken.ends_with(b"\r\n"), "a text is longer than announced");
            Some(String::from_utf8_lossy(&taken[..length]).into_owned())
        };
        let kind = *input.split_off_first()?;
        let length = input.windows(2).position(|pair| pair == b"\r\n")?;
        let line = text(input, length)?;
        Some(match (kind, line.parse::<i64>()) {
            (b'+' | b',', _) => Self::Text(line),
            (b'-', _) => Self::Error(line),
            (b'_', _) => Self::Null,
            (b':', Ok(number)) => Self::Int(number),
            (b'$' | b'*', Ok(-1)) => Self::Nil,
            (b'$', Ok(length)) => Self::Text(text(input, length as usize)?),
            (b'*' | b'>' | b'~' | b'%', Ok(count)) => {
                let count = if kind == b'%' { 2 * count } else { count };
                Self::List((0..count).map(|_| Self::take(input)).collect::<Option<_>>()?)
            }
            _ => panic!("a node has sent {}{line}, which is not RESP", char::from(kind)),
        })
    }

    /// Returns whether this is the reply of the model, in this protocol. Errors are compared by their codes.
    pub(super) fn fits(&self, model: &Self, is_resp3: bool) -> bool {
        match (self, model) {
            (_, Self::Nil) => *self == if is_resp3 { Self::Null } else { Self::Nil },
            (_, Self::Error(code)) => self.code() == Some(code) && !self.is_refusal(),
            (Self::Int(number), Self::Between(least, most))
            | (Self::Between(least, most), Self::Int(number)) => (least..=most).contains(&number),
            (Self::List(ours), Self::List(theirs)) => {
                ours.len() == theirs.len()
                    && ours.iter().zip(theirs).all(|(ours, theirs)| ours.fits(theirs, is_resp3))
            }
            _ => self == model,
        }
    }

    /// Returns the first word of an error.
    pub(super) fn code(&self) -> Option<&str> {
        if let Self::Error(text) = self { text.split(' ').next() } else { None }
    }

    /// Returns whether this is an error that one Redis server would not give, and that promises no effect.
    pub(super) fn is_refusal(&self) -> bool {
        match (self, self.code()) {
            (Self::Error(text), Some("ERR")) => text.contains("nothing was"),
            (_, code) => {
                matches!(code, Some("TRYAGAIN" | "MISCONF" | "DAMAGED" | "EXECABORT" | "NOREPLICAS"))
            }
        }
    }

    /// Returns all its texts, in their order.
    pub(super) fn texts(&self) -> Vec<&str> {
        match self {
            Self::Text(text) => vec![text],
            Self::List(parts) => parts.iter().flat_map(Self::texts).collect(),
            _ => Vec::new(),
        }
    }
}
