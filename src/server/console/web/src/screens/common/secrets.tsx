import { Download } from "lucide-preact";
import type { ComponentChildren, ComponentProps } from "preact";
import { useState } from "preact/hooks";
import type { Credentials } from "../../api/schema";
import { s3Endpoint } from "../../session";
import {
  Button,
  CopyButton,
  Dialog,
  FormDialog,
  Notice,
  TextField,
  saveFile,
  useCloseDialog,
} from "../../ui";
import "./common.css";

export const SECRET_LENGTH_MIN = 8;

/** Returns a secret with 160 random bits. */
export function generateSecret(): string {
  const alphabet = "abcdefghijkmnpqrstuvwxyz23456789";
  const bytes = crypto.getRandomValues(new Uint8Array(32));
  return Array.from(bytes, (byte) => alphabet[byte % alphabet.length]).join("");
}

export function CopyField({ label, value }: { label: string; value: string }) {
  return (
    <div class="copy-field">
      <TextField label={label} value={value} readOnly />
      <CopyButton text={value} label={`Copy ${label.toLowerCase()}`} />
    </div>
  );
}

interface SecretProps {
  title: string;
  credentials: Credentials;
  /** Whether the credentials are a user's name and password. */
  isUser?: boolean;
  children?: ComponentChildren;
}

/** Shows new credentials. The secret is not kept after the dialog closes. */
export function SecretDialog({ title, credentials, isUser, children }: SecretProps) {
  const close = useCloseDialog();
  const { accessKey, secretKey } = credentials;
  // The format that `alias import` reads.
  const alias = { url: s3Endpoint(), accessKey, secretKey, api: "s3v4", path: "auto" };
  const footer = (
    <>
      <Button icon={Download} onClick={() => saveFile("credentials.json", JSON.stringify(alias))}>
        Download
      </Button>
      <Button variant="primary" onClick={close}>
        Done
      </Button>
    </>
  );
  return (
    <Dialog title={title} footer={footer} wide={Boolean(children)}>
      <Notice tone="warning">
        Save the {isUser ? "password" : "secret key"} now. It is shown only once.
      </Notice>
      <CopyField label={isUser ? "User name" : "Access key"} value={accessKey} />
      <CopyField label={isUser ? "Password" : "Secret key"} value={secretKey} />
      {children}
    </Dialog>
  );
}

type PasswordDialogProps = Omit<ComponentProps<typeof FormDialog>, "onSubmit"> & {
  /** Receives the headers that make the gateway sign a request with the user's password. */
  onSubmit: (headers: Record<string, string>) => Promise<unknown>;
};

/** A form for an operation that needs the user's password in addition to the session. */
export function PasswordDialog({ onSubmit, children, ...dialog }: PasswordDialogProps) {
  const [password, setPassword] = useState("");
  return (
    <FormDialog
      {...dialog}
      onSubmit={() => onSubmit({ "X-Sarsen-Password": encodeURIComponent(password) })}
    >
      {children}
      <TextField
        label="Current password"
        type="password"
        autoComplete="current-password"
        required
        value={password}
        onChange={setPassword}
      />
    </FormDialog>
  );
}
