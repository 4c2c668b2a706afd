//! The arguments of a request, as ranges of borrowed bytes.

/// The byte range of one argument, relative to the start of its request.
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
    /// Returns the number of arguments, including the command's name.
    #[inline]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Whether there are no arguments, which is never true of a whole request.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Returns the argument at `index`. The command's name has index 0.
    #[inline]
    pub fn get(&self, index: usize) -> Option<&'a [u8]> {
        let span = self.spans.get(index)?;
        self.source.get(span.start as usize..span.end as usize)
    }

    /// Returns the argument at `index`, or an empty slice if there is none. Meant for positions that an arity check
    /// guarantees.
    #[inline]
    pub fn at(&self, index: usize) -> &'a [u8] {
        self.get(index).unwrap_or_default()
    }

    /// Returns the arguments from `index` on.
    #[inline]
    pub fn skip(&self, index: usize) -> Arguments<'a> {
        Arguments { spans: self.spans.get(index..).unwrap_or_default(), ..*self }
    }

    /// Iterates over all arguments in order.
    #[inline]
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a> {
        let source = self.source;
        let bytes = move |span: &Span| source.get(span.start as usize..span.end as usize);
        self.spans.iter().map(move |span| bytes(span).unwrap_or_default())
    }
}

/// An owned copy of a request's arguments, for executing it later.
#[derive(Debug)]
pub(crate) struct OwnedArguments {
    source: Box<[u8]>,
    spans: Box<[Span]>,
}

impl OwnedArguments {
    /// Copies borrowed arguments.
    pub(crate) fn of(arguments: Arguments<'_>) -> Self {
        let (source, spans) = (arguments.source.into(), arguments.spans.into());
        Self { source, spans }
    }

    /// Returns the approximate memory size.
    pub(crate) fn bytes(&self) -> usize {
        self.source.len() + size_of_val(&*self.spans)
    }

    /// Borrows the arguments.
    pub(crate) fn arguments(&self) -> Arguments<'_> {
        Arguments { source: &self.source, spans: &self.spans }
    }
}

impl<'a> FromIterator<&'a [u8]> for OwnedArguments {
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

/// Parses an integer as Redis' `string2ll` does: no sign other than `-`, no whitespace and no leading zeros.
pub(crate) fn integer(digits: &[u8]) -> Option<i64> {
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
        // Accumulate a negative number, because `i64::MIN` has no positive counterpart.
        number = number.checked_mul(10)?.checked_sub(i64::from(digit))?;
    }
    if negative { Some(number) } else { number.checked_neg() }
}
