//! `SORT` and `SORT_RO`. `ALPHA` compares bytes, whatever the locale, so that all replicas agree.

use crate::protocol::command::change::REPLACED;
use crate::protocol::command::operation::{
    ANSWER_BYTES_MAX, Answer, Argument, Execution, Refused, range_end,
};
use crate::protocol::command::parse::DirectResult;
use crate::protocol::command::parse::{CommandError, CommandRequest};
use crate::protocol::model::cell::Content;
use crate::protocol::model::role::{self, ListPosition};
use crate::protocol::store::{Kind, Order};

/// The options of `SORT`. The patterns are for `look_up`, and `limit` is (offset, count).
#[derive(Default)]
struct Options<'a> {
    by_pattern: Option<Argument<'a>>,
    get_patterns: Vec<Argument<'a>>,
    limit: Option<(i64, i64)>,
    destination: Option<Argument<'a>>,
    is_descending: bool,
    is_alpha: bool,
    /// Whether sorting is skipped, because the `BY` pattern has no `*`.
    skips_sorting: bool,
}

impl<'a> Options<'a> {
    fn parse(request: &CommandRequest<'a>, is_partitioned: bool) -> Result<Self, CommandError> {
        let (mut options, mut index) = (Self::default(), 2);
        while index < request.len() {
            let value = request.argument(index + 1);
            // Match on the option and the number of arguments after it. Each arm yields how many arguments it has used.
            index += match (
                &request.argument(index).to_ascii_lowercase()[..],
                request.len() - index - 1,
            ) {
                (order @ (b"asc" | b"desc"), _) => {
                    options.is_descending = order == b"desc";
                    1
                }
                (b"alpha", _) => {
                    options.is_alpha = true;
                    1
                }
                (b"limit", 2..) => {
                    options.limit =
                        Some((request.integer(index + 1)?, request.integer(index + 2)?));
                    3
                }
                (b"store", 1..) if request.is(0, "sort") => {
                    options.destination = Some(value);
                    2
                }
                // A pattern could name keys in other shards.
                (b"by" | b"get", 1..) if is_partitioned && value.contains(&b'*') => {
                    return Err(CommandError::Text(
                        "ERR BY and GET patterns of SORT are denied in Cluster mode.",
                    ));
                }
                (b"by", 1..) => {
                    options.by_pattern = Some(value);
                    options.skips_sorting |= !value.contains(&b'*');
                    2
                }
                (b"get", 1..) => {
                    options.get_patterns.push(value);
                    2
                }
                _ => return Err(Refused::Syntax.into()),
            };
        }
        Ok(options)
    }
}

/// Returns the value that `pattern` names for an element. `#` is the element itself. Otherwise the element replaces the
/// first `*`: for the element 7, `weight_*` is the string at `weight_7`, and `user_*->age` is a field of the hash
/// `user_7`.
fn look_up(cx: &Execution<'_>, pattern: &[u8], element: &[u8]) -> Option<Vec<u8>> {
    if pattern == b"#" {
        return Some(element.to_vec());
    }
    let star = memchr::memchr(b'*', pattern)?;
    let rest = &pattern[star + 1..];
    let arrow = memchr::memmem::find(rest, b"->").filter(|arrow| arrow + 2 < rest.len());
    let key = [&pattern[..star], element, &rest[..arrow.unwrap_or(rest.len())]].concat();
    cx.read(&key, |view| match (view.kind()?, arrow) {
        (Kind::Text, None) => view.text().map(|text| text.into_owned()),
        (Kind::Hash, Some(arrow)) => {
            view.value(&role::hash_field(&rest[arrow + 2..])).map(<[u8]>::to_vec)
        }
        _ => None,
    })
}

