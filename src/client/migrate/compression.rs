//! Estimates how much the objects that MinIO has compressed will grow.

use std::collections::BTreeSet;
use std::sync::Arc;

use admin_types::routes::GetSettings;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderValue, Method};
use s3_client::{ApiRequest, Error, ListedVersion, ServerKind, VersionLister, child_text};
use s3_types::Element;
use types::format_size;

use crate::context::Context;
use crate::report::FindingKind;

/// How many versions are measured, with one request each.
const SAMPLES_MAX: usize = 1000;

/// A version, and the offset of its first byte if all versions were concatenated.
struct Sample {
    bucket: String,
    version: ListedVersion,
    offset: u64,
}

impl Sample {
    /// Returns how many bytes it stands for, if every `stride`th byte is sampled.
    fn weight(&self, stride: u64) -> u64 {
        let end = self.offset + self.version.size;
        (end.div_ceil(stride) - self.offset.div_ceil(stride)) * stride
    }
}

/// Warns if the source is a MinIO that has compression on, with the growth if it can be measured.
pub(crate) async fn report_growth(context: &Context, buckets: &BTreeSet<String>) {
    if context.source_kind != ServerKind::Minio {
        return;
    }
    let key = "compression".to_owned();
    let settings = context.source.call(GetSettings { key });
    if !is_enabled(&settings.await.unwrap_or_default()) {
        return;
    }
    let growth = match measure(context, buckets).await {
        Ok((full, stored)) if stored < full => format!(
            "Compressed objects will grow by about {}, from {} to {}, plus parity",
            format_size(full - stored),
            format_size(stored),
            format_size(full)
        ),
        _ => "Compressed objects will take their full size".to_owned(),
    };
    let message = format!("is on at the source, but the target does not compress. {growth}");
    let reporter = &context.reporter;
    reporter.report(FindingKind::Warning, "compression", message);
}

/// Reads the output of `config get`, where comments with the variables precede the stored values.
fn is_enabled(settings: &str) -> bool {
    let mut pairs = settings
        .split_whitespace()
        .filter_map(|it| it.split_once('='));
    let names = ["MINIO_COMPRESSION_ENABLE", "MINIO_COMPRESS", "enable"];
    let value = pairs.find(|(name, _)| names.contains(name));
    // MinIO omits `enable=on`.
    value.map_or(!settings.is_empty(), |(_, value)| {
        !["off", "false", "0"].contains(&value.to_ascii_lowercase().as_str())
    })
}

/// Estimates the full and the stored size of the compressed versions, from a sample by size.
async fn measure(context: &Context, buckets: &BTreeSet<String>) -> Result<(u64, u64), Error> {
    let (mut samples, mut offset, mut stride) = (Vec::new(), 0, 1);
    for bucket in buckets {
        let mut lister = VersionLister::new(Arc::clone(&context.source), bucket, "");
        while let Some(version) = lister.next().await? {
            let sample = Sample {
                bucket: bucket.clone(),
                version,
                offset,
            };
            offset += sample.version.size;
            if sample.weight(stride) > 0 {
                samples.push(sample);
            }
            while samples.len() > SAMPLES_MAX {
                stride *= 2;
                samples.retain(|sample| sample.weight(stride) > 0);
            }
        }
    }
    let measure = |sample: Sample| async move {
        let (size, weight) = (sample.version.size, sample.weight(stride));
        let stored = fetch_stored_size(context, &sample).await?;
        Ok::<_, Error>(match stored.filter(|stored| (1..size).contains(stored)) {
            Some(stored) => (weight, (weight as f64 * stored as f64 / size as f64) as u64),
            None => (0, 0),
        })
    };
    let sizes = stream::iter(samples).map(measure);
    let sizes = sizes.buffer_unordered(context.options.workers.get());
    let sizes: Vec<(u64, u64)> = sizes.try_collect().await?;
    let full = sizes.iter().map(|(full, _)| full).sum();
    Ok((full, sizes.iter().map(|(_, stored)| stored).sum()))
}

/// Returns the stored size of a version, which MinIO reports as the sizes of its parts. `None` if
/// it does not, as for SSE-C or in releases before 2024.
async fn fetch_stored_size(context: &Context, sample: &Sample) -> Result<Option<u64>, Error> {
    let request = ApiRequest::new(Method::GET, &sample.bucket, &sample.version.key)
        .query("attributes", "")
        .query("versionId", &sample.version.id)
        .header(
            "x-amz-object-attributes",
            HeaderValue::from_static("ObjectParts"),
        )
        .header("x-amz-max-parts", HeaderValue::from_static("10000"))
        // An older release would send the object.
        .header("range", HeaderValue::from_static("bytes=0-0"));
    let response = match context.source.send(&request).await {
        Err(Error::Api(_)) => return Ok(None),
        response => response?,
    };
    let root = Element::parse(&response.body, "getObjectAttributesResponse", usize::MAX);
    Ok(root.ok().and_then(|root| {
        let parts = root.children.iter().flat_map(|child| &child.children);
        let parts = parts.filter(|part| part.name == "Part");
        parts
            .map(|part| child_text(part, "Size").parse::<u64>().ok())
            .sum()
    }))
}
