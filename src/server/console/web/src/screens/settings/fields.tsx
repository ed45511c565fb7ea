import { Select, TextField } from "../../ui";
import { capitalize } from "../common/layout";
import { type Help, type Section, type Values, isOff } from "./config";
import "./settings.css";

const SWITCH_OPTIONS = [
  { value: "", label: "Default" },
  { value: "on", label: "On" },
  { value: "off", label: "Off" },
];

interface Props {
  help: Help;
  section?: Section;
  changes: Values;
  onChange: (changes: Values) => void;
  requiredKey?: string;
}

/** One field for each key that the server describes. Labels are the keys of `admin config`. */
export function SettingFields({ help, section, changes, onChange, requiredKey }: Props) {
  return (
    <div class="setting-fields">
      {help.keysHelp.map(({ key, type, description }) => {
        const variable = section?.overrides[key];
        const value = changes[key] ?? section?.values[key] ?? "";
        const field = {
          label: key,
          hint: variable ? `Set by ${variable} on this node.` : `${capitalize(description)}.`,
          onChange: (next: string) => onChange({ ...changes, [key]: next }),
        };
        return type === "on|off" && !variable ? (
          <Select
            key={key}
            {...field}
            options={SWITCH_OPTIONS}
            value={value && (isOff(value) ? "off" : "on")}
          />
        ) : (
          <TextField
            key={key}
            {...field}
            value={value}
            disabled={Boolean(variable)}
            required={key === requiredKey}
            type={type === "secret" ? "password" : "text"}
            autoComplete={type === "secret" ? "new-password" : "off"}
          />
        );
      })}
    </div>
  );
}
