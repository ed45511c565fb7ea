/** Reading and writing of S3's XML documents. */

export function children(parent: Element | null | undefined, name: string): Element[] {
  return [...(parent?.children ?? [])].filter((child) => child.localName === name);
}

/** Returns the text of the first child with the given name, or an empty string. */
export function childText(parent: Element | null | undefined, name: string): string {
  return children(parent, name)[0]?.textContent ?? "";
}

/** Escapes markup, and the white space that a parser would otherwise normalize. */
export function escapeXml(text: string): string {
  return text.replace(/[<>&"'\r\n\t]/g, (character) => `&#${character.charCodeAt(0)};`);
}

/** Writes an element with one text child for each defined field. */
export function xmlRecord(
  name: string,
  fields: Record<string, string | number | undefined>,
): string {
  const content = Object.entries(fields).map(([field, value]) =>
    value === undefined ? "" : `<${field}>${escapeXml(String(value))}</${field}>`,
  );
  return `<${name}>${content.join("")}</${name}>`;
}
