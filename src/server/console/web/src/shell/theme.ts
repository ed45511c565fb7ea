/** The colour theme. It follows the system unless the user has chosen the other one. */
import { effect, signal } from "@preact/signals";
import { readStored, writeStored } from "../storage";

type Theme = "light" | "dark";

const prefersDark = matchMedia("(prefers-color-scheme: dark)");
const systemTheme = (): Theme => (prefersDark.matches ? "dark" : "light");
const preferredTheme = () => readStored<Theme>("theme") ?? systemTheme();

export const theme = signal(preferredTheme());

prefersDark.addEventListener("change", () => (theme.value = preferredTheme()));
effect(() => {
  document.documentElement.dataset.theme = theme.value;
});

export function toggleTheme(): void {
  theme.value = theme.value === "dark" ? "light" : "dark";
  writeStored("theme", theme.value === systemTheme() ? undefined : theme.value);
}
