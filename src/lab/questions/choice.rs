//! Chooses the question that a `compare` report answers, and produces its answer, tables and charts.
//!
//! A *question* is a named experiment such as `compare failover`. The report answers the one that the user named, or
//! else the first that fits the measured rows. A `Row` is the repeated runs of one configuration. A question's `Study`
//! generates its answer, and its `Topic` defines its table and chart.
//!
//! The rows may differ in several parameters, such as the mode and the cluster size. An answer *compares* the values of
//! some of them. It *fixes* each of the others at one value, and uses only the rows with that value. For example,
//! `compare modes --nodes 4,8` compares the modes "with 8 nodes", and adds what changed from 4 nodes to 8.
//!
//! By default `compare` measures two values of some parameters, such as 3 and 5 nodes. One of the two, here 5 nodes, is
//! the *headline value*, at which answers fix that parameter. A parameter whose rows have any other set of values, such
//! as 4 and 8 nodes, is *user-varied*.

use super::view::{Topic, View};
use super::{
    Question, Study, attached, clocks, failover, layouts, losses, modes, operations, pictures,
    reads, recovery, sweep, topics, voters, with_fixed_phrase,
};
use crate::lab::format::listed;
use crate::lab::summary::lists::{NODES_DOWN, Parameter};
use crate::lab::summary::row::Row;

/// The questions whose tables have columns of their own. They take precedence over `GENERAL_QUESTIONS`, and a report
/// includes the table of each one that has rows.
const SPECIFIC_QUESTIONS: [&Question; 5] = [
    &reads::QUESTION,
    &operations::QUESTION,
    &voters::QUESTION,
    &recovery::QUESTION,
    &failover::QUESTION,
];

/// The questions whose tables appear only if the report answers them, or has no other table.
const GENERAL_QUESTIONS: [&Question; 4] =
    [&layouts::QUESTION, &clocks::QUESTION, &modes::QUESTION, &pictures::QUESTION];

const SENTENCES_MAX: usize = 3;

const NO_RANKING_ANSWER: &str = "too much varies, so nothing is ranked.";

/// If no question fits and there are two user-varied parameters, the answer has one sentence on each. A sentence with
/// more words than this is omitted, since the table has the figures.
const RATIO_SENTENCE_WORDS_MAX: usize = 30;

/// A report's answer, with its tables and charts.
pub(in crate::lab) struct Findings<'a> {
    /// The answer. As far as there is room, it ends with remarks, such as on refused or discarded writes.
    pub(in crate::lab) text: String,
    /// The sentences and remarks that had no room.
    pub(in crate::lab) remarks: Vec<String>,
    /// The rows that the answer compares.
    pub(in crate::lab) subject: Vec<&'a Row>,
    /// The tables and charts. The first illustrates the answer.
    pub(in crate::lab) views: Vec<View<'a>>,
}

/// What a study says about the rows.
#[derive(Default)]
struct Answer<'a> {
    /// The sentences on the rows of `subject`.
    main: Vec<String>,
    /// A sentence on each other value of the fixed parameters.
    further: Vec<String>,
    subject: Vec<&'a Row>,
}

