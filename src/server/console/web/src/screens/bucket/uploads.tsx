import { CircleCheck, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { expectDocument, s3 } from "../../api/client";
import { childText, children } from "../../api/xml";
import { visible } from "../../format";
import { may, session } from "../../session";
import { Async, Button, Empty, IconButton, Table, Time, confirmAction, useQuery } from "../../ui";
import { Intro } from "../common/layout";

interface Upload {
  key: string;
  uploadId: string;
  started: string;
}

async function listUploads(bucket: string, after: Upload | undefined, signal: AbortSignal) {
  const query = {
    uploads: "",
    "encoding-type": "url",
    "key-marker": after?.key,
    "upload-id-marker": after?.uploadId,
  };
  const xml = expectDocument(
    await s3("GET", { bucket, query, signal, action: "s3:ListBucketMultipartUploads" }),
    "ListMultipartUploadsResult",
  );
  const uploads = children(xml, "Upload").map((upload) => ({
    key: decodeURIComponent(childText(upload, "Key").replaceAll("+", " ")),
    uploadId: childText(upload, "UploadId"),
    started: childText(upload, "Initiated"),
  }));
  return { uploads, isTruncated: childText(xml, "IsTruncated") === "true" };
}

export function Uploads({ bucket }: { bucket: string }) {
  const [after, setAfter] = useState<Upload | undefined>(undefined);
  const query = useQuery((signal) => listUploads(bucket, after, signal), [bucket, after]);
  // Hints apply to one folder, but the uploads can be in any.
  const mayAbort =
    may("s3:AbortMultipartUpload", { bucket }) ||
    session.value?.locations.some((it) => it.bucket === bucket && it.prefix && it.write);
  const abort = ({ key, uploadId }: Upload) =>
    confirmAction({
      title: "Abort this upload?",
      message: `The uploaded parts of ${visible(key)} are deleted. A client that is still uploading fails.`,
      submitLabel: "Abort upload",
      success: "Upload aborted",
      onSubmit: () =>
        s3("DELETE", { bucket, key, query: { uploadId }, action: "s3:AbortMultipartUpload" }),
    });
  return (
    <>
      <Intro text="Multipart uploads take space until they are completed or aborted, or until they expire.">
        {after && <Button onClick={() => setAfter(undefined)}>First uploads</Button>}
        {query.data?.isTruncated && (
          <Button onClick={() => setAfter(query.data?.uploads.at(-1))}>Next uploads</Button>
        )}
      </Intro>
      <Async query={query}>
        {({ uploads }) => (
          <Table
            label="Incomplete uploads"
            rows={uploads}
            rowKey={(upload) => upload.uploadId}
            empty={<Empty icon={CircleCheck} title="No incomplete uploads" />}
            columns={[
              { header: "Key", cell: (upload) => visible(upload.key) },
              {
                header: "Started",
                cell: (upload) => <Time value={upload.started} />,
                sort: (upload) => upload.started,
              },
              {
                header: "",
                cell: (upload) => (
                  <IconButton
                    icon={Trash2}
                    hidden={!mayAbort}
                    label={`Abort ${visible(upload.key)}`}
                    onClick={() => abort(upload)}
                  />
                ),
              },
            ]}
          />
        )}
      </Async>
    </>
  );
}
