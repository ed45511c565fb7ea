import { ChevronRight, Pencil } from "lucide-preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { FolderRef } from "../../api/objects";
import { navigate, type QueryParameters } from "../../router";
import { IconButton } from "../../ui";
import { HeaderBadges } from "../bucket/badges";
import { displayName, folderHref, pathHref } from "./paths";

interface BreadcrumbsProps {
  folder: FolderRef;
  /** The topmost prefix to show. */
  root?: string;
  /** View parameters that the links keep. */
  query?: QueryParameters;
}

export function Breadcrumbs({ folder, root = "", query }: BreadcrumbsProps) {
  const { bucket, prefix } = folder;
  const ancestors = [
    "",
    ...[...prefix.matchAll(/\//g)].map(({ index }) => prefix.slice(0, index + 1)),
  ]
    .slice(0, -1)
    .filter((ancestor) => ancestor.startsWith(root));
  return (
    <nav class="breadcrumbs" aria-label="Path">
      {ancestors.map((ancestor) => (
        <>
          <a class="truncate" href={folderHref({ ...folder, prefix: ancestor }, query)}>
            {displayName(ancestor) || bucket}
          </a>
          <ChevronRight />
        </>
      ))}
      <h1 class="truncate">{displayName(prefix) || bucket}</h1>
    </nav>
  );
}

/** Breadcrumbs that can turn into a text field, for typing or copying a path. */
export function PathBar({ folder, query }: BreadcrumbsProps) {
  const [editing, setEditing] = useState(false);
  const input = useRef<HTMLInputElement>(null);
  const bar = useRef<HTMLDivElement>(null);
  const returnsFocus = useRef(false);
  useLayoutEffect(() => {
    if (returnsFocus.current) bar.current?.querySelector("button")?.focus();
    returnsFocus.current = false;
    input.current?.focus();
    input.current?.select();
  }, [editing]);

  const onKeyDown = (event: KeyboardEvent) => {
    if (event.key !== "Enter" && event.key !== "Escape") return;
    // Enter would also press the button that gets the focus.
    event.preventDefault();
    if (event.key === "Enter") navigate(pathHref(input.current?.value ?? ""));
    returnsFocus.current = true;
    setEditing(false);
  };
  return (
    <div ref={bar} class="path-bar">
      {editing ? (
        <input
          ref={input}
          aria-label="Bucket and path"
          defaultValue={`${folder.bucket}/${folder.prefix}`}
          spellcheck={false}
          onKeyDown={onKeyDown}
          onBlur={() => setEditing(false)}
        />
      ) : (
        <>
          <Breadcrumbs folder={folder} query={query} />
          <IconButton icon={Pencil} label="Edit path" onClick={() => setEditing(true)} />
          <HeaderBadges bucket={folder.bucket} />
        </>
      )}
    </div>
  );
}
