import type { ComponentChildren, ComponentType } from "preact";
import { href, route } from "../../router";
import { may } from "../../session";
import { Empty, Page, Tabs } from "../../ui";
import "./common.css";

export interface Tab {
  /** The second segment of the route. */
  id: string;
  label: string;
  view: ComponentType;
  /** The tab is not offered to a user who lacks this action. Its URL still opens it. */
  action?: string;
}

interface Props {
  title: string;
  subtitle?: string;
  tabs: Tab[];
  /** Query parameters that all tabs share. */
  query?: Record<string, string>;
  actions?: ComponentChildren;
}

/** A page that shows the tab selected by the route. */
export function TabbedPage({ tabs, query, ...page }: Props) {
  const [section, id] = route.value.path;
  const offered = tabs.filter((tab) => tab.id === id || !tab.action || may(tab.action));
  const current = id ? tabs.find((tab) => tab.id === id) : (offered[0] ?? tabs[0]);
  const items = offered.map((tab) => ({
    label: tab.label,
    href: href(`${section}/${tab.id}`, query),
    active: tab === current,
  }));
  return (
    <Page {...page} tabs={<Tabs label={page.title} items={items} />}>
      <div class="stack" key={JSON.stringify(route.value)}>
        {current ? <current.view /> : <Empty title="Page not found">Select a tab above.</Empty>}
      </div>
    </Page>
  );
}
