import { Lock } from "lucide-preact";
import type { ComponentChildren, ComponentType } from "preact";
import { allowedTabs, type Section, type Tab, TABS } from "../../navigation";
import { href, route } from "../../router";
import { isLoadingHints } from "../../session";
import { Empty, Loading, Page, Tabs } from "../../ui";
import "./common.css";

type TabView = ComponentType<{ bucket: string }>;

interface Props<S extends Section> {
  title: string;
  subtitle?: string;
  section: S;
  /** A view for each tab that `TABS` lists for the section. */
  views: Record<(typeof TABS)[S][number]["id"], TabView>;
  /** The bucket that all tabs concern. */
  bucket?: string;
  actions?: ComponentChildren;
}

/** A page that shows the tab selected by the route. */
export function TabbedPage<S extends Section>({ section, views, bucket, ...page }: Props<S>) {
  const scope = bucket ? { bucket } : undefined;
  if (scope && isLoadingHints(scope)) return <Loading />;
  const allowed = allowedTabs(section, scope);
  const id = route.value.path[1] ?? allowed[0]?.id;
  const tabs: readonly Tab[] = TABS[section];
  const items = tabs
    .filter((tab) => tab.id === id || allowed.includes(tab))
    .map((tab) => ({
      label: tab.label,
      href: href(`${section}/${tab.id}`, scope),
      active: tab.id === id,
    }));
  const View = new Map(Object.entries<TabView>(views)).get(id ?? "");
  return (
    <Page {...page} tabs={items.length > 0 && <Tabs label={page.title} items={items} />}>
      <div class="stack" key={JSON.stringify(route.value)}>
        {View ? (
          <View bucket={bucket ?? ""} />
        ) : id ? (
          <Empty title="Page not found">Select a tab above.</Empty>
        ) : (
          <Empty icon={Lock} title="Your policies do not allow this page">
            Ask an administrator for access.
          </Empty>
        )}
      </div>
    </Page>
  );
}