impl<'a> Findings<'a> {
    /// Answers the question called `name`. If there is none, or the rows cannot answer it, answers the first question
    /// that fits them, or else gives plain ratios.
    pub(in crate::lab) fn of(rows: &'a [Row], name: Option<&str>) -> Self {
        let all_rows = Vec::from_iter(rows);
        let mut user_varied = Parameter::varied_in(&all_rows);
        user_varied.retain(|parameter| parameter.headline_value(&all_rows).is_none());
        let questions = SPECIFIC_QUESTIONS.into_iter().chain(GENERAL_QUESTIONS);
        // A question fits the rows if its study compares every user-varied parameter, and would use every row.
        let mut fitting =
            questions.filter_map(|it| Some((it, it.study()?))).filter(|(_, study)| {
                user_varied.iter().all(|parameter| study.compares(*parameter, &all_rows))
                    && all_rows.iter().all(|row| {
                        is_quorumor_without_guarantee(row)
                            && (study.topic.includes_row)(row, &all_rows)
                    })
            });
        let try_answer = |(question, study): (&'static Question, &Study)| {
            Some(((question, study.topic), study.answer_about(question, &all_rows)?))
        };
        let named_question = name.and_then(Question::by_name);
        let is_attached = all_rows.iter().any(|it| it.runs[0].is_attached());
        let named_answer = named_question.and_then(|it| {
            try_answer((it, it.attached_study.as_ref().filter(|_| is_attached).or(it.study())?))
        });
        let unanswered_question = named_question.filter(|_| named_answer.is_none());
        let is_about_losses =
            named_question.is_some_and(|it| it.cuts_network) && named_answer.is_some();
        let mut sentences = Vec::from_iter(
            unanswered_question.map(|it| format!("these rows cannot answer `{}`.", it.name)),
        );
        let (answered, answer) = named_answer.or_else(|| fitting.find_map(try_answer)).unzip();
        let views = collect_views(answered, &all_rows);
        let Answer { main, further, subject } = answer.unwrap_or_else(|| Answer {
            main: ratio_sentences(&user_varied, &all_rows),
            ..Answer::default()
        });
        sentences.extend(main);
        // A failure of the cluster is never left to a note.
        if let Some(failure) = losses::failure(&all_rows) {
            sentences.insert(sentences.len().min(SENTENCES_MAX - 1), failure);
        }
        let mut further = further.into_iter();
        sentences.extend(further.by_ref().take(SENTENCES_MAX.saturating_sub(sentences.len())));
        sentences.extend(attached::remarks(&all_rows, named_question).filter(|_| is_attached));
        sentences.extend(losses::remarks(&all_rows).filter(|_| !is_about_losses));
        sentences.extend(further);
        let mut sentences = with_fixed_phrase("", sentences);
        let remarks = sentences.split_off(sentences.len().min(SENTENCES_MAX));
        Self { text: sentences.join(" "), remarks, subject, views }
    }
}

impl Study {
    /// Whether this study's answer compares the values of `parameter`. It can compare modes or gossip strategies only
    /// if the rows have exactly the two that `compare` measures by default.
    fn compares(&self, parameter: Parameter, rows: &[&Row]) -> bool {
        let needs_default_pair = matches!(parameter, Parameter::Mode | Parameter::Strategy);
        self.compared_parameters.contains(&parameter)
            && (!needs_default_pair || parameter.headline_value(rows).is_some())
    }

    /// Returns the study's answer, prefixed by the values of the fixed parameters. Returns `None` if
    /// the rows cannot answer it.
    fn answer_about<'a>(&self, question: &Question, all_rows: &[&'a Row]) -> Option<Answer<'a>> {
        let mut topic_rows = all_rows.to_vec();
        topic_rows.retain(|row| {
            row.conditions.external_system().is_none() && (self.topic.includes_row)(row, all_rows)
        });
        let is_compared = |parameter: Parameter| self.compares(parameter, &topic_rows);
        let (fixed_phrase, subject) = fix_other_parameters(topic_rows.clone(), is_compared);
        if subject.is_empty() {
            return None;
        }
        let mut main = with_fixed_phrase(&fixed_phrase, (self.answer)(&subject)?);
        // The main answer has fixed the parameters that it does not compare. Add a sentence for each other value that
        // the user may have typed: with `--nodes 4,8`, a sentence that begins "with 4 nodes". Of the default pairs, only
        // the modes get one.
        let (mut further, mut on_modes, mut on_ends) = (Vec::new(), Vec::new(), Vec::new());
        for parameter in Parameter::varied_in(&topic_rows) {
            let is_default = parameter.headline_value(&topic_rows).is_some();
            if is_compared(parameter) || is_default && parameter != Parameter::Mode {
                continue;
            }
            let (_, rows) =
                fix_other_parameters(topic_rows.clone(), |it| it == parameter || is_compared(it));
            if parameter != Parameter::Mode {
                on_ends.extend(sweep::compare_ends(parameter, &rows, question.ends_metric));
            }
            let answered = parameter.values(&subject);
            for value in parameter.values(&rows).iter().filter(|it| !answered.contains(it)) {
                let mut rows = rows.clone();
                rows.retain(|row| parameter.value(row).is_none_or(|it| it == *value));
                let answer = (self.answer)(&rows).unwrap_or_default();
                let phrase = parameter.phrase(&parameter.label(&rows).unwrap_or_default());
                let sentence = with_fixed_phrase(&phrase, answer).into_iter().next();
                let list = if parameter == Parameter::Mode { &mut on_modes } else { &mut further };
                list.extend(sentence.filter(|it| !main.contains(it)));
            }
        }
        // Sentences on lost writes keep their place. The ends follow them, if need be as a note.
        if question.has_outage() {
            main.append(&mut on_ends);
        }
        // The modes and the ends of a list are what users compare, so they go before the rest of the main answer.
        let promoted_count = on_modes.len().min(1) + on_ends.len().min(1);
        let position = main.len().min(SENTENCES_MAX - promoted_count);
        further.extend(on_modes.drain(on_modes.len().min(1)..));
        main.splice(position..position, on_modes.into_iter().chain(on_ends));
        Some(Answer { main, further, subject })
    }
}

