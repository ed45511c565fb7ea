//! Reads the JSON documents of `import` commands.
//!
//! These are often written for Go's decoder, which ignores the case of keys and cannot distinguish
//! `null` or a zero value from an absent field. It also ignores unknown fields. Here they are errors
//! below the top level, because a rule without its misspelt filter would apply to every object.

use serde_json::{Map, Value};

use crate::error::Error;

/// How Go writes a date that is not set.
const ZERO_DATE: &str = "0001-01-01T00:00:00Z";

/// The fields of an object. Each name may be followed by other spellings, after `|`.
pub(crate) type Fields = &'static [(&'static str, Shape)];

/// The expected type of a value.
#[derive(Clone, Copy)]
pub(crate) enum Shape {
    Text,
    /// An array of strings. A single string becomes an array.
    Texts,
    Date,
    Flag,
    Number,
    /// A number for which 0 means that it is not set.
    Positive,
    Object(Fields),
    /// An array of objects. A single object becomes an array.
    List(Fields),
}

/// The tags in a filter.
pub(crate) const TAGS: Shape = Shape::List(&[("Key", Shape::Text), ("Value", Shape::Text)]);

/// Parses an object, or a list as the value of its first field. The result has the spelling of
/// `fields`, and omits all that is not set.
pub(crate) fn parse(text: &str, fields: Fields) -> Result<Value, Error> {
    let document = auth::parse_unambiguous_json(text.as_bytes())
        .map_err(|error| Error::Usage(format!("the input is not valid JSON: {error}")))?;
    let object = match (document, fields) {
        (Value::Object(object), _) => object,
        (list @ Value::Array(_), [(names, _), ..]) => {
            Map::from_iter([(first(names).to_owned(), list)])
        }
        _ => return Err(Error::Usage("the input must be a JSON object".to_owned())),
    };
    normalize_object(object, fields, "").map_err(Error::Usage)
}

/// Returns the standard spelling of a field.
fn first(names: &'static str) -> &'static str {
    names.split('|').next().unwrap_or(names)
}

fn normalize_object(
    object: Map<String, Value>,
    fields: Fields,
    parent: &str,
) -> Result<Value, String> {
    let mut normalized = Map::new();
    for (key, value) in object {
        let path = format!("{parent}{key}");
        let has_key = |names: &str| names.split('|').any(|name| name.eq_ignore_ascii_case(&key));
        let (name, value) = match fields.iter().copied().find(|field| has_key(field.0)) {
            Some((names, shape)) => (first(names), normalize(value, shape, &path)?),
            // Old exports include Go's field for the name of an XML element.
            None if is_empty(&value) || key == "XMLName" => continue,
            None if parent.is_empty() => (key.as_str(), value),
            None => {
                let names: Vec<&str> = fields.iter().map(|field| first(field.0)).collect();
                return Err(format!(
                    "unknown field `{path}`: expected one of {}",
                    names.join(", ")
                ));
            }
        };
        if !is_empty(&value) && normalized.insert(name.to_owned(), value).is_some() {
            return Err(format!(
                "`{parent}{name}` is given in two spellings: remove one"
            ));
        }
    }
    Ok(normalized.into())
}

fn normalize(value: Value, shape: Shape, path: &str) -> Result<Value, String> {
    let expected = |kind: &str| Err(format!("`{path}` must be {kind}"));
    match (shape, value) {
        (_, Value::Null) | (Shape::Flag, Value::Bool(false)) => Ok(Value::Null),
        (Shape::Date, value) if value == ZERO_DATE => Ok(Value::Null),
        (Shape::Positive, value) if value == 0 => Ok(Value::Null),
        (Shape::Text | Shape::Date, value @ Value::String(_))
        | (Shape::Flag, value @ Value::Bool(_)) => Ok(value),
        (Shape::Number | Shape::Positive, value) if value.is_u64() => Ok(value),
        (Shape::Texts, text @ Value::String(_)) => Ok(Value::Array(vec![text])),
        (Shape::Texts, Value::Array(items)) if items.iter().all(Value::is_string) => {
            Ok(Value::Array(items))
        }
        (Shape::Object(fields), Value::Object(object)) => {
            normalize_object(object, fields, &format!("{path}."))
        }
        (Shape::List(fields), Value::Array(items)) => {
            let mut normalized = Vec::new();
            for (index, item) in items.into_iter().enumerate() {
                normalized.push(normalize(
                    item,
                    Shape::Object(fields),
                    &format!("{path}[{index}]"),
                )?);
            }
            normalized.retain(|item| !is_empty(item));
            Ok(Value::Array(normalized))
        }
        (Shape::List(fields), item) => Ok(Value::Array(vec![normalize(
            item,
            Shape::Object(fields),
            path,
        )?])),
        (Shape::Text | Shape::Date, _) => expected("a string"),
        (Shape::Texts, _) => expected("a list of strings"),
        (Shape::Flag, _) => expected("true or false"),
        (Shape::Number | Shape::Positive, _) => expected("a non-negative integer"),
        (Shape::Object(_), _) => expected("an object"),
    }
}

/// Returns whether a value contains no text, number or boolean.
pub(crate) fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.iter().all(is_empty),
        Value::Object(fields) => fields.values().all(is_empty),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const FIELDS: Fields = &[
        ("Days", Shape::Positive),
        ("Size", Shape::Number),
        ("Tag|Tags", TAGS),
    ];

    #[test]
    fn spelling_is_normalized_and_unset_fields_are_omitted() {
        let text = r#"{"days": 0, "SIZE": 0, "tags": {"key": "a", "Value": null}, "Tag": {}}"#;
        assert_eq!(
            parse(text, FIELDS).unwrap(),
            json!({ "Size": 0, "Tag": [{ "Key": "a" }] })
        );
    }

    #[test]
    fn errors_name_the_field() {
        for (text, message) in [
            (r#"{"Tag": [{"Kye": "a"}]}"#, "unknown field `Tag[0].Kye`"),
            (r#"{"Tag": "a=b"}"#, "`Tag` must be an object"),
            (r#"{"Days": -1}"#, "`Days` must be a non-negative integer"),
            (r#"{"Days": 1, "days": 2}"#, "`Days` is given in two"),
        ] {
            let error = parse(text, FIELDS).unwrap_err().to_string();
            assert!(error.starts_with(message), "{error}");
        }
    }
}
