//! Generates `docs/reference/openapi.json` from the route table. `scripts/openapi` runs this test.

mod body;
mod routes;

use std::path::Path;

use schemars::generate::{Contract, SchemaSettings};
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use self::body::Body;
use self::routes::{ROUTES, Route};
use crate::error::ErrorResponse;
use crate::replication::{ReplicationMetrics, ResyncInfo};

const DOCUMENT: &str = "docs/reference/openapi.json";
const SCHEMAS: &str = "/components/schemas/";

const INTRODUCTION: &str = "\
The admin and KMS routes on the S3 port. Any node responds for the whole cluster. Times are RFC 3339 \
strings. Later releases may add fields and enum values.

- `x-actions` lists policy actions. The caller needs one, unless the description states otherwise.
- `x-encrypted` marks a body that is encrypted with the caller's secret key. Its media type and \
schema describe the plaintext. The format is that of `minio.crypto` in minio-py.
- `x-stream` marks a response with one JSON document per line. Its schema describes one line.";

fn new_generator(contract: Contract) -> SchemaGenerator {
    let mut settings = SchemaSettings::draft2020_12();
    settings.definitions_path = SCHEMAS.into();
    settings.contract = contract;
    let transform = RecursiveTransform(remove_rust_details);
    settings.with_transform(transform).into_generator()
}

/// Removes the zero values of `serde(default)`, the format of `usize` and rustdoc links.
fn remove_rust_details(schema: &mut Schema) {
    schema.remove("default");
    if schema.get("format").is_some_and(|format| format == "uint") {
        schema.remove("format");
    }
    if let Some(Value::String(text)) = schema.get_mut("description") {
        *text = text.replace("[`", "`").replace("`]", "`");
    }
}

/// Describes one word of [`Route::parameters`].
fn describe_parameter(word: &str, path: &str) -> Value {
    let (label, kind) = word.split_once('=').unwrap_or((word, "string"));
    let name = label.trim_end_matches('!');
    let schema = match kind {
        "string" | "integer" | "boolean" => json!({ "type": kind }),
        "list" => json!({ "type": "array", "items": { "type": "string" } }),
        _ => json!({ "type": "string", "enum": Vec::from_iter(kind.split('|')) }),
    };
    let is_in_path = path.contains(&format!("{{{name}}}"));
    let location = if is_in_path { "path" } else { "query" };
    json!({ "name": name, "in": location, "required": name != label, "schema": schema })
}

fn capitalize(word: &str) -> String {
    let (initial, rest) = word.split_at(word.len().min(1));
    initial.to_uppercase() + rest
}

/// Describes a route, except for its bodies.
fn describe_operation(route: &Route) -> Value {
    let words = route.path.split(|c: char| !c.is_alphanumeric());
    let actions = route.actions.split_whitespace().map(|action| {
        let service = if action.contains(':') { "" } else { "admin:" };
        format!("{service}{action}")
    });
    let text = route.text.trim();
    let (summary, description) = text.split_once(". ").unwrap_or((text, ""));
    let mut operation = json!({
        "operationId": route.method.to_lowercase() + &String::from_iter(words.map(capitalize)),
        "summary": summary.trim_end_matches('.'),
        "tags": [route.tag],
        "x-actions": Vec::from_iter(actions),
        "responses": { "default": { "$ref": "#/components/responses/Error" } },
    });
    if !description.is_empty() {
        operation["description"] = description.into();
    }
    if !route.parameters.is_empty() {
        let words = route.parameters.split_whitespace();
        operation["parameters"] = words
            .map(|word| describe_parameter(word, route.path))
            .collect();
    }
    operation
}

/// Applies the field names of `serialize_as_update`, which schemars does not see.
fn rename_update_fields(schema: &mut Value) {
    let fields = schema["properties"].as_object().unwrap().clone();
    let rename = |name: String| format!("new{}", capitalize(name.trim_start_matches("new")));
    schema["properties"] = fields
        .into_iter()
        .map(|(name, field)| (rename(name), field))
        .collect();
}

/// Returns the name of a type in requests. If it has fields and responses also use it, it needs a
/// second schema, because fewer of the fields are required.
fn request_name(name: &str, responses: &Map<String, Value>) -> String {
    match responses.get(name) {
        Some(schema) if schema.to_string().contains(r#""properties":"#) => format!("{name}Input"),
        _ => name.to_owned(),
    }
}

/// Applies [`request_name`] to the references in `value`.
fn use_request_names(value: &Value, responses: &Map<String, Value>) -> Value {
    let convert = |value| use_request_names(value, responses);
    match value {
        Value::String(text) if let Some(("#", name)) = text.split_once(SCHEMAS) => {
            format!("#{SCHEMAS}{}", request_name(name, responses)).into()
        }
        Value::Array(items) => items.iter().map(convert).collect(),
        Value::Object(fields) => fields
            .iter()
            .map(|(name, value)| (name, convert(value)))
            .collect(),
        other => other.clone(),
    }
}

fn build_document() -> Value {
    let mut generator = new_generator(Contract::Serialize);
    let mut operations = Vec::from_iter(ROUTES.iter().map(describe_operation));
    for (route, operation) in ROUTES.iter().zip(&mut operations) {
        operation["responses"][route.status] = (route.response)(&mut generator);
    }
    let error = ErrorResponse::describe(&mut generator);
    // The responses of two S3 extensions, which the console reads.
    generator.subschema_for::<(ReplicationMetrics, ResyncInfo)>();
    let responses = generator.take_definitions(true);

    let mut generator = new_generator(Contract::Deserialize);
    let mut paths = json!({});
    for (route, mut operation) in ROUTES.iter().zip(operations) {
        let request = (route.request)(&mut generator);
        if request.get("content").is_some() {
            operation["requestBody"] = use_request_names(&request, &responses);
            operation["requestBody"]["required"] = route.requires_body.into();
        }
        let prefix = if route.path.starts_with("kms/v1/") {
            "/minio/"
        } else {
            "/minio/admin/v3/"
        };
        paths[format!("{prefix}{}", route.path)][route.method.to_lowercase()] = operation;
    }

    let mut schemas = responses.clone();
    for (name, schema) in generator.take_definitions(true) {
        let schema = use_request_names(&schema, &responses);
        let old = schemas.insert(request_name(&name, &responses), schema.clone());
        assert!(
            old.is_none_or(|old| old == schema),
            "{name} differs between requests and responses"
        );
    }
    rename_update_fields(&mut schemas["UpdateServiceAccountRequest"]);
    for name in schemas.keys() {
        assert!(
            !name.ends_with('2'),
            "{name}: two types have one name; use schemars(rename)"
        );
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Sarsen admin API",
            "version": "3",
            "description": INTRODUCTION,
            "license": { "name": "Apache License 2.0", "identifier": "Apache-2.0" },
        },
        "security": [{ "signatureV4": [] }],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": { "Error": error },
            "securitySchemes": { "signatureV4": {
                "type": "apiKey",
                "in": "header",
                "name": "Authorization",
                "description": "AWS Signature V4 for the service `s3`, with a signed payload.",
            } },
        },
    })
}

#[test]
fn document_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../..")
        .join(DOCUMENT);
    let expected = format!("{:#}\n", build_document());
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, &expected).unwrap();
    }
    let actual = std::fs::read_to_string(path).unwrap();
    assert!(
        actual == expected,
        "{DOCUMENT} is stale: run scripts/openapi"
    );
}