/// Returns the answer for rows that fit no question. For each user-varied parameter, it gives the ratio of the worst
/// row to the best. If no parameter is user-varied, it compares the modes. If more than two are, it ranks nothing.
fn ratio_sentences(user_varied: &[Parameter], all_rows: &[&Row]) -> Vec<String> {
    let ratios = |parameter: Parameter| {
        let (fixed_phrase, rows) = fix_other_parameters(all_rows.to_vec(), |it| it == parameter);
        with_fixed_phrase(&fixed_phrase, sweep::answer(parameter, &rows))
    };
    let mut sentences = Vec::new();
    match user_varied {
        [] | [_] => return ratios(user_varied.first().copied().unwrap_or(Parameter::Mode)),
        [_, _] => {
            sentences.extend(user_varied.iter().filter_map(|it| ratios(*it).into_iter().next()))
        }
        _ => {}
    }
    sentences.retain(|it| it.split_whitespace().count() <= RATIO_SENTENCE_WORDS_MAX);
    if sentences.is_empty() { vec![NO_RANKING_ANSWER.to_owned()] } else { sentences }
}

/// Whether the row measures Quorumor itself, without an additional session or majority guarantee.
fn is_quorumor_without_guarantee(row: &Row) -> bool {
    row.conditions.guarantee.is_none() && row.conditions.external_system().is_none()
}

/// Fixes each varied parameter that is not compared at its headline value, or else at its last value, and drops the
/// rows with other values. Returns a phrase that names the fixed values, such as "on wan with 8 nodes", and the
/// remaining rows.
fn fix_other_parameters(
    mut rows: Vec<&Row>,
    is_compared: impl Fn(Parameter) -> bool,
) -> (String, Vec<&Row>) {
    let (mut phrases, mut other_values) = (Vec::new(), Vec::new());
    for parameter in Parameter::varied_in(&rows).into_iter().filter(|it| !is_compared(*it)) {
        // The headline mode is eventual. But an answer that compares numbers of failed nodes uses strong mode, where
        // failures matter more because it needs a majority.
        let prefers_strong = parameter == Parameter::Mode && is_compared(NODES_DOWN);
        let headline =
            parameter.headline_value(&rows).map(|it| if prefers_strong { "strong" } else { it });
        let Some(value) = headline.map(str::to_owned).or(parameter.values(&rows).pop()) else {
            continue;
        };
        rows.retain(|row| parameter.value(row).is_none_or(|it| it == value));
        match parameter {
            // The default strategy goes without saying.
            Parameter::Strategy if headline.is_some() => {}
            Parameter::Profile => phrases.insert(0, parameter.phrase(&value)),
            Parameter::Mode => phrases.push(parameter.phrase(&value)),
            _ => other_values.extend(parameter.label(&rows)),
        }
    }
    phrases.extend(
        (!other_values.is_empty()).then(|| format!("with {}", listed(other_values, "and"))),
    );
    (phrases.join(" "), rows)
}

/// Returns the views of the `answered` question's topic, followed by those of every other specific topic that has rows
/// and another axis. If there are none, returns those of the first general topic that has rows.
fn collect_views<'a>(answered: Option<(&Question, Topic)>, rows: &[&'a Row]) -> Vec<View<'a>> {
    let topic = |question: &Question| question.study().map(|study| study.topic);
    let (answered, first) = answered.unzip();
    let others =
        SPECIFIC_QUESTIONS.into_iter().filter(|it| answered.is_none_or(|one| one.name != it.name));
    let mut views = Vec::<View<'_>>::new();
    for topic in first.into_iter().chain(others.filter_map(topic)).chain(topics::all(rows)) {
        if topic.axis().is_none() || views.iter().all(|it| it.topic.axis() != topic.axis()) {
            views.extend(View::all(topic, rows));
        }
    }
    for topic in GENERAL_QUESTIONS.into_iter().filter_map(topic).chain([topics::FALLBACK]) {
        if views.is_empty() {
            views = View::all(topic, rows);
        }
    }
    views
}
