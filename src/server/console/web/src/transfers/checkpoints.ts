/** Records of unfinished multipart uploads, which let an upload resume after a reload. */
import { readStored, writeStored } from "../storage";

const STORAGE_NAME = "uploads";
const CHECKPOINT_TTL_MS = 7 * 86_400_000;

/** Identifies a local file and its destination. A changed file starts a new upload. */
export interface UploadIdentity {
  owner: string;
  bucket: string;
  key: string;
  size: number;
  lastModified: number;
}

export interface Checkpoint extends UploadIdentity {
  uploadId: string;
  started: number;
}

export function listCheckpoints(): Checkpoint[] {
  const stored = readStored<Checkpoint[]>(STORAGE_NAME) ?? [];
  return stored.filter(({ started }) => Date.now() - started < CHECKPOINT_TTL_MS);
}

export function findCheckpoint(identity: UploadIdentity): Checkpoint | undefined {
  const fields = Object.keys(identity) as (keyof UploadIdentity)[];
  return listCheckpoints().find((saved) =>
    fields.every((field) => saved[field] === identity[field]),
  );
}

export function saveCheckpoint(identity: UploadIdentity, uploadId: string): void {
  writeStored(STORAGE_NAME, [...listCheckpoints(), { ...identity, uploadId, started: Date.now() }]);
}

export function removeCheckpoint(uploadId: string): void {
  writeStored(
    STORAGE_NAME,
    listCheckpoints().filter((saved) => saved.uploadId !== uploadId),
  );
}
