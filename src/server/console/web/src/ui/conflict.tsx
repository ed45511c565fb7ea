/** What forms need when someone else changes their record: a stable draft, and the conflict. */
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { type ConflictError, isSame, type Stored } from "../api/change";
import { useUnsaved } from "../unsaved";
import { Diff } from "./diff";
import { Notice } from "./feedback";

/** Shows how a record differs from the state that the user has seen. */
export function ConflictNotice({
  conflict: { message, before, after, isReplaced },
  children,
}: {
  conflict: ConflictError;
  children?: ComponentChildren;
}) {
  return (
    <div class="stack" role="alert">
      <Notice tone="warning" title={message}>
        {isReplaced && "It may have been overwritten, or deleted and created again. "}
        Your change was not applied.
        {before !== after && " Lines with − were shown to you, and lines with + are current."}
      </Notice>
      {before !== after && <Diff before={before} after={after} />}
      {children}
    </div>
  );
}

/**
 * Holds the input of a form. Without edits, it follows `stored`, which must keep its identity
 * between loads. From the first edit on, `shown` remains the state that the user has started from.
 * Leaving the view then needs a confirmation.
 */
export function useDraft<T>(stored: Stored<T>) {
  const unedited = { source: stored, shown: stored, draft: stored.value };
  const [state, setState] = useState(unedited);
  const resolve = (it: typeof state) =>
    it.source !== stored && isSame(it.draft, it.shown.value) ? unedited : it;
  const { shown, draft } = resolve(state);
  const update = (change: (draft: T) => T) =>
    setState((old) => ({ ...resolve(old), source: stored, draft: change(resolve(old).draft) }));
  const isEdited = !isSame(draft, shown.value);
  useUnsaved(isEdited);
  return {
    shown,
    draft,
    isEdited,
    setDraft: (value: T) => update(() => value),
    /** Returns the props of the control for one field. */
    bind: <Name extends keyof T>(name: Name) => ({
      value: draft[name],
      onChange: (value: T[Name]) => update((old) => ({ ...old, [name]: value })),
    }),
    /** Makes the submitted draft the starting point, until the next load. */
    markSaved: () =>
      setState((old) => ({ source: stored, shown: { ...shown, value: draft }, draft: old.draft })),
  };
}
