//! The decoded query of a request's URL.

use hyper::Uri;

/// A query's names with their values, in order. A name without `=` has an empty value.
#[derive(Debug)]
pub(super) struct Query(Vec<(String, String)>);

impl Query {
    pub(super) fn of(uri: &Uri) -> Self {
        let text = uri.query().unwrap_or_default();
        Self(form_urlencoded::parse(text.as_bytes()).into_owned().collect())
    }

    pub(super) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns the value of `name`, or `None` for an empty query. Anything else fails with a sentence that has `usage`.
    pub(super) fn only(&self, name: &str, usage: &str) -> Result<Option<&str>, String> {
        let other = self.pairs().enumerate().find(|(index, pair)| *index > 0 || pair.0 != name);
        match other {
            Some((_, pair)) => Err(unreadable(pair, usage)),
            None => Ok(self.pairs().next().map(|(_, value)| value)),
        }
    }

    /// Like [`Self::only`], for a name that takes no value. Returns whether the query has it.
    pub(super) fn only_flag(&self, name: &str) -> Result<bool, String> {
        let usage = format!("?{name} or nothing");
        match self.only(name, &usage)? {
            Some(value) if !value.is_empty() => Err(unreadable((name, value), &usage)),
            given => Ok(given.is_some()),
        }
    }
}

/// The body of a response that refuses one pair of a query.
pub(super) fn unreadable((name, value): (&str, &str), usage: &str) -> String {
    let pair = if value.is_empty() { name.to_owned() } else { format!("{name}={value}") };
    format!("cannot read {pair:?}: expected {usage}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(url: &str) -> Query {
        Query::of(&url.parse().unwrap())
    }

    #[test]
    fn values_are_decoded_and_unknown_names_are_refused() {
        assert_eq!(query("/?node=j%C3%B6rg+%26+co").only("node", ""), Ok(Some("jörg & co")));
        assert_eq!(query("/?").only("node", ""), Ok(None));
        assert_eq!(query("/?wait").only_flag("wait"), Ok(true));
        assert_eq!(query("/").only_flag("wait"), Ok(false));
        for url in ["/?wait=no", "/?wiat", "/?wait&more"] {
            assert!(query(url).only_flag("wait").unwrap_err().contains("expected ?wait"), "{url}");
        }
    }
}
