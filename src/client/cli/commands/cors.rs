//! `cors`: manages a bucket's CORS rules.

use std::io::stdin;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use http::Method;
use s3_client::{ApiRequest, array_items};
use s3_types::{CorsRule, cors_configuration, parse_cors};
use serde_json::{Value, json};

use crate::error::Error;
use crate::import::Shape::{List, Number, Text, Texts};
use crate::import::{self, Fields};
use crate::session::Session;

const RULE: Fields = &[
    ("ID", Text),
    ("AllowedOrigins|AllowedOrigin", Texts),
    ("AllowedMethods|AllowedMethod", Texts),
    ("AllowedHeaders|AllowedHeader", Texts),
    ("ExposeHeaders|ExposeHeader", Texts),
    ("MaxAgeSeconds", Number),
];

/// Subcommands of `cors`.
#[derive(Subcommand)]
pub(crate) enum CorsCommand {
    /// Replace a bucket's CORS rules.
    Set {
        /// ALIAS/BUCKET.
        path: String,
        /// XML file with a CORSConfiguration, JSON as for the AWS CLI, or - for standard input.
        file: PathBuf,
    },
    /// Show a bucket's CORS rules.
    Get {
        /// ALIAS/BUCKET.
        path: String,
    },
    /// Remove a bucket's CORS rules, so that the server-wide origins apply.
    Remove {
        /// ALIAS/BUCKET.
        path: String,
    },
}

impl CorsCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (Self::Set { path, .. } | Self::Get { path } | Self::Remove { path }) = &self;
        let (client, target) = session.resolve_bucket(path)?;
        let request = |method| ApiRequest::new(method, &target.bucket, "").query("cors", "");
        let (record, line) = match &self {
            Self::Set { file, .. } => {
                let mut document = read_document(file)?;
                if !is_xml(&document) {
                    document = cors_configuration(&parse_json(&document)?);
                }
                let put = request(Method::PUT).body(document).with_content_md5();
                session.send_and_warn(&client, &put).await?;
                (json!({}), "Set bucket CORS config successfully.".to_owned())
            }
            Self::Remove { .. } => {
                client.send(&request(Method::DELETE)).await?;
                (
                    json!({}),
                    "Removed bucket CORS config successfully.".to_owned(),
                )
            }
            Self::Get { .. } => match client.send(&request(Method::GET)).await {
                Err(error) if error.code() == "NoSuchCORSConfiguration" => (
                    json!({ "status": "not found" }),
                    "No bucket CORS configuration found.".to_owned(),
                ),
                response => {
                    let rules = parse_cors(&response?.body);
                    let rules = rules.map_err(|error| {
                        Error::Usage(format!("the server returned invalid CORS rules: {error}"))
                    })?;
                    (to_record(&rules), cors_configuration(&rules))
                }
            },
        };
        session.output.print(record, line)
    }
}

/// Reads a file, or standard input for `-`.
pub(super) fn read_document(file: &Path) -> Result<String, Error> {
    if file.as_os_str() == "-" {
        support::read_text(stdin()).map_err(Error::Input)
    } else {
        support::read_text_file(file).map_err(Error::file(file))
    }
}

/// Returns whether a document starts as XML does.
pub(super) fn is_xml(document: &str) -> bool {
    document.trim_start().starts_with('<')
}

/// Parses the JSON of the AWS CLI, or the bare list of AWS's console. The server validates the values.
fn parse_json(text: &str) -> Result<Vec<CorsRule>, Error> {
    let config = import::parse(text, &[("CORSRules", List(RULE))])?;
    if config["CORSRules"].is_null() {
        let message = "the input has no `CORSRules`; to remove all, use `cors remove`";
        return Err(Error::Usage(message.to_owned()));
    }
    let parse_rule = |(index, rule): (usize, &Value)| -> Result<CorsRule, Error> {
        let texts = |name: &str| -> Vec<String> {
            let texts = array_items(&rule[name]).filter_map(Value::as_str);
            texts.map(str::to_owned).collect()
        };
        let max_age = rule["MaxAgeSeconds"]
            .as_u64()
            .map(u32::try_from)
            .transpose();
        Ok(CorsRule {
            id: rule["ID"].as_str().map(str::to_owned),
            allowed_origins: texts("AllowedOrigins"),
            allowed_methods: texts("AllowedMethods"),
            allowed_headers: texts("AllowedHeaders"),
            expose_headers: texts("ExposeHeaders"),
            max_age_seconds: max_age.map_err(|_| {
                Error::Usage(format!("`CORSRules[{index}].MaxAgeSeconds` is too large"))
            })?,
        })
    };
    array_items(&config["CORSRules"])
        .enumerate()
        .map(parse_rule)
        .collect()
}

/// Returns the JSON form that `mc` prints.
fn to_record(rules: &[CorsRule]) -> Value {
    let list = |values: &[String]| (!values.is_empty()).then(|| json!(values));
    let rules = rules.iter().map(|rule| {
        json!({
            "AllowedHeader": list(&rule.allowed_headers),
            "AllowedMethod": rule.allowed_methods,
            "AllowedOrigin": rule.allowed_origins,
            "ExposeHeader": list(&rule.expose_headers),
            "ID": rule.id.as_deref().unwrap_or_default(),
            "MaxAgeSeconds": rule.max_age_seconds.unwrap_or(0),
        })
    });
    json!({ "cors": {
        "XMLNS": "http://s3.amazonaws.com/doc/2006-03-01/",
        "XMLName": { "Space": "", "Local": "CORSConfiguration" },
        "CORSRules": rules.collect::<Vec<_>>(),
    } })
}
