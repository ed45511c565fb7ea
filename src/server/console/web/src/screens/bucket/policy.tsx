import { useState } from "preact/hooks";
import { ALIAS, command } from "../../format";
import { may } from "../../session";
import { Async, CodeBlock, Empty, useQuery } from "../../ui";
import { withInput } from "../common/commands";
import { Intro } from "../common/layout";
import { createPolicy, formatPolicy, reformatPolicy } from "../policy/document";
import { PolicyEditor } from "../policy/editor";
import { DraftActions } from "../policy/review";
import { fetchBucketPolicy, saveBucketPolicy } from "./api";

export function setPolicyCommand(bucket: string, text: string): string {
  return withInput(
    command("anonymous", "set-json", "/dev/stdin", `${ALIAS}/${bucket}`),
    text || formatPolicy(createPolicy()),
  );
}

export function BucketPolicy({ bucket }: { bucket: string }) {
  const query = useQuery(
    async (signal) => reformatPolicy(await fetchBucketPolicy(bucket, signal)),
    [bucket],
  );
  const [edited, setEdited] = useState<string | undefined>(undefined);
  const draft = edited ?? query.data ?? "";
  const save = async () => {
    await saveBucketPolicy(bucket, draft);
    setEdited(undefined);
  };
  return (
    <>
      <Intro text="Applies in addition to the policies of users. Remove all statements to delete it." />
      <Async query={query}>
        {(stored) =>
          !may("s3:PutBucketPolicy", { bucket }) ? (
            stored ? (
              <CodeBlock text={stored} />
            ) : (
              <Empty title="No bucket policy" />
            )
          ) : (
            <>
              <PolicyEditor bucket={bucket} value={draft} onChange={setEdited} />
              <DraftActions
                bucket={bucket}
                draft={draft}
                drafts={{ draftBucketPolicy: draft }}
                disabled={draft === stored}
                command={setPolicyCommand(bucket, draft)}
                load={() => fetchBucketPolicy(bucket)}
                save={save}
              />
            </>
          )
        }
      </Async>
    </>
  );
}
