import type { ConfigHelp, KeyHelp } from "../../api/schema";
import { Select, TextField } from "../../ui";
import { capitalize } from "../common/layout";
import { type Section, type Values, isOff } from "./config";
import "./settings.css";

/** Returns the options of a type such as `reject|drop`, and the selected one. */
function choicesOf({ type, defaultText }: KeyHelp, stored: string) {
  const value = type === "on|off" ? stored && (isOff(stored) ? "off" : "on") : stored;
  const unset = defaultText ? `Default (${defaultText})` : "Not set";
  // The stored value may be another spelling of a choice.
  const choices = [...new Set(["", ...type.split("|"), value])];
  return {
    options: choices.map((choice) => ({ value: choice, label: capitalize(choice) || unset })),
    value,
  };
}

interface Props {
  help: ConfigHelp;
  section?: Section;
  changes: Values;
  onChange: (changes: Values) => void;
}

/** One field for each key that the server describes. The required ones come first. */
export function SettingFields({ help, section, changes, onChange }: Props) {
  const settings = help.keysHelp
    .filter(({ compatibilityOnly }) => !compatibilityOnly)
    .sort((a, b) => Number(a.optional) - Number(b.optional));
  return (
    <div class="setting-fields">
      {settings.map((setting) => {
        const { key, label = key, type, description, optional, defaultText } = setting;
        const variable = section?.overrides[key];
        const value = changes[key] ?? section?.values[key] ?? "";
        const field = {
          label,
          hint: (
            <>
              {variable ? `Set by ${variable} on this node.` : `${capitalize(description)}.`}{" "}
              <code>{key}</code>
            </>
          ),
          onChange: (next: string) => onChange({ ...changes, [key]: next }),
        };
        return type.includes("|") && !variable ? (
          <Select key={key} {...field} {...choicesOf(setting, value)} />
        ) : (
          <TextField
            key={key}
            {...field}
            value={value}
            disabled={Boolean(variable)}
            required={!optional}
            placeholder={
              defaultText ? `Default: ${defaultText}` : type === "path" ? "A path on each node" : ""
            }
            type={type === "secret" ? "password" : "text"}
            autoComplete={type === "secret" ? "new-password" : "off"}
          />
        );
      })}
    </div>
  );
}
