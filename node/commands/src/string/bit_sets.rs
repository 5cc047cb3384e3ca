//! The operations of BITOP that compare a first value with the union of the others. They take one value at a
//! time.

/// Such an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetOperation {
    /// The bits that only the first value has.
    Diff,
    /// The bits of the others that the first value lacks.
    Diff1,
    /// The bits that the first value shares with another one.
    AndOr,
    /// The bits that exactly one value has.
    One,
}

impl SetOperation {
    /// Returns the operation that a word names.
    pub fn named(word: &[u8]) -> Option<Self> {
        let all = [("diff", Self::Diff), ("diff1", Self::Diff1), ("andor", Self::AndOr), ("one", Self::One)];
        all.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes())).map(|(_, it)| it)
    }

    /// Returns the result. It is as long as the longest value; shorter ones count as padded with zeros.
    ///
    /// # Errors
    /// The first one among the values.
    pub fn apply<V: AsRef<[u8]>, E>(
        self,
        mut values: impl Iterator<Item = Result<V, E>>,
    ) -> Result<Vec<u8>, E> {
        let mut first = values.next().transpose()?.map_or_else(Vec::new, |it| it.as_ref().to_vec());
        // For `One`, `first` collects the bits of any value, and this those of several.
        let mut others = vec![0; first.len()];
        for value in values {
            let value = value?;
            first.resize(first.len().max(value.as_ref().len()), 0);
            others.resize(first.len(), 0);
            for ((first, others), byte) in first.iter_mut().zip(&mut others).zip(value.as_ref()) {
                if self == Self::One {
                    *others |= *first & byte;
                    *first |= byte;
                } else {
                    *others |= byte;
                }
            }
        }
        for (first, others) in first.iter_mut().zip(others) {
            *first = match self {
                Self::Diff | Self::One => *first & !others,
                Self::Diff1 => !*first & others,
                Self::AndOr => *first & others,
            };
        }
        Ok(first)
    }
}
