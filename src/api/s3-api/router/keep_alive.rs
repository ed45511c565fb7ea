//! Keep-alive responses for operations that outlast a client's read timeout. The response starts
//! before the result is known (S3 API Reference, `CopyObject`, "Response and special errors").

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::ready;
use futures_util::stream::{self, StreamExt};
use s3_types::{Document, S3Error};
use tokio::time::timeout;
use tracing::Instrument;

use crate::early_response::EarlyResponse;
use crate::response::{BodyError, S3Response};

/// Shorter than the 30 and 60 second timeouts of SDKs and proxies. An operation that finishes
/// sooner gets its real status and all its headers.
const KEEP_ALIVE_DELAY: Duration = Duration::from_secs(20);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Runs an operation that returns XML. If it is slow, sends status 200 and the XML declaration,
/// then spaces until it finishes, then the document.
///
/// A failure after that point aborts the connection. S3 sends an error document instead, but some
/// clients treat that as success, and a move would then delete its source.
pub(crate) async fn with_keep_alive<F>(
    work: impl FnOnce(EarlyResponse) -> F,
) -> Result<S3Response, S3Error>
where
    F: Future<Output = Result<S3Response, S3Error>> + Send + 'static,
{
    let early = EarlyResponse::default();
    let mut work = Box::pin(work(early.clone()).in_current_span());
    if let Ok(result) = timeout(KEEP_ALIVE_DELAY, &mut work).await {
        return result;
    }
    let Some(response) = early.start() else {
        return work.await;
    };
    let rest = stream::unfold(Some(work), async |work| {
        let mut work = work?;
        Some(match timeout(KEEP_ALIVE_INTERVAL, &mut work).await {
            Ok(result) => (work.span().in_scope(|| final_chunk(result)), None),
            Err(_) => (Ok(Bytes::from_static(b" ")), Some(work)),
        })
    });
    let declaration = stream::once(ready(Ok(Bytes::from(Document::DECLARATION))));
    let response = response.with_unsized_stream(declaration.chain(rest).boxed());
    Ok(response.with_outcome_in_body())
}

fn final_chunk(result: Result<S3Response, S3Error>) -> Result<Bytes, BodyError> {
    let result = result.inspect_err(|error| tracing::warn!(%error, "operation failed after its response started; aborting response"));
    let document = result?.into_document();
    let rest = document.strip_prefix(Document::DECLARATION.as_bytes());
    Ok(document.slice_ref(rest.unwrap_or(&document)))
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use http_body_util::BodyExt;
    use s3_types::ErrorCode;

    use super::*;

    /// Returns the error code, or the body of a 200 response, which is `None` if it was aborted.
    async fn run_for(seconds: u64, fails: bool) -> Result<Option<String>, ErrorCode> {
        let work = async move {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            if fails {
                Err(ErrorCode::PreconditionFailed.into())
            } else {
                Ok(S3Response::xml(
                    StatusCode::OK,
                    Document::without_namespace("A").finish(),
                ))
            }
        };
        let response = with_keep_alive(|_| work)
            .await
            .map_err(|error| error.code)?;
        let body = response.finish().into_body().collect().await.ok();
        Ok(body.map(|body| String::from_utf8(body.to_bytes().into()).unwrap()))
    }

    #[tokio::test(start_paused = true)]
    async fn late_failure_aborts_body() {
        assert_eq!(run_for(19, true).await, Err(ErrorCode::PreconditionFailed));
        assert_eq!(run_for(21, true).await, Ok(None));
    }

    #[tokio::test(start_paused = true)]
    async fn version_id_is_announced_only_before_the_commit_begins() {
        let offered = crate::reserved_version::generate("deployment").unwrap();
        for (commit_at, expected) in [(19, "ordinary".to_owned()), (21, offered.to_string())] {
            let work = |early: EarlyResponse| async move {
                early.offer_version(offered);
                tokio::time::sleep(Duration::from_secs(commit_at)).await;
                let id = early.begin_commit();
                let id = id.map_or("ordinary".to_owned(), |id| id.to_string());
                tokio::time::sleep(Duration::from_secs(10)).await;
                Ok(S3Response::xml(StatusCode::OK, id.clone())
                    .with_header_str("x-amz-version-id", &id))
            };
            let response = with_keep_alive(work).await.unwrap().finish();
            assert_eq!(response.headers()["x-amz-version-id"], expected);
            let body = response.into_body().collect().await.unwrap().to_bytes();
            assert!(body.ends_with(expected.as_bytes()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn spaces_come_between_declaration_and_document() {
        for (seconds, spaces) in [(19, ""), (21, ""), (36, "   ")] {
            let document = format!("{}{spaces}<A></A>", Document::DECLARATION);
            assert_eq!(run_for(seconds, false).await, Ok(Some(document)));
        }
    }
}
