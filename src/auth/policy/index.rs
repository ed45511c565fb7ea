//! Finds the few statements of a policy that may speak of a resource, by what its name begins with.

use std::iter::successors;

use super::Effect;
use super::statement::Statement;
use crate::action::Actions;

/// The statements of a policy by the beginnings of the names that they mean.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Index {
    places: Vec<Place>,
    /// The first half of the lead of each: among many policies few are in a cache of the processor, and these are few lines.
    heads: Vec<u64>,
    /// What all beginnings but the empty one begin with.
    shared: Vec<u8>,
}

/// Statements about names that begin alike.
#[derive(Debug, Clone, PartialEq)]
struct Place {
    begin: String,
    /// Its first bytes behind what all share, by which a search passes most places without a look into other memory.
    lead: u128,
    /// The longest other beginning that this one has.
    within: Option<usize>,
    statements: Vec<Entry>,
}

/// A statement by its number, with what tells most of them apart before they are looked at.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Entry {
    pub(super) actions: Actions,
    pub(super) effect: Effect,
    pub(super) at: usize,
    /// Whether it speaks of every name with this beginning, whoever asks and however: then it need not be looked at.
    pub(super) is_sure: bool,
}

/// Texts whose leads differ are in the order of these.
fn lead(text: &[u8]) -> u128 {
    if let Some(lead) = text.first_chunk() {
        return u128::from_be_bytes(*lead);
    }
    let mut bytes = text.iter().copied();
    u128::from_be_bytes(std::array::from_fn(|_| bytes.next().unwrap_or(0)))
}

/// The same of heads.
fn head(lead: u128) -> u64 {
    u64::try_from(lead >> 64).unwrap_or(u64::MAX)
}

impl Index {
    pub(super) fn new(statements: &[Statement]) -> Self {
        let all = statements.iter().enumerate();
        let begins = all.flat_map(|(at, statement)| {
            let begins = statement.begins().into_iter();
            begins.map(move |begin| (begin, at))
        });
        let mut begins: Vec<(&str, usize)> = begins.collect();
        begins.sort_unstable();
        begins.dedup();
        let mut named = begins
            .iter()
            .map(|(begin, _)| *begin)
            .filter(|begin| !begin.is_empty());
        let first = named.next().unwrap_or_default();
        let pairs = first
            .bytes()
            .zip(named.next_back().unwrap_or(first).bytes());
        let mut index = Self {
            places: Vec::new(),
            heads: Vec::new(),
            shared: pairs
                .map_while(|(one, other)| (one == other).then_some(one))
                .collect(),
        };
        for (begin, at) in begins {
            let Some(statement) = statements.get(at) else {
                continue;
            };
            let entry = Entry {
                actions: statement.actions,
                effect: statement.effect,
                at,
                is_sure: statement.is_sure_of(begin),
            };
            match index.places.last_mut().filter(|last| last.begin == begin) {
                Some(last) => last.statements.push(entry),
                None => {
                    let last = index.places.len().checked_sub(1);
                    let within = index
                        .chain(last)
                        .find(|(_, place)| begin.starts_with(&place.begin));
                    let place = Place {
                        begin: begin.to_owned(),
                        lead: lead(
                            begin
                                .as_bytes()
                                .get(index.shared.len()..)
                                .unwrap_or_default(),
                        ),
                        within: within.map(|(at, _)| at),
                        statements: vec![entry],
                    };
                    index.heads.push(head(place.lead));
                    index.places.push(place);
                }
            }
        }
        index
    }

    /// A place and all that it is within.
    fn chain(&self, from: Option<usize>) -> impl Iterator<Item = (usize, &Place)> {
        let place = |at: usize| Some((at, self.places.get(at)?));
        successors(from.and_then(place), move |(_, inner)| {
            inner.within.and_then(place)
        })
    }

    /// The statements that may speak of a name. Beginnings are sorted: whichever the name has, the last one before it
    /// has them too, or is one.
    pub(super) fn about(&self, name: &str) -> impl Iterator<Item = Entry> {
        let after = match name.as_bytes().strip_prefix(self.shared.as_slice()) {
            Some(rest) => {
                let sought = (lead(rest), name);
                let from = self.heads.partition_point(|it| *it < head(sought.0));
                let to = self.heads.partition_point(|it| *it <= head(sought.0));
                let alike = self.places.get(from..to).unwrap_or_default();
                from + alike.partition_point(|place| (place.lead, place.begin.as_str()) <= sought)
            }
            None => usize::from(
                self.places
                    .first()
                    .is_some_and(|first| first.begin.is_empty()),
            ),
        };
        let places = self.chain(after.checked_sub(1));
        let places = places.filter(move |(_, place)| name.starts_with(&place.begin));
        places.flat_map(|(_, place)| place.statements.iter().copied())
    }
}
