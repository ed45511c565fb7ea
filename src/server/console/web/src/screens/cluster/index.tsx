import { type Tab, TabbedPage } from "../common/tabbed-page";
import { Drives } from "./drives";
import { Heal } from "./heal";
import { Nodes } from "./nodes";
import { Overview } from "./overview";
import { Pools } from "./pools";
import { Update } from "./update";
import "./cluster.css";

const TABS: Tab[] = [
  { id: "map", label: "Fault tolerance", view: Overview },
  { id: "nodes", label: "Nodes", view: Nodes },
  { id: "drives", label: "Drives", view: Drives },
  { id: "heal", label: "Heal", view: Heal, action: "admin:Heal" },
  { id: "pools", label: "Pools", view: Pools },
  { id: "update", label: "Update", view: Update },
];

export default function Cluster() {
  return <TabbedPage title="Cluster" tabs={TABS} />;
}
