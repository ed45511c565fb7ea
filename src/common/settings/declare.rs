//! The types of the table's rows and groups, and the macros that declare them.

use std::ops::Deref;

use crate::syntax::{SECRET, Syntax, URL};

/// The placeholder for a redacted value.
pub const REDACTED: &str = "*redacted*";

/// Where the settings of a group can be set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Only in the environment, so a change needs a restart.
    Startup,
    /// Also with `admin config`, in which the group is a subsystem.
    Runtime,
    /// Like `Runtime`, once for each of several named targets.
    Targets,
    /// Only as a part of the groups that include them.
    Shared,
}

/// Related settings whose variables have a common prefix.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Group {
    /// The prefix in lower case, which is also the subsystem name. It may be empty.
    pub name: &'static str,
    /// The name of the group's module.
    pub id: &'static str,
    /// The help text.
    pub description: &'static str,
    /// Where the settings can be set.
    pub scope: Scope,
    /// All settings, including those that exist only as variables.
    pub keys: &'static [Key],
}

impl Group {
    /// Returns the keys that `admin config` accepts. A change to any other needs a restart.
    pub fn runtime_keys(&self) -> impl Iterator<Item = &'static Key> + Clone + use<> {
        let is_runtime = matches!(self.scope, Scope::Runtime | Scope::Targets);
        self.keys
            .iter()
            .filter(move |key| is_runtime && !key.is_variable_only)
    }

    /// Returns whether the group can have several named targets.
    pub fn has_targets(&self) -> bool {
        self.scope == Scope::Targets
    }

    /// Returns the key that holds the address, if the group configures an external service.
    pub fn endpoint(&self) -> Option<&'static Key> {
        self.keys.iter().find(|key| key.is_endpoint)
    }

    /// Returns the variable of `key` in this group, without `SARSEN_` and a target suffix.
    pub fn variable(&self, key: &Key) -> String {
        variable_name(self.name, key.name)
    }

    /// Returns all variables of the group, including the `_FILE` forms.
    pub fn variables(&self) -> impl Iterator<Item = String> {
        self.keys.iter().flat_map(|key| {
            let name = self.variable(key);
            let file = key.has_file.then(|| format!("{name}_FILE"));
            std::iter::once(name).chain(file)
        })
    }
}

fn variable_name(prefix: &str, key: &str) -> String {
    format!("{prefix}_{key}")
        .trim_start_matches('_')
        .to_ascii_uppercase()
}

/// The part of a [`Setting`] that does not depend on its Rust type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The name within its group, in lower case.
    pub name: &'static str,
    /// The prefix of the group that declares it.
    pub prefix: &'static str,
    /// The value type shown in the help, such as `duration`. Choices are separated by `|`.
    pub kind: &'static str,
    /// The description, in Markdown.
    pub doc: &'static str,
    /// The default value. Empty if there is none.
    pub default: &'static str,
    /// Describes what applies if there is neither a value nor a default.
    pub if_unset: &'static str,
    /// Whether a variable with the suffix `_FILE` can name a file that holds the value.
    pub has_file: bool,
    /// Whether this is the address of an external service, which is not configured without one.
    pub is_endpoint: bool,
    /// Whether the key is accepted only for MinIO's sake, and offers no choice.
    pub is_compatibility_only: bool,
    is_variable_only: bool,
    custom_label: &'static str,
}

impl Key {
    pub(crate) const fn new(
        prefix: &'static str,
        name: &'static [u8],
        kind: &'static str,
        doc: &'static str,
    ) -> Self {
        let Ok(name) = str::from_utf8(name) else {
            panic!("identifiers are valid UTF-8");
        };
        Self {
            name,
            prefix,
            kind,
            doc: doc.trim_ascii(),
            default: "",
            if_unset: "none",
            has_file: false,
            is_endpoint: false,
            is_compatibility_only: false,
            is_variable_only: false,
            custom_label: "",
        }
    }

    pub(crate) const fn default(self, default: &'static str) -> Self {
        Self { default, ..self }
    }

    pub(crate) const fn unset(self, if_unset: &'static str) -> Self {
        Self { if_unset, ..self }
    }

    pub(crate) const fn file(mut self) -> Self {
        self.has_file = true;
        self
    }

    pub(crate) const fn endpoint(mut self) -> Self {
        self.is_endpoint = true;
        self
    }

    pub(crate) const fn variable_only(mut self) -> Self {
        self.is_variable_only = true;
        self
    }

    pub(crate) const fn compatibility_only(mut self) -> Self {
        self.is_compatibility_only = true;
        self
    }

    pub(crate) const fn labelled(mut self, label: &'static str) -> Self {
        self.custom_label = label;
        self
    }

    /// Returns whether an external service cannot be configured without this key.
    pub fn is_required(&self) -> bool {
        self.is_endpoint || self.if_unset.starts_with("required")
    }

    /// Returns the label in a form. Unless the row has its own, that is the name in words.
    pub fn label(&self) -> String {
        if !self.custom_label.is_empty() {
            return self.custom_label.to_owned();
        }
        let words = self.name.split('_').map(|word| match word {
            "dn" | "http" | "id" | "sasl" | "tls" | "uri" | "url" => word.to_ascii_uppercase(),
            "addr" => "address".to_owned(),
            "auth" => "authentication".to_owned(),
            "cert" => "certificate".to_owned(),
            "dir" => "directory".to_owned(),
            "max" => "maximum".to_owned(),
            _ => word.to_owned(),
        });
        let mut label = Vec::from_iter(words).join(" ");
        if let Some(first) = label.get_mut(..1) {
            first.make_ascii_uppercase();
        }
        label
    }

