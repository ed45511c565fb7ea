/** Previews of untrusted objects. Markup is shown as text and never rendered. */
import { Maximize2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { request } from "../../api/client";
import { downloadUrl, type ObjectHead, type ObjectRef } from "../../api/objects";
import { formatBytes } from "../../format";
import { Async, Dialog, Empty, IconButton, openDialog, useQuery } from "../../ui";
import { fileType } from "./file-types";
import { displayName } from "./paths";

const MAX_TEXT_BYTES = 128 * 2 ** 10;
/** Images and PDFs are loaded whole, unlike audio and video. */
const MAX_DOCUMENT_BYTES = 64 * 2 ** 20;
const MAX_CSV_ROWS = 200;
const MAX_CSV_COLUMNS = 50;

interface PreviewProps {
  object: ObjectRef;
  head: ObjectHead;
}

export function Preview(props: PreviewProps) {
  const enlarge = () =>
    openDialog(
      <Dialog title={displayName(props.object.key)} wide>
        <div class="preview">
          <Content {...props} />
        </div>
      </Dialog>,
    );
  return (
    <div class="preview">
      <Content {...props} />
      <IconButton icon={Maximize2} label="Enlarge preview" variant={undefined} onClick={enlarge} />
    </div>
  );
}

function NoPreview() {
  return <Empty title="No preview">Download the object to open it.</Empty>;
}

function Content({ object, head }: PreviewProps) {
  const [failed, setFailed] = useState(false);
  const { kind } = fileType(object.key, head.headers["content-type"]);
  const label = `Preview of ${displayName(object.key)}`;
  // The ETag makes the browser load the media again after an overwrite or restore.
  const src = `${downloadUrl(object, { inline: true })}&etag=${encodeURIComponent(head.etag)}`;
  const media = { src, onError: () => setFailed(true) };
  if (head.size === 0) return <Empty title="This object is empty" />;
  if (failed || kind === "archive") return <NoPreview />;
  if (kind === "audio") return <audio controls preload="metadata" aria-label={label} {...media} />;
  if (kind === "video") return <video controls preload="metadata" aria-label={label} {...media} />;
  if (kind !== "image" && kind !== "pdf")
    return <TextPreview object={object} head={head} csv={kind === "csv"} />;
  if (head.size > MAX_DOCUMENT_BYTES) return <NoPreview />;
  if (kind === "image") return <img alt={label} {...media} />;
  // The response's CSP sandboxes the frame. The `sandbox` attribute would block the PDF viewer.
  return navigator.pdfViewerEnabled ? <iframe title={label} src={src} /> : <NoPreview />;
}

interface TextStart {
  text: string;
  complete: boolean;
}

/** Decompresses gzip data up to the size of a preview, or up to where it is cut off or invalid. */
async function decompressStart(data: Blob): Promise<TextStart> {
  const reader = data.stream().pipeThrough(new DecompressionStream("gzip")).getReader();
  const decoder = new TextDecoder();
  let text = "";
  try {
    while (text.length <= MAX_TEXT_BYTES) {
      const { done, value } = await reader.read();
      if (done) return { text, complete: true };
      text += decoder.decode(value, { stream: true });
    }
    await reader.cancel();
  } catch {
    // Some clients label plain text as gzip.
    text ||= await data.text();
  }
  return { text: text.slice(0, MAX_TEXT_BYTES), complete: false };
}

function TextPreview({ object, head, csv }: PreviewProps & { csv: boolean }) {
  const query = useQuery(async (signal) => {
    const headers = { Range: `bytes=0-${MAX_TEXT_BYTES - 1}` };
    const response = await request("GET", downloadUrl(object), { headers, signal });
    if (head.headers["content-encoding"] === "gzip") return decompressStart(await response.blob());
    return { text: await response.text(), complete: head.size <= MAX_TEXT_BYTES };
  }, []);
  const render = ({ text, complete }: TextStart) => {
    if (!text || text.includes("\0")) return <NoPreview />;
    const rows = csv ? parseCsv(text) : [];
    const clipped =
      !complete || rows.length > MAX_CSV_ROWS || rows.some((row) => row.length > MAX_CSV_COLUMNS);
    return (
      <>
        <div class="preview-text" tabIndex={0}>
          {csv ? <CsvTable rows={rows} /> : <pre>{text}</pre>}
        </div>
        {clipped && (
          <div class="table-footer">Showing the beginning of {formatBytes(head.size)}</div>
        )}
      </>
    );
  };
  return <Async query={query}>{render}</Async>;
}

/** Splits CSV (RFC 4180) into rows. Malformed quotes are kept as text. */
function parseCsv(text: string): string[][] {
  const rows: string[][] = [[]];
  const fields = text.trimEnd().matchAll(/(?:"((?:[^"]|"")*)"|([^,\r\n]*))(,|\r\n?|\n|$)/gy);
  for (const [, quoted, plain = "", separator] of fields) {
    rows.at(-1)?.push(quoted?.replaceAll('""', '"') ?? plain);
    if (!separator) break;
    if (separator !== ",") rows.push([]);
  }
  return rows;
}

function CsvTable({ rows }: { rows: string[][] }) {
  const [header, ...body] = rows.slice(0, MAX_CSV_ROWS).map((row) => row.slice(0, MAX_CSV_COLUMNS));
  return (
    <table class="table" aria-label="Preview">
      <thead>
        <tr>
          {header?.map((cell) => (
            <th>{cell}</th>
          ))}
        </tr>
      </thead>
      <tbody>
        {body.map((row) => (
          <tr>
            {row.map((cell) => (
              <td>{cell}</td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}
