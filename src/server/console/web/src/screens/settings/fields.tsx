import type { ConfigHelp } from "../../api/schema";
import { Select, TextField } from "../../ui";
import { capitalize } from "../common/layout";
import { type Section, type Values, isOff } from "./config";
import "./settings.css";

const SWITCH_OPTIONS = [
  { value: "", label: "Default" },
  { value: "on", label: "On" },
  { value: "off", label: "Off" },
];

/** Returns the options of a type such as `reject|drop`, and the selected one. */
function choicesOf(type: string, value: string) {
  if (type === "on|off") {
    return { options: SWITCH_OPTIONS, value: value && (isOff(value) ? "off" : "on") };
  }
  // The stored value may be another spelling of a choice.
  const choices = [...new Set(["", ...type.split("|"), value])];
  return {
    options: choices.map((choice) => ({ value: choice, label: choice || "Not set" })),
    value,
  };
}

interface Props {
  help: ConfigHelp;
  section?: Section;
  changes: Values;
  onChange: (changes: Values) => void;
}

/** One field for each key that the server describes. Labels are the keys of `admin config`. */
export function SettingFields({ help, section, changes, onChange }: Props) {
  return (
    <div class="setting-fields">
      {help.keysHelp.map(({ key, type, description, optional }) => {
        const variable = section?.overrides[key];
        const value = changes[key] ?? section?.values[key] ?? "";
        const field = {
          label: key,
          hint: variable ? `Set by ${variable} on this node.` : `${capitalize(description)}.`,
          onChange: (next: string) => onChange({ ...changes, [key]: next }),
        };
        return type.includes("|") && !variable ? (
          <Select key={key} {...field} {...choicesOf(type, value)} />
        ) : (
          <TextField
            key={key}
            {...field}
            value={value}
            disabled={Boolean(variable)}
            required={!optional}
            type={type === "secret" ? "password" : "text"}
            autoComplete={type === "secret" ? "new-password" : "off"}
          />
        );
      })}
    </div>
  );
}
