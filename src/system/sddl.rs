//! Reads Windows access control lists in their text form, SDDL, to check that a secret file is private.
//!
//! For example, `D:P(A;;FA;;;SY)` is a list with one entry, which allows (`A`) full access (`FA`) to the system (`SY`).
//!
//! Source: Microsoft's "Security Descriptor String Format" and "ACE Strings".

/// The aliases that stand for a file's owner.
const OWNER_ALIASES: [&str; 2] = ["OW", "CO"];

/// Whether `list` grants access to nobody but the owner and those to whom `allowed` grants it.
pub(super) fn is_within(list: &str, allowed: &str) -> bool {
    // A file without a list is open to everybody, so it fails the check.
    let is_list = list.starts_with("D:") && !list.contains("NO_ACCESS_CONTROL");
    let is_allowed = |account: &str| {
        OWNER_ALIASES.contains(&account) || grantees(allowed).any(|other| other == account)
    };
    is_list && grantees(list).all(is_allowed)
}

/// Returns the accounts to which a list allows anything. An entry is `(type;flags;rights;;;account)`, and the types
/// that allow end in `A`.
fn grantees(list: &str) -> impl Iterator<Item = &str> {
    list.split(['(', ')']).filter_map(|entry| match entry.split(';').collect::<Vec<_>>()[..] {
        [kind, _, _, _, _, account, ..] if kind.ends_with('A') => Some(account),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_account_and_the_system_may_have_access() {
        let allowed = "D:P(A;OICI;FA;;;S-1-5-21-7-1001)(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)";
        for (list, is_private) in [
            (allowed, true),
            ("D:AI(A;ID;FA;;;SY)(A;ID;FA;;;BA)(A;ID;FA;;;S-1-5-21-7-1001)", true),
            ("D:P(D;;FA;;;WD)(A;;FA;;;OW)", true),
            ("D:AI(A;ID;FA;;;SY)(A;ID;0x1200a9;;;BU)", false),
            ("D:P(A;;FR;;;S-1-5-21-7-10011)", false),
            ("D:P(XA;;FR;;;WD;(Member_of {SID(BA)}))", false),
            ("D:NO_ACCESS_CONTROL", false),
            ("", false),
        ] {
            assert_eq!(is_within(list, allowed), is_private, "{list}");
        }
    }
}
