/** Optional persistence in `localStorage`. Never store a secret here. */

export function readStored<T>(name: string): T | undefined {
  try {
    return JSON.parse(localStorage.getItem(`sarsen.${name}`) ?? "null") ?? undefined;
  } catch {
    return undefined;
  }
}

export function writeStored(name: string, value: unknown): void {
  try {
    localStorage.setItem(`sarsen.${name}`, JSON.stringify(value ?? null));
  } catch {
    // Storage is disabled or full. The console works without it.
  }
}