/// Returns the elements of a list, or the members of a set or sorted set.
fn read_elements(cx: &Execution<'_>, key: &[u8]) -> Result<Vec<Vec<u8>>, Refused> {
    cx.read(key, |view| match view.kind() {
        None => Ok(Vec::new()),
        Some(Kind::List) => Ok(view.list_elements().map(|(_, element)| element.to_vec()).collect()),
        Some(Kind::Set) => Ok(view.members().map(<[u8]>::to_vec).collect()),
        Some(Kind::Sorted) => {
            let ranked = view.ordered(Kind::Sorted, Order::Score);
            let members = ranked.iter().flat_map(|ranked| ranked.part(0..ranked.len()));
            Ok(members.map(|(member, _)| member.to_vec()).collect())
        }
        Some(_) => Err(Refused::WrongKind),
    })
}

/// Sorts elements by their *weights*: the values that the `BY` pattern names, or else the elements themselves. Weights
/// compare as numbers, or with `ALPHA` as bytes. Ties are broken by element.
fn sort_ascending(
    cx: &Execution<'_>,
    elements: Vec<Vec<u8>>,
    options: &Options<'_>,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let pattern = options.by_pattern.map_or(&b"#"[..], |by| by.0);
    let (mut weighted, mut bytes) = (Vec::with_capacity(elements.len()), 0);
    for element in elements {
        let (number, text) = match look_up(cx, pattern, &element) {
            Some(weight) if !options.is_alpha => {
                // `range_end` parses a float as for the bound of a score range.
                let number = range_end(&weight).filter(|number| !number.is_nan());
                let number = number.ok_or(CommandError::Text(
                    "ERR One or more scores can't be converted into double",
                ))?;
                // Adding zero turns -0 into 0, which `total_cmp` would otherwise tell apart.
                (number + 0.0, None)
            }
            // With `ALPHA` only the text counts. Without it, a missing weight counts as 0.
            text => (0.0, text),
        };
        bytes += text.as_ref().map_or(0, Vec::len);
        if bytes > ANSWER_BYTES_MAX {
            return Err(Refused::TooMuch.into());
        }
        weighted.push((number, text, element));
    }
    weighted.sort_by(|(number, text, element), (other_number, other_text, other_element)| {
        number
            .total_cmp(other_number)
            .then_with(|| (text, element).cmp(&(other_text, other_element)))
    });
    Ok(weighted.into_iter().map(|(.., element)| element).collect())
}

pub(in crate::protocol::command) fn sort(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let is_partitioned = cx.context.slots.is_some();
    let options = Options::parse(request, is_partitioned)?;
    let mut elements = read_elements(cx, &request.argument(1))?;
    if !options.skips_sorting {
        elements = sort_ascending(cx, elements, &options)?;
    } else if cx.kind(&request.argument(1)) == Some(Kind::Set) {
        // A set has no order of its own, so give it a fixed one.
        elements.sort_unstable();
    }
    if options.is_descending {
        elements.reverse();
    }
    // A negative count means no limit.
    let (offset, count) = options.limit.unwrap_or((0, -1));
    let page = elements
        .iter()
        .skip(usize::try_from(offset).unwrap_or(0))
        .take(usize::try_from(count).unwrap_or(usize::MAX));
    let patterns =
        if options.get_patterns.is_empty() { &[Argument(b"#")] } else { &options.get_patterns[..] };
    let values =
        page.flat_map(|element| patterns.iter().map(|pattern| look_up(cx, pattern, element)));
    let answer = Answer::collect_bounded(
        Answer::Array,
        values.map(|value| value.map_or(Answer::Nil, Answer::Bulk)),
    );
    let (Some(key), Answer::Array(values)) = (options.destination, &answer) else {
        return Ok(answer);
    };
    // `STORE` replaces the destination with a list. Its keyspace event is `sortstore`, or `del` if the list is empty.
    cx.set_events("sortstore", REPLACED);
    cx.clear_destination(&key, !values.is_empty());
    for (index, value) in (0..).zip(values) {
        let field = role::list_field(ListPosition { number: 0, origin: cx.origin(), index });
        cx.put(
            &key,
            field,
            Content::from(if let Answer::Bulk(bytes) = value { &bytes[..] } else { b"" }),
        );
    }
    Ok(Answer::count(values.len()))
}
