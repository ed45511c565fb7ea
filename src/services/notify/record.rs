//! Renders events as S3 event records, with the fields and spelling that MinIO sends.

use std::collections::BTreeMap;

use crypto::{EtagCipher, EtagContext};
use notify_targets::Message;
use parking_lot::RwLock;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use s3_types::Owner;
use serde::Serialize;
use types::{BucketId, Etag, Timestamp};

use crate::decide::namespace_change;
use crate::event::Event;

/// The bytes that are escaped in a record's key. A space becomes `+`.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');
const LIFECYCLE_USER_AGENT: &str = "Internal: [ILM-Expiry]";

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Record<'a> {
    event_version: &'a str,
    event_source: &'a str,
    aws_region: &'a str,
    event_time: &'a str,
    event_name: &'a str,
    user_identity: Identity<'a>,
    request_parameters: Option<RequestParameters<'a>>,
    response_elements: ResponseElements<'a>,
    s3: Entity<'a>,
    source: Source<'a>,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
struct Identity<'a> {
    principal_id: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RequestParameters<'a> {
    principal_id: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    range: &'a str,
    region: &'a str,
    #[serde(rename = "sourceIPAddress")]
    source_ip_address: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct ResponseElements<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    content_length: Option<String>,
    x_amz_id_2: &'a str,
    x_amz_request_id: &'a str,
    x_minio_deployment_id: &'a str,
    x_minio_origin_endpoint: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Entity<'a> {
    s3_schema_version: &'a str,
    configuration_id: &'a str,
    bucket: Bucket<'a>,
    object: Object<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Bucket<'a> {
    name: &'a str,
    owner_identity: Identity<'a>,
    arn: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Object<'a> {
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    size: Option<u64>,
    #[serde(skip_serializing_if = "String::is_empty")]
    e_tag: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    user_metadata: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "str::is_empty")]
    version_id: &'a str,
    sequencer: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Source<'a> {
    host: &'a str,
    port: &'a str,
    user_agent: &'a str,
}

/// Completes events with what is known about this node and deployment.
pub(crate) struct Renderer {
    pub(crate) deployment: String,
    /// This node's URL.
    pub(crate) endpoint: String,
    /// Empty if the deployment has no region.
    pub(crate) region: RwLock<String>,
    pub(crate) etag_cipher: EtagCipher,
}

impl Renderer {
    /// Returns the message for a target. The key in its record is URL-encoded.
    pub(crate) fn message(&self, event: &Event, bucket: BucketId, key: &str) -> Message {
        let pieces = utf8_percent_encode(key, ESCAPED);
        let encoded: String = pieces
            .map(|piece| if piece == "%20" { "+" } else { piece })
            .collect();
        let render = |event: &Event| self.record(event, bucket, key, &encoded).into();
        let record = render(event);
        Message {
            event_name: event.name.clone(),
            key: format!("{}/{key}", event.bucket),
            event_time: event_time(event),
            namespace: namespace_change(event, &record, render),
            record,
        }
    }

    /// Returns the line for listeners. As in MinIO, its key is not encoded.
    pub(crate) fn line(&self, event: &Event, bucket: BucketId, key: &str) -> Vec<u8> {
        let record = self.record(event, bucket, key, key);
        [br#"{"Records":["#, &record[..], b"]}\n"].concat()
    }

    fn record(&self, event: &Event, bucket: BucketId, key: &str, shown_key: &str) -> Vec<u8> {
        let region = self.region.read();
        let principal_id = event.principal.as_str();
        let identity = Identity { principal_id };
        let (host, user_agent) = if event.is_lifecycle {
            (self.address(), LIFECYCLE_USER_AGENT)
        } else {
            (&*event.source_ip, &*event.user_agent)
        };
        let record = Record {
            event_version: "2.0",
            event_source: "minio:s3",
            aws_region: &region,
            event_time: &event_time(event),
            event_name: &event.name,
            user_identity: identity,
            request_parameters: (!event.is_lifecycle).then(|| RequestParameters {
                principal_id,
                range: &event.range,
                region: &region,
                source_ip_address: &event.source_ip,
            }),
            response_elements: ResponseElements {
                content_length: event.content_length.map(|len| len.to_string()),
                x_amz_id_2: if event.is_lifecycle { "" } else { Owner::ID },
                x_amz_request_id: &event.request_id,
                x_minio_deployment_id: &self.deployment,
                x_minio_origin_endpoint: &self.endpoint,
            },
            s3: Entity {
                s3_schema_version: "1.0",
                configuration_id: "Config",
                bucket: Bucket {
                    name: &event.bucket,
                    owner_identity: identity,
                    arn: format!("arn:aws:s3:::{}", event.bucket),
                },
                object: Object {
                    key: shown_key,
                    size: Some(event.size).filter(|size| *size > 0),
                    e_tag: self.client_etag(&event.etag, bucket, key),
                    content_type: event.metadata.get("content-type"),
                    user_metadata: &event.metadata,
                    version_id: &event.version_id,
                    sequencer: hex::encode_upper(&event.sequencer),
                },
            },
            source: Source {
                host,
                port: "",
                user_agent,
            },
        };
        // A record has no map keys or values that JSON cannot represent.
        serde_json::to_vec(&record).unwrap_or_default()
    }

    /// Returns this node's `host:port`.
    pub(crate) fn address(&self) -> &str {
        self.endpoint.rsplit('/').next().unwrap_or_default()
    }

    /// Decrypts the ETag of an SSE-S3 object, whose stored form starts with `~`.
    fn client_etag(&self, stored: &str, bucket: BucketId, key: &str) -> String {
        let encrypted = match stored.strip_prefix('~').and_then(Etag::parse) {
            Some(Etag::Md5(digest)) => Etag::EncryptedMd5(digest),
            Some(Etag::Multipart(digest, parts)) => Etag::EncryptedMultipart(digest, parts),
            _ => return stored.to_owned(),
        };
        let context = EtagContext {
            bucket,
            key,
            part: 0,
        };
        self.etag_cipher.decrypt(context, encrypted).to_string()
    }
}

fn event_time(event: &Event) -> String {
    s3_types::iso8601(Timestamp::from_millis(event.time_ms))
}