    /// Returns the variable, without `SARSEN_`. For a shared setting, use [`Group::variable`].
    pub fn variable(&self) -> String {
        variable_name(self.prefix, self.name)
    }

    /// Returns the first sentence of the description, as a phrase in plain text.
    pub fn help(&self) -> String {
        let sentence = self.doc.split(". ").next().unwrap_or_default();
        let mut help = sentence.trim_end_matches('.').replace('`', "");
        let is_acronym = help.chars().nth(1).is_some_and(char::is_uppercase);
        if !is_acronym && let Some(first) = help.get_mut(..1) {
            first.make_ascii_lowercase();
        }
        help
    }

    pub(crate) fn may_be_secret(&self) -> bool {
        matches!(self.kind, SECRET | URL)
    }

    /// Returns `value`, or the placeholder if it is a secret or a URL with credentials.
    pub fn redact<'a>(&self, value: &'a str) -> &'a str {
        let is_secret = match self.kind {
            SECRET => !value.is_empty(),
            URL => may_hold_credentials(value),
            _ => false,
        };
        if is_secret { REDACTED } else { value }
    }
}

/// Returns whether a URL has user information or a query, which often carries a token.
pub fn may_hold_credentials(url: &str) -> bool {
    url.contains('?') || url.split('/').take(3).any(|part| part.contains('@'))
}

/// A setting with values of type `T`.
pub struct Setting<T> {
    /// The name, default and description.
    pub key: Key,
    pub(crate) syntax: Syntax<T>,
}

impl<T> Setting<T> {
    /// Parses a value. Returns `None` if it is malformed or out of range.
    pub fn parse(&self, text: &str) -> Option<T> {
        (self.syntax.parse)(text)
    }

    /// Returns the parsed default, if there is one.
    pub fn default_value(&self) -> Option<T> {
        self.parse(self.default)
            .filter(|_| !self.default.is_empty())
    }

    /// Describes the valid values for an error message, such as `a duration from 1s to 24h`.
    pub fn expected(&self) -> String {
        match self.kind.rsplit_once('|') {
            Some((others, last)) => format!("{} or {last}", others.replace('|', ", ")),
            None => self.syntax.expected.to_owned(),
        }
    }
}

impl<T> Deref for Setting<T> {
    type Target = Key;

    fn deref(&self) -> &Key {
        &self.key
    }
}

/// Converts an identifier of `N` bytes to lower case at compile time.
pub(crate) const fn lowercase<const N: usize>(name: &str) -> [u8; N] {
    let mut bytes = [0; N];
    bytes.copy_from_slice(name.as_bytes());
    bytes.make_ascii_lowercase();
    bytes
}

/// Declares a module for each group, with a constant for each row, and the list `GROUPS`.
macro_rules! table {
    ($(pub mod $group:ident = $scope:ident($prefix:literal, $description:literal) {$(
        $(#[doc = $doc:literal])*
        $name:ident $(from $shared:ident)?
        $(: $type:ty = $syntax:expr $(, $option:ident $arguments:tt)*)?;
    )*})*) => {
        $(
            #[doc = concat!("Settings: ", $description, ".")]
            pub mod $group {
                #[allow(clippy::wildcard_imports, reason = "rows use the table's imports")]
                use super::*;

                /// The group of these settings.
                pub const GROUP: Group = Group {
                    name: $prefix,
                    id: stringify!($group),
                    description: $description,
                    scope: Scope::$scope,
                    keys: &[$($name.key),*],
                };
                $(row! {
                    $prefix [$($doc)*] $name $(from $shared)?
                    $(: $type = $syntax $(, $option $arguments)*)?
                })*
            }
        )*

        pub(crate) const GROUPS: &[Group] = &[$($group::GROUP),*];

        impl Key {
            /// Checks the syntax and range of a value.
            ///
            /// # Errors
            ///
            /// Returns the description of the valid values.
            pub fn check(&self, text: &str) -> Result<(), String> {
                $($(
                    if *self == $group::$name.key && $group::$name.parse(text).is_none() {
                        return Err($group::$name.expected());
                    }
                )*)*
                Ok(())
            }
        }

        #[test]
        fn defaults_are_valid() {
            $($(
                let row = $group::$name;
                assert!(row.default.is_empty() || row.default_value().is_some(), "{}", row.name);
            )*)*
        }
    };
}

macro_rules! row {
    ($prefix:literal [] $name:ident from $shared:ident) => {
        pub use super::$shared::$name;
    };
    ($prefix:literal [$($doc:literal)+] $name:ident: $type:ty = $syntax:expr
        $(, $option:ident $arguments:tt)*
    ) => {
        $(#[doc = $doc])+
        pub const $name: Setting<$type> = {
            const KEY_NAME: &[u8] = &lowercase::<{ stringify!($name).len() }>(stringify!($name));
            let syntax: Syntax<$type> = $syntax;
            let key = Key::new($prefix, KEY_NAME, syntax.kind, concat!($($doc),+))
                $(.$option $arguments)*;
            Setting { key, syntax }
        };
    };
}

pub(crate) use {row, table};
