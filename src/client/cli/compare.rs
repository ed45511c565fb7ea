//! Comparison of listings, and wildcard matching.

use futures_util::stream::{Stream, try_unfold};

use crate::error::Error;
use crate::list::{ListEntry, Listing};

/// The entries of one name in two listings.
pub(crate) type EntryPair = (Option<ListEntry>, Option<ListEntry>);

/// Joins two sorted listings by entry name.
pub(crate) struct MergedListing {
    first: Listing,
    second: Option<Listing>,
    /// The entry read from the second listing but not yet returned.
    next_second: Option<ListEntry>,
    next_first: Option<ListEntry>,
    started: bool,
}

impl MergedListing {
    /// Creates the join. `second` is `None` if that folder does not exist yet.
    pub(crate) fn new(first: Listing, second: Option<Listing>) -> Self {
        Self {
            first,
            second,
            next_second: None,
            next_first: None,
            started: false,
        }
    }

    /// Yields the entries of each name. At least one of the two is present.
    pub(crate) fn into_stream(self) -> impl Stream<Item = Result<EntryPair, Error>> {
        try_unfold(self, |mut merged| async move {
            let pair = merged.next().await?;
            Ok((pair != (None, None)).then_some((pair, merged)))
        })
    }

    /// Returns each listing's entry for the next name, or `(None, None)` once both are exhausted.
    async fn next(&mut self) -> Result<EntryPair, Error> {
        if !self.started {
            self.started = true;
            self.advance_second().await?;
            self.next_first = self.first.next().await?;
        }
        let order = match (&self.next_first, &self.next_second) {
            (Some(first), Some(second)) => first.name.cmp(&second.name),
            (Some(_), None) => std::cmp::Ordering::Less,
            _ => std::cmp::Ordering::Greater,
        };
        let first = if order.is_le() {
            self.next_first.take()
        } else {
            None
        };
        let second = if order.is_ge() {
            self.next_second.take()
        } else {
            None
        };
        if first.is_some() {
            self.next_first = self.first.next().await?;
        }
        if second.is_some() {
            self.advance_second().await?;
        }
        Ok((first, second))
    }

    async fn advance_second(&mut self) -> Result<(), Error> {
        self.next_second = match &mut self.second {
            Some(second) => second.next().await?,
            None => None,
        };
        Ok(())
    }
}

/// Matches all of `text` against a pattern in which `*` is any sequence and `?` is one character.
pub(crate) fn glob_matches(pattern: &str, text: &str) -> bool {
    let pattern: Vec<char> = pattern.chars().collect();
    let text: Vec<char> = text.chars().collect();
    let mut pattern_pos = 0;
    let mut text_pos = 0;
    // For backtracking: the position of the last `*`, and the end of the text it has consumed.
    let mut star: Option<(usize, usize)> = None;
    while let Some(ch) = text.get(text_pos) {
        match pattern.get(pattern_pos) {
            Some('*') => {
                star = Some((pattern_pos, text_pos));
                pattern_pos += 1;
            }
            Some(expected) if *expected == '?' || expected == ch => {
                pattern_pos += 1;
                text_pos += 1;
            }
            _ => {
                let Some((star_pos, star_end)) = star else {
                    return false;
                };
                star = Some((star_pos, star_end + 1));
                pattern_pos = star_pos + 1;
                text_pos = star_end + 1;
            }
        }
    }
    pattern
        .get(pattern_pos..)
        .unwrap_or_default()
        .iter()
        .all(|ch| *ch == '*')
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::list::{Depth, DirWalker};

    #[tokio::test]
    async fn merged_listing_yields_each_name_once() {
        let dir = tempfile::tempdir().unwrap();
        let list = |name: &str, files: &[&str]| {
            let path = dir.path().join(name);
            fs::create_dir(&path).unwrap();
            files
                .iter()
                .for_each(|file| fs::write(path.join(file), "").unwrap());
            Listing::Local(DirWalker::new(&path, Depth::Recursive).unwrap())
        };
        let mut merged = MergedListing::new(
            list("1", &["a", "b", "d"]),
            Some(list("2", &["b", "c", "e", "f"])),
        );
        let mut names = Vec::new();
        loop {
            let (first, second) = merged.next().await.unwrap();
            match (first, second) {
                (None, None) => break,
                (Some(first), None) => names.push(format!("<{}", first.name)),
                (None, Some(second)) => names.push(format!(">{}", second.name)),
                (Some(first), Some(_)) => names.push(first.name),
            }
        }
        assert_eq!(names, ["<a", "b", ">c", "<d", ">e", ">f"]);
        let mut first_only = MergedListing::new(list("3", &["a"]), None);
        assert!(first_only.next().await.unwrap().0.is_some());
        assert!(first_only.next().await.unwrap().0.is_none());
    }

    #[test]
    fn glob_must_match_entire_text() {
        for (pattern, text) in [
            ("*.jpg", "a/b.jpg"),
            ("a?c", "aüc"),
            ("*", ""),
            ("a*b*c", "axbxbxc"),
            ("", ""),
        ] {
            assert!(glob_matches(pattern, text), "{pattern} {text}");
        }
        for (pattern, text) in [
            ("*.jpg", "a.jpgs"),
            ("a?c", "ac"),
            ("", "a"),
            ("a*b", "ab c"),
            ("?", ""),
        ] {
            assert!(!glob_matches(pattern, text), "{pattern} {text}");
        }
    }
}
