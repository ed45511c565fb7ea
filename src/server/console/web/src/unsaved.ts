/** Tracks input that leaving the view, reloading or the end of the session would discard. */
import { useLayoutEffect } from "preact/hooks";

const forms = new Set<{ isSaving: boolean }>();

/** Protects the input of a component while `isEdited`. `useDraft` and `Form` call this. */
export function useUnsaved(isEdited: boolean, isSaving = false): void {
  useLayoutEffect(() => {
    if (!isEdited) return;
    const form = { isSaving };
    forms.add(form);
    return () => void forms.delete(form);
  }, [isEdited, isSaving]);
}

export function hasUnsavedInput(): boolean {
  return forms.size > 0;
}

/** Like `hasUnsavedInput`, but ignores a form that is being saved, which may open its result. */
export function hasUnsubmittedInput(): boolean {
  return [...forms].some(({ isSaving }) => !isSaving);
}

addEventListener("beforeunload", (event) => {
  if (hasUnsavedInput()) event.preventDefault();
});
