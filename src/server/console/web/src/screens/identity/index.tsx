import { route } from "../../router";
import { Intro } from "../common/layout";
import { type Tab, TabbedPage } from "../common/tabbed-page";
import { Explainer } from "../policy/explain";
import { Groups } from "./groups";
import { AllKeys } from "./keys";
import { Policies } from "./policies";
import { Providers } from "./providers";
import { Sessions } from "./sessions";
import { Users } from "./users";

const TABS: Tab[] = [
  { id: "users", label: "Users", view: Users, action: "admin:ListUsers" },
  { id: "groups", label: "Groups", view: Groups, action: "admin:ListGroups" },
  { id: "policies", label: "Policies", view: Policies, action: "admin:ListUserPolicies" },
  { id: "keys", label: "Access keys", view: AllKeys, action: "admin:ListUsers" },
  { id: "sessions", label: "Sessions", view: Sessions, action: "admin:ListUsers" },
  { id: "providers", label: "Providers", view: Providers, action: "admin:ConfigUpdate" },
  { id: "explain", label: "Explain access", view: Explain },
];

export default function Identity() {
  return <TabbedPage title="Identity" tabs={TABS} />;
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
