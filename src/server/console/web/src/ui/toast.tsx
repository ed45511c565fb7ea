import { signal } from "@preact/signals";
import { CircleCheck } from "lucide-preact";

const TOAST_DURATION_MS = 4000;
const message = signal("");
let timer: number | undefined;

/** Briefly confirms a success. Errors need `ErrorNotice`, which stays until it is dismissed. */
export function toast(text: string): void {
  message.value = text;
  clearTimeout(timer);
  timer = setTimeout(() => (message.value = ""), TOAST_DURATION_MS);
}

export function ToastHost() {
  return (
    <div role="status">
      {message.value && (
        <div class="toast">
          <CircleCheck />
          {message.value}
        </div>
      )}
    </div>
  );
}
