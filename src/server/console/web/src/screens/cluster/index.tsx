import { TabbedPage } from "../common/tabbed-page";
import { Drives } from "./drives";
import { Heal } from "./heal";
import { Layout } from "./layout";
import { Nodes } from "./nodes";
import { Overview } from "./overview";
import { Update } from "./update";
import "./cluster.css";

const VIEWS = {
  map: Overview,
  nodes: Nodes,
  drives: Drives,
  heal: Heal,
  layout: Layout,
  update: Update,
};

export default function Cluster() {
  return <TabbedPage title="Cluster" section="cluster" views={VIEWS} />;
}
