/** Export of text and files through the clipboard and the browser's downloads. */
import { Check, Copy, type LucideIcon } from "lucide-preact";
import { useState } from "preact/hooks";
import { Button, IconButton } from "./button";

const COPIED_INDICATOR_MS = 1500;
const BLOB_URL_TTL_MS = 60_000;

export async function copyText(text: string): Promise<void> {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  // Pages served over plain HTTP have no Clipboard API.
  const onCopy = (event: ClipboardEvent) => {
    event.clipboardData?.setData("text/plain", text);
    event.preventDefault();
  };
  document.addEventListener("copy", onCopy);
  document.execCommand("copy");
  document.removeEventListener("copy", onCopy);
}

interface CopyButtonProps {
  text: string;
  label?: string;
  showLabel?: boolean;
  icon?: LucideIcon;
}

export function CopyButton({ text, label = "Copy", showLabel, icon = Copy }: CopyButtonProps) {
  const [copied, setCopied] = useState(false);
  const copy = async () => {
    await copyText(text);
    setCopied(true);
    setTimeout(() => setCopied(false), COPIED_INDICATOR_MS);
  };
  const shared = { icon: copied ? Check : icon, onClick: copy };
  return showLabel ? (
    <Button variant="ghost" {...shared}>
      {label}
    </Button>
  ) : (
    <IconButton label={label} {...shared} />
  );
}

export function CodeBlock({ text, label }: { text: string; label?: string }) {
  return (
    <div class="code-block" role="group" aria-label={label}>
      <pre tabIndex={0}>{text}</pre>
      <CopyButton text={text} />
    </div>
  );
}

export function startDownload(url: string, name = ""): void {
  Object.assign(document.createElement("a"), { href: url, download: name }).click();
}

export function saveFile(name: string, content: Blob | string): void {
  const url = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  startDownload(url, name);
  setTimeout(() => URL.revokeObjectURL(url), BLOB_URL_TTL_MS);
}
