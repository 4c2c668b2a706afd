//! The arguments of a request, as ranges of borrowed bytes.

/// Where one argument lies, relative to the start of its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) start: u32,
    pub(crate) end: u32,
}

/// The arguments of one request, the command's name first. Never empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arguments<'a> {
    pub(crate) source: &'a [u8],
    pub(crate) spans: &'a [Span],
}

impl<'a> Arguments<'a> {
    /// How many arguments there are, the command's name included.
    #[inline]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Whether there are none, which a request never has.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The argument at `index`, the command's name being 0.
    #[inline]
    pub fn get(&self, index: usize) -> Option<&'a [u8]> {
        let span = self.spans.get(index)?;
        self.source.get(span.start as usize..span.end as usize)
    }

    /// The argument at `index`, or nothing as an empty one: for places that an arity check covers.
    #[inline]
    pub fn at(&self, index: usize) -> &'a [u8] {
        self.get(index).unwrap_or_default()
    }

    /// The arguments from `index` on.
    #[inline]
    pub fn skip(&self, index: usize) -> Arguments<'a> {
        Arguments { spans: self.spans.get(index..).unwrap_or_default(), ..*self }
    }

    /// All arguments in order.
    #[inline]
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a> {
        let source = self.source;
        let bytes = move |span: &Span| source.get(span.start as usize..span.end as usize);
        self.spans.iter().map(move |span| bytes(span).unwrap_or_default())
    }
}

/// The arguments of a request that is executed later.
#[derive(Debug)]
pub(crate) struct Kept {
    source: Box<[u8]>,
    spans: Box<[Span]>,
}

impl Kept {
    /// A copy of what a client sent.
    pub(crate) fn of(arguments: Arguments<'_>) -> Self {
        let (source, spans) = (arguments.source.into(), arguments.spans.into());
        Self { source, spans }
    }

    /// How many bytes it takes, about.
    pub(crate) fn bytes(&self) -> usize {
        self.source.len() + size_of_val(&*self.spans)
    }

    /// What the client sent.
    pub(crate) fn arguments(&self) -> Arguments<'_> {
        Arguments { source: &self.source, spans: &self.spans }
    }
}

impl<'a> FromIterator<&'a [u8]> for Kept {
    /// Copies arguments that did not come from a connection.
    ///
    /// # Panics
    /// If they have 4 GiB or more; the caller bounds a request far below that.
    fn from_iter<I: IntoIterator<Item = &'a [u8]>>(arguments: I) -> Self {
        let (mut source, mut spans) = (Vec::new(), Vec::new());
        let offset = |source: &[u8]| u32::try_from(source.len()).expect("a bounded request");
        for argument in arguments {
            let start = offset(&source);
            source.extend_from_slice(argument);
            spans.push(Span { start, end: offset(&source) });
        }
        Self { source: source.into(), spans: spans.into() }
    }
}

/// A whole number as Redis reads one (`string2ll`): no sign but `-`, no blanks, no leading zeros.
pub fn integer(digits: &[u8]) -> Option<i64> {
    let (negative, magnitude) = match digits.strip_prefix(b"-") {
        Some(magnitude) => (true, magnitude),
        None => (false, digits),
    };
    match magnitude {
        [] => return None,
        [b'0'] => return (!negative).then_some(0),
        [b'0', ..] => return None,
        _ => {}
    }
    let mut number = 0_i64;
    for &byte in magnitude {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        // Counted downwards, because the most negative number has no positive twin.
        number = number.checked_mul(10)?.checked_sub(i64::from(digit))?;
    }
    if negative { Some(number) } else { number.checked_neg() }
}
