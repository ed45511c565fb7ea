//! Generates `docs/reference/openapi.json` from the route table. `scripts/openapi` runs this test.

mod body;

use std::path::Path;

use schemars::generate::{Contract, SchemaSettings};
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use self::body::Body;
use crate::error::ErrorResponse;
use crate::replication::{ReplicationMetrics, ResyncInfo};
use crate::routes::body::Json;
use crate::routes::parameters::{self, Descriptor};
use crate::routes::{OPERATIONS, Permission, Request, Route, action_names};

const DOCUMENT: &str = "docs/reference/openapi.json";
const SCHEMAS: &str = "/components/schemas/";

const INTRODUCTION: &str = "\
The admin and KMS routes on the S3 port. Any node responds for the whole cluster. Times are RFC 3339 \
strings. Later releases may add fields and enum values.

- `x-actions` lists policy actions. The caller needs one, unless the description states otherwise.
- `x-encrypted` marks a body that is encrypted with the caller's secret key. Its media type and \
schema describe the plaintext. The format is that of `minio.crypto` in minio-py.
- `x-stream` marks a response with one JSON document per line. Its schema describes one line.";

/// A row of the table, with what only the document needs.
pub(crate) struct Operation {
    route: &'static Route,
    tag: &'static str,
    /// The row's doc comment. Its first sentence is the summary.
    text: &'static str,
    request: fn(&mut SchemaGenerator) -> Value,
    requires_body: bool,
    response: fn(&mut SchemaGenerator) -> Value,
    status: &'static str,
}

impl Operation {
    pub(crate) const fn of<R: Request>(tag: &'static str, text: &'static str) -> Self
    where
        R::Body: Body,
        R::Response: Body,
    {
        Self {
            route: R::ROUTE,
            tag,
            text,
            request: <R::Body as Body>::describe,
            requires_body: <R::Body as Body>::IS_REQUIRED,
            response: <R::Response as Body>::describe,
            status: <R::Response as Body>::STATUS,
        }
    }
}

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

/// Describes each documented name of a parameter.
fn describe_parameter(parameter: &Descriptor, path: &str) -> Vec<Value> {
    let schema = match parameter.schema {
        parameters::Schema::String => json!({ "type": "string" }),
        parameters::Schema::Integer => json!({ "type": "integer" }),
        parameters::Schema::Boolean => json!({ "type": "boolean" }),
        parameters::Schema::List => json!({ "type": "array", "items": { "type": "string" } }),
        parameters::Schema::Choice(words) => json!({ "type": "string", "enum": words }),
        parameters::Schema::Hidden => return Vec::new(),
    };
    let describe = |name: &str| {
        let is_in_path = path.contains(&format!("{{{name}}}"));
        let location = if is_in_path { "path" } else { "query" };
        json!({ "name": name, "in": location, "required": parameter.is_required, "schema": schema })
    };
    parameter.name.split_whitespace().map(describe).collect()
}

fn capitalize(word: &str) -> String {
    let (initial, rest) = word.split_at(word.len().min(1));
    initial.to_uppercase() + rest
}

/// Describes a route, except for its bodies.
fn describe_operation(row: &Operation) -> Value {
    let route = row.route;
    let words = route.path.split(|c: char| !c.is_alphanumeric());
    let actions = match route.permission {
        // No policy can grant these.
        Permission::Root | Permission::Primary => "",
        _ => route.actions,
    };
    let actions = action_names(actions).chain(action_names(route.further_actions));
    let text = row.text.trim();
    let (summary, description) = text.split_once(". ").unwrap_or((text, ""));
    let mut operation = json!({
        "operationId": route.method.to_lowercase() + &String::from_iter(words.map(capitalize)),
        "summary": summary.trim_end_matches('.'),
        "tags": [row.tag],
        "x-actions": Vec::from_iter(actions),
        "responses": { "default": { "$ref": "#/components/responses/Error" } },
    });
    if !description.is_empty() {
        operation["description"] = description.into();
    }
    let parameters = route.parameters.iter();
    let parameters = Vec::from_iter(parameters.flat_map(|it| describe_parameter(it, route.path)));
    if !parameters.is_empty() {
        operation["parameters"] = parameters.into();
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
    let mut operations = Vec::from_iter(OPERATIONS.iter().map(describe_operation));
    for (row, operation) in OPERATIONS.iter().zip(&mut operations) {
        operation["responses"][row.status] = (row.response)(&mut generator);
    }
    let error = <Json<ErrorResponse>>::describe(&mut generator);
    // The responses of two S3 extensions, which the console reads.
    generator.subschema_for::<(ReplicationMetrics, ResyncInfo)>();
    let responses = generator.take_definitions(true);

    let mut generator = new_generator(Contract::Deserialize);
    let mut paths = json!({});
    for (row, mut operation) in OPERATIONS.iter().zip(operations) {
        let request = (row.request)(&mut generator);
        if request.get("content").is_some() {
            operation["requestBody"] = use_request_names(&request, &responses);
            operation["requestBody"]["required"] = row.requires_body.into();
        }
        paths[row.route.full_path()][row.route.method.to_lowercase()] = operation;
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
