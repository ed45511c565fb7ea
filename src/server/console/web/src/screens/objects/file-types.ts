import {
  File,
  FileArchive,
  FileImage,
  FileMusic,
  FilePlay,
  FileSpreadsheet,
  FileText,
} from "lucide-preact";

/** HTML and SVG count as text: the console never renders markup from an object. */
const FILE_TYPES = [
  {
    kind: "image",
    icon: FileImage,
    name: /\.(avif|bmp|gif|jpe?g|png|webp)$/i,
    type: /^image\/(avif|bmp|gif|jpeg|png|webp)/,
  },
  { kind: "audio", icon: FileMusic, name: /\.(flac|m4a|mp3|ogg|wav)$/i, type: /^audio\// },
  {
    kind: "video",
    icon: FilePlay,
    name: /\.(mov|mp4|webm)$/i,
    type: /^video\/(mp4|ogg|quicktime|webm)/,
  },
  { kind: "pdf", icon: FileText, name: /\.pdf$/i, type: /^application\/pdf/ },
  { kind: "csv", icon: FileSpreadsheet, name: /\.csv$/i, type: /^text\/csv/ },
  {
    kind: "archive",
    icon: FileArchive,
    name: /\.(7z|bz2|t?gz|tar|xz|zip|zst)$/i,
    type: /^application\/g?zip/,
  },
  {
    kind: "text",
    icon: FileText,
    name: /\.(html?|json|log|md|svg|toml|txt|xml|ya?ml)$/i,
    type: /^text\/|[/+](json|xml)/,
  },
] as const;

/** Classifies an object by its content type, or else by its extension. */
export function fileType(key: string, contentType = "") {
  return (
    FILE_TYPES.find(({ type }) => type.test(contentType)) ??
    FILE_TYPES.find(({ name }) => name.test(key)) ??
    ({ kind: "unknown", icon: File } as const)
  );
}
