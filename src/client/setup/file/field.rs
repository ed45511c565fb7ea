//! Typed access to the values of a YAML document.
//!
//! Derived deserializers quote a value of the wrong type, which may be a secret. These errors give
//! only its location.

use std::fmt::Display;

use serde_json::{Map, Value};

/// Parses YAML or JSON, and rejects duplicate keys.
pub(super) fn parse_yaml(text: &str) -> Result<Value, String> {
    let yaml: serde_norway::Value = serde_norway::from_str(text).map_err(|error| {
        let message = error.to_string();
        if message.contains("invalid type") || message.contains("invalid value") {
            let line = error.location().map_or(1, |location| location.line());
            format!("invalid value at line {line}; put it in quotes")
        } else {
            message
        }
    })?;
    let document = serde_json::to_value(yaml).map_err(|_| "a key is not a string".to_owned())?;
    support::check_decoded(&document.to_string()).map_err(|error| error.to_string())?;
    Ok(document)
}

/// A value and its location, such as `users[2].secretKey`.
pub(super) struct Field<'a> {
    pub(super) value: &'a mut Value,
    path: String,
}

impl<'a> Field<'a> {
    pub(super) fn root(value: &'a mut Value) -> Self {
        let path = String::new();
        Self { value, path }
    }

    pub(super) fn error(&self, problem: impl Display) -> String {
        match self.path.strip_prefix('.') {
            Some(path) => format!("{path}: {problem}"),
            None => problem.to_string(),
        }
    }

    fn map(&self) -> Result<&Map<String, Value>, String> {
        let map = self.value.as_object();
        map.ok_or_else(|| self.error("expected a map; write {} for an empty one"))
    }

    pub(super) fn keys(&self) -> Result<Vec<String>, String> {
        Ok(self.map()?.keys().cloned().collect())
    }

    /// Fails unless this is a map with only these keys.
    pub(super) fn allow_only(&self, known: &[&str]) -> Result<(), String> {
        let Some(key) = self
            .map()?
            .keys()
            .find(|key| !known.contains(&key.as_str()))
        else {
            return Ok(());
        };
        // Without a space after the colon, a value becomes part of its key.
        let key = key.split([':', '=', ' ']).next().unwrap_or_default();
        let known = known.join(", ");
        Err(self.error(format!("unknown field `{key}`; expected one of {known}")))
    }

    pub(super) fn optional<T>(
        &mut self,
        key: &str,
        parse: impl FnOnce(Field<'_>) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        let path = format!("{}.{key}", self.path);
        let value = self.value.get_mut(key);
        value.map(|value| parse(Field { value, path })).transpose()
    }

    pub(super) fn required<T>(
        &mut self,
        key: &str,
        parse: impl FnOnce(Field<'_>) -> Result<T, String>,
    ) -> Result<T, String> {
        let value = self.optional(key, parse)?;
        value.ok_or_else(|| self.error(format!("missing field `{key}`")))
    }

    pub(super) fn items(self) -> Result<impl Iterator<Item = Self>, String> {
        let error = self.error("expected a list; write [] for an empty one");
        let items = self.value.as_array_mut().ok_or(error)?;
        Ok(items.iter_mut().enumerate().map(move |(index, value)| {
            let path = format!("{}[{index}]", self.path);
            Field { value, path }
        }))
    }

    pub(super) fn boolean(&self) -> Result<bool, String> {
        let value = self.text().ok().and_then(|text| types::parse_bool(&text));
        value.ok_or_else(|| self.error("expected true or false"))
    }

    /// Returns a scalar as text. Fractions are rejected, because `1.10` would become `1.1`.
    pub(super) fn text(&self) -> Result<String, String> {
        match &*self.value {
            Value::String(text) => Ok(text.clone()),
            Value::Bool(flag) => Ok(flag.to_string()),
            Value::Number(number) if !number.is_f64() => Ok(number.to_string()),
            _ => Err(self.error("expected a string; put it in quotes")),
        }
    }
}
