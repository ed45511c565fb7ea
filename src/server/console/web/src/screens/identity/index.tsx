import { route } from "../../router";
import { Intro } from "../common/layout";
import { TabbedPage } from "../common/tabbed-page";
import { Explainer } from "../policy/explain";
import { Groups } from "./groups";
import { AllKeys } from "./keys";
import { Policies } from "./policies";
import { Providers } from "./providers";
import { Sessions } from "./sessions";
import { Users } from "./users";

// The command palette loads these together with the screen.
export { CreateGroupDialog } from "./groups";
export { KeyDialog } from "./key-dialog";
export { CreateUserDialog } from "./users";

const VIEWS = {
  users: Users,
  groups: Groups,
  policies: Policies,
  keys: AllKeys,
  sessions: Sessions,
  providers: Providers,
  explain: Explain,
};

export default function Identity() {
  return <TabbedPage title="Identity" section="identity" views={VIEWS} />;
}

function Explain() {
  return (
    <>
      <Intro text="Find the policy statement that allows or denies a request." />
      <div class="split">
        <Explainer initial={route.value.query} />
      </div>
    </>
  );
}
