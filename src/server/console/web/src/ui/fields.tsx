/** Labelled, controlled form fields. */
import { Plus, Search, X } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useId } from "preact/hooks";
import type { Pair } from "../api/objects";
import { Button, IconButton } from "./button";

interface FieldProps<T = string> {
  label: string;
  value: T;
  onChange?: (value: T) => void;
  hint?: ComponentChildren;
  required?: boolean;
  disabled?: boolean;
}

interface TextProps extends FieldProps {
  name?: string;
  placeholder?: string;
  readOnly?: boolean;
  autoFocus?: boolean;
  autoComplete?: string;
  minLength?: number;
  maxLength?: number;
}

interface InputProps extends TextProps {
  /** What is wrong with the value. It replaces the hint, and prevents the submission. */
  problem?: string;
  type?: string;
  pattern?: string;
  list?: string;
  min?: number | string;
  max?: number | string;
  step?: number | string;
}

/** Connects a label and a hint to the control that `children` renders. */
function Field({
  label,
  hint,
  children,
}: {
  label: string;
  hint?: ComponentChildren;
  children: (attributes: { id: string; "aria-describedby"?: string }) => ComponentChildren;
}) {
  const id = useId();
  const hintId = hint ? `${id}-hint` : undefined;
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {children({ id, "aria-describedby": hintId })}
      {hint && (
        <div id={hintId} class="small muted">
          {hint}
        </div>
      )}
    </div>
  );
}

export function TextField({ label, hint, problem, onChange, type = "text", ...rest }: InputProps) {
  return (
    <Field label={label} hint={problem ?? hint}>
      {(ids) => (
        <input
          ref={(input) => input?.setCustomValidity(problem ?? "")}
          aria-invalid={problem ? true : undefined}
          type={type as "text"}
          autoComplete="off"
          autoCapitalize="off"
          spellcheck={false}
          onInput={(event) => onChange?.(event.currentTarget.value)}
          {...ids}
          {...rest}
        />
      )}
    </Field>
  );
}

export function TextArea({ label, hint, onChange, ...rest }: TextProps & { rows?: number }) {
  return (
    <Field label={label} hint={hint}>
      {(ids) => (
        <textarea
          rows={6}
          spellcheck={false}
          onInput={(event) => onChange?.(event.currentTarget.value)}
          {...ids}
          {...rest}
        />
      )}
    </Field>
  );
}

export function Select<T extends string>({
  label,
  hint,
  onChange,
  options,
  ...rest
}: Omit<FieldProps<T>, "onChange"> & {
  onChange: (value: NoInfer<T>) => void;
  options: readonly { value: string; label: string }[];
}) {
  return (
    <Field label={label} hint={hint}>
      {(ids) => (
        <select onChange={(event) => onChange(event.currentTarget.value as T)} {...ids} {...rest}>
          {options.map(({ value, label }) => (
            <option key={value} value={value}>
              {label}
            </option>
          ))}
        </select>
      )}
    </Field>
  );
}

export function Checkbox({
  label,
  hint,
  onChange,
  ...rest
}: Omit<FieldProps<boolean>, "value"> & { checked: boolean }) {
  const hintId = useId();
  return (
    <div class="checkbox">
      <label>
        <input
          type="checkbox"
          aria-describedby={hint ? hintId : undefined}
          onChange={(event) => onChange?.(event.currentTarget.checked)}
          {...rest}
        />
        {label}
      </label>
      {hint && (
        <div id={hintId} class="small muted">
          {hint}
        </div>
      )}
    </div>
  );
}

export function SearchField({ label, value, onChange }: FieldProps) {
  return (
    <div class="search-field">
      <Search />
      <input
        type="search"
        aria-label={label}
        placeholder={label}
        value={value}
        spellcheck={false}
        onInput={(event) => onChange?.(event.currentTarget.value)}
      />
    </div>
  );
}

/** Edits a list of keys and values, such as tags. */
export function PairsEditor({
  noun,
  pairs,
  onChange,
}: {
  noun: string;
  pairs: Pair[];
  onChange: (pairs: Pair[]) => void;
}) {
  return (
    <div class="pairs">
      {pairs.map((pair, index) => (
        <div class="pair" key={index}>
          <input
            aria-label={`Key of ${noun} ${index + 1}`}
            placeholder="Key"
            required
            value={pair.key}
            onInput={(event) =>
              onChange(pairs.with(index, { ...pair, key: event.currentTarget.value }))
            }
          />
          <input
            aria-label={`Value of ${noun} ${index + 1}`}
            placeholder="Value"
            value={pair.value}
            onInput={(event) =>
              onChange(pairs.with(index, { ...pair, value: event.currentTarget.value }))
            }
          />
          <IconButton
            icon={X}
            label={`Remove ${noun} ${index + 1}`}
            onClick={() => onChange(pairs.toSpliced(index, 1))}
          />
        </div>
      ))}
      <div>
        <Button icon={Plus} onClick={() => onChange([...pairs, { key: "", value: "" }])}>
          Add {noun}
        </Button>
      </div>
    </div>
  );
}
