import { useId, useState } from "preact/hooks";
import { listBuckets } from "../../api/objects";
import { containsText, visible } from "../../format";
import { Checkbox, SearchField, TextArea, TextField, useQuery } from "../../ui";
import "./common.css";

/** A checklist with more options than this gets a search field. */
const UNFILTERED_OPTIONS_MAX = 8;
const VISIBLE_OPTIONS_MAX = 200;

interface FieldProps<T> {
  label: string;
  value: T;
  onChange: (value: T) => void;
}

/** Holds the text fields of a form. `bind(name)` returns the props for one of them. */
export function useFields<Name extends string>(initial: Record<Name, string>) {
  const [values, setValues] = useState(initial);
  const bind = (name: Name): Omit<FieldProps<string>, "label"> => ({
    value: values[name],
    onChange: (value: string) => setValues((old) => ({ ...old, [name]: value })),
  });
  return [values, bind] as const;
}

/** Adds `item` to a list, or removes it if it is present. */
export function toggle<T>(items: T[], item: T): T[] {
  return items.includes(item) ? items.filter((other) => other !== item) : [...items, item];
}

/** Selects any number of names. */
export function Checklist({
  label,
  options,
  value,
  onChange,
}: FieldProps<string[]> & { options: string[] }) {
  const [search, setSearch] = useState("");
  const matches = options.filter((name) => containsText(name, search));
  return (
    <fieldset class="checklist">
      <legend>{label}</legend>
      {options.length > UNFILTERED_OPTIONS_MAX && (
        <SearchField label={`Search ${label.toLowerCase()}`} value={search} onChange={setSearch} />
      )}
      <div class="checklist-options">
        {matches.slice(0, VISIBLE_OPTIONS_MAX).map((name) => (
          <Checkbox
            key={name}
            label={visible(name)}
            checked={value.includes(name)}
            onChange={() => onChange(toggle(value, name))}
          />
        ))}
        {matches.length === 0 && <span class="muted">None found</span>}
        {matches.length > VISIBLE_OPTIONS_MAX && <span class="muted">Search to see more</span>}
      </div>
    </fieldset>
  );
}

type SuggestProps = FieldProps<string> & {
  required?: boolean;
  placeholder?: string;
  hint?: string;
};

/** A text field with suggestions. It works without them if `load` fails. */
export function SuggestField({ load, ...field }: SuggestProps & { load: () => Promise<string[]> }) {
  const id = useId();
  const suggestions = useQuery(load, []).data ?? [];
  return (
    <>
      <TextField {...field} list={id} />
      <datalist id={id}>
        {suggestions.map((name) => (
          <option key={name} value={name} />
        ))}
      </datalist>
    </>
  );
}

export function BucketField(props: Omit<SuggestProps, "label">) {
  const load = async () => (await listBuckets()).map((bucket) => bucket.name);
  return <SuggestField label="Bucket" load={load} {...props} />;
}

/** Edits a list as one item per line. */
export function LinesField({
  value,
  onChange,
  ...field
}: FieldProps<string[]> & { hint?: string }) {
  // Keeps the blank lines that occur while typing, which the list does not represent.
  const [typed, setTyped] = useState("");
  const parse = (text: string) => text.split("\n").filter((line) => line.trim());
  const text = parse(typed).join("\n") === value.join("\n") ? typed : value.join("\n");
  const update = (next: string) => {
    setTyped(next);
    onChange(parse(next));
  };
  return (
    <TextArea
      {...field}
      rows={Math.max(2, text.split("\n").length)}
      value={text}
      onChange={update}
    />
  );
}

export function FileField(props: { label: string; onChange: (file: File | undefined) => void }) {
  return (
    <label class="file-field">
      {props.label}
      <input
        type="file"
        required
        onChange={(event) => props.onChange(event.currentTarget.files?.[0])}
      />
    </label>
  );
}
