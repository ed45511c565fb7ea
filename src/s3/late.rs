//! Answers that take longer than clients wait for a first byte: they begin before it is known how they end
//! (S3 API Reference, `CopyObject`, "Response and special errors").

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::ready;
use futures_util::stream::{self, StreamExt};
use http::StatusCode;
use s3wire::{Document, S3Error};
use tokio::time::timeout;
use tracing::Instrument;

use crate::answer::{Answer, BodyError};

/// Below the 30 and 60 seconds that SDKs and proxies wait. Until then an answer has its true status, and all its headers.
const BEGIN_AFTER: Duration = Duration::from_secs(20);
const SPACE_EVERY: Duration = Duration::from_secs(5);

/// The answer of work that ends in an XML document; or its begin, spaces while the work goes on, and the rest.
///
/// A failure cuts the connection then. S3 sends an error's document, which some clients take for success: and a move deletes its source.
pub(crate) async fn in_time(
    work: impl Future<Output = Result<Answer, S3Error>> + Send + 'static,
) -> Result<Answer, S3Error> {
    let mut work = Box::pin(work.in_current_span());
    if let Ok(done) = timeout(BEGIN_AFTER, &mut work).await {
        return done;
    }
    let rest = stream::unfold(Some(work), async |work| {
        let mut work = work?;
        Some(match timeout(SPACE_EVERY, &mut work).await {
            Ok(done) => (work.span().in_scope(|| end_of(done)), None),
            Err(_) => (Ok(Bytes::from_static(b" ")), Some(work)),
        })
    });
    let begin = stream::once(ready(Ok(Bytes::from(Document::DECLARATION))));
    let answer = Answer::xml(StatusCode::OK, String::new());
    Ok(answer.with_open_end(begin.chain(rest).boxed()))
}

fn end_of(done: Result<Answer, S3Error>) -> Result<Bytes, BodyError> {
    let done = done.inspect_err(|error| tracing::error!(%error, "an answer breaks off"));
    let document = done?.into_document();
    let rest = document.strip_prefix(Document::DECLARATION.as_bytes());
    Ok(document.slice_ref(rest.unwrap_or(&document)))
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use s3wire::ErrorCode;

    use super::*;

    /// The status, and the body unless it breaks off.
    async fn after(seconds: u64, fails: bool) -> Result<Option<String>, ErrorCode> {
        let work = async move {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            match fails {
                true => Err(ErrorCode::PreconditionFailed.into()),
                false => Ok(Answer::xml(StatusCode::OK, Document::bare("A").finish())),
            }
        };
        let answer = in_time(work).await.map_err(|error| error.code)?;
        let body = answer.finish().into_body().collect().await.ok();
        Ok(body.map(|body| String::from_utf8(body.to_bytes().into()).unwrap()))
    }

    #[tokio::test(start_paused = true)]
    async fn what_fails_late_never_looks_whole() {
        assert_eq!(after(19, true).await, Err(ErrorCode::PreconditionFailed));
        assert_eq!(after(21, true).await, Ok(None));
    }

    #[tokio::test(start_paused = true)]
    async fn spaces_come_between_declaration_and_document() {
        for (seconds, spaces) in [(19, ""), (21, ""), (36, "   ")] {
            let document = format!("{}{spaces}<A></A>", Document::DECLARATION);
            assert_eq!(after(seconds, false).await, Ok(Some(document)));
        }
    }
}
