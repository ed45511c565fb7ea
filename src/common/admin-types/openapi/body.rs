//! Describes the kinds of request and response bodies.

use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};

use crate::routes::body::{
    Binary, Either, Empty, Encrypted, Form, Json, Lines, NoContent, Optional, Text, Xml, Yaml, Zip,
};

/// A type in the request or response column of the route table.
pub(crate) trait Body {
    /// The status of a successful response with this body.
    const STATUS: &str = "200";
    /// Whether a request must include this body.
    const IS_REQUIRED: bool = true;

    /// Returns the fields that OpenAPI's Request Body and Response objects have in common.
    fn describe(generator: &mut SchemaGenerator) -> Value;
}

impl<T: JsonSchema> Body for Json<T> {
    fn describe(generator: &mut SchemaGenerator) -> Value {
        let content = json!({ "application/json": { "schema": generator.subschema_for::<T>() } });
        json!({ "description": "A JSON document.", "content": content })
    }
}

/// The schema of [`Either`].
#[derive(JsonSchema)]
#[schemars(untagged, inline, description = "")]
#[expect(dead_code, reason = "only its schema is used")]
enum AnyOf<A, B> {
    First(A),
    Second(B),
}

impl<A: JsonSchema, B: JsonSchema> Body for Either<A, B> {
    fn describe(generator: &mut SchemaGenerator) -> Value {
        <Json<AnyOf<A, B>>>::describe(generator)
    }
}

impl Body for Empty {
    fn describe(_: &mut SchemaGenerator) -> Value {
        json!({ "description": "No body." })
    }
}

impl Body for NoContent {
    const STATUS: &str = "204";

    fn describe(generator: &mut SchemaGenerator) -> Value {
        Empty::describe(generator)
    }
}

impl<T: Body> Body for Optional<T> {
    const IS_REQUIRED: bool = false;

    fn describe(generator: &mut SchemaGenerator) -> Value {
        T::describe(generator)
    }
}

macro_rules! encodings {
    ($($name:ident, $extension:literal, $description:literal;)*) => {$(
        impl<T: Body> Body for $name<T> {
            fn describe(generator: &mut SchemaGenerator) -> Value {
                let content = &T::describe(generator)["content"];
                json!({ "description": $description, "content": content, $extension: true })
            }
        }
    )*};
}

encodings! {
    Encrypted, "x-encrypted", "Encrypted with the caller's secret key.";
    Lines, "x-stream", "One JSON document per line, possibly with spaces between them.";
}

macro_rules! media_types {
    ($($name:ident, $media_type:literal, $description:literal;)*) => {$(
        impl Body for $name {
            fn describe(_: &mut SchemaGenerator) -> Value {
                json!({ "description": $description, "content": { $media_type: {} } })
            }
        }
    )*};
}

media_types! {
    Binary, "application/octet-stream", "Binary data.";
    Form, "application/x-www-form-urlencoded", "A form.";
    Text, "text/plain", "UTF-8 text.";
    Xml, "application/xml", "An S3 configuration document.";
    Yaml, "application/yaml", "A YAML document.";
    Zip, "application/zip", "A zip archive.";
}
