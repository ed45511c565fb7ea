//! The values of a request's condition keys.

use std::sync::Arc;

use super::budget::Budget;

/// Enough for most requests. Every user request builds these values and few policies read them, so
/// building must be cheap.
const INITIAL_TEXT_CAPACITY: usize = 512;
const INITIAL_PAIR_CAPACITY: usize = 16;
/// Maximum length of a value, in bytes: the longest referrer that browsers send.
const VALUE_LEN_MAX: usize = 4096;

/// A multimap from case-insensitive condition keys, such as `aws:SourceIp`, to values.
#[derive(Debug, Clone, Default)]
pub struct ConditionValues {
    /// All keys and values, concatenated.
    text: String,
    /// Offsets into `text`: key start, value start, value end.
    pairs: Vec<[usize; 3]>,
    /// Shared with all clones. Without one, work is not limited.
    budget: Option<Arc<Budget>>,
}

impl ConditionValues {
    /// Gives this context and its clones the work budget of one request.
    ///
    /// A decision that exceeds the budget is a Deny.
    pub fn limit_work(&mut self) {
        self.budget = Some(Arc::new(Budget::new()));
    }

    /// Returns a number that increases whenever a decision exceeds the work budget.
    pub fn overruns(&self) -> usize {
        self.budget.as_deref().map_or(0, Budget::overruns)
    }

    pub(super) fn begin_decision(&self) {
        if let Some(budget) = &self.budget {
            budget.begin_decision();
        }
    }

    /// Charges work to the current decision.
    ///
    /// After `None` the caller should stop. It may return any result: the decision is a Deny.
    pub(super) fn spend(&self, steps: usize) -> Option<()> {
        self.budget
            .as_ref()
            .map_or(Some(()), |budget| budget.spend(steps))
    }

    /// Adds a value to a key.
    pub fn set(&mut self, key: &str, value: impl AsRef<str>) {
        if self.is_empty() {
            self.text.reserve(INITIAL_TEXT_CAPACITY);
            self.pairs.reserve(INITIAL_PAIR_CAPACITY);
        }
        let start = self.text.len();
        self.text.extend([key, value.as_ref()]);
        self.pairs.push([start, start + key.len(), self.text.len()]);
    }

    /// Removes all values of a key.
    pub fn remove(&mut self, key: &str) {
        self.pairs.retain(|&[start, middle, _]| {
            let name = self.text.get(start..middle);
            !name.is_some_and(|name| name.eq_ignore_ascii_case(key))
        });
    }

    /// Returns whether no key has a value.
    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }

    /// Returns whether a value is too long to evaluate. Matching can cost the value's length times
    /// the policy's.
    pub fn is_overlong(&self) -> bool {
        let mut pairs = self.pairs.iter();
        pairs.any(|[_, start, end]| end - start > VALUE_LEN_MAX)
    }

    /// Adds all values of `other`.
    pub fn extend(&mut self, other: &Self) {
        let shift = self.text.len();
        self.text.push_str(&other.text);
        self.pairs.extend(
            other
                .pairs
                .iter()
                .map(|pair| pair.map(|offset| offset + shift)),
        );
    }

    /// Returns all values of a key.
    pub(super) fn get_all(&self, key: &str) -> impl Iterator<Item = &str> {
        let pairs = self.spend(1 + self.pairs.len() / 4).map(|()| &self.pairs);
        pairs
            .into_iter()
            .flatten()
            .filter_map(move |&[start, middle, end]| {
                let is_match = middle - start == key.len()
                    && self.text.get(start..middle)?.eq_ignore_ascii_case(key);
                is_match.then(|| self.text.get(middle..end))?
            })
    }

    /// Returns the value of a key that has exactly one.
    pub(super) fn get_single(&self, key: &str) -> Option<&str> {
        let mut all = self.get_all(key);
        all.next().filter(|_| all.next().is_none())
    }
}
