import type { Selection } from "../api/bulk";
import { fetchVersioning, permanentLossReason } from "../api/versioning";
import { useQuery } from "../ui";

/** States whether the content of the entries can be restored after they are replaced. */
export function ReplaceWarning({ bucket, entries }: Selection) {
  const { data } = useQuery((signal) => fetchVersioning(bucket, signal), [bucket]);
  const reason = data && permanentLossReason(data, entries);
  if (data && !reason) return <p>Replaced objects in {bucket} are kept as earlier versions.</p>;
  return (
    <p>
      Replaced objects in {bucket} may be lost permanently. {reason}
    </p>
  );
}
